"""The audit log, which records who changed what, and makes later tampering with the records detectable.

Each record is a line of JSON that contains the SHA-256 hash of the previous line. So a line that is changed, removed or
moved no longer matches the next line. `Verifier` finds these breaks, in a node's data or in a file of exported lines.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

# The audited events that are not client operations.
FIRST_USER, FORCE_NEW, CONNECT, HANDSHAKE, FURTHER = OTHER_OPS = (
    "first_user", "force_new", "connect", "handshake", "further",
)  # fmt: skip
FINGERPRINT_DIGITS = 8
# Limits that keep long arguments from filling the audit log: the characters per string, the characters for all
# arguments together, and the items per list.
TEXT_MAX = 200
ARGS_MAX = 4_000
ITEMS_MAX = 10
INITIAL_HASH = "0" * 64  # The first record has this value in place of the previous record's hash.


class Act(NamedTuple):
    """An audited action, as the primary saw it.

    - `user` is None for a node's key or an unknown caller.
    - `kind` is the type of the key, and `key` is its name if it is a token.
    - `op` is an operation or one of OTHER_OPS, and `args` are its arguments as `shorten_args` returns them.
    - `count` is the number of refusals, which share one record per minute.
    - `fingerprint` identifies the key. It is "" for a password or an unknown caller.
    """

    user: str | None
    kind: str | None
    key: str
    address: str | None
    op: str
    args: Mapping[str, Any]
    outcome: str = "ok"  # "ok", or the name of the error.
    count: int = 1  # type: ignore[assignment]  # hides tuple.count, which nobody calls
    fingerprint: str = ""


def fingerprint(public: bytes) -> str:
    """Return a short hash of a public key, which distinguishes keys that have the same name."""
    return hashlib.sha256(public).hexdigest()[:FINGERPRINT_DIGITS]


def shorten_args(args: Mapping[str, Any]) -> dict[str, Any]:
    """Return a request's arguments as an audit record stores them: as shortened JSON values, without binary data."""
    short_args = {name: _shorten(value) for name, value in args.items() if type(value) is not bytes}
    text = json.dumps(short_args)
    return short_args if len(text) <= ARGS_MAX else {"shortened": text[:ARGS_MAX]}


def _shorten(value: Any) -> Any:
    """Return `value` as a short JSON value: cut off long strings and lists, and replace bytes with their size."""
    if value is None or type(value) in (bool, int):
        return value
    if isinstance(value, bytes):
        return f"{len(value)} bytes"
    if isinstance(value, (list, tuple)):
        overflow_note = [f"and {len(value) - ITEMS_MAX} more"] if len(value) > ITEMS_MAX else []
        return [*map(_shorten, value[:ITEMS_MAX]), *overflow_note]
    if isinstance(value, Mapping):
        return {str(name): _shorten(item) for name, item in value.items()}
    text = str(value)
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}..."


def format_line(number: int, time_ms: int, act: Act, index: int, previous: str) -> str:
    """Return an audit record as a line of JSON.

    `index` is the record's entry in the replicated log, and `previous` is the hash of the previous line.
    """
    fields = {"number": number, "time_ms": time_ms, **act._asdict(), "index": index, "previous": previous}
    # JSON does not escape DEL. Escape it here, because escaping it later for output would change the line's hash.
    return json.dumps(fields, separators=(",", ":")).replace("\x7f", "\\u007f")


def hash_of(line: str) -> str:
    return hashlib.sha256(line.encode()).hexdigest()


class Fault(NamedTuple):
    """A problem with the audit record `number`, which is None if the record cannot be identified."""

    number: int | None
    why: str


class Report(NamedTuple):
    """The result of verifying an audit log.

    `records` is the number of records read, `newest` is the hash of the last record, and `faults` lists the problems.
    `first` and `last` are the first and last record numbers, or 0 if there are no records.

    `proven` is the last record that has one of the expected hashes, or 0 if there is none. If there are no problems,
    all records from `first` to `proven` are unchanged since that hash was saved.
    """

    records: int
    newest: str
    faults: list[Fault]
    first: int
    last: int
    proven: int


