"""Describes the jobs whose arguments somebody has written: on the command line, in a request or in the console."""

from collections.abc import Mapping
from typing import Any

from ...protocol.digits import format_digits
from .spec import JobSpec


def mark_as_text(queue: str, arguments: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with which a client submits these arguments as text, which the task's annotations convert.

    Parse the arguments with `parse_exactly`, or a `Decimal` gets only the digits of a float.
    """
    return {**options, "task": JobSpec(queue, options.get("task"), {}).as_text([format_digits(arguments)])}
