"""Users and their rights: who may do what, and what a change of rights ends. Numbers: cases of the design."""

import json
import re
import shlex
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kit.viewer import Viewer
from kit.world import START_MS, Client, Reply, World
from zmq.utils import z85

from penstock.broker.daemon.client_access import ClientAccess
from penstock.broker.node import checkpoint
from penstock.broker.node.node import Turn
from penstock.broker.node.turn_context import Limits
from penstock.broker.requests.permissions import OWNERSHIP_CHECKS, PARENTS, SPECIAL_CHECKS
from penstock.broker.storage.late_files import LateFiles
from penstock.broker.storage.recovery import load_state_machine
from penstock.common.errors import InvalidArgument
from penstock.peers import commands as cmd
from penstock.peers.node_address import Address
from penstock.protocol import wire
from penstock.protocol.access import RIGHTS, ROLES, Grant, rights_on
from penstock.protocol.kinds import Name, QueueName
from penstock.protocol.operations import OPERATIONS, Operation
from penstock.protocol.version import VERSION

from .test_pool_reports import report

REALM = "0f" * 16
HOUR_MS = 3_600_000
ROLES_OF = {
    "max": ("manager",), "olga": ("other",), "mona": ("monitor",), "pia": ("pusher",), "paul": ("pusher",),
    "lea": ("puller",), "gil": ("lab",),
}  # fmt: skip
NO_PULL = {"lease": None, "ends_ms": 0, "ranges": ()}


def key(name: str) -> bytes:
    return name.encode().ljust(32, b".")


