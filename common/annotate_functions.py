"""Recognizes the functions that Python adds to a class, in order to compute its annotations."""


def is_annotate_function(name: str) -> bool:
    """Return whether a class attribute is the function that computes annotations. Its closure holds the class's line number."""
    return name.startswith("__annotate")
