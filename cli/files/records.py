"""Imports the lines of `penstock export` into a broker.

Each change has an id derived from the file, so the broker applies it only once, even if the import is interrupted and
repeated. Queues and topics stay paused until the import is complete.

Each line is a JSON object, a "record", whose first key is its type. A "notice" is a notification that has yet to be
sent, and a "watch" is a user's request for notices. An "answer" is the stored reply to a request with a `once` id.
An "incarnation" is a string that tells a queue from an earlier queue with the same name.
"""

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache, cached_property
from hashlib import sha256
from itertools import groupby
from typing import TYPE_CHECKING, Final

from ...client.connection.steps import Steps
from ...client.jobs.schedule_jobs import read_state
from ...client.session.request import Request
from ...common.errors import AlreadyExists, InvalidArgument, PenstockError, PermissionDenied, shown
from ...protocol import values, wire
from ...protocol.access import ADMIN, EVERYTHING
from ...protocol.finished_times import FinishedTimes
from ...protocol.incarnations import INCARNATION
from ...protocol.kinds import Name
from ...protocol.limits import ARRAY_RANGES_MAX, CANCEL_MAX, RESTORED_MAX
from ...protocol.notices import OUTBOX
from ...protocol.operations import OPERATIONS
from ...protocol.queue_options import BY_USER, QUEUE, TABLE, TOPIC, check_options
from ...protocol.version import KEEPING_PROTOCOL, PROTOCOLS
from ..common import output
from .first_format import from_first_format
from .rows import parse_row, split_into_batches
from .stored import Line, Record, body_of, build_restore_requests, headers_of

if TYPE_CHECKING:
    from ...client import Client

FORMATS: Final = (1, 2, 3, 4, 5)
QUEUE_RECORD_TYPES: Final = ("message", "ended", "end_of", "acked", "history", "saved", "id", "group")
OTHER_RECORD_TYPES: Final = ("task", "watch", "notice", "pool")
# The record types of an export that `penstock import` counts, and the names under which it prints the counts.
COUNT_NAMES: Final = {"message": "messages", "ended": "ended", "group": "groups"}
SCHEDULE_FIELDS: Final = ("queue", "cron", "tz", "every_ms", "missed", "overlap")
ANY_QUEUE: Final = "import"  # A request for a value names a queue only for its rights, and an admin has all of them.
KINDS: Final = (QUEUE, TOPIC, TABLE)  # These share their names.
ROLE = "role"
USER = "user"
SCHEDULE = "schedule"


