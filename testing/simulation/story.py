"""The story of a run: a readable log with one line for each request, fault and printed line."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, SupportsBytes

from ...client.session.request import Request
from ...common.errors import PenstockError
from ...protocol import values, wire

TEXT_MAX = 60  # The most characters of a message body that are shown in the event log.
LISTED_MAX = 4  # The most messages or rows that one line of the event log lists.
# These requests are left out of the run's event log, because they are frequent or change nothing.
SILENT = frozenset({
    "ping", "bye", "describe", "list", "overview", "peek", "status", "create", "job_forget", "job_progress",
    "job_start",
    "tasks_declare", "job_status",
})  # fmt: skip
VERBS = {"ack": "acks", "complete": "completes", "nack": "nacks", "reject": "rejects", "release": "gives back"}


class Story:
    """The event log of one run.

    `clock_ms` returns the elapsed time. Without `is_recorded`, nothing is recorded, for speed.
    """

    def __init__(self, clock_ms: Callable[[], int], is_recorded: bool) -> None:
        self.lines: list[tuple[int, str, str]] = []
        self.is_recorded = is_recorded
        self._clock_ms = clock_ms
        self._queues: dict[int, str] = {}  # The queue name for each lease id.
        self._latest: dict[str, str] = {}  # The last line that was logged for each process, by process name.

    def tell(self, who: str, text: str) -> None:
        if self.is_recorded:
            self.lines.append((self._clock_ms(), who, text))
            self._latest[who] = text

    def tell_reply(self, who: str, request: Request) -> None:
        if self.is_recorded and request.op not in SILENT and (text := self._describe_request(request)):
            text = text if request.error is None else f"{text}: {_format_error(request.error)}"
            # Log repeated polls for the same job result only once.
            if request.op != "job_result" or text != self._latest.get(who):
                self.tell(who, text)

    def __str__(self) -> str:
        width = max((len(who) for _, who, _ in self.lines), default=0)
        return "\n".join(f"{at_ms / 1000:9.3f} s  {who:{width}}  {text}" for at_ms, who, text in self.lines)

    def _describe_request(self, request: Request) -> str:
        """Describe what a request did, or return "" if it is not worth showing."""
        args = request.args
        body = request.body
        match request.op:
            case "append" | "call":  # "call" submits a job and waits for its result.
                bodies = _unpack_bodies(request.payload)
                target = f"{args['queue']}/{body['offset']}" if "offset" in body else args["queue"]
                verb = "calls" if request.op == "call" else "sends"
                result = " and gets its result" if body.get("status") == "done" else ""
                return (
                    f"{verb} {target} {_format_list([_format_body(payload) for payload in bodies])}".rstrip() + result
                )
            case "pull":
                return self._describe_pull(request)
            case "extend":  # The renewal of a lease.
                return "learns that its lease has ended" if body.get("lost") else ""
            case "transact":
                return self._describe_transaction(args, _unpack_bodies(request.payload))
            case "rows_get":
                # The reply has None for each missing row, and its payload has the values of the other rows.
                row_bodies = iter(_unpack_bodies(request.data))
                rows = body.get("rows") or [None] * len(args["rows"])
                values_read = ["nothing" if row is None else _format_body(next(row_bodies)) for row in rows]
                pairs = zip(args["rows"], values_read, strict=True)
                return f"reads {_format_list([f'{table}/{key} = {value}' for (table, key), value in pairs])}"
            case "job_result":
                status = body.get("status", "")
                return f"sees that job {args['queue']}/{args['offset']} is {status}" if status else "waits for a job"
            case "hold":  # A hold is a lease without messages.
                return "opens a hold"
            case "rows_scan" | "rows_changes":
                return f"{'scans' if request.op == 'rows_scan' else 'looks for changes in'} {args['table']}"
            case op if op in VERBS:  # The request settles leased messages.
                reasons = [_last_line(text) for name in ("reason", "error_text") if (text := args.get(name))]
                return ": ".join([f"{VERBS[op]} {self._format_ids(args['lease'], args.get('ranges'))}", *reasons])
            case op:
                names = [str(args[name]) for name in ("queue", "name", "topic", "table", "offset") if name in args]
                return " ".join([op.replace("_", " "), *names])

    def _describe_pull(self, request: Request) -> str:
        """Describe the messages that a pull has received, or return "" if it got none.

        Also remember the lease's queue, because later requests name only the lease.
        """
        lease = request.body.get("lease")
        if not lease:
            return ""
        queue = request.body.get("queue") or request.args.get("queue", "")
        self._queues[lease] = queue

        messages = []
        bodies = iter(_unpack_bodies(request.data))
        # Each range is a run of `count` consecutive offsets. The payload has their bodies in the same order.
        for first, count, attempt, *_ in request.body["ranges"]:
            suffix = f" (attempt {attempt})" if attempt > 1 else ""
            messages += [
                f"{queue}/{first + number} {_format_body(next(bodies, b''))}{suffix}" for number in range(count)
            ]
        return f"gets {_format_list(messages)}"

    def _format_ids(self, lease: int, ranges: Sequence[Sequence[int]] | None) -> str:
        queue = self._queues.get(lease, "")
        if not queue:
            return "a hold"
        return _format_list([f"{queue}/{first + number}" for first, count in ranges or () for number in range(count)])

    def _describe_transaction(self, args: Mapping[str, Any], bodies: Sequence[bytes]) -> str:
        """Describe the row changes, settled messages and sent messages of a transaction.

        `bodies` has the values of the `put` rows, then the results of the completed jobs, and then the sent messages.
        """
        # The parts are described in that order, because each one takes its bodies from the same iterator.
        remaining_bodies = iter(bodies)
        parts = [
            f"puts {table}/{key} = {_format_body(next(remaining_bodies, b''))}"
            for table, key, *_ in args.get("put", ())
        ]
        parts += [f"deletes {table}/{key}" for table, key, *_ in args.get("remove", ())]
        parts += [f"adds {amount} to {table}/{key}" for table, key, amount, *_ in args.get("add", ())]
        parts += [
            f"{VERBS[op]} {self._format_ids(*lease_ranges)}"
            for op in ("ack", "complete")
            for lease_ranges in args.get(op, ())
        ]

        # Skip the results of the completed jobs, which are not shown.
        for _, ranges in args.get("complete", ()):
            for _ in range(sum(count for _, count in ranges)):
                next(remaining_bodies, None)

        for queue, count, *_ in args.get("send", ()):
            parts.append(
                f"sends to {queue} {_format_list([_format_body(next(remaining_bodies, b'')) for _ in range(count)])}"
            )
        return ", ".join(parts) or "checks rows"


def _unpack_bodies(payload: SupportsBytes | None) -> list[bytes]:
    return wire.unpack_payload(bytes(payload))[0] if payload else []


def _format_list(items: Sequence[str]) -> str:
    omitted = len(items) - LISTED_MAX
    return ", ".join(items[:LISTED_MAX]) + (f" and {omitted} more" if omitted > 0 else "")


def _last_line(text: str) -> str:
    """Return the last line of a text, which for a traceback is the error."""
    return text.rstrip().rpartition("\n")[2]


def _format_body(body: bytes) -> str:
    """Format the start of a body for display, as a string or as its decoded value."""
    try:
        text = body.decode()
        if not text.isprintable() or not text:
            raise ValueError
    except ValueError:  # The body is not printable text. This includes UnicodeDecodeError.
        try:
            text = repr(values.unpack(body))
        except PenstockError:
            text = f"{len(body)} bytes"
    return text if len(text) <= TEXT_MAX else text[:TEXT_MAX] + "..."


def _format_error(error: PenstockError) -> str:
    return f"{error.code}: {error.message}"