class Office(World):
    """A node with users. Whoever is asked for by name has logged in."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.cut: list[bytes] = []  # connections that the broker has to close
        super().__init__(limits=limits or Limits(session_timeout_ms=10**10))
        self.node.first_user = cmd.Secure(REALM, "admin", key("password of admin"))
        self.turn()
        assert Client(self, "first", key=key("password of admin")).do("key_add", public=key("admin"), kind="login").ok
        self.admin = self["admin"]
        for role, grants in {"pusher": ["push:q"], "puller": ["pull:q"], "lab": ["manage:lab.*"]}.items():
            self.admin.do("role_set", name=role, grants=grants).ok  # noqa: B018
        for name in ("q", "q2", "r"):
            self.admin.do("create", name=name, kind="queue").ok  # noqa: B018
        for name, roles in ROLES_OF.items():
            self.admin.do("user_set", name=name, roles=roles, create=True).ok  # noqa: B018
            self.admin.do("key_add", user=name, public=key(name), kind="login").ok  # noqa: B018

    def turn(self, heard: list[tuple[bytes, list[bytes]]] | None = None) -> Turn:
        turn = super().turn(heard)
        self.cut += turn.revoked
        return turn

    def __getitem__(self, name: str) -> Client:
        return Client(self, name, key=key(name))

    def token(self, user: str, name: str, **args: Any) -> Client:
        assert self.admin.do("key_add", user=user, public=key(name), kind="token", name=name, **args).ok
        return self[name]


@pytest.fixture
def office() -> Office:
    return Office()


def denied(reply: Reply) -> str:
    """Why a request was refused."""
    assert reply.status == "PermissionDenied", reply
    return f"{reply.body['message']} ({reply.body['hint']})"


# -- what roles allow --------------------------------------------------------------------------------------------------


def test_pools_report_queues_of_theirs_and_are_seen_by_those_who_see_the_queues(office: Office) -> None:
    about = dict.fromkeys(("busy", "in_hand", "done", "failed", "started_ms"), 0)
    about |= {"host": "a", "pid": 7, "name": "pool", "phase": "ready", "ranks": 2, "tasks": "tasks", "release": VERSION}
    assert office["lea"].do("pool_report", queues=["q"], **about).ok == {}
    assert "may not pull from q2" in denied(office["lea"].do("pool_report", queues=["q", "q2"], **about))
    workers = [
        (0, 1, "q", 5, "t", 1, 0.5, "half", 99, 1000),
        (1, 100, "q2", 7, "secret", 1, 0.5, "secret", 99, 1000),
    ]
    office["max"].do("pool_report", queues=["q", "q2", "lab.x"], workers=workers, **about)
    seen = {name: [item["queues"] for item in office[name].do("pools").ok["items"]] for name in ("mona", "pia", "gil")}
    assert seen == {"mona": [("q",), ("q", "q2", "lab.x")], "pia": [("q",), ("q",)], "gil": [("lab.x",)]}
    assert [item["user"] for item in office["mona"].do("pools").ok["items"]] == ["lea", "max"]
    assert office["mona"].do("pools").ok["items"][1]["workers"] == tuple(workers)
    assert office["pia"].do("pools").ok["items"][1]["workers"] == (
        workers[0],
        (1, 100, None, None, "", None, None, "", 99, 1000),
    )


def test_the_figures_of_other_queues_are_left_out_and_come_with_the_right_to_see_them(office: Office) -> None:
    pia = office["pia"]
    viewer = Viewer(lambda **args: pia.do("overview", **args).ok)
    assert viewer.refresh() == ["q"]
    for queue in ("q", "q2"):
        office["max"].append(queue, b"a")
    assert viewer.refresh() == ["q"]
    office.admin.do("role_set", name="pusher", grants=["push:q2"])
    assert viewer.refresh() == ["q2"]
    assert viewer.rows.keys() == {"q2"}


def test_the_right_to_pull_is_enough_to_save_what_a_job_has_done(office: Office) -> None:
    office["pia"].append("q", b"job")
    token = office.token("lea", "pool", scope=["pull:q"])
    lease = token.pull("q").ok["lease"]
    about = {"queue": "q", "offset": 0, "name": "charge"}
    assert token.do("job_save", wire.pack_payload([b"1"]), lease=lease, **about).ok == {}
    assert token.do("job_saved", **about).bodies == [b"1"]
    assert office["pia"].do("job_saved", **about).bodies == [b"1"]
    assert "paul may not read q" in denied(office["paul"].do("job_saved", **about))


def test_a_watch_is_listed_for_its_owner_and_for_readers_and_monitors(office: Office) -> None:
    office["pia"].append("q", b"job")
    assert office["pia"].do("job_notify", queue="q", jobs=[(0, 1)], to="me").ok == {}
    for name, seen in {"pia": ["pia"], "lea": ["pia"], "mona": ["pia"], "paul": [], "gil": []}.items():
        assert [item["user"] for item in office[name].do("notices").ok["items"]] == seen


def test_the_start_of_a_node_does_not_follow_the_wall_clock(office: Office) -> None:
    before = office.admin.do("status").ok["started_ms"]
    office.node.wall_ahead_ms += 1
    assert office.admin.do("status").ok["started_ms"] == before


def test_who_may_read_sees_the_jobs_of_others_and_changes_nothing(office: Office) -> None:
    office.admin.do("role_set", name="reader", grants=["read:q"])
    office.admin.do("user_set", name="olga", roles=["reader"])
    olga, about = office["olga"], {"queue": "q", "offset": 0}
    office["pia"].append("q", b"secret")
    assert olga.do("peek", name="q").bodies == [b"secret"]
    assert olga.do("job_info", **about).ok["submitter"] == "pia"
    assert olga.do("job_status", queue="q", offsets=[0]).ok
    assert [job["offset"] for job in olga.do("jobs", queue="q").ok["jobs"]] == [0]
    assert olga.do("job_explain", **about).ok["reasons"]
    before = office.admin.do("describe", name="q").ok
    changes = {"job_cancel": about, "job_retry": about, "purge": {"name": "q"}, "job_forget": about}
    for op, args in changes.items():
        assert denied(olga.do(op, **args))
    assert denied(olga.append("q", b"a"))
    assert denied(olga.pull("q"))
    assert office.admin.do("describe", name="q").ok == before
    assert denied(olga.do("peek", name="q2"))


def test_a_refusal_names_the_smallest_right_that_helps(office: Office) -> None:
    """Not one that lets people submit jobs, or take messages away."""
    office["pia"].append("q", b"a")
    about = {"queue": "q", "offset": 0}
    reads = {
        "jobs": {"queue": "q"}, "job_info": about, "job_result": about, "job_explain": about, "peek": {"name": "q"},
        "outcomes": {"queue": "q", "after": 0}, "rows_scan": {"table": "q"}, "rows_get": {"rows": [["q", "a"]]},
    }  # fmt: skip
    for op, args in reads.items():
        assert "an admin can add read:q to" in denied(office["mona"].do(op, **args)), op
    assert "an admin can add see:q to" in denied(office["olga"].do("describe", name="q"))
    assert "an admin can add push:q to" in denied(office["mona"].append("q", b"a"))
    assert "an admin can add pull:q to" in denied(office["mona"].pull("q"))


def test_the_role_of_the_manual_lets_a_team_work(office: Office) -> None:
    """docs/operating/security.md: it submits to `forecast`, and does everything with queues of its own."""
    page = (Path(__file__).parents[2] / "docs" / "operating/security.md").read_text()
    (line,) = re.findall("penstock role set forecasters (.*)", page)
    office.admin.do("role_set", name="forecasters", grants=shlex.split(line))
    office.admin.do("create", name="forecast", kind="queue")
    office.admin.do("user_set", name="olga", roles=["forecasters"])
    olga = office["olga"]
    assert olga.append("forecast", b"a").ok
    assert denied(olga.pull("forecast"))
    assert olga.do("create", name="lab.test", kind="queue").ok
    assert olga.append("lab.test", b"a").ok
    assert olga.pull("lab.test").bodies == [b"a"]
    assert olga.do("delete", name="lab.test").ok == {}


def test_events_name_clients_only_to_those_who_may_list_them(office: Office) -> None:
    Client(office, "script.py on secret-host:7", key=key("pia"))
    opened = {"patterns": ["session.opened"]}
    assert "secret-host" in str(office.admin.do("watch", **opened).ok["events"])
    seen = office["mona"].do("watch", **opened).ok["events"]
    assert seen
    assert all(event.keys() == {"cursor", "index", "type", "at_ms", "session"} for event in seen)


def test_only_who_manages_a_name_creates_and_deletes_queues(office: Office) -> None:
    """1, 2, 15"""
    assert office.admin.do("create", name="new", kind="queue").ok
    assert office.admin.do("delete", name="new").ok == {}
    assert denied(office["max"].do("create", name="new", kind="queue")) == (
        "max may not create new (an admin can add manage:new to a role, and give that to max)"
    )
    gil = office["gil"]
    assert gil.do("create", name="lab.x", kind="queue").ok
    for other in ("labs", "lab", "lab.dead", "q"):
        assert "may not" in denied(gil.do("delete", name=other))


def test_a_manager_pushes_and_pulls_everywhere_and_others_nowhere(office: Office) -> None:
    """3, 4"""
    manager, other = office["max"], office["olga"]
    for queue in ("q", "q2"):
        assert manager.append(queue, b"a").ok
        assert manager.pull(queue).bodies == [b"a"]
        assert denied(other.append(queue, b"a"))
        assert denied(other.pull(queue))


def test_everybody_may_ask_who_they_are_and_change_their_password(office: Office) -> None:
    """5"""
    other = office["olga"]
    assert other.do("ping").ok.keys() == {"now_ms", "revision", "applied", "nodes", "keys", "members_index"}
    assert other.do("whoami").ok == {
        "user": "olga", "realm": REALM, "kind": "login", "roles": ("other",), "grants": (), "scope": None,
        "expires_ms": START_MS + 12 * HOUR_MS, "passwords": True,
    }  # fmt: skip
    assert "present password" in denied(other.do("key_add", public=key("new"), kind="password"))
    assert office.admin.do("key_add", user="olga", public=key("old"), kind="password").ok
    with_password = Client(office, "olga's password", key=key("old"))
    assert with_password.do("whoami").ok["kind"] == "password"
    assert "log in" in denied(with_password.do("list"))
    assert with_password.do("key_add", public=key("new"), kind="password").ok == {"expires_ms": None, "tokens": ()}
    assert Client(office, "again", key=key("new")).do("key_add", public=key("olga 2"), kind="login").ok


def test_only_admins_change_users_roles_and_keys_of_others(office: Office) -> None:
    """6, 7"""
    manager = office["max"]
    for op, args in {
        "user_set": {"name": "max", "roles": ["admin"]}, "user_remove": {"name": "olga"}, "users": {}, "roles": {},
        "role_set": {"name": "pusher", "grants": ["push:*"]}, "role_remove": {"name": "pusher"},
        "key_add": {"public": key("x"), "kind": "token", "user": "admin", "name": "x"}, "keys": {"user": "olga"},
        "key_remove": {"public": key("olga")}, "crash": {}, "snapshot": {}, "cluster_remove": {"node": 2},
        "clients": {}, "client_kick": {"session": 1},
    }.items():  # fmt: skip
        assert denied(manager.do(op, **args))
    assert {item["name"]: item["roles"] for item in office.admin.do("users").ok["items"]} == {
        "admin": ("admin",), **ROLES_OF,
    }  # fmt: skip


def test_who_may_push_to_one_queue_sees_only_that(office: Office) -> None:
    """8, 12, 19"""
    pia = office["pia"]
    assert pia.append("q", b"a").ok
    missing = denied(pia.append("missing", b"a"))
    assert denied(pia.append("q2", b"a")) == missing.replace("missing", "q2")
    assert missing == "pia may not push to missing (an admin can add push:missing to one of the roles of pia: pusher)"
    assert denied(pia.do("peek", name="q"))
    assert denied(pia.pull("q"))
    assert [item["name"] for item in pia.do("list").ok["items"]] == ["q"]
    assert pia.do("describe", name="q").ok["ready"] == 1
    assert denied(pia.do("describe", name="q2"))
    assert denied(pia.do("status"))
    assert office["mona"].do("status").ok
    assert [item["name"] for item in office["mona"].do("list").ok["items"]] == ["q", "q2", "r"]


def test_a_puller_takes_and_settles_and_does_not_push(office: Office) -> None:
    """13, 14"""
    office.admin.append("q", b"a", b"b")
    lea = office["lea"]
    lease = lea.pull("q", 2).ok["lease"]
    body = wire.pack_payload([b"result", b"output"])
    assert denied(lea.do("complete", body, lease=lease, ranges=[[0, 1]], outputs=[["r", 1]])).startswith(
        "lea may not push to r"
    )
    assert lea.do("describe", name="q").ok["leased"] == 2
    office.admin.do("role_set", name="puller", grants=["pull:q", "push:r"])
    assert lea.do("complete", body, lease=lease, ranges=[[0, 1]], outputs=[["r", 1]]).ok == {}
    assert lea.do("ack", lease=lease, ranges=[[1, 1]]).ok == {}
    assert denied(lea.append("q", b"c"))


def test_a_name_that_looks_like_a_pattern_gives_no_right(office: Office) -> None:
    """45"""
    gil = office["gil"]
    for name in ("*", "lab.*"):
        assert gil.do("create", name=name, kind="queue").status == "InvalidArgument"
        assert gil.do("list", after=name).status == "InvalidArgument"
    assert denied(gil.append("q.dead.dead", b"a"))


def test_a_pull_from_several_queues_needs_the_right_on_each(office: Office) -> None:
    lea = office["lea"]
    assert "pull from q2" in denied(lea.do("pull", queues=[["q", "", None], ["q2", "", None]], messages=1))
    assert lea.do("pull", queues=[["q", "", None]], messages=1).ok == NO_PULL


def test_who_guesses_the_lease_of_another_can_do_nothing_with_it(office: Office) -> None:
    """38"""
    office.admin.append("q", b"a")
    holder = office["lea"]
    lease = holder.pull("q").ok["lease"]
    some = {"lease": lease, "ranges": [[0, 1]]}
    for guesser in (office["olga"], office["max"], office.token("lea", "pool")):
        assert guesser.do("extend", leases=[lease], lease_ms=1_000).ok["lost"] == (lease,)
        replies = [guesser.do(op, **some) for op in ("ack", "nack", "reject", "release")]
        replies.append(guesser.do("complete", wire.pack_payload([b"forged"]), **some))
        replies.append(guesser.do("job_progress", lease=lease, offset=0))
        replies.append(guesser.do("job_start", lease=lease, runs=[]))
        replies.append(guesser.do("job_log", lease=lease, offset=0, lines=["forged"]))
        assert {reply.status for reply in replies} == {"LeaseLost"}, replies
    assert holder.do("complete", wire.pack_payload([b"result"]), **some).status == "ok"
    assert office.admin.do("job_result", queue="q", offset=0).bodies == [b"result"]


def test_further_queues_of_a_request_need_a_right_too(office: Office) -> None:
    """16, 17, and jobs that wait for others"""
    gil = office["gil"]
    assert gil.do("create", name="lab.x", kind="queue").ok
    assert "push to q" in denied(gil.do("move", queue="lab.x", target="q"))
    assert "push to q" in denied(gil.do("create", name="lab.y", kind="queue", options={"result_queue": "q"}))
    assert "push to q" in denied(gil.do("configure", name="lab.x", options={"result_queue": "q"}))
    office.admin.do("user_set", name="gil", roles=["lab", "pusher"])
    assert gil.do("move", queue="lab.x", target="q").ok == {"moved": 0}
    assert gil.do("configure", name="lab.x", options={"result_queue": "q"}).ok
    office.admin.append("q2", b"parent")
    payload = wire.pack_payload([b"child"])
    assert "see q2" in denied(gil.do("append", payload, queue="q", count=1, after=[["q2", 0, 1]]))


def test_a_grant_reaches_the_dead_letters(office: Office) -> None:
    """18"""
    office.admin.append("q", b"a")
    lea = office["lea"]
    lea.do("reject", lease=lea.pull("q").ok["lease"], ranges=[[0, 1]])
    assert lea.pull("q.dead").bodies == [b"a"]


def test_a_pool_starts_while_its_queue_exists_and_is_told_what_is_missing_otherwise(office: Office) -> None:
    """25, 26"""
    lea = office["lea"]
    assert lea.do("create", name="q", kind="queue").status == "AlreadyExists"
    office.admin.do("delete", name="q")
    assert denied(lea.do("create", name="q", kind="queue")) == (
        "lea may not create q (an admin can add manage:q to one of the roles of lea: puller)"
    )


# -- keys that belong to others ----------------------------------------------------------------------------------------


def test_nobody_takes_the_key_of_a_node(office: Office) -> None:
    """It is in the address, which everybody may know."""
    office.node.surroundings.node_keys.add(key("node"))
    removed = z85.encode(key("removed")).decode()
    office.node.context.state.addresses = {7: Address("tcp://a:1", "tcp://a:2", "tcp://a:3", removed)}
    for name in ("node", "removed"):
        for who in (office["olga"], office.admin):
            args = {"public": key(name), "kind": "token", "name": "mine", "expires_ms": 1}
            assert "the key of a node" in denied(who.do("key_add", **args))
    assert office["node"].do("whoami").ok["kind"] == "node"


def test_a_key_that_a_user_had_before_a_node_is_that_of_the_node(office: Office) -> None:
    """Earlier versions let users take it, and the key of a node that joins later may be known before."""
    olga = office["olga"]
    assert olga.do("key_add", public=key("node"), kind="token", name="mine", expires_ms=1).ok
    office.node.surroundings.node_keys.add(key("node"))
    node = office["node"]
    assert node.do("whoami").ok["kind"] == "node"
    assert office.node.requests.connections.payer_of(node.route) == node.route
    (listed,) = [item for item in node.do("clients").ok["items"] if item["client"] == "node"]
    assert (listed["user"], listed["kind"], listed["token"]) == (None, "node", None)


def test_the_gate_lets_a_node_in_whatever_users_have_done_with_its_key(office: Office, tmp_path: Path) -> None:
    """Pools of the broker, and the way back after a lost password, need that key."""
    own = key("node")
    assert office["olga"].do("key_add", public=own, kind="token", name="mine", expires_ms=1).ok
    gate = SimpleNamespace(keys=None, caller_of=None)
    client_socket: Any = SimpleNamespace(gate=gate, cut=lambda names: None)
    ClientAccess(office.node, client_socket, z85.encode(own).decode(), LateFiles(tmp_path)).sync()
    assert gate.keys[own] is None, "it never expires"
    assert gate.caller_of(own) is None, "and has the limits of no user"
    assert gate.caller_of(key("olga")).name == "olga"


def test_the_answers_to_the_requests_of_everybody_belong_to_no_manager(office: Office) -> None:
    office.admin.do("role_set", name="all", grants=["push:*", "pull:*", "manage:*", "manage:penstock.*"])
    office.admin.do("user_set", name="gil", roles=["all"])
    first = office["pia"].do("append", wire.pack_payload([b"a"]), queue="q", count=1, once="order 7").ok
    for op in ("purge", "delete", "configure"):
        assert "belongs to the broker" in denied(office["gil"].do(op, name="penstock.once"))
    again = office["pia"].do("append", wire.pack_payload([b"a"]), queue="q", count=1, once="order 7").ok
    assert again == {**first, "repeated": True}
    assert office["gil"].do("describe", name="penstock.once").ok["rows"] == 1
    assert office.admin.do("purge", name="penstock.once").ok == {"purged": 1}


@pytest.mark.parametrize("op", ["key_add", "key_remove"])
def test_a_password_that_a_user_guesses_by_its_key_ends(office: Office, op: str) -> None:
    """Else he could try thousands in a second. At the broker's gate, he has to wait."""
    assert office.admin.do("key_add", user="pia", public=key("password of pia"), kind="password").ok
    more = {"kind": "login"} if op == "key_add" else {}
    for guess in ("123456", "letmein"):
        assert office["olga"].do(op, public=key(guess), **more).status in ("ok", "NotFound")
    assert Client(office, "pia 1", key=key("password of pia")).do("whoami").ok["user"] == "pia"
    assert denied(office["olga"].do(op, public=key("password of pia"), **more))
    office.node.surroundings.keys[b"thief"] = key("password of pia")
    office.turn([(b"thief", wire.request("hello", 0, {"version": 1}))])
    assert office.replies[b"thief"][-1].status == "Unauthenticated"
    records = [json.loads(line) for line in office.admin.do("audit", ops=["key_remove"]).ok["lines"]]
    ended = [each for each in records if each["outcome"] == "ok"]
    assert [(each["user"], each["args"]["user"], each["args"]["kind"]) for each in ended] == [
        ("olga", "pia", "password")
    ]