class Importer:
    """Imports one export through `client`. If `users` is true, it also imports users and roles.

    `warn` is called with everything that the new broker will lack.
    """

    def __init__(self, client: Client, users: bool, warn: Callable[[str], None] = output.print_note) -> None:
        self._warn = cache(warn)  # Each warning is given once.
        self._client = client
        self._imports_users = users
        self._counts: Counter[str] = Counter()  # The number of created objects by type.
        self._id = ""  # The id of this import, derived from the file's first line.
        self._request_number = 0  # A counter from which the deduplication ids of the import's requests are made.
        # Maps each schedule's name to the deduplication id of the request that creates it.
        self._schedules: dict[str, str] = {}
        self._to_resume: list[str] = []  # The queues and topics that are paused only for the import.
        self._queues: dict[str, Record] = {}  # The records that have created the queues and topics.
        self._export_has_users = False
        self._lines_read = 0  # This gives error messages their line number.

    def run(self, lines: Iterable[str]) -> dict[str, int]:
        """Import `lines` and return the number of created objects by type.

        Raise InvalidArgument for bad input, AlreadyExists if a name is taken, and PermissionDenied for non-admins.
        """
        identity = self._client.whoami()
        # Only admins may import. Check that now, before anything is created. The user needs the right, and so does the
        # scope that restricts the token, if there is one.
        if identity.user and not all(
            ADMIN in grants for grants in (identity.grants, identity.scope) if grants is not None
        ):
            hint = identity._explain_denial(ADMIN, EVERYTHING, "ask an admin to run the import")
            raise PermissionDenied(f"{identity.user} may not import", hint)

        try:
            self._import(self._parse_export(self._count_lines(lines)))
        except PenstockError:
            raise
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"a field is missing or invalid at or before line {self._lines_read}: {type(error).__name__}: {error}",
                "delete what was created, and repeat the export",
            ) from error

        # Forget the jobs whose results were exported only for the jobs that depend on them, which exist by now. One
        # request covers at most CANCEL_MAX jobs.
        for name, record in self._queues.items():
            for first, count in record.get("forgotten", ()):
                for offset in range(first, first + count, CANCEL_MAX):
                    self._send_once(
                        "job_forget",
                        {"queue": name, "offset": offset, "count": min(CANCEL_MAX, first + count - offset)},
                    )

        for name in self._to_resume:
            self._send_once("resume", {"name": name})
        # This empty transaction marks the import as complete. `_parse_export` looks for its id.
        self._send_once("transact", {}, wire.pack_payload([]), "end")
        return dict(self._counts)

    def _count_lines(self, lines: Iterable[str]) -> Iterator[str]:
        for line in lines:
            self._lines_read += 1
            yield line

    def _import(self, lines: Iterator[Line]) -> None:
        # A record's type is its first key. "part" is a piece of a large value, and "once" is a stored answer.
        """Import each run of lines that have the same record type."""
        for kind, run in groupby(lines, _get_record_type):
            match kind:
                case "create":
                    self._create([line.record for line in run])
                case "table":
                    self._fill_tables(run)
                case "part":
                    for line in run:
                        self._add_part(line.record)
                case "once":
                    for part in split_into_batches(run, lambda line: line.length, RESTORED_MAX):
                        self._restore_answers([line.record for line in part])
                case "schedule":
                    for line in run:
                        self._add_schedule(line.record)
                case "task" | "watch" | "notice" | "pool":
                    for line in run:
                        self._add_other(line.record)
                case _:
                    self._restore_contents(run)

    @property
    def _records_rights(self) -> bool:
        """Whether the broker records the rights with which jobs and schedules were added."""
        return self._client._connection.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    def _restore_contents(self, lines: Iterator[Line]) -> None:
        """Restore and count the messages, jobs and groups of queues and topics."""
        for args, payload, counts in build_restore_requests(lines, self._client._connection.knows_id_tenants):
            if not args["first"] and INCARNATION in self._queues.get(args["queue"], ()):
                args[INCARNATION] = self._queues[args["queue"]][INCARNATION]
            if not (args["admins"] and self._records_rights):
                del args["admins"]
            self._send_once("restore", args, payload)
            self._counts.update({COUNT_NAMES[kind]: counts[kind] for kind in counts.keys() & COUNT_NAMES})

    def _send_once(self, op: str, args: Record, payload: bytes | None = None, id: str = "") -> Record:
        """Send a request that the broker applies only once, however often this file is imported.

        `id` identifies the request within the import, and defaults to the next number. Return the body of the reply.
        Raise InvalidArgument if an interrupted import has restored other contents under the same id.
        """
        reply = self._client._run(_request(op, {**args, "once": self._make_once_id(id or self._next_id())}, payload))
        if op == "restore" and reply.get("differs"):
            raise InvalidArgument(
                "the input differs from the interrupted import, or that import used another version of Penstock",
                "repeat it with the same file and version, or delete what was created",
            )
        return reply

    def _next_id(self) -> str:
        self._request_number += 1
        return str(self._request_number)

    def _make_once_id(self, id: str) -> str:
        return f"{self._id}/{id}"

    def _is_already_sent(self, id: str) -> bool:
        """Return whether an earlier import of this file has already made the request with this deduplication `id`."""
        return self._client.answered(self._make_once_id(id)) is not None

    def _parse_export(self, lines: Iterator[str]) -> Iterator[Line]:
        """Validate the export's header line, and return the lines between the header and the end marker.

        This also sets the id of the import, and raises AlreadyExists if that import has already been completed. The
        lines are converted if the file has the first format.
        """
        header_line = next(lines, "")
        header = _parse_record(header_line)
        if "penstock" not in header or header.get("format") not in FORMATS:
            raise InvalidArgument(
                f"the input begins with {shown(header_line.strip())}",
                "pass the output of `penstock export` from this version",
            )

        # The id depends on the header line and on --users, so that repeating the same import gives the same id.
        self._id = sha256(f"{self._imports_users}{header_line.rstrip()}\n".encode()).hexdigest()[:16]
        if self._is_already_sent("end"):
            raise AlreadyExists("this file was imported already: nothing was imported", "import into an empty cluster")
        if left_behind := header.get("left_behind"):
            self._warn(f"the export lacks {'; '.join(left_behind)}")

        body_lines = _until_end(lines)
        return from_first_format(body_lines) if header["format"] == 1 else body_lines

    # -- names ---------------------------------------------------------------------------------------------------------

    def _create(self, records: list[Record]) -> None:
        """Check all names and options, and then create the objects. Schedules are only added by later lines."""
        records_by_id = {
            f"create/{index}": record
            for index, record in enumerate(records)
            if self._imports_users or record["create"] not in (ROLE, USER)
        }
        self._export_has_users |= bool(_list_created_names(records, USER))
        self._check_valid(records)
        self._check_names_free(records_by_id)

        for id, record in records_by_id.items():
            kind = record["create"]
            name = record["name"]
            if kind == SCHEDULE:
                self._schedules[name] = id  # `_add_schedule` sends the request with this id.
                continue
            if kind == ROLE:
                self._send_once("role_set", {"name": name, "grants": record["grants"]}, id=id)
            elif kind == USER:
                args = {"name": name, "roles": record["roles"], "disabled": record["disabled"], "create": True}
                try:
                    self._send_once("user_set", args, id=id)
                except AlreadyExists:
                    continue  # Keep an existing user, such as the admin who runs the import.
            else:
                self._create_container(record, id)
            self._counts[f"{kind}s"] += 1

    def _create_container(self, record: Record, id: str) -> None:
        """Create a table, or a queue or topic that is paused until the import is complete."""
        kind = record["create"]
        name = record["name"]
        options = record["options"]

        args = {"name": name, "kind": kind, "options": options}
        if record.get("explicit"):  # A user, and not a task, has chosen the options.
            args["explicit"] = True
        self._send_once("create", args, id=id)
        if kind == TABLE:
            return

        self._queues[name] = record
        self._send_once("pause", {"name": name})
        if not record.get("paused"):
            self._to_resume.append(name)
        self._declare_arrays(name, record.get("arrays", []), id)

    def _declare_arrays(self, queue: str, arrays: list[Record], id: str) -> None:
        """Declare the job arrays of a new queue."""
        for number, array in enumerate(arrays):
            args: Record = {
                "queue": queue,
                **{name: array[name] for name in ("ended_ms", "max_dead") if name in array},
            }
            # A long array takes several requests. Each reply has the array's number, which the next request passes on.
            for start in range(0, len(array["jobs"]), ARRAY_RANGES_MAX):
                args["jobs"] = array["jobs"][start : start + ARRAY_RANGES_MAX]
                args["array"] = self._send_once("job_keep", args, id=f"{id}/{number}/{start}")["array"]

    def _check_valid(self, records: list[Record]) -> None:
        """Raise InvalidArgument if the broker would refuse a name, an option, a role or a user.

        Also warn of the users that are in the file, but will not be on the broker.
        """
        client = self._client
        # A broker without users gives the client no kind of identity.
        has_users = self._imports_users or client.whoami().kind is not None
        users = {user.name for user in client.users.list()} if has_users else set()
        # The records may refer to the roles and tables on the broker, and to those that the file creates.
        roles = {role.name for role in client.users.roles()} if has_users else set()
        roles |= _list_created_names(records, ROLE)
        tables = {table.name for table in client.list_tables()} | _list_created_names(records, TABLE)
        name_counts = Counter(map(_qualify_name, records))

        for record in records:
            try:
                _check_name(record, is_repeated=name_counts[_qualify_name(record)] > 1)
                self._check_settings(record, roles, tables, has_users)
            except InvalidArgument as error:
                subject = f"{record['create']} {record['name']}"
                raise InvalidArgument(f"{subject}: {error.message}; nothing was imported", error.hint) from error

        if not self._imports_users and (missing_users := _list_created_names(records, USER) - users):
            self._warn(f"without --users, the jobs and watches of {', '.join(sorted(missing_users))} belong to nobody")
            self._warn("their `once` keys are not imported, so a repeated request submits its jobs again")

    def _check_settings(self, record: Record, roles: set[str], tables: set[str], has_users: bool) -> None:
        """Raise InvalidArgument for a role's invalid grants, a user's unknown roles, or another object's options."""
        kind = record["create"]
        if kind == ROLE and self._imports_users:
            OPERATIONS["role_set"].check({"name": record["name"], "grants": (*record["grants"],)})
        elif kind == USER and self._imports_users and (unknown := {*record["roles"]} - roles):
            raise InvalidArgument(f"there is no role {min(unknown)}", "create it with `penstock role set`")
        elif kind not in (ROLE, USER, SCHEDULE):
            _check_options(kind, record["options"], tables, has_users)

    def _check_names_free(self, records_by_id: dict[str, Record]) -> None:
        """Raise AlreadyExists if a name in `records_by_id` is taken by an object that this import did not create."""
        client = self._client
        container_names = {info.name for infos in (client.list_queues(), client.list_topics()) for info in infos}
        container_names |= {info.name for info in client.list_tables()}
        schedules = {info.name for info in client.schedules.list()}
        roles = {role.name: {*role.grants} for role in client.users.roles()} if self._imports_users else {}

        conflicts: list[str] = []
        for id, record in records_by_id.items():
            kind = record["create"]
            name = record["name"]
            # An existing user is kept, and an existing role is no conflict if it has the same grants.
            if kind == USER or (kind == ROLE and roles.get(name) in (None, {*record["grants"]})):
                continue
            # Schedules and roles have their own names. Queues, topics and tables ("containers") share theirs.
            taken_names = schedules if kind == SCHEDULE else roles if kind == ROLE else container_names
            if name in taken_names and not self._is_already_sent(id):
                conflicts.append(f"{kind} {name}")

        if conflicts:
            overflow_note = f" and {len(conflicts) - 5} more" if conflicts[5:] else ""
            raise AlreadyExists(
                f"the cluster has {', '.join(conflicts[:5])}{overflow_note} already: nothing was imported",
                "import into an empty cluster, or delete them first. To continue an interrupted import, use the same "
                "file, user and options",
            )

    # -- table rows, values, answers and schedules ---------------------------------------------------------------------

    def _fill_tables(self, lines: Iterator[Line]) -> None:
        """Write the rows in `lines` to their tables, in batches."""
        for table, rows in groupby(lines, lambda line: line.record["table"]):
            for batch in split_into_batches(rows, lambda line: line.length, RESTORED_MAX):
                self._write_rows(table, [line.record for line in batch])

    def _write_rows(self, table: str, records: list[Record]) -> None:
        with self._client.transaction(self._make_once_id(self._next_id())) as transaction:
            for record in records:
                key, data, ttl = parse_row({name: value for name, value in record.items() if name != "table"})
                if ttl is None or ttl > 0:
                    transaction._put_packed(table, key, data, ttl=ttl)
                    self._counts["rows"] += 1

    def _add_part(self, record: Record) -> None:
        """Store a part of a large value. This session claims the value until the import's jobs hold it.

        A claim keeps the broker from deleting the value.
        """
        part = body_of(record)
        chunk_size = self._client.max_message // 2
        args = {"queue": ANY_QUEUE, "id": record["part"], "size": record["size"], "code": record.get("code", False)}

        # Upload the part in chunks that fit into a message.
        for start in range(0, len(part), chunk_size):
            put_args = {**args, "start": record["start"] + start}
            self._client._run(_request("value_put", put_args, wire.pack_payload([part[start : start + chunk_size]])))

    def _restore_answers(self, records: list[Record]) -> None:
        answers = [[record.get("user"), record["once"], record["until_ms"]] for record in records]
        payload = wire.pack_payload([body_of(record) for record in records])
        self._counts["answers"] += self._send_once("restore_answers", {"answers": answers}, payload)["restored"]

    def _add_other(self, record: Record) -> None:
        """Restore a task's options, a notice, a watch or a pool record. Warn if a notice has an unknown destination."""
        args: Record = record  # A pool record is sent as it is.
        match record:
            case {"task": task}:
                args = {"queue": record["queue"], "tasks": [[task, record["options"]]]}
            case {"notice": id}:
                args = {"notice": [id, body_of(record)]}
                self._counts["notices"] += id.startswith(OUTBOX)  # Only the rows in the outbox are unsent notices.
                # If the notice's body is a list, its second item names the destination.
                match values.unpack(body_of(record)):
                    case [_, str(destination), *_]:
                        self._check_destination(destination)
            case {"watch": queue, "user": user, **fields}:
                args = {"queue": queue, "watch": [user, fields]}
                self._counts["watches"] += 1
                self._check_destination(fields["to"])
        self._send_once("restore_other", args)

    def _check_destination(self, name: str) -> None:
        if name not in self._destinations:
            self._warn(f"notices for {name} wait until you add [notify.{name}] to daemon.toml")

    @cached_property
    def _destinations(self) -> list[str]:
        return [*self._client._run(_request("destinations", {}, None))["names"]]

    def _add_schedule(self, record: Record) -> None:
        """Create the schedule that `record` describes, pause it if it was paused, and count it."""
        name = record["schedule"]
        header = headers_of(record)
        args: Record = {field: record[field] for field in SCHEDULE_FIELDS if field in record}
        # A paused schedule gets no first due time, because it could fire before we pause it.
        if "next_ms" in record and not record["paused"]:
            args["first_ms"] = record["next_ms"]
        # The importing admin becomes the owner, but a member may have written the job.
        if not record.get("admin", not self._export_has_users) and self._records_rights:
            args["narrow"] = True

        payload = wire.pack_payload([body_of(record)], [header] if header else None)
        self._send_once(
            "schedule_add", {"name": name, **args, **record["options"]}, payload, self._schedules.get(name, "")
        )
        if record["paused"]:
            self._send_once("schedule_pause", {"name": name})
        self._restore_finished_times(name, record.get("finished"))
        self._counts["schedules"] += 1

    def _restore_finished_times(self, name: str, finished: Record | None) -> None:
        """Give a schedule its record of finished times. Without one in the export, all past times are in doubt."""
        state = self._client._run(read_state(name))
        if state.finished is None:  # The broker keeps no such records yet, and starts one when it is upgraded.
            return
        finished = finished or FinishedTimes(started_ms=state.now_ms).pack()
        fields = [name, finished["started_ms"], finished["dropped_ms"], finished["runs"]]
        # The request has a fixed id, so that it does not shift the numbers of the others.
        self._send_once("restore_other", {"finished": fields}, id=f"{self._schedules.get(name) or self._next_id()}f")


