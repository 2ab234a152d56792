"""Recognizes the functions that Python adds to a class, in order to compute its annotations."""


def is_annotate_function(name: str) -> bool:
    """Return whether a class attribute computes annotations. Its closure holds the line number of the class."""
    return name.startswith("__annotate")
