"""Creates the consoles through which all tables and live displays are printed."""

from rich.console import Console


def make_console(stderr: bool = False) -> Console:
    """Return a console that prints strings as they are.

    By default, rich reads `[kg]` in a string as a style and `:x:` as an emoji. That includes unfinished lines that
    other code prints while a live display is shown.
    """
    return Console(stderr=stderr, markup=False, emoji=False, highlight=False)