def _list_created_names(records: list[Record], kind: str) -> set[str]:
    """Return the names of the objects of one kind that these records create."""
    return {record["name"] for record in records if record["create"] == kind}


def _qualify_name(record: Record) -> tuple[str, str]:
    """Return the namespace and the name of a new object. Topics and tables share the namespace of queues."""
    kind = record["create"]
    return (QUEUE if kind in KINDS else kind), record["name"]


def _check_name(record: Record, is_repeated: bool) -> None:
    """Raise InvalidArgument if the name of a new object is invalid, reserved, or repeated in the file."""
    name = record["name"]
    if not Name().fits(name) or (record["create"] in KINDS and name.startswith("penstock.")):
        raise InvalidArgument("the name is invalid or reserved", f"give {Name.words}")
    if is_repeated:
        raise InvalidArgument("the file has this name twice", "repeat the export")


def _check_options(kind: str, raw_options: Record, tables: Collection[str], has_users: bool) -> None:
    """Raise InvalidArgument if the broker would refuse the kind or the options of a queue, topic or table.

    `tables` has the names of all tables that will exist after the import.
    """
    if kind not in KINDS:
        raise InvalidArgument("this kind of object is unknown", "repeat the export")
    # JSON has turned tuples into lists.
    options = check_options(
        {name: tuple(value) if type(value) is list else value for name, value in raw_options.items()}, kind
    )
    if options.get("fair_by") == BY_USER and not has_users:
        raise InvalidArgument("fair_by is user, but this broker has no users", "set `auth = true` under [security]")
    if options.get("result_queue") in tables:
        raise InvalidArgument(f"its result_queue is the table {options['result_queue']}", "delete that table")


