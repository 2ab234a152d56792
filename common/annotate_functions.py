"""Recognizes the functions that Python 3.14 and later add to a class, in order to compute its annotations."""


def is_annotate_function(name: str) -> bool:
    """Return whether a class attribute is such a function. Its closure holds the class's line number."""
    return name.startswith("__annotate")
