"""The audit log: what gets into it, what does not, and that nobody can change it without a trace."""

import json
from typing import Any

import pytest
from kit.world import START_MS, Client, World

from penstock.broker.node.audit_recorder import OPS_MAX, RECORDED, SENDERS_MAX, SUM_MS
from penstock.broker.node.turn_context import Limits
from penstock.broker.state import audit
from penstock.peers import commands as cmd
from penstock.protocol.users.audit import (
    ARGS_MAX,
    INITIAL_HASH,
    Act,
    Fault,
    Verifier,
    fingerprint,
    format_line,
    hash_of,
)
from penstock.protocol.wire import pack_payload

REALM = "0f" * 16
HOUR_MS = 3_600_000
PASSWORD = b"p" * 32


def key(name: str) -> bytes:
    return name.encode().ljust(32, b".")


class Office(World):
    """A node with the users admin, and ana, who may push to `q` and manage `lab.*`."""

    def __init__(self) -> None:
        super().__init__(limits=Limits(session_timeout_ms=10**12))
        self.node.first_user = cmd.Secure(REALM, "admin", PASSWORD)
        self.turn()
        self.connect_from("10.0.0.1")
        first = Client(self, "first", key=PASSWORD)
        assert first.do("key_add", public=key("admin"), kind="login").ok
        self.admin = Client(self, "admin", key=key("admin"))
        assert self.admin.do("create", name="q", kind="queue").ok
        assert self.admin.do("role_set", name="lab", grants=["push:q", "manage:lab.*"]).ok
        assert self.admin.do("user_set", name="ana", roles=["lab"], create=True).ok == {
            "name": "ana", "roles": ("lab",), "disabled": False,
        }  # fmt: skip
        assert self.admin.do("key_add", user="ana", public=key("ana"), kind="token", name="script").ok
        self.ana = Client(self, "ana", key=key("ana"))
        self.seen = len(self.records())

    def connect_from(self, host: str) -> None:
        self.node.surroundings.host_of = lambda route: host

    def skip(self, ms: int) -> None:
        """Much time passes in a single turn."""
        self.now_ms += ms
        self.turn()

    def lines(self, **args: Any) -> list[str]:
        return list(self.admin.do("audit", **args).ok["lines"])

    def records(self, **args: Any) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.lines(**args)]

    def new(self) -> list[dict[str, Any]]:
        """The records since the last call."""
        found = self.records(first=self.seen + 1)
        self.seen += len(found)
        return found


@pytest.fixture
def office() -> Office:
    return Office()


def test_it_begins_with_the_first_user_and_says_who_did_what_from_where(office: Office) -> None:
    records = office.records()
    assert [(record["user"], record["op"]) for record in records] == [
        (None, "first_user"), ("admin", "connect"), ("admin", "key_add"), ("admin", "connect"), ("admin", "create"),
        ("admin", "role_set"), ("admin", "user_set"), ("admin", "key_add"), ("ana", "connect"),
    ]  # fmt: skip
    index = office.node.context.state.access.users[2].id and records[6]["index"]
    assert records[6] == {
        "number": 7, "time_ms": START_MS, "user": "admin", "kind": "login", "key": "", "address": "10.0.0.1",
        "op": "user_set", "args": {"name": "ana", "roles": ["lab"], "create": True}, "outcome": "ok", "count": 1,
        "fingerprint": fingerprint(key("admin")), "index": index, "previous": hash_of(office.lines()[5]),
    }  # fmt: skip
    script = fingerprint(key("ana"))
    assert records[7]["args"] == {"kind": "token", "user": "ana", "name": "script", "fingerprint": script}
    assert records[8]["fingerprint"] == script
    assert records[1]["fingerprint"] == ""  # of a password: with it one could test guesses
    assert (records[8]["kind"], records[8]["key"]) == ("token", "script")
    assert records[0]["previous"] == INITIAL_HASH


def test_a_change_has_a_record_in_its_own_log_entry_and_a_refused_one_has_none(office: Office) -> None:
    last = office.node.raft.log.last
    assert office.ana.do("create", name="lab.x", kind="queue").ok
    assert office.ana.do("create", name="lab.x", kind="queue").status == "AlreadyExists"
    assert office.node.raft.log.last == last + 2
    (record,) = office.new()
    assert (record["index"], record["args"]) == (last + 1, {"name": "lab.x", "kind": "queue"})


