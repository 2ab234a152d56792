"""Finds what other schedulers would replace with a time, such as {date} or {{ ds }}, in the body of a schedule."""

import re
from collections.abc import Iterator
from typing import Any, Final

from ...common.errors import ProtocolError
from ...protocol.values import unpack

# After a dollar sign, the name is a shell's variable. Before ": " or ":.", it is a key in jq or YAML.
TIME_PLACEHOLDER: Final = re.compile(
    r"(?i)(?<![${])\{\{? ?(?:(?:\w{1,20}_)?(?:date|time|datetime|timestamp)|ds|ds_nodash|ts|due|now|today|yesterday"
    r"|year|month|day|hour|minute|second)(?::[!-\-/-z][ -z]{0,29})? ?\}\}?"
)
# A text with another field, or with Python's formatting, is a template that the job fills in itself.
JOB_TEMPLATE: Final = re.compile(r"""(?<!\$)\{ ?\w+(?:[:!.][^{}]{0,30})? ?\}|(?<![\w./-])r?fr?["']|\.format\(""")


def find_time_placeholders(body: bytes) -> Iterator[str]:
    """Yield the placeholders for a time that nothing is likely to fill in."""
    # Most bodies have no placeholder at all, and need not be unpacked.
    whole_text = body.decode(errors="replace")
    if not TIME_PLACEHOLDER.search(whole_text):
        return

    try:
        arguments = unpack(body)
    except ProtocolError:  # A body may be any bytes.
        arguments = whole_text

    for text in _iterate_texts(arguments):
        # Ignore a string that looks like a template even without its time placeholders, since the job fills it in.
        if not JOB_TEMPLATE.search(TIME_PLACEHOLDER.sub("", text)):
            yield from TIME_PLACEHOLDER.findall(text)


def _iterate_texts(arguments: Any) -> Iterator[str]:
    """Yield all strings in `arguments` in order, including those in nested lists and dictionary values."""
    pending = [arguments]
    while pending:
        value = pending.pop()
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict):
            pending += reversed(value.values())
        elif isinstance(value, list | tuple):
            pending += reversed(value)
