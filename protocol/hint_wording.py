"""Rewords errors for the command line and for HTTP.

The broker and the client do not know who will read an error, so they word it for a Python program. Import this module
only once there is an error to show.
"""

import re
from typing import Final, Literal, NamedTuple

from ..common.errors import JobFailed, PenstockError

Interface = Literal["command_line", "http"]


class Wording(NamedTuple):
    """A part of an error, as a regular expression, and its replacement for each of the other interfaces."""

    python: str
    command_line: str
    http: str


# A test fails for each error that mentions Python code without being listed here, unless it is about the user's code.
WORDINGS: Final = (
    Wording(
        r"for the array (\S+) use job_array\(\)",
        r"for the range, `penstock job result \1` prints the results, and with --output what its commands printed",
        r"send one request for each job of \1",
    ),
    Wording(r"outcomes\(\) has all of them", "`penstock job list` shows them", "GET /v1/queues/QUEUE/jobs lists them"),
    Wording(
        r"Job\.result can read such a result",
        "`penstock job result` can print such a result",
        "GET /v1/jobs/QUEUE/OFFSET/result can read such a result",
    ),
    Wording(
        r"use a longer timeout, or keep=True",
        "use a longer --timeout, or --keep",
        "use a larger wait_ms, or send an Idempotency-Key header",
    ),
    Wording(r'as in id=f"\{tenant\}-invoice-1"', "as in --id TENANT-invoice-1", "as in ?id=TENANT-invoice-1"),
    Wording(r'such as id="document-7"', "such as --id document-7", "such as ?id=document-7"),
    Wording(r"with send\(body, id=\.\.\.\)", "with its own `penstock push --id ID`", "in its own request, with ?id=ID"),
    Wording(
        r'as in once=f"\{tenant\}-invoice-1"',
        "as in --once TENANT-invoice-1",
        "as in the header Idempotency-Key: TENANT-invoice-1",
    ),
    Wording(
        r'as in once=f"invoice-\{number\}"', "as in --once invoice-7", "as in the header Idempotency-Key: invoice-7"
    ),
    Wording(r"stored: once=(.+) was used", r"stored: --once \1 was used", "stored: its Idempotency-Key was used"),
    Wording(r"pass once= instead", "give --once instead", "send an Idempotency-Key header instead"),
    Wording(
        r'with ids, if_exists="return" adds what is missing',
        "with ids, --if-exists return adds what is missing",
        "leave out the Idempotency-Key header, because the ids prevent duplicates",
    ),
    Wording(r'^if_exists="replace" and after', "--if-exists replace and --after", "replacing a job and after"),
    Wording(
        r'try again, or read from the primary: consistency="primary"',
        "try again, or leave out --local to read from the primary",
        "try again",
    ),
    Wording(r'leave `wait` out, or consistency="local"', "leave out --follow or --local", "leave out wait_ms"),
    Wording(
        r"relative to now, add time\.time\(\)",
        "relative to now, add the output of `date +%s`",
        "relative to now, add the current Unix time",
    ),
)


def reword_error(error: PenstockError, interface: Interface) -> tuple[str, str]:
    """Return an error's message and hint in the terms of `interface`."""
    # The message of a failed job comes from the user's code, so it has to stay as it is.
    message = error.message if isinstance(error, JobFailed) else reword(error.message, interface)
    return message, reword(error.hint, interface)


def reword(text: str, interface: Interface) -> str:
    """Replace the Python methods and arguments in a message or a hint with their counterparts in `interface`."""
    for wording in WORDINGS:
        text = re.sub(wording.python, getattr(wording, interface), text)
    return text
