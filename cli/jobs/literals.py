"""The option --literal of `job run`, which keeps text such as {} or ::: from being filled in or refused.

While placeholders are checked and filled in, the braces and colons of such text are replaced with lone surrogates,
which no valid command contains.
"""

import shlex
from collections.abc import Iterable, Sequence
from typing import Final

from ...common.errors import InvalidArgument

SYNTAX: Final = "{}:"
STAND_INS: Final = "\ud800\ud801\ud802"
HIDE: Final = str.maketrans(SYNTAX, STAND_INS)
REVEAL: Final = str.maketrans(STAND_INS, SYNTAX)


def check_literals(literals: Iterable[str], texts: Sequence[str]) -> None:
    """Raise InvalidArgument if a value of --literal is in none of the `texts` that may have placeholders."""
    for literal in literals:
        if not literal or not any(literal in text for text in texts):
            raise InvalidArgument(
                f"--literal {shlex.quote(literal)} is not in the command, --env or --cwd",
                "give the text with its braces, as in --literal '{}'",
            )


def hide_literals(text: str, literals: Iterable[str]) -> str:
    """Return `text` in a form in which none of the `literals` looks like a placeholder."""
    for literal in sorted(literals, key=len, reverse=True):  # A shorter one may be part of a longer one.
        text = text.replace(literal, literal.translate(HIDE))
    return text


def reveal_literals(text: str) -> str:
    """Undo `hide_literals`."""
    return text if text.isascii() else text.translate(REVEAL)


def make_unfilled_error(placeholder: str, advice: str, option: str = "", literal: str = "") -> InvalidArgument:
    """Return the error for a placeholder that nothing fills in. It is in the value of `option`, or in the command.

    The hint offers --literal with `literal`, or else with the placeholder.
    """
    text = reveal_literals(placeholder)
    location = f" in {reveal_literals(option)}" if option else ""
    return InvalidArgument(
        f"{text}{location} would be passed as it is",
        f"{advice}. If the command expects this text, add --literal {shlex.quote(reveal_literals(literal) or text)}",
    )