def test_work_with_messages_and_own_jobs_leaves_no_record(office: Office) -> None:
    office.ana.append("q", b"0", b"1", b"2")
    assert office.ana.do("job_cancel", queue="q", offset=0).ok
    lease = office.admin.pull("q").ok["lease"]
    assert office.admin.do("ack", lease=lease, ranges=[[1, 1]]).ok == {}
    assert office.new() == []
    assert office.admin.do("job_cancel", queue="q", offset=2).ok  # a job of ana
    (record,) = office.new()
    assert (record["user"], record["op"], record["args"]) == ("admin", "job_cancel", {"queue": "q", "offset": 2})


def test_a_kick_and_a_revoked_key_say_whose_they_were(office: Office) -> None:
    session = int(office.ana.session.partition("-")[0], 16)
    assert office.admin.do("client_kick", session=session).ok == {}
    assert office.admin.do("key_remove", public=key("ana")).ok
    kick, removal = office.new()
    assert kick["args"] == {"session": session, "client": "ana", "user": "ana"}
    shown = fingerprint(key("ana"))
    assert removal["args"] == {"user": "ana", "kind": "token", "name": "script", "fingerprint": shown}


def test_no_record_has_a_body_or_a_key(office: Office) -> None:
    secret = b"sesame, open"
    office.ana.do("schedule_add", pack_payload([secret]), name="tick", queue="q", every_ms=1_000).ok  # noqa: B018
    office.admin.do("key_add", user="ana", public=b"sesame".ljust(32), kind="password")
    office.ana.do("create", name="other", kind="queue", options={"x": [secret]})
    office.admin.do("create", name="moved", kind="queue")
    log = [[0, 1, [], b"", None, ["sesame, open"], 0, None, None, None, 0]]
    assert office.admin.do("restore", pack_payload([]), queue="moved", first=0, end=1, records=log).ok
    text = "".join(office.lines())
    assert "schedule_add" in text
    assert '"args":{"queue":"moved","first":0,"end":1}' in text
    assert "sesame" not in text
    assert key("ana").hex() not in text


def test_refused_requests_are_summed_up_for_each_user_operation_and_minute(office: Office) -> None:
    for name in ("first", "second", "third"):
        assert office.ana.do("delete", name=name).status == "PermissionDenied"
    assert office.ana.do("users").status == "PermissionDenied"
    last = office.node.raft.log.last
    office.advance(SUM_MS)
    assert office.node.raft.log.last == last + 2
    record, other = office.new()
    assert (record["op"], record["args"], record["outcome"]) == ("delete", {"name": "first"}, "PermissionDenied")
    assert (record["user"], record["key"], record["count"]) == ("ana", "script", 3)
    assert (other["op"], other["count"]) == ("users", 1)


def test_nobody_hides_a_refused_request_for_admins_behind_others(office: Office) -> None:
    of_queue = ("delete", "purge", "pause", "resume", "describe", "peek", "configure")
    of_group = ("group_create", "group_delete", "group_seek", "group_retry")
    harmless = {op: {"name": "x"} for op in of_queue} | {op: {"topic": "x", "group": "g"} for op in of_group}
    harmless["status"] = {}
    for op, args in harmless.items():
        assert office.ana.do(op, **args).status == "PermissionDenied", op
    assert office.ana.do("user_set", name="ana", roles=["admin"]).status == "PermissionDenied"
    assert office.ana.do("key_add", user="admin", public=key("x"), kind="login").status == "PermissionDenied"
    assert office.ana.do("crash").status == "PermissionDenied"
    office.advance(SUM_MS)
    found = {record["op"]: record for record in office.new()}
    assert [*found] == [*[*harmless][:OPS_MAX], "further", "user_set", "key_add", "crash"]
    assert found["further"]["count"] == len(harmless) - OPS_MAX
    assert found["user_set"]["args"] == {"name": "ana", "roles": ["admin"]}