class Verifier:
    """Verifies audit records, which are added in their stored order.

    `first` is the number of the first record, if known. If several consecutive records were changed, only the last of
    them is certain to be reported.
    """

    def __init__(self, first: int | None = None) -> None:
        self._last_number = None if first is None else first - 1  # The number of the previous record.
        self._last_hash = ""  # The hash of the previous record, or "" if it is unknown.
        # True if the previous record does not have the hash of its predecessor, which means that one of the two was
        # changed.
        self._has_pending_mismatch = False
        self._gaps: list[tuple[int, int]] = []  # The first and last record number of each gap.
        self._hashes: dict[str, int] = {}  # Maps the hash of every record to its number.
        self._first_number = 0  # The number of the first record, or 0 until a record is added.
        self._faults: list[Fault] = []
        self._count = 0  # How many lines have been added.

    def add(self, line: str) -> None:
        """Check the next line of the log against the previous record, and remember any problem for `end`."""
        number, previous_hash = _parse_links(line)
        line_hash = hash_of(line)
        self._count += 1

        # Find the number of the previous record. If it is unknown, assume that this record is in the right place.
        if self._last_number is not None:
            last_number = self._last_number
        elif number is None:
            last_number = 0
        else:
            last_number = number - 1

        # Index the line by its hash for `end`, and note the number of the very first line.
        self._hashes[line_hash] = last_number + 1 if number is None else number
        self._first_number = self._first_number or last_number + 1

        if number is None or (number != last_number + 1 and previous_hash == self._last_hash):
            # The line is unreadable, or it follows the previous record by its hash but has the wrong number.
            self._report_pending_mismatch()
            self._add_fault(last_number + 1, "was changed")
            self._last_number = last_number + 1
            self._last_hash = ""  # The next record cannot be checked against a changed line.
        elif number <= last_number:  # The record is a duplicate, or comes too late.
            self._report_misplaced(number, last_number)
        else:  # The record comes after the previous one, directly or after a gap.
            if number == last_number + 1:
                self._check_previous_hash(last_number, previous_hash)
            else:
                self._report_pending_mismatch()
                # Records were skipped. They may still turn up later, in the wrong place.
                self._gaps.append((last_number + 1, number - 1))
            self._last_number = number
            self._last_hash = line_hash

    def end(self, newest: str = "", expected: Iterable[str] = ()) -> Report:
        """Finish the verification and return the report.

        `newest` is the hash that the last record must have, if known. `expected` are hashes taken from a broker's log
        output, which must all be present.
        """
        self._report_pending_mismatch()
        for first, last in self._gaps:
            self._add_fault(first, "is missing" if first == last else f"is missing, and all others up to {last}")

        faults = sorted(self._faults)
        if newest and newest != self._last_hash:
            faults.append(
                Fault(self._last_number, "is not the newest that was written: it was changed, or others are missing")
            )

        # `proven` becomes the number of the last record that has an expected hash.
        proven = 0
        for expected_hash in expected:
            number = self._hashes.get(expected_hash.lower())
            if number is None:
                faults.append(
                    Fault(None, f"no record has the hash {expected_hash}: it was changed, or was too old to be kept")
                )
            proven = max(proven, number or 0)

        last = self._last_number if self._count and self._last_number is not None else 0
        return Report(self._count, self._last_hash, faults, self._first_number, last, proven)

    def _check_previous_hash(self, last_number: int, previous_hash: str | None) -> None:
        """Check that a record's `previous_hash` is the hash of the record before it, whose number is `last_number`.

        A mismatch stays pending, because it takes the next record to tell which of the two records was changed.
        """
        is_match = self._last_hash in ("", previous_hash)  # An unknown hash ("") matches anything.
        if self._has_pending_mismatch and not is_match:
            # The previous record matches neither of its neighbours.
            self._add_fault(last_number, "was changed")
            self._has_pending_mismatch = False
        else:
            self._report_pending_mismatch()
            self._has_pending_mismatch = not is_match

    def _report_pending_mismatch(self) -> None:
        """If the previous record did not match its predecessor, report the predecessor as changed."""
        if self._has_pending_mismatch and self._last_number is not None:
            self._add_fault(self._last_number - 1, "was changed")
        self._has_pending_mismatch = False

    def _report_misplaced(self, number: int, last_number: int) -> None:
        """Report a record whose number is too low.

        It was moved if it belongs in a gap, and is a duplicate otherwise.
        """
        for index, (first, end) in enumerate(self._gaps):
            if first <= number <= end:
                remaining_gaps = [(first, number - 1), (number + 1, end)]
                self._gaps[index : index + 1] = [gap for gap in remaining_gaps if gap[0] <= gap[1]]
                self._add_fault(number, f"is in the wrong place: behind record {last_number}")
                return
        self._add_fault(number, f"is there again behind record {last_number}")

    def _add_fault(self, number: int, reason: str) -> None:
        self._faults.append(Fault(number, reason))


def _parse_links(line: str) -> tuple[int | None, str | None]:
    """Return a record's number and the hash of its predecessor, or (None, None) if the line is not a record."""
    try:
        record = json.loads(line)
        number = record["number"]
        previous = record["previous"]
    except ValueError, TypeError, KeyError:
        return None, None
    return (number, previous) if type(number) is int and type(previous) is str else (None, None)