# -- what is one's own -------------------------------------------------------------------------------------------------


def test_a_submitter_still_sees_that_her_jobs_are_done_after_their_records_have_gone(office: Office) -> None:
    pia, paul, admin = office["pia"], office["paul"], office.admin
    assert paul.do("append", wire.pack_payload([b"old"]), queue="q", count=1, delay_ms=10**9).ok
    for offset in range(1, 21):
        admin.ask("snapshot")
        user, delay_ms = paul if offset % 10 == 0 else pia, 10**9 * (offset == 10)
        assert user.do("append", wire.pack_payload([b"job"]), queue="q", count=1, delay_ms=delay_ms).ok
        if offset != 10:
            assert admin.do("ack", lease=admin.pull("q").ok["lease"], ranges=[[offset, 1]]).ok == {}
    assert admin.do("job_info", queue="q", offset=5).ok["user"] is None
    assert [it["acked"] for it in pia.do("job_status", queue="q", offsets=[1, 5, 9]).ok["jobs"]] == [True] * 3
    assert pia.do("job_ranges", queue="q", offset=1, count=9).ok
    assert denied(pia.do("job_status", queue="q", offsets=[5, 10]))
    assert denied(pia.do("job_ranges", queue="q", offset=5, count=6))
    assert paul.do("job_info", queue="q", offset=10).ok["user"] == "paul"


def test_submitters_see_and_change_their_own_jobs_only(office: Office) -> None:
    """9, 10, 11"""
    pia, paul, lea = office["pia"], office["paul"], office["lea"]
    pia.append("q", b"0", b"1")
    paul.append("q", b"2")
    pia.append("q", b"3")
    for op in ("job_info", "job_explain", "job_result"):
        assert pia.do(op, queue="q", offset=1).ok
        assert lea.do(op, queue="q", offset=2).ok
        assert denied(pia.do(op, queue="q", offset=2))
    assert denied(pia.do("job_status", queue="q", offsets=[0, 2]))
    assert len(pia.do("job_status", queue="q", offsets=[0, 1, 3, 99]).ok["jobs"]) == 4
    assert [job["offset"] for job in pia.do("jobs", queue="q").ok["jobs"]] == [0, 1, 3]
    assert [job["offset"] for job in lea.do("jobs", queue="q").ok["jobs"]] == [0, 1, 2, 3]
    assert "this is not pia's own" in denied(pia.do("job_cancel", queue="q", offset=0, count=4))
    assert denied(lea.do("job_cancel", queue="q", offset=0))
    assert lea.do("describe", name="q").ok["ready"] == 4
    assert pia.do("job_cancel", queue="q", offset=0, count=2).ok["cancelled"] == 2
    assert pia.do("job_forget", queue="q", offset=0).ok == {"forgotten": 1}
    assert denied(paul.do("job_forget", queue="q", offset=1))


@pytest.mark.parametrize("read_only", [False, True])
def test_jobs_that_are_forgotten_do_not_open_those_behind_them(office: Office, read_only: bool) -> None:
    pia, paul, lea = office["pia"], office["paul"], office["lea"]
    paul.append("q", b"0", b"1", b"2", b"3")
    lease = lea.pull("q", 3).ok["lease"]
    for ranges in ([[0, 2]], [[2, 1]]):
        assert lea.do("reject", lease=lease, ranges=ranges, reason="secret").ok
    assert paul.do("job_forget", queue="q", offset=0, count=2).ok == {"forgotten": 2}
    office.turn()
    assert office.node.context.state.queues["q"].first_known() == 2
    if read_only:
        pia.call("hello", 0, {"version": 1, "read_only": True})
    for offsets in ([0, 2], [1, 3], [2], [3], [0, 1, 2, 3]):
        assert denied(pia.call("job_status", -99, {"queue": "q", "offsets": offsets}))
    assert len(pia.call("job_status", -99, {"queue": "q", "offsets": [-1, 0, 1, 99]}).ok["jobs"]) == 4
    assert [job["status"] for job in paul.do("job_status", queue="q", offsets=[0, 2, 3]).ok["jobs"]] == [
        "expired", "dead", "queued",
    ]  # fmt: skip


