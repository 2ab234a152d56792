"""Rewrites the broker's error messages to use the argument names of the Python API.

The protocol uses milliseconds, so its `delay_ms` is the user's `delay`. All other names are the same.
"""

import re
from collections.abc import Mapping
from typing import Any

from ...common.errors import InvalidArgument, PenstockError
from ...common.units import duration_text

MS_SUFFIX = "_ms"


def with_python_names(error: PenstockError, args: Mapping[str, Any]) -> PenstockError:
    """Return the error reworded with the Python API's argument names and with readable durations.

    `args` are the arguments of the failed request.
    """
    if type(error) is not InvalidArgument:
        return error
    message = error.message
    hint = error.hint
    # Go through the names of the arguments, and of the options nested in them.
    for name in (*args, *(args.get("options") or ())):
        if name.endswith(MS_SUFFIX):
            # If the error is about the value of this argument, its numbers are milliseconds.
            if re.search(rf"\b{name} is ", message):
                message = _format_durations(message)
                hint = _format_durations(hint)
            # Drop the suffix from the name, in both strings.
            message, hint = (re.sub(rf"\b{name}\b", name.removesuffix(MS_SUFFIX), text) for text in (message, hint))
    return InvalidArgument(message, re.sub(r"\bnil\b", "None", hint))  # MessagePack's nil is Python's None.


def _format_durations(text: str) -> str:
    """Replace each number of milliseconds in `text` with a readable duration."""
    return re.sub(r"\b\d+\b", lambda number: duration_text(int(number[0])), text).replace("an integer", "a duration")
