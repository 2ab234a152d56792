"""Translates the option names of other job systems, for the hints of errors."""

from collections.abc import Container
from typing import Final

OURS: Final = {
    "retries": "max_failures", "max_retries": "max_failures", "countdown": "delay", "eta": "due", "expires": "ttl",
    "batch_size": "batch",
}  # fmt: skip


def use_instead(name: str, known: Container[str]) -> str:
    """Return the start of a hint that names the `known` option to use for `name`, or "" if there is none."""
    return f"use {OURS[name]} instead; " if name in OURS and OURS[name] in known else ""