def test_a_job_gets_only_the_results_that_its_submitter_may_read(office: Office) -> None:
    """A task reads them with the key of its pool."""
    pia, paul, lea = office["pia"], office["paul"], office["lea"]
    paul.append("q", b"secret")
    parents = [["q", 0, 1]]
    named = wire.pack_payload([b"spy"], [{"penstock-after": parents}])
    assert "this is not pia's own" in denied(pia.do("append", named, queue="q", count=1, after=parents))
    for others in ({}, {"after": [["q", 1, 1]]}):
        reply = pia.do("append", named, queue="q", count=1, **others)
        assert reply.status in ("InvalidArgument", "PermissionDenied"), reply
    assert paul.do("append", named, queue="q", count=1, after=parents).ok
    assert pia.do("append", wire.pack_payload([b"a"]), queue="q", count=1).ok["offset"] == 2
    reply = pia.do("append", named, queue="q", count=1, after=[["q", 2, 1]])
    assert "names other jobs than `after`" in reply.body["message"]
    assert lea.do("describe", name="q").ok["next"] == 3


def test_no_operation_takes_parents_whose_results_its_caller_may_not_read(office: Office) -> None:
    office["paul"].append("q", b"secret")
    parents = [["q", 0, 1]]
    named = wire.pack_payload([b"spy"], [{"penstock-after": parents}])
    args: dict[str, dict[str, Any]] = {
        "append": {"count": 1},
        "call": {},
        "schedule_add": {"name": "s", "every_ms": 1000},
    }
    assert args.keys() == {op for op, operation in OPERATIONS.items() if operation.kinds.get("after") is PARENTS}
    for op, more in args.items():
        assert "this is not pia's own" in denied(office["pia"].do(op, named, queue="q", after=parents, **more))


def test_an_id_that_is_taken_names_the_job_only_to_who_may_see_it(office: Office) -> None:
    pia, paul, manager = office["pia"], office["paul"], office["max"]
    payload = wire.pack_payload([b"a"])
    assert pia.do("append", payload, queue="q", count=1, ids=["a"]).ok
    for op, args in {"append": {"count": 1}, "call": {}}.items():
        hidden = paul.do(op, payload, queue="q", ids=["a"], **args)
        assert hidden.status == "AlreadyExists"
        assert "q/0" not in str(hidden.body)
        assert "job" not in hidden.body
        for client in (pia, manager):
            assert client.do(op, payload, queue="q", ids=["a"], **args).body["job"] == "q/0"


def test_events_have_the_texts_of_ones_own_jobs_only(office: Office) -> None:
    pia, paul, lea = office["pia"], office["paul"], office["lea"]
    paul.append("q", b"a")
    lea.do("reject", lease=lea.pull("q").ok["lease"], ranges=[[0, 1]], reason="customer 42")

    def reasons(client: Client) -> list[str | None]:
        return [event.get("reason") for event in client.do("watch", patterns=["job.dead"]).ok["events"]]

    assert (reasons(pia), reasons(paul), reasons(lea)) == ([None], ["customer 42"], ["customer 42"])


def test_tables_have_the_rights_of_queues(office: Office) -> None:
    """Also inside a transaction, whose answer belongs to the user who asked for it."""
    office.admin.do("role_set", name="clerk", grants=["push:rows", "push:q"]).ok  # noqa: B018
    office.admin.do("role_set", name="reader", grants=["pull:rows"]).ok  # noqa: B018
    for user, role in (("pia", "clerk"), ("lea", "reader")):
        office.admin.do("user_set", name=user, roles=[role]).ok  # noqa: B018
    office.admin.do("create", name="rows", kind="table").ok  # noqa: B018
    clerk, reader, other = office["pia"], office["lea"], office["olga"]

    def transact(client: Client, bodies: int = 0, **changes: Any) -> Reply:
        return client.do("transact", wire.pack_payload([b"\x01"] * bodies), **changes)

    put: Any = {"put": [["rows", "a", None, None, None]]}
    assert transact(clerk, 1, **put, once="first").ok
    assert "may not push to rows" in denied(transact(reader, 1, **put))
    assert "may not push to q2" in denied(transact(clerk, 2, **put, send=[["q2", 1, {}]]))
    assert "may not pull from rows" in denied(transact(clerk, expect=[["rows", "a", 0]]))
    assert denied(transact(clerk, 1, send=[["q", 1, {"after": [["r", 0, 1]]}]]))
    for op, args in {
        "rows_get": {"rows": [["rows", "a"]]}, "rows_scan": {"table": "rows"},
        "rows_changes": {"table": "rows", "after": 0},
    }.items():  # fmt: skip
        assert reader.do(op, **args).ok
        assert denied(clerk.do(op, **args))
        assert denied(other.do(op, **args))
    assert clerk.do("answered", once="first").ok["answer"]
    assert reader.do("answered", once="first").ok["answer"] is None
    lease = clerk.do("hold", lease_ms=1_000).ok["lease"]
    assert office.admin.do("release", lease=lease).status == "LeaseLost"
    waits = reader.ask("rows_changes", table="rows", after=office.node.context.state.applied, wait_ms=60_000)
    office.admin.do("user_set", name="lea", roles=[]).ok  # noqa: B018
    transact(clerk, 1, **put)
    assert [(reply.sequence, reply.payload) for reply in reader.heard()] == [(waits, None)], "it saw a row"


def test_who_may_only_see_a_queue_cannot_end_it_with_a_lease(office: Office) -> None:
    owner, monitor = office["gil"], office["mona"]
    queue = {"name": "lab.replies", "kind": "queue"}
    lease = owner.do("hold", lease_ms=60_000).ok["lease"]
    assert owner.do("create", **queue, lease=lease).ok
    own = monitor.do("hold", lease_ms=60_000).ok["lease"]
    assert "may not create lab.replies" in denied(monitor.do("create", **queue, lease=own))
    assert monitor.do("create", **queue).status == "AlreadyExists"
    monitor.do("release", lease=own).ok  # noqa: B018
    assert owner.do("describe", name="lab.replies").ok


def test_a_client_cannot_pass_for_another_user(office: Office) -> None:
    Client(office, "paul on host:1", key=key("pia")).append("q", b"a")
    info = office.admin.do("job_info", queue="q", offset=0).ok
    assert (info["user"], info["submitter"]) == ("pia", "pia (paul on host:1)")


def test_the_stream_of_outcomes_has_only_what_one_may_see(office: Office) -> None:
    pia, paul, lea = office["pia"], office["paul"], office["lea"]
    for client in (pia, paul, pia, pia):
        client.append("q", client.route)
    waiting = paul.ask("outcomes", queue="q", after=0, wait_ms=60_000)
    lease = lea.pull("q", 4).ok["lease"]
    lea.do("complete", wire.pack_payload([b"r0"]), lease=lease, ranges=[[0, 1]])
    assert not paul.heard()
    lea.do("complete", wire.pack_payload([b"r1", b"r2", b"r3"]), lease=lease, ranges=[[1, 3]])
    (reply,) = paul.heard()
    assert (reply.sequence, reply.ok["outcomes"], reply.bodies) == (waiting, ((1, 1, "done", ""),), [b"r1"])
    found = pia.do("outcomes", queue="q", after=0)
    assert found.ok["outcomes"] == ((0, 1, "done", ""), (2, 2, "done", ""))
    assert found.bodies == [b"r0", b"r2", b"r3"]
    assert lea.do("outcomes", queue="q", after=0).bodies == [b"r0", b"r1", b"r2", b"r3"]


def test_a_user_who_may_only_push_learns_whether_the_pools_have_changed(office: Office) -> None:
    environment = "utc", "utf-8", "variables", "libraries"
    assert report(office["lea"], "q", environment=environment).ok == {}
    office["pia"].do("append", wire.pack_payload([b"a"]), queue="q", count=1, ids=["a"])
    assert office["pia"].do("job_find", queue="q", ids=["a"], pools_of="").ok["environments"] == (environment,)
    assert "environments" not in office["paul"].do("job_find", queue="q", ids=["a"], pools_of="").ok


