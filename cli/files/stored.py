"""Builds the `restore` requests that store an export's jobs and messages with their original state.

Each line about a queue or topic becomes a row in a request, and each request is filled up to its size limits.
Consecutive messages with the same properties share one row.

The first key of a line is its type, and its value is usually a job id, QUEUE/OFFSET. A row is a list whose positions
are defined by the `restore` operation in `protocol/operations.py`.
"""

import json
from base64 import b64decode
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgpack

from ...protocol import wire
from ...protocol.limits import PARENTS_MAX, RESTORED_MAX

type Record = dict[str, Any]
BODIES_MAX: Final = 1_000  # The most messages in one request.
BODIES_BYTES: Final = 4 << 20
# The most bytes of metadata in one `restore` request. Metadata goes into the request's header, which is limited to 1
# MiB.
ROWS_BYTES: Final = 512 << 10
LISTS: Final = (
    "messages", "ended", "records", "saved", "ids", "groups", "runs", "attempts", "kept", "acked", "admins",
)  # fmt: skip
# The fields of a line that become stored properties of its job, and the names of those properties.
STORED_PROPERTIES: Final = {"parents": "after", "incarnations": "incarnations"}
# Consecutive messages are restored as one entry of a request if they differ only in these fields.
PER_MESSAGE_FIELDS: Final = ("message", "text", "base64", "headers", "id", "due_ms")


class Line(NamedTuple):
    """A line of an export, and its length."""

    record: Record
    length: int


class RestoreRequest(NamedTuple):
    """A `restore` request: its arguments, its payload, and how many export lines of each record type it contains."""

    args: Record
    payload: bytes
    counts: dict[str, int]


def build_restore_requests(lines: Iterable[Line], has_id_tenants: bool = True) -> Iterator[RestoreRequest]:
    """Yield the `restore` requests for `lines`. Each request continues at the offset where the previous one ended.

    `has_id_tenants` says whether the broker stores the tenants of deduplication ids.
    """
    # The builder for no queue is empty, and is replaced at the first line.
    builder = _RequestBuilder("", 0)
    for line in lines:
        if not has_id_tenants:
            line.record.pop("tenant", None)
        queue = _queue_of(line.record)
        if queue != builder.queue:
            yield from builder.take()
            builder = _RequestBuilder(queue, 0)
        elif builder.is_full(line):
            yield from builder.take()
        builder.add(line)
        if "end_of" in line.record:
            yield from builder.take()  # Start a new request, because groups must be restored after all messages.
    yield from builder.take()


def _queue_of(record: Record) -> str:
    match record:
        case {"end_of": name} | {"group": _, "topic": name}:
            return str(name)
        case {"id": _, "job": job}:
            return str(job).rpartition("/")[0]
    return str(next(iter(record.values()))).rpartition("/")[0]