def test_refused_handshakes_are_summed_up_and_many_addresses_share_a_record(office: Office) -> None:
    refused = ["10.1.1.1"] * 5 + [f"10.2.0.{last}" for last in range(2 * SENDERS_MAX)]
    office.node.surroundings.take_refused = lambda: [refused.pop() for _ in range(len(refused))][::-1]
    records = office.new()
    assert len(records) == SENDERS_MAX + 1
    assert (records[0]["op"], records[0]["address"], records[0]["count"]) == ("handshake", "10.1.1.1", 5)
    assert (records[-1]["address"], sum(record["count"] for record in records)) == ("others", 5 + 2 * SENDERS_MAX)


def test_a_key_is_recorded_once_for_each_address(office: Office) -> None:
    Client(office, "again", key=key("ana"))
    assert office.new() == []
    office.connect_from("2001:db8::7")
    for name in ("elsewhere", "there again"):
        Client(office, name, key=key("ana"))
    (record,) = office.new()
    assert (record["op"], record["user"], record["address"]) == ("connect", "ana", "2001:db8::7")


def test_long_arguments_are_shortened(office: Office) -> None:
    office.admin.do("role_set", name="long", grants=[f"push:{'x' * 190}{number}" for number in range(900)])
    office.ana.do("create", name="other", kind="queue", options={f"x{number}": "y" * 100 for number in range(900)})
    change, refusal = office.new()
    assert change["args"]["grants"][-1] == "and 890 more"
    assert len(refusal["args"]["shortened"]) == ARGS_MAX


def test_two_tokens_of_one_name_are_told_apart(office: Office) -> None:
    for secret in ("one", "two"):
        assert office.admin.do("key_add", user="ana", public=key(secret), kind="token", name="ci").ok
        assert Client(office, secret, key=key(secret)).do("create", name=f"lab.{secret}", kind="queue").ok
        assert office.admin.do("key_remove", public=key(secret)).ok
    assert [record["op"] for record in office.records(key="ci")] == ["connect", "create"] * 2
    two = office.records(key=fingerprint(key("two")))
    assert [(record["op"], record["key"]) for record in two] == [("connect", "ci"), ("create", "ci")]
    assert two[1]["args"]["name"] == "lab.two"
    assert office.records(key="nobody") == []


def test_only_admins_read_it_and_choose_what(office: Office) -> None:
    assert office.ana.do("audit").status == "PermissionDenied"
    office.skip(HOUR_MS)
    office.ana.do("create", name="lab.x", kind="queue")
    assert {record["user"] for record in office.records(user="ana")} == {"ana"}
    assert [record["args"]["name"] for record in office.records(ops=["create", "delete"])] == ["q", "lab.x"]
    (denied, record) = office.records(since_ms=START_MS + 1)
    assert (denied["op"], record["op"]) == ("audit", "create")
    assert [record["number"] for record in office.records(first=3, limit=2)] == [3, 4]
    assert office.admin.do("audit", ops=["frobnicate"]).status == "InvalidArgument"


def test_without_users_there_is_none_and_nothing_is_written() -> None:
    world = World()
    client = Client(world, "somebody")
    assert client.do("create", name="q", kind="queue").ok
    assert world.node.raft.log.entries(1, 1 << 20)[-1].act is None
    assert world.node.context.state.audit.next == 1
    assert client.do("audit").status == "InvalidArgument"


@pytest.mark.parametrize("clean", [True, False])
def test_a_restart_keeps_the_records_and_the_chain(office: Office, clean: bool) -> None:
    lines = office.lines()
    if clean:
        office.restart(clean=True)  # with a checkpoint; the next restart has to read that
    office.restart(clean=False)
    office.turn()
    office.connect_from("10.0.0.1")
    state = office.node.context.state
    assert [*state.audit.lines(1)] == lines
    admin = Client(office, "back", key=key("admin"))
    assert admin.do("create", name="new", kind="queue").ok
    report = check([*state.audit.lines(1)])
    assert (report.records, report.faults) == (len(lines) + 1, [])