def test_an_id_leads_only_its_submitter_to_the_job(office: Office) -> None:
    pia, paul = office["pia"], office["paul"]
    pia.do("append", wire.pack_payload([b"a"]), queue="q", count=1, ids=["a"])
    assert pia.do("job_find", queue="q", ids=["a", "b"]).ok == {"offsets": (0, None)}
    assert paul.do("job_find", queue="q", ids=["a", "b"]).ok == {"offsets": (None, None)}


@pytest.mark.parametrize("restarts", [False, True])
def test_the_plan_of_a_retry_needs_the_rights_of_the_retry(office: Office, restarts: bool) -> None:
    pia, lea = office["pia"], office["lea"]
    pia.append("q", b"parent")
    lea.do("complete", wire.pack_payload([b"1"]), lease=lea.pull("q").ok["lease"], ranges=[[0, 1]])
    assert pia.do("append", wire.pack_payload([b"child"]), queue="q", count=1, after=[["q", 0, 1]]).ok
    lea.do("reject", lease=lea.pull("q").ok["lease"], ranges=[[1, 1]])
    assert pia.do("job_rerun", queue="q", offset=0).ok
    if restarts:
        office.restart(clean=True)
    for user, op, args in [("pia", "job_retry_plan", {"offset": 1}), ("admin", "job_retry_dead_plan", {})]:
        assert office[user].do(op, queue="q", **args).ok["runs"] == ((1, 1, True),)
        for other in ("paul", "lea", "mona"):
            assert denied(office[other].do(op, queue="q", **args))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_retried_or_moved_job_still_belongs_to_its_submitter(office: Office, restarts: bool) -> None:
    """22, also when the submitters lie on disk"""
    pia, lea = office["pia"], office["lea"]
    pia.append("q", b"a")
    lea.do("reject", lease=lea.pull("q").ok["lease"], ranges=[[0, 1]])
    assert pia.do("job_retry", queue="q", offset=0).ok["offset"] == 1
    if restarts:
        office.restart(clean=True)
        pia, office.admin = office["pia"], office["admin"]
    assert pia.do("job_info", queue="q", offset=1).ok["body"] == b"a"
    assert denied(office["paul"].do("job_info", queue="q", offset=1))
    assert office.admin.do("move", queue="q", target="r").ok["moved"] == 1
    office.admin.do("role_set", name="pusher", grants=["push:q", "push:r"])
    assert pia.do("job_info", queue="r", offset=0).ok["submitter"] == "pia"


def test_a_new_user_of_the_same_name_does_not_own_the_jobs_of_the_earlier_one(office: Office) -> None:
    office["pia"].append("q", b"a")
    office.admin.do("user_remove", name="pia")
    office.admin.do("user_set", name="pia", roles=["pusher"], create=True)
    office.admin.do("key_add", user="pia", public=key("new pia"), kind="login")
    assert denied(office["new pia"].do("job_info", queue="q", offset=0))


def test_a_group_is_sought_by_who_created_it_and_by_who_manages_the_topic(office: Office) -> None:
    """28"""
    office.admin.do("create", name="news", kind="topic")
    office.admin.do("role_set", name="puller", grants=["pull:news"])
    office.admin.do("user_set", name="pia", roles=["puller"])
    lea, pia = office["lea"], office["pia"]
    assert lea.do("group_create", topic="news", group="g").ok
    assert pia.pull("news", group="g").ok == NO_PULL
    assert lea.do("group_seek", topic="news", group="g", start="latest").ok
    office.restart(clean=True)
    office.admin, lea, pia = office["admin"], office["lea"], office["pia"]
    for op in ("group_seek", "group_retry", "group_delete"):
        assert denied(pia.do(op, topic="news", group="g"))
    assert office.admin.do("group_seek", topic="news", group="g").ok
    assert lea.do("group_delete", topic="news", group="g").ok == {}


def test_events_of_other_queues_and_of_sessions_are_left_out(office: Office) -> None:
    """20"""
    pia = office["pia"]
    waiting = pia.ask("watch", patterns=["*"], after="now", wait_ms=60_000)
    office.admin.append("q2", b"a")
    office["olga"]
    assert not pia.heard()
    office.admin.append("q", b"a")
    (reply,) = pia.heard()
    assert (reply.sequence, [event["queue"] for event in reply.ok["events"]]) == (waiting, ["q"])
    types = {event["type"] for event in office["mona"].do("watch", patterns=["*"], limit=1_000).ok["events"]}
    assert types >= {"session.opened", "queue.created"}


# -- schedules ---------------------------------------------------------------------------------------------------------


def add_schedule(client: Client, name: str = "tick", **args: Any) -> Reply:
    return client.do("schedule_add", wire.pack_payload([b"job"]), name=name, queue="q", every_ms=60_000, **args)


def test_a_schedule_runs_as_its_owner_and_pauses_when_the_owner_may_not_push(office: Office) -> None:
    """21"""
    pia = office["pia"]
    assert add_schedule(pia).ok
    office.advance(60_000)
    assert pia.do("job_info", queue="q", offset=0).ok["submitter"] == "pia (schedule tick)"
    office.restart(clean=True)
    office.admin = office["admin"]
    stopped = office.admin.do("user_set", name="pia", disabled=True).ok
    assert (stopped["disabled"], stopped["stopped_schedules"]) == (True, ("tick",))
    info = office.admin.do("schedule", name="tick").ok
    assert (info["fired"], info["paused"], info["reason"]) == (1, True, "its owner may no longer push to q")
    assert office.admin.do("status").ok["stopped_schedules"] == ("tick",)
    assert "schedule.paused" in [event["type"] for event in events_of(office.admin)]


def events_of(client: Client) -> Any:
    return client.do("watch", patterns=["*"]).ok["events"]


def test_a_schedule_goes_on_when_its_owner_may_push_again(office: Office) -> None:
    add_schedule(office["pia"])
    take = {"role_set": {"name": "pusher", "grants": ["see:q"]}, "user_set": {"name": "pia", "roles": []}}
    give = {"role_set": {"name": "pusher", "grants": ["push:q"]}, "user_set": {"name": "pia", "roles": ["pusher"]}}
    for op, args in take.items():
        assert office.admin.do(op, **args).ok["stopped_schedules"] == ("tick",)
        assert "stopped_schedules" not in office.admin.do(op, **give[op]).ok
        assert office.admin.do("schedule", name="tick").ok["paused"] is False
    assert office["pia"].do("schedule_pause", name="tick").ok["reason"] == ""
    assert "stopped_schedules" not in office.admin.do("role_remove", name="pusher").ok
    office.admin.do("role_set", name="pusher", grants=["push:q"])
    office.admin.do("user_set", name="pia", roles=["pusher"])
    assert office.admin.do("schedule", name="tick").ok["paused"], "somebody wants that"


def test_a_schedule_whose_owner_is_gone_goes_on_as_that_of_another_user(office: Office) -> None:
    add_schedule(office["pia"])
    assert office.admin.do("user_remove", name="pia").ok == {"stopped_schedules": ("tick",)}
    assert denied(office["max"].do("schedule_give", name="tick", user="max"))
    for user, why in {"nobody": "there is no user 'nobody'", "lea": "lea may not push to q, where"}.items():
        assert why in office.admin.do("schedule_give", name="tick", user=user).body["message"]
    assert office.admin.do("schedule", name="tick").ok["paused"]
    info = office.admin.do("schedule_give", name="tick", user="paul").ok
    assert (info["user"], info["paused"]) == ("paul", False)
    office.advance(60_000)
    assert office["paul"].do("job_info", queue="q", offset=0).ok["submitter"] == "paul (schedule tick)"


def test_a_schedule_belongs_to_who_added_it(office: Office) -> None:
    pia, paul = office["pia"], office["paul"]
    assert add_schedule(pia).ok
    for op in ("schedule", "schedule_run", "schedule_pause", "schedule_remove"):
        assert denied(paul.do(op, name="tick"))
        assert office["gil"].do(op, name="tick").body["message"] == "there is no schedule 'tick'"
    assert denied(add_schedule(paul, replace=True))
    assert [item["user"] for item in office.admin.do("schedules").ok["items"]] == ["pia"]
    assert [len(client.do("schedules").ok["items"]) for client in (paul, office["gil"])] == [1, 0]
    gil = office["gil"]
    assert gil.do("create", name="lab.x", kind="queue").ok
    office.admin.do("role_set", name="lab", grants=["push:lab.*"])
    for replace in (False, True):
        taken = gil.do(
            "schedule_add", wire.pack_payload([b""]), name="tick", queue="lab.x", every_ms=60_000, replace=replace
        )
        assert (taken.status, " q" in str(taken.body)) == ("AlreadyExists", False)
    assert pia.do("schedule_run", name="tick").ok
    assert office.admin.do("schedule_remove", name="tick").ok == {}