def _until_end(lines: Iterator[str]) -> Iterator[Line]:
    """Yield the parsed lines of an export, up to its final `{"end": ...}` line.

    Raise InvalidArgument if a line is invalid or the final line is missing.
    """
    number = 1  # The caller has already read line 1, the header.
    for number, line in enumerate(lines, 2):
        record = _parse_record(line)
        kind = next(iter(record), "")
        # The final line gives the number of lines before it.
        if kind == "end" and record["end"] == number - 1:
            return
        if kind not in ("create", "part", "table", "once", "schedule", *QUEUE_RECORD_TYPES, *OTHER_RECORD_TYPES):
            raise InvalidArgument(f"line {number} is {shown(line.strip())}", "repeat the export")
        for field in ("text", "base64"):
            if not isinstance(record.get(field, ""), str):
                raise InvalidArgument(
                    f'line {number}: "{field}" is {shown(record[field])}', 'give a string, such as "", or export again'
                )
        yield Line(record, len(line))
    raise InvalidArgument(
        f"the input ends after {number} lines and is incomplete",
        "import the whole file to continue, or delete what was created",
    )


def _parse_record(line: str) -> Record:
    """Return the JSON object in `line`, or {} if the line does not hold one."""
    try:
        record = json.loads(line)
    except ValueError, RecursionError:
        return {}
    return record if isinstance(record, dict) else {}


def _get_record_type(line: Line) -> str:
    """Return the record type of an export line. All records about the contents of queues and topics get the type ""."""
    kind = next(iter(line.record))
    return "" if kind in QUEUE_RECORD_TYPES else str(kind)


def _request(op: str, args: Record, payload: bytes | None) -> Steps[Record]:
    request: Request = yield Request(op, args, payload)
    return request.body
