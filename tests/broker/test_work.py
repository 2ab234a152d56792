"""Whatever takes longer in a large state is counted as work, so that nobody can keep others waiting with it.

Each operation is tried in a small state and in a large one. The test counts lines of Python, not time.
"""

from typing import Any, NamedTuple

import msgpack
import pytest
from kit.world import Client
from kit.wrong import CATALOGUE, ONE

from penstock.broker.node.turn_context import Limits
from penstock.protocol import wire
from penstock.protocol.large_values import Ref, pack_stub
from penstock.protocol.operations import OPERATIONS

from .test_access import Office, key
from .test_scale import steps

pytestmark = pytest.mark.slow

FEW, MANY = 10, 400
LINES = 40  # of Python, which take about as long as one unit of work
SLACK = 200  # lines that an operation may take longer in the large state without counting them
HOUR_MS = 3_600_000
VALUE = Ref(f"admin/{2:032x}", 1)
LIMITS = Limits(session_timeout_ms=10**10, user_schedules=10**6, user_queues=10**6, checkpoint_entries=10**6)
# They end the node, change the cluster, or are answered later.
LEFT_OUT = {"crash", "snapshot", "cluster_add", "cluster_remove", "cluster_transfer"}
LAST = ("bye", "hello", "trim", "purge", "delete")  # they end what the others need
# Arguments of a request that finds something, where those of the catalogue would not do.
ARGS: dict[str, dict[str, Any]] = {
    "pull": {"queue": "jobs"},
    "rows_get": {"rows": [["stock", "row1"]]},
    "rows_scan": {"table": "stock"},
    "rows_changes": {"table": "stock"},
    "transact": {"put": [["stock", "row1", None, None, None]], "send": []},
    "answered": {"once": "1"},
    "job_cancel": {"offset": 9},
    "job_notify": {"queue": "jobs", "to": "me"},
    "queue_notify": {"queue": "jobs", "to": "me"},
    "value_read": {"queue": "other", "offset": 0, "id": VALUE.id},
    "job_keep": {"queue": "jobs", "jobs": [[0, 2]]},
    "reclaim": {"jobs": [[0, 1, 1, 0]], "lease_ms": HOUR_MS},
    "job_forget": {"queue": "leased"},
    "job_rerun": {"queue": "leased", "offset": 2},
    "job_retry": {"queue": "leased", "offset": 1},
    "job_retry_plan": {"queue": "leased", "offset": 1, "count": 2},
    "restore": {"queue": "r", "first": 0, "end": 1, "messages": [[0, 1, 0, "", None, 0, 0, 0, {}, {}]]},
    "key_add": {"kind": "token", "name": "new"},
    "key_remove": {"public": b"x" * 32},
    "user_set": {"name": "user1", "disabled": True},
    "user_remove": {"name": "user1"},
    "role_set": {"name": "role1", "grants": ["see:r"]},
    "role_remove": {"name": "role1"},
    "passwords_allow": {"allowed": True},
    "group_seek": {"group": "group1"},
    "group_retry": {"group": "group1", "limit": 1},
    "job_retry_dead": {"limit": 1},
    "job_retry_dead_plan": {"limit": 1},
    "move": {"limit": 1},
    "group_delete": {"group": "group1"},
    "schedule_add": {"name": "new"},
    "schedule": {"name": "s1"},
    "schedule_pause": {"name": "s1"},
    "schedule_resume": {"name": "s1"},
    "schedule_run": {"name": "s1"},
    "schedule_remove": {"name": "s2"},
    "schedule_give": {"name": "s1", "user": "member"},
    "trim": {"before": 5},
}
PAYLOADS = {"restore_answers": wire.pack_payload([msgpack.packb([1, {}])])}


class Cost(NamedTuple):
    """`lines`: of Python; `work`: as the node has counted it."""

    lines: int
    work: int
    status: str