# -- keys and sessions -------------------------------------------------------------------------------------------------


def test_a_token_may_do_what_its_user_and_its_scope_allow(office: Office) -> None:
    """23"""
    token = office.token("admin", "pool", scope=["pull:q"])
    assert token.pull("q").ok == NO_PULL
    assert denied(token.pull("q2")) == "admin may not pull from q2 (this token is only for pull:q: use another one)"
    assert denied(token.append("q", b"a"))
    assert denied(token.do("users"))
    assert denied(token.do("key_add", public=key("x"), kind="token", name="x"))
    beyond = office.token("lea", "beyond", scope=["push:*"])
    assert denied(beyond.append("q", b"a"))
    for kind in ("login", "password"):  # which would outlast the token
        assert denied(office.token("lea", f"for {kind}").do("key_add", public=key("y"), kind=kind, name="y"))
    assert "the token has no name" in office.admin.do("key_add", public=key("y"), kind="token").body["message"]


def issue(client: Client, name: str, **args: Any) -> Reply:
    return client.do("key_add", public=key(name), kind="token", name=name, **args)


def test_a_token_hands_on_no_more_than_it_has(office: Office) -> None:
    scheduler = office.token("max", "scheduler", scope=["push:q", "pull:lab.*", "issue"], expires_ms=START_MS + HOUR_MS)
    for grant in ("push:q2", "push:*", "pull:*", "pull:lab", "manage:q", "see:q2", "admin"):
        assert denied(issue(scheduler, "x", scope=["push:q", grant])) == (
            f"this token may not hand on {grant} (its scope is push:q, pull:lab.*, issue)"
        )
    assert denied(issue(scheduler, "x", expires_ms=START_MS + 2 * HOUR_MS)) == (
        "the new token would last until 1970-01-01 02:16:40 UTC "
        "(the token that makes it ends at 1970-01-01 01:16:40 UTC: give a shorter time)"
    )
    assert denied(issue(scheduler, "x", user="lea"))
    assert issue(scheduler, "job", scope=["push:q.dead", "see:lab.x", "pull:lab.x.*"], expires_ms=START_MS + 1).ok
    assert issue(scheduler, "deputy").ok["expires_ms"] == START_MS + HOUR_MS
    assert issue(office["deputy"], "for a job", scope=["push:q"]).ok
    assert office["for a job"].append("q", b"a").ok
    assert denied(issue(office["for a job"], "x"))
    found = {item["name"]: (item["issuer"], item["scope"]) for item in office["max"].do("keys").ok["items"][1:]}
    assert found == {
        "scheduler": (None, ("push:q", "pull:lab.*", "issue")),
        "job": ("scheduler", ("push:q.dead", "see:lab.x", "pull:lab.x.*")),
        "deputy": ("scheduler", ("push:q", "pull:lab.*", "issue")),
        "for a job": ("deputy", ("push:q",)),
    }


@pytest.mark.parametrize("restarts", [False, True])
def test_a_token_ends_together_with_the_one_that_made_it(office: Office, restarts: bool) -> None:
    scheduler, other = office.token("pia", "scheduler", scope=["push:q", "issue"]), office.token("pia", "other")
    assert issue(scheduler, "deputy").ok
    assert issue(office["deputy"], "job").ok
    if restarts:
        office.restart(clean=True)
        office.admin, scheduler, other = office["admin"], office["scheduler"], office["other"]
    job, _ = office["job"], office["deputy"]
    assert job.append("q", b"a").ok
    assert "were made with it" in denied(scheduler.do("key_remove", name="other"))
    assert "were made with it" in denied(job.do("key_remove", name="deputy"))
    assert [item["name"] for item in scheduler.do("keys").ok["items"]] == ["deputy", "job"]
    assert scheduler.do("key_remove", name="deputy").ok == {"removed": 2}
    assert sorted(office.cut) == [b"deputy", b"job"]
    assert job.do("ping").status == "SessionExpired"
    assert issue(scheduler, "job").ok
    assert other.do("key_remove", name="scheduler").ok == {"removed": 2}, "without a scope it may do what pia may"
    assert [item["name"] for item in office["pia"].do("keys").ok["items"]] == ["", "other"]


def test_a_token_that_exists_cannot_be_changed(office: Office) -> None:
    """Otherwise those that were made with it could last longer than it does."""
    scheduler = office.token("pia", "scheduler", scope=["push:q", "issue"])
    for client in (scheduler, office["pia"], office.admin):
        assert issue(client, "scheduler").status == "AlreadyExists"
    assert "only a token's scope" in office.admin.do("role_set", name="ci", grants=["issue"]).body["hint"]