class _RequestBuilder:
    """Collects the export lines that go into one `restore` request."""

    def __init__(self, queue: str, first: int) -> None:
        self.queue = queue
        # The request covers the offsets in [_first, _end).
        self._first = first
        self._end = first
        self._reset()

    def _reset(self) -> None:
        # The rows of each list of the request, and the bodies and headers of the rows that have them.
        self._rows: dict[str, list[list[Any]]] = {name: [] for name in (*LISTS, "tenant_ids")}
        self._bodies: dict[str, list[bytes]] = {"messages": [], "ended": [], "saved": []}
        self._headers: dict[str, list[dict[str, Any] | None]] = {name: [] for name in self._bodies}
        # The last message's properties, as JSON. The next message joins the same entry if its properties are equal.
        self._shape = ""
        self._bodies_bytes = self._rows_bytes = self._ranges = 0  # The totals that `is_full` checks.
        self._counts: dict[str, int] = {}  # The number of lines of each type.

    def is_full(self, line: Line) -> bool:
        """Return whether `line` no longer fits into this request."""
        size = _body_size(line.record)
        return (
            max(map(len, self._rows.values())) >= RESTORED_MAX or len(self._bodies["messages"]) >= BODIES_MAX
            or self._bodies_bytes + size > BODIES_BYTES or self._rows_bytes + line.length - size > ROWS_BYTES
            or self._ranges + _count_ranges(line.record) > PARENTS_MAX
        )  # fmt: skip

    def take(self) -> Iterator[RestoreRequest]:
        """Yield the collected request, unless it is empty, and start a new one."""
        # A request without rows is still needed if it advances the queue's next offset.
        if any(self._rows.values()) or self._end > self._first:
            bodies = [body for section_bodies in self._bodies.values() for body in section_bodies]
            headers = [header for section_headers in self._headers.values() for header in section_headers]
            args = {"queue": self.queue, "first": self._first, "end": self._end, **self._rows}
            if not args["tenant_ids"]:
                del args["tenant_ids"]  # Brokers before 0.11.0 refuse this argument.
            yield RestoreRequest(args, wire.pack_payload(bodies, headers if any(headers) else None), self._counts)
        self._first = self._end
        self._reset()

    def add(self, line: Line) -> None:
        """Add an export line to the request, as a row in the list for its type, and count its size.

        "message" is an unfinished message, "ended" the outcome of a job, and "end_of" the queue's next offset.
        "history" is a job's failures, progress and log, and "acked" a range of acked messages. "saved" is a value that
        a job has saved, "id" a deduplication id, and "group" the position of a consumer group.
        """
        record = line.record
        size = _body_size(line.record)
        self._bodies_bytes += size
        self._rows_bytes += line.length - size
        self._ranges += _count_ranges(record)

        kind = next(iter(record))
        self._counts[kind] = self._counts.get(kind, 0) + 1
        match kind:
            case "message":
                self._add_message(record)
            case "ended":
                self._add_ended(record)
            case "end_of":
                self._end = max(self._end, record["next"])
            case "history":
                get = record.get
                self._rows["records"].append(
                    [
                        _parse_offset(record), get("count", 1), get("failures", []), body_of(record), get("progress"),
                        get("lines", []), get("dropped", 0), get("again"), get("start"), get("saved"),
                        get("interruptions", 0),
                    ]
                )  # fmt: skip
                # The records of the job's attempts go into a separate list.
                if "runs" in record or "saved_ms" in record:
                    attempts = [_parse_offset(record), get("saved_ms", 0), get("runs", []), get("holders", [])]
                    self._rows["attempts"].append(attempts)
            case "acked":
                self._rows["acked"].append([_parse_offset(record), record["count"]])
            case "saved":
                self._rows["saved"].append([_parse_offset(record), record["name"]])
                self._add_body("saved", record)
            case "id":
                offset = int(record["job"].rpartition("/")[2])
                row = [record["id"], offset, record["until_ms"]]
                if "tenant" in record:
                    self._rows["tenant_ids"].append([*row, record["tenant"]])
                else:
                    self._rows["ids"].append(row)
            case "group":
                tried = record.get("done", []), record.get("tried", [])
                self._rows["groups"].append([record["group"], record.get("user"), record["next"], *tried])

    def _add_body(self, name: str, record: Record) -> None:
        self._bodies[name].append(body_of(record))
        self._headers[name].append(headers_of(record))

    def _add_message(self, record: Record) -> None:
        """Add a message to the request.

        It extends the last row if it directly follows it and has the same properties.
        """
        offset = _parse_offset(record)
        get = record.get
        has_parents = bool(record.get("after"))
        # The "shape" is what the messages of one row must share. A row has a due time for each message, except that
        # jobs with parents share one due time.
        shape = json.dumps(
            [
                {name: value for name, value in record.items() if name not in PER_MESSAGE_FIELDS},
                "id" in record,
                record.get("due_ms") if has_parents else "due_ms" in record,
            ]
        )

        self._add_body("messages", record)
        rows = self._rows["messages"]
        # A row is [first offset, count, ..., properties]. Start a new row unless the message has the shape of the last
        # row and the offset right after it. A message with headers that the broker added always starts a new row.
        if not rows or shape != self._shape or offset != rows[-1][0] + rows[-1][1] or "added" in record:
            properties = get("options", {}) | {name: record[name] for name in ("after", "on_failure") if get(name)}
            rows.append(
                [
                    offset, 0, get("at_ms", 0), get("submitter", ""), get("user"), get("attempt", 0),
                    get("failures", 0), get("expires_ms", 0), get("added", {}), properties,
                ]
            )  # fmt: skip
            self._shape = shape
            self._add_rights(offset, record)
            if stored_properties := {name: record[key] for key, name in STORED_PROPERTIES.items() if key in record}:
                self._rows["kept"].append([offset, stored_properties])

        # Count the message in its row, and add its own values to the row's properties.
        row = rows[-1]
        row[1] += 1
        if "id" in record:
            row[-1].setdefault("ids", []).append(record["id"])
        if "due_ms" in record and has_parents:
            row[-1]["due_ms"] = record["due_ms"]
        elif "due_ms" in record:
            row[-1].setdefault("due_ms", []).append(record["due_ms"])
        self._end = offset + 1

    def _add_rights(self, offset: int, record: Record) -> None:
        """Say whether the submitter of the row at `offset` had an admin's rights, unless it used a node's key."""
        if "user" in record or "admin" in record:
            self._rows["admins"].append([offset, record.get("admin", False)])

    def _add_ended(self, record: Record) -> None:
        """Add the outcome of one or more consecutive finished jobs, with their result or error if the line has one."""
        offset = _parse_offset(record)
        count = record.get("count", 1)
        get = record.get
        has_body = "text" in record or "base64" in record
        self._rows["ended"].append(
            [
                offset, count, get("submitter", ""), get("user"), get("task"), get("status"), get("reason", ""),
                get("attempt", 0), get("failures", 0), get("submitted_ms", 0), get("leased_ms", 0),
                get("ended_ms", 0), get("owner", ""), get("dead_offset", -1), int(has_body),
            ]
        )  # fmt: skip
        self._add_rights(offset, record)
        if has_body:
            self._add_body("ended", record)
        # `kept` has the properties of a cancelled job, and `runs` has the records of the runs that completed the jobs.
        if "kept" in record:
            self._rows["kept"].append([offset, record["kept"]])
        self._rows["runs"] += get("runs", [])
        self._end = offset + count


def _parse_offset(record: Record) -> int:
    return int(next(iter(record.values())).rpartition("/")[2])


def _count_ranges(record: Record) -> int:
    """Return how many parent jobs and consumer-group offset ranges an export line lists."""
    return sum(len(record.get(name, ())) for name in ("after", "parents", "done", "tried"))


def _body_size(record: Record) -> int:
    """Return the length of the message body or result in an export line, in characters."""
    return 0 if "history" in record else len(record.get("text", "")) + len(record.get("base64", ""))


def body_of(record: Record) -> bytes:
    """Return a line's body, decoded from its `text` or `base64` field, or b"" if it has neither."""
    return b64decode(record["base64"]) if "base64" in record else str(record.get("text", "")).encode()


def headers_of(record: Record) -> dict[str, Any] | None:
    """Return a message's headers, unpacking them if needed, or None if it has none."""
    headers = record.get("headers")
    if headers and headers.keys() == {"packed"}:
        headers = msgpack.unpackb(b64decode(headers["packed"]), strict_map_key=False)
    return headers or None