class Town(Office):
    """So many of everything. `member` may do everything with queues, and nothing else."""

    def __init__(self, size: int) -> None:
        super().__init__(LIMITS)
        everyone, rights = range(size), ["push:*", "pull:*", "manage:*"]
        self.all("role_set", [{"name": "member", "grants": rights}])
        self.all("user_set", [{"name": "member", "create": True, "roles": ["member"]}])
        self.member = self.token("member", "member", scope=[*rights, "issue"])
        kinds = {"jobs": "queue", "leased": "queue", "other": "queue", "news": "topic", "stock": "table"}
        self.all("create", [{"name": name, "kind": kind} for name, kind in kinds.items()])
        self.all("create", [{"name": f"queue{at}", "kind": "queue"} for at in everyone])
        self.all("create", [{"name": f"table{at}", "kind": "table"} for at in everyone])
        self.all("role_set", [{"name": f"role{at}", "grants": ["see:q"]} for at in everyone])
        self.all("user_set", [{"name": f"user{at}", "create": True, "roles": [f"role{at}"]} for at in everyone])
        token = {"kind": "token", "name": "a"}
        self.all("key_add", [{"user": f"user{at}", "public": key(f"key{at}"), **token} for at in everyone])
        self.all("group_create", [{"topic": "news", "group": f"group{at}"} for at in everyone])
        self.all("schedule_add", [{"name": f"s{at}", "queue": "jobs", "every_ms": HOUR_MS} for at in everyone], ONE)
        self.all("transact", [{"put": [["stock", f"row{at}", None, None, None]]} for at in everyone], ONE)
        for more in ({"queue": "jobs"}, {"queue": "jobs", "delay_ms": HOUR_MS}, {"queue": "news"}):
            self.all("append", [{"count": 1, "once": f"{more} {at}", **more} for at in everyone], ONE)
        self.all("value_put", [{"queue": "other", "id": VALUE.id, "size": 1}], wire.pack_payload([b"v"]))
        self.admin.append("other", pack_stub([VALUE]))
        self.all("hold", [{"lease_ms": HOUR_MS} for _ in everyone])
        self.all("pull", [{"queue": "jobs", "messages": 1, "lease_ms": HOUR_MS} for _ in range(size // 2)])
        self.admin.append("leased", *[b"x"] * 100)
        for _ in range(3):  # One job each to forget, to retry and to rerun.
            lease = self.admin.pull("leased").ok
            self.all("reject", [{"lease": lease["lease"], "ranges": [lease["ranges"][0][:2]]}])
        self.all("group_create", [{"topic": "news", "group": "dying"}])
        lease = self.admin.pull("news", size, group="dying").ok["lease"]
        self.all("reject", [{"lease": lease, "ranges": [[at, 1]], "reason": f"{at}"} for at in everyone])
        clients = [Client(self, f"client{at}", key=key(f"key{at}")) for at in everyone]
        for client in clients[: size // 4]:
            client.ask("watch", patterns=["node.*"], wait_ms=HOUR_MS)

    def all(self, op: str, requests: list[dict[str, Any]], payload: bytes | None = None) -> None:
        for args in requests:
            reply = self.admin.do(op, payload, **args)
            assert reply.status == "ok", (op, args, reply)

    def costs(self, client: Client) -> dict[str, Cost]:
        """Of all operations, requested by this client."""
        ops = [op for op in OPERATIONS if op not in LEFT_OUT]
        found: dict[str, Cost] = {}
        # A checkpoint and the thinning after it have limits of their own, and must not fall into an operation's turn.
        self.node.checkpoint_policy.is_due = lambda *args: False
        for op in sorted(ops, key=lambda op: LAST.index(op) if op in LAST else -1):
            right, payload, _ = CATALOGUE.get(op, ({}, None, {}))
            args = right | ARGS.get(op, {}) | self._lease(client, op)
            request = wire.request(op, client.number(op), args, PAYLOADS.get(op, payload))
            lines = steps(lambda request=request: self.turn([(client.route, request)]))  # type: ignore[misc]
            client.sequence = 0 if op == "hello" else client.sequence  # it has a new session
            found[op] = Cost(lines, self.node.context.state.work, client.heard()[-1].status)
        return found

    def _lease(self, client: Client, op: str) -> dict[str, Any]:
        """The arguments that say what to settle."""
        if op == "client_kick":
            return {"session": int(Client(self, "kicked", key=key("key3")).session.partition("-")[0], 16)}
        kinds = OPERATIONS[op].kinds
        if op == "create" or not {"lease", "leases"} & kinds.keys():
            return {}
        found = client.pull("leased").ok
        offset, lease = found["ranges"][0][0], found["lease"]
        args = {"lease": lease, "leases": [lease], "ranges": [[offset, 1]], "offset": offset, "queue": "leased"}
        return {name: value for name, value in args.items() if name in kinds}


@pytest.mark.long
@pytest.mark.parametrize("who", ["admin", "member"])
def test_what_takes_longer_in_a_large_state_is_counted_as_work(who: str) -> None:
    towns = [Town(FEW), Town(MANY)]
    few, many = (town.costs(getattr(town, who)) for town in towns)
    if who == "admin":
        assert {op: cost.status for op, cost in many.items() if cost.status != "ok"} == {}
    free = {op: (few[op], cost) for op, cost in many.items() if cost.lines - few[op].lines > SLACK + LINES * cost.work}
    assert free == {}