def test_tokens_of_jobs_that_are_over_use_up_neither_names_nor_places(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.broker.commands.access.KEYS_MAX", 2)
    scheduler = office.token("pia", "scheduler", scope=["push:q", "issue"])
    for number in range(5):
        ends_ms = office.now_ms + 1_000
        for name in ("a", "b"):
            public = key(f"{name} {number}")
            assert scheduler.do("key_add", public=public, kind="token", name=name, expires_ms=ends_ms).ok
        assert issue(scheduler, "a").status == "AlreadyExists"
        assert issue(scheduler, "c").status == "LimitReached"
        office.advance(1_000)
    assert [item["name"] for item in office["pia"].do("keys").ok["items"]] == ["", "scheduler", "a", "b"]


def test_without_passwords_nobody_has_or_gets_one_and_other_keys_go_on(office: Office) -> None:
    assert office.admin.do("key_add", user="pia", public=key("pia's password"), kind="password").ok
    with_password = Client(office, "pia's password", key=key("pia's password"))
    assert "no admin has a token" in office.admin.do("passwords_allow", allowed=False).body["message"]
    office.token("admin", "reader", scope=["see:*"])
    office.token("admin", "short", expires_ms=office.now_ms + 6 * 24 * HOUR_MS)
    assert "lasts for a week" in office.admin.do("passwords_allow", allowed=False).body["message"]
    office.token("admin", "daily", expires_ms=office.now_ms + 8 * 24 * HOUR_MS)
    assert denied(office["max"].do("passwords_allow", allowed=False))
    assert office.admin.do("passwords_allow", allowed=False).ok == {}
    assert sorted(office.cut) == [b"first", b"pia's password"]
    assert with_password.do("whoami").status == "SessionExpired"
    assert key("pia's password") not in office.node.collect_accepted_keys()
    office.restart(clean=True)
    office.admin = office["admin"]
    assert office["max"].do("whoami").ok["passwords"] is False
    assert office["max"].do("key_add", public=key("max"), kind="login").ok, "a login can be renewed"
    assert "switched off" in denied(office.admin.do("key_add", user="pia", public=key("new"), kind="password"))
    assert office["daily"].do("passwords_allow", allowed=True).ok == {}
    assert office.admin.do("key_add", user="pia", public=key("new"), kind="password").ok


def test_who_revokes_the_last_way_in_of_admins_is_told_so(office: Office) -> None:
    for name in ("daily", "spare"):
        office.token("admin", name)
    office.token("admin", "short", expires_ms=office.now_ms + HOUR_MS)
    assert office.admin.do("passwords_allow", allowed=False).ok == {}
    assert office.admin.do("key_remove", name="spare").ok == {"removed": 1}
    assert office.admin.do("key_remove", name="daily").ok == {"removed": 1, "last_of_admins": True}
    assert office.admin.do("key_remove", name="short").ok == {"removed": 1}, "there was none before either"


def test_a_new_password_names_the_tokens_that_remain_valid(office: Office) -> None:
    office.token("max", "pool")
    office.token("max", "old", expires_ms=office.now_ms + 1_000)
    office.advance(1_000)
    assert office.admin.do("key_add", user="max", public=key("new"), kind="password").ok["tokens"] == ("pool",)


def test_an_admin_hears_that_the_scope_of_his_token_is_the_reason(office: Office) -> None:
    scoped = office.token("admin", "ci", scope=["push:q", "issue"])
    reason = "this token is only for push:q, issue: use another one"
    of_max = scoped.do("key_remove", user="max", name="t")
    assert denied(of_max) == f"admin has no right to the keys of other users ({reason})"
    assert denied(scoped.do("users")) == f"admin may not request users ({reason})"
    assert "ask an admin" in denied(office["max"].do("key_remove", user="pia", name="t"))
    assert "only admins may" in denied(office.token("max", "all", scope=["push:*"]).do("users"))


def test_who_revokes_a_token_of_another_user_hears_how_to_name_him(office: Office) -> None:
    office.token("max", "pool")
    refused = office.admin.do("key_remove", name="pool")
    assert refused.status == "NotFound"
    assert refused.body["message"] == "admin has no token 'pool'"
    assert "--of USER" in refused.body["hint"]


def test_a_connection_without_a_key_may_do_nothing(office: Office) -> None:
    for args in ({}, {"read_only": True}, {"user": "admin", "password": "guess"}):
        office.turn([(b"stranger", wire.request("hello", 0, {"version": 1, **args}))])
        (reply,) = office.replies.pop(b"stranger")
        assert reply.status == "Unauthenticated"


def test_the_session_of_another_user_cannot_be_resumed(office: Office) -> None:
    """31"""
    pia = office["pia"]
    office.node.surroundings.keys[b"paul"] = key("paul")
    frames = wire.request("hello", 0, {"version": 1, "session": pia.session})
    office.turn([(b"paul", frames)])
    assert office.replies[b"paul"][-1].status == "SessionExpired"
    assert Client(office, "pia again", pia.session, key("pia")).session == pia.session


def test_a_role_that_is_taken_away_is_gone_for_the_next_request_and_for_pulls_that_wait(office: Office) -> None:
    """24"""
    admin, lea, manager = office.admin, office["lea"], office["max"]
    waiting = lea.ask("pull", queue="q", messages=1, wait_ms=60_000)
    goes_on = manager.ask("pull", queue="q", messages=1, wait_ms=60_000)
    change = wire.request("user_set", admin.number("user_set"), {"name": "lea", "roles": []})
    message = wire.request("append", admin.number("append"), {"queue": "q", "count": 1}, wire.pack_payload([b"a"]))
    office.turn([(admin.route, change), (admin.route, message)])
    assert [(reply.sequence, reply.ok) for reply in lea.heard()] == [(waiting, NO_PULL)]
    assert [(reply.sequence, reply.bodies) for reply in manager.heard()] == [(goes_on, [b"a"])]
    assert denied(lea.pull("q"))


def test_a_revoked_key_may_do_nothing_and_its_leases_return_without_a_failure(office: Office) -> None:
    office.admin.append("q", b"a")
    lea = office["lea"]
    lease = lea.pull("q").ok["lease"]
    assert key("lea") in office.node.collect_accepted_keys()
    assert office.admin.do("key_remove", public=key("lea")).ok
    assert office.cut == [b"lea"]
    assert key("lea") not in office.node.collect_accepted_keys()
    assert lea.do("ack", lease=lease, ranges=[[0, 1]]).status == "SessionExpired"
    assert office.admin.do("job_info", queue="q", offset=0).ok["failures"] == 0
    assert office["max"].pull("q").bodies == [b"a"]


def test_an_admin_sees_who_is_connected_and_kicks_a_client_which_may_come_back(office: Office) -> None:
    office.admin.append("q", b"a", b"b")
    pool = office.token("lea", "pool")
    again = Client(office, "pool again", pool.session, key("pool"))  # the connection before is not known to be dead yet
    lease = again.pull("q", 2).ok["lease"]
    again.ask("pull", queue="q", messages=1, wait_ms=60_000)
    office.advance(5_000)
    session = office.node.context.state.leases[lease].session
    everybody = office.admin.do("clients").ok["items"]
    assert everybody[-1] == {
        "session": session, "client": "pool", "user": "lea", "kind": "token", "token": "pool", "address": None,
        "since_ms": START_MS, "leased": 2, "waiting": 1,
    }  # fmt: skip
    first = office.admin.do("clients", limit=1).ok
    assert (first["items"], first["more"]) == (everybody[:1], True)
    rest = office.admin.do("clients", after=everybody[0]["session"]).ok
    assert (rest["items"], rest["more"]) == (everybody[1:], False)

    assert office.admin.do("client_kick", session=session).ok == {}
    assert sorted(office.cut) == [b"pool", b"pool again"]
    assert [reply.ok for reply in again.heard()] == [NO_PULL]
    assert again.do("ack", lease=lease, ranges=[[0, 1]]).status == "SessionExpired"
    assert office.admin.do("job_info", queue="q", offset=0).ok["failures"] == 0
    assert office.admin.do("client_kick", session=session).status == "NotFound"
    assert Client(office, "pool, back", key=key("pool")).pull("q", 2).bodies == [b"a", b"b"]


def test_who_kicks_himself_gets_the_answer_before_the_connection_ends(office: Office) -> None:
    last = Client(office, "last", key=key("admin"))
    own = last.do("clients").ok["items"][-1]["session"]
    assert last.do("client_kick", session=own).ok == {}
    assert office.cut == [b"last"]


@pytest.mark.parametrize("op", ["user_remove", "user_set"])
def test_a_user_who_is_removed_or_disabled_loses_everything_at_once(office: Office, op: str) -> None:
    office.admin.append("q", b"a")
    lea = office["lea"]
    lea.pull("q")
    assert office.admin.do(op, name="lea", **({"disabled": True} if op == "user_set" else {})).status == "ok"
    assert office.cut == [b"lea"]
    assert lea.do("ping").status == "SessionExpired"
    assert office["max"].pull("q").bodies == [b"a"]
    assert key("lea") not in office.node.collect_accepted_keys()
    office.turn([(b"lea", wire.request("hello", 0, {"version": 1}))])
    assert lea.heard()[-1].status == "Unauthenticated"


@pytest.mark.slow
def test_an_expired_key_still_settles_what_its_session_holds() -> None:
    """52, 53"""
    office = Office(Limits(session_timeout_ms=10**10, lease_max_ms=2 * HOUR_MS))
    office.admin.append("q", b"a", b"b")
    token = office.token("lea", "pool", expires_ms=START_MS + HOUR_MS // 2)
    assert office.node.collect_accepted_keys()[key("pool")] == START_MS + 2.5 * HOUR_MS
    lease = token.pull("q", 2, lease_ms=2 * HOUR_MS).ok["lease"]
    waiting = token.ask("pull", queue="q", messages=1, wait_ms=HOUR_MS)
    office.advance(HOUR_MS // 2)
    assert [(reply.sequence, reply.ok) for reply in token.heard()] == [(waiting, NO_PULL)]
    sequence = token.sequence
    assert token.pull("q").status == "Unauthenticated"
    assert token.append("q", b"c").status == "Unauthenticated"
    token.sequence = sequence  # that used no sequence
    assert token.do("extend", leases=[lease], lease_ms=2 * HOUR_MS).ok
    token = Client(office, "elsewhere", token.session, key("pool"))
    assert token.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}
    office.turn([(b"elsewhere", wire.request("hello", 0, {"version": 1}))])
    assert token.heard()[-1].status == "Unauthenticated", "it opens no other session"
    office.advance(2 * HOUR_MS)
    assert token.do("ack", lease=lease, ranges=[[1, 1]]).status == "Unauthenticated"


def test_a_new_password_ends_all_logins_and_names_the_tokens_that_remain(office: Office) -> None:
    pia, token = office["pia"], office.token("pia", "laptop")
    assert office.admin.do("key_add", user="pia", public=key("new"), kind="password").ok["tokens"] == ("laptop",)
    assert pia.do("ping").status == "SessionExpired"
    assert token.append("q", b"a").ok
    keys = office.admin.do("keys", user="pia").ok["items"]
    assert [(item["kind"], item["name"], item["public"]) for item in keys] == [
        ("password", "", None), ("token", "laptop", key("laptop")),
    ]  # fmt: skip
    assert office.admin.do("key_remove", user="pia", name="laptop").ok == {"removed": 1}
    assert token.append("q", b"a").status == "SessionExpired"


def test_users_see_and_revoke_their_own_keys(office: Office) -> None:
    pia = office["pia"]
    assert pia.do("key_add", public=key("ci"), kind="token", name="ci", scope=["push:q"]).ok
    assert [item["name"] for item in pia.do("keys").ok["items"]] == ["", "ci"]
    assert pia.do("key_remove", name="ci").ok == {"removed": 1}
    assert pia.do("key_remove", name="ci").status == "NotFound"


def test_all_logins_of_a_user_end_at_once_and_tokens_remain(office: Office) -> None:
    pia, token, scheduler = office["pia"], office.token("pia", "ci"), office.token("pia", "s", scope=["issue", "see:q"])
    assert pia.do("key_add", public=key("second"), kind="login").ok
    assert denied(office["max"].do("key_remove", user="pia", logins=True))
    assert denied(scheduler.do("key_remove", logins=True))
    assert office.admin.do("key_remove", user="pia", logins=True, name="ci").status == "InvalidArgument"
    assert pia.do("key_remove", logins=True).ok == {"removed": 2}
    assert pia.do("ping").status == "SessionExpired"
    assert token.do("ping").ok
    assert office.admin.do("key_remove", user="pia", logins=True).ok == {"removed": 0}


def test_the_key_of_a_node_may_do_everything(office: Office) -> None:
    office.node.surroundings.node_keys.add(key("node"))
    node = office["node"]
    assert node.do("whoami").ok["kind"] == "node"
    assert node.do("user_set", name="new", create=True).ok
    assert "name the user whose keys" in node.do("key_add", public=key("x"), kind="token", name="x").body["hint"]


# -- users, roles and the state ----------------------------------------------------------------------------------------


def test_there_is_always_an_admin_and_built_in_roles_stay(office: Office) -> None:
    admin = office.admin
    for op, args in {"user_remove": {}, "user_set": {"disabled": True}}.items():
        assert admin.do(op, name="admin", **args).body["message"] == "admin is the last admin"
    assert admin.do("user_set", name="admin", roles=["manager"]).status == "InvalidArgument"
    for role in ROLES:
        assert "built in" in admin.do("role_set", name=role, grants=["push:*"]).body["message"]
        assert "built in" in admin.do("role_remove", name=role).body["message"]
    assert admin.do("role_set", name="boss", grants=["admin"]).status == "InvalidArgument"
    assert admin.do("user_set", name="max", roles=["admin"]).ok
    assert admin.do("user_remove", name="admin").ok == {}


def test_a_role_that_is_removed_is_not_given_back_by_a_new_one_of_its_name(office: Office) -> None:
    office.admin.do("role_remove", name="pusher")
    office.admin.do("role_set", name="pusher", grants=["push:*"])
    assert denied(office["pia"].append("q", b"a"))


def test_wrong_names_and_grants_are_refused(office: Office) -> None:
    admin = office.admin
    assert admin.do("user_set", name="nobody", roles=[]).status == "NotFound"
    assert admin.do("user_set", name="max", roles=["missing"]).status == "NotFound"
    assert admin.do("user_set", name="max", create=True).status == "AlreadyExists"
    assert admin.do("key_add", public=b"short", kind="token", name="x").status == "InvalidArgument"
    assert admin.do("key_add", public=key("pia"), kind="token", name="x").status == "AlreadyExists"
    for grant in ("push", "push:", "fly:q", "push:-q", "push:a*", "admin:q", "push:*.x"):
        assert admin.do("role_set", name="new", grants=[grant]).status == "InvalidArgument"


def test_users_and_what_belongs_to_them_survive_restarts_and_are_the_same_on_all_nodes(office: Office) -> None:
    office["pia"].append("q", b"a")
    office.token("pia", "ci", scope=["push:q"], expires_ms=START_MS + HOUR_MS)
    for clean in (False, True):
        before = office.admin.do("users").ok, office.admin.do("roles").ok, office.admin.do("keys").ok
        office.restart(clean)
        office.admin = office["admin"]
        assert (office.admin.do("users").ok, office.admin.do("roles").ok, office.admin.do("keys").ok) == before
    taken = office.node.close(office.now_ms)
    office.disk.commit(taken.writes)
    assert checkpoint.digest(load_state_machine(office.disk)) == office.digest()


def test_the_first_user_ends_all_sessions_and_gets_what_was_there() -> None:
    world = World()
    before = Client(world, "ana")
    before.do("create", name="q", kind="queue")
    before.append("q", b"a")
    before.pull("q")
    assert add_schedule(before).ok
    assert before.do("whoami").ok["user"] is None
    assert before.do("users").body["message"] == "this broker has no users"
    assert world.node.collect_accepted_keys() == {}
    world.node.first_user = cmd.Secure(REALM, "admin", key("password"))
    world.turn()
    assert [*world.node.collect_accepted_keys()] == [key("password")]
    assert before.do("ping").status == "SessionExpired"
    assert Client(world, "p", key=key("password")).do("key_add", public=key("admin"), kind="login").ok
    admin = Client(world, "admin", key=key("admin"))
    assert admin.do("job_info", queue="q", offset=0).ok["failures"] == 0
    assert admin.pull("q").bodies == [b"a"]
    assert world.node.context.state.schedules.by_name["tick"].user == 1


def test_a_local_read_obeys_the_same_rights(office: Office) -> None:
    """27"""
    office.node.surroundings.keys[b"reader"] = key("pia")
    office.turn([(b"reader", wire.request("hello", 0, {"version": 1, "read_only": True}))])
    for op, args, status in (
        ("describe", {"name": "q"}, "ok"), ("describe", {"name": "q2"}, "PermissionDenied"),
        ("status", {}, "PermissionDenied"), ("crash", {}, "PermissionDenied"), ("list", {}, "ok"), ("ping", {}, "ok"),
    ):  # fmt: skip
        office.turn([(b"reader", wire.request(op, -1, args))])
        assert office.replies[b"reader"][-1].status == status, op


# -- the tables --------------------------------------------------------------------------------------------------------


def test_an_operation_needs_a_rule() -> None:
    """48"""
    with pytest.raises(TypeError):
        Operation(None, False, {})  # type: ignore[call-arg, arg-type]
    with pytest.raises(TypeError, match="which right"):
        Operation(OPERATIONS["ack"].rule, None, False, {"queue": QueueName()})


def test_every_argument_that_names_a_queue_is_known_as_such() -> None:
    for op, operation in OPERATIONS.items():
        for name in {"queue", "topic", "target"} & operation.kinds.keys():
            assert isinstance(operation.kinds[name], QueueName), (op, name)
        named = isinstance(operation.kinds.get("name"), Name)
        assert named <= (isinstance(operation.kinds.get("name"), QueueName) or op.split("_")[0] in (
            "schedule", "user", "role"
        )), op  # fmt: skip
        assert not operation.rule.own or op in {**OWNERSHIP_CHECKS, **SPECIAL_CHECKS}, op


@pytest.mark.parametrize(
    ("grant", "covered", "others"),
    [
        ("push:q", ["q", "q.dead", "q.dead.dead"], ["q2", "q.x", "Q", "q.dead.x"]),
        ("push:lab.*", ["lab.x", "lab.x.y", "lab.x.dead"], ["lab", "lab.dead", "lab.dead.dead", "labs", "labs.x"]),
        ("push:q.dead", ["q.dead", "q.dead.dead"], ["q"]),
        ("push:*", ["q", ".dead", "x.dead", "allocator"], ["allocators", "allocators.ana", "allocators.dead"]),
        ("push:allocators.*", ["allocators.ana"], ["allocators"]),
    ],
)
def test_what_a_grant_covers(grant: str, covered: list[str], others: list[str]) -> None:
    parsed = Grant.parse(grant)
    assert str(parsed) == grant
    assert [name for name in covered + others if parsed.covers(name)] == covered
    assert rights_on(covered[0], [parsed]) == {"see", "push"}


def test_issue_is_a_right_on_no_queue() -> None:
    assert not rights_on("q", [Grant.parse("issue")])
    with pytest.raises(InvalidArgument, match="pattern"):
        Grant.parse("issue:q")


def test_admin_is_every_right_and_has_no_pattern() -> None:
    assert rights_on("q", [Grant.parse("admin")]) == set(RIGHTS)
    with pytest.raises(InvalidArgument):
        Grant.parse("admin:*")


def test_many_logins_replace_the_oldest_one_and_never_a_token(office: Office, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.broker.commands.access.KEYS_MAX", 2)
    assert office.admin.do("key_add", user="max", public=key("t"), kind="token", name="t").ok
    for name in ("second", "third", "fourth"):
        office.advance(1)
        assert office.admin.do("key_add", user="max", public=key(name), kind="login").ok
    items = office.admin.do("keys", user="max").ok["items"]
    assert [item["public"] for item in items] == [key("t"), key("third"), key("fourth")]


@pytest.mark.parametrize("scope", [["push:q", "issue"], None], ids=["issue", "all"])
def test_a_stolen_token_shuts_nobody_out_by_making_others(
    office: Office, monkeypatch: pytest.MonkeyPatch, scope: list[str] | None
) -> None:
    """Neither the user of the token, nor, if it may do everything, the owner of a node."""
    monkeypatch.setattr("penstock.broker.commands.access.KEYS_MAX", 3)
    stolen = office.token("admin", "stolen", **({} if scope is None else {"scope": scope}))
    made = [issue(stolen, f"junk {number}").status for number in range(4)]
    assert made[-1] == "LimitReached"
    assert made.count("ok") == (2 if scope is None else 3)
    password = Client(office, "password", key=key("password of admin"))
    assert password.do("key_add", public=key("new login"), kind="login").ok
    own = issue(office["new login"], "own")
    assert own.status == ("LimitReached" if scope is None else "ok")
    office.node.surroundings.node_keys.add(key("node"))
    node = office["node"]
    for number in range(3):
        assert issue(node, f"rescue {number}", user="admin").ok
    assert office["rescue 2"].do("key_remove", name="stolen").ok["removed"] == (1 if scope is None else 4)