def test_old_records_make_room_for_new_ones(office: Office, monkeypatch: pytest.MonkeyPatch) -> None:
    office.restart(clean=True)  # some of them are on disk
    log = office.node.context.state.audit
    size = log.bytes
    admin = Client(office, "back", key=key("admin"))
    monkeypatch.setattr(audit, "RETENTION_BYTES", size)
    for number in range(20):
        assert admin.do("create", name=f"q{number}", kind="queue").ok
    assert log.bytes == sum(map(len, log.lines(0))) <= size
    assert log.first > 9
    office.restart(clean=True)
    cells = [cell for cell in office.disk.tables["cells"] if cell.startswith(audit.AUDIT)]
    log = office.node.context.state.audit
    assert len(cells) == log.next - log.first
    monkeypatch.setattr(audit, "RETENTION_MS", HOUR_MS)
    office.skip(HOUR_MS)
    admin = Client(office, "later", key=key("admin"))
    for name in ("a", "b", "c", "d", "e", "f", "g", "h"):
        admin.do("create", name=name, kind="queue")
    assert log.next - log.first == 8


def test_what_changes_queues_or_users_is_recorded_and_an_operation_is_not_forgotten() -> None:
    assert sorted(RECORDED) == [
        "client_kick", "cluster_add", "cluster_remove", "configure", "create", "delete", "group_create",
        "group_delete", "group_retry", "group_seek", "job_cancel", "job_forget", "job_notify", "job_rerun",
        "job_retry", "job_retry_dead",
        "key_add", "key_remove", "move", "passwords_allow", "pause", "pool_drain", "pool_resume", "purge",
        "queue_notify",
        "restore", "restore_answers", "restore_other",
        "resume", "role_remove", "role_set", "schedule_add", "schedule_give", "schedule_pause",
        "schedule_remove", "schedule_resume", "schedule_run", "tasks_declare", "trim", "user_remove", "user_set",
    ]  # fmt: skip


# -- the check ---------------------------------------------------------------------------------------------------------


def check(lines: list[str], **known: Any) -> Any:
    verifier = Verifier()
    for line in lines:
        verifier.add(line)
    return verifier.end(**known)


def faults(lines: list[str], **known: Any) -> list[tuple[int | None, str]]:
    return [(number, why.partition(":")[0]) for number, why in check(lines, **known).faults]


def test_a_changed_a_missing_and_a_swapped_record_are_named(office: Office) -> None:
    """60"""
    lines = office.lines()
    assert check(lines).faults == []
    for at in range(len(lines) - 1):
        forged = lines[at].replace('"ok"', '"no"')
        assert check([*lines[:at], forged, *lines[at + 1 :]]).faults == [Fault(at + 1, "was changed")]
    assert check([*lines[:3], *lines[4:]]).faults == [Fault(4, "is missing")]
    assert check([*lines[:3], *lines[6:]]).faults == [Fault(4, "is missing, and all others up to 6")]
    assert faults([*lines[:3], lines[4], lines[3], *lines[5:]]) == [(4, "is in the wrong place")]
    assert faults([*lines[:3], lines[1], *lines[3:]]) == [(2, "is there again behind record 3")]
    assert check([*lines[:3], "rubbish", *lines[4:]]).faults == [Fault(4, "was changed")]
    for old, new in (('"number":4', '"number":1000'), (hash_of(lines[2]), INITIAL_HASH)):
        forged = lines[3].replace(old, new)
        assert check([*lines[:3], forged, *lines[4:]]).faults == [Fault(4, "was changed")]


def test_a_hash_that_was_kept_elsewhere_proves_that_nothing_was_written_anew(office: Office) -> None:
    lines = office.lines()
    kept = hash_of(lines[5])
    assert check(lines, expected=[kept.upper()]).faults == []
    report = check(lines[2:], expected=[kept, hash_of(lines[3])])
    assert (report.first, report.last, report.proven) == (3, len(lines), 6)
    assert check(lines).proven == 0
    assert faults(lines[:5], expected=[kept]) == [(None, f"no record has the hash {kept}")]
    assert faults(lines[:-1], newest=hash_of(lines[-1])) == [(len(lines) - 1, "is not the newest that was written")]


def test_a_record_has_no_control_characters() -> None:
    """The output of a command would show them in another way, and an exported record would no longer fit its hash."""
    every = "".join(map(chr, range(0x2100)))
    assert format_line(
        1, 0, Act("ana", "login", "", None, "client_kick", {"client": every}), 1, INITIAL_HASH
    ).isprintable()
