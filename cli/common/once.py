"""Helpers for bulk commands that can fail partway. They report what was stored and how to continue."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import click

from ...common.errors import Closed, InvalidArgument, NoQuorum, PenstockError, SessionExpired, Timeout
from . import output

# After these errors, it is unknown whether the last request took effect.
UNKNOWN_OUTCOME_ERRORS: Final = (Closed, NoQuorum, SessionExpired, Timeout)

once_option = click.option(
    "--once",
    metavar="ID",
    help="Make the command safe to repeat: within 24 hours, a rerun with the same ID adds only what is missing.",
)


@contextmanager
def report_stored_lines(once: str | None, before_tail: str = "") -> Iterator[None]:
    """If sending the lines of stdin fails, add a hint that says up to which line they were stored.

    With `once` (the --once id), the hint is to repeat the command instead. InvalidArgument gets no hint.

    `before_tail` is a shell pipeline that converts the input to an encoding that `tail` understands.
    """
    try:
        yield
    except InvalidArgument:
        raise
    except PenstockError as error:
        if error.stored:
            summary = f"lines 1 to {error.stored} are stored"
            summary += ", and perhaps more" if isinstance(error, UNKNOWN_OUTCOME_ERRORS) and once is None else ""
            add_continue_hint(error, once, f"{summary}: continue with `{before_tail}tail -n +{error.stored + 1}`")
        elif once is not None:
            add_continue_hint(error, once, "")
        raise


def warn_of_skipped(
    once: str | None, skipped_count: int, total: int, noun: str, as_json: bool, expired_count: int = 0
) -> None:
    """Warn about how many of `total` items an earlier command with the same --once had stored, if there are any.

    `noun` is "job", "message" or "row". `expired_count` is the number of skipped items that the broker no longer has.
    """
    if not skipped_count:
        return

    nouns = noun if total == 1 else f"{noun}s"
    pronoun = "it" if skipped_count == 1 else "them"
    text = f"skipped {skipped_count:,} of {total:,} {nouns}, because --once {once} has submitted {pronoun} before"
    if expired_count:
        verb = "is" if expired_count == 1 else "are"
        text += f"; {expired_count:,} {verb} expired, which may mean purged, or finished and forgotten"
        text += ": use another ID only if the work is not done"
    output.warn(text, as_json)


def add_continue_hint(error: PenstockError, once: str | None, advice: str) -> None:
    """Extend the error's hint with how to continue a bulk command that has failed partway.

    If `once` (the --once id) is set, the advice is to repeat the command. Otherwise the advice is the text in `advice`.
    """
    if once is not None:
        advice = f"then repeat this command with --once {once}: it adds what is missing"
    error.hint = "; ".join(filter(None, (error.hint, advice)))
