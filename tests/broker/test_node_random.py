"""Three clients ask at random, several in one turn: each request is answered once, and a restart knows the same.

A run is its seed: `-k "seed7"` plays one again. `make drill-properties` plays a thousand.
"""

from collections import Counter
from random import Random
from typing import Any

import pytest
from kit.random_steps import SEARCH
from kit.world import COUNTED, Client, World

from penstock.broker.node import checkpoint
from penstock.broker.node.turn_context import Limits
from penstock.broker.storage.recovery import load_state_machine
from penstock.common.errors import ERRORS
from penstock.embedded.memory_disk import MemoryDisk
from penstock.protocol import wire
from penstock.protocol.runs import Run
from penstock.protocol.version import VERSION

pytestmark = pytest.mark.slow


SEEDS = 1_000 if SEARCH else 25
STEPS = 250
NAMES = ("a", "a", "a", "b", "t", "a.dead")
WEIGHTS = {
    "append": 24, "pull": 16, "ack": 6, "complete": 6, "nack": 6, "reject": 3, "release": 3, "extend": 3,
    "job_result": 4, "outcomes": 4, "job_cancel": 3, "job_retry": 3, "jobs": 2, "job_status": 2, "peek": 2, "list": 1,
    "describe": 1, "status": 1, "ping": 1, "create": 3, "configure": 1, "delete": 1, "purge": 1, "pause": 1,
    "resume": 3, "group_create": 3, "group_seek": 2, "group_delete": 1, "group_retry": 3, "read": 2,
    "bye": 1, "end_wait": 4, "clients": 1, "client_kick": 1,
    "job_retry_dead": 5, "move": 6, "job_progress": 9, "job_log": 9, "job_forget": 3, "call": 4, "job_info": 2,
    "job_explain": 2, "transact": 14, "hold": 3, "rows_get": 2, "rows_scan": 3, "rows_changes": 4, "answered": 1,
    "job_save": 3, "trim": 2, "tasks_declare": 2, "job_rerun": 10, "job_notify": 2, "queue_notify": 2, "pool_report": 3,
    "job_start": 6, "job_keep": 4, "reclaim": 3, "value_put": 2, "value_release": 1, "pool_drain": 1, "pool_resume": 3,
}  # fmt: skip
JOB_VERBS = ("job_rerun", "job_cancel", "job_retry", "job_forget", "job_info", "job_explain")


class Crowd:
    """The clients, what they asked and have no answer to yet, and the dice."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        limits = Limits(session_timeout_ms=20_000, in_flight_max=6, checkpoint_entries=9, parked=4, cache_bytes=200)
        self.world = World(MemoryDisk(), limits)
        self.clients = [Client(self.world, name) for name in ("ana", "bob", "eve")]
        self.open: dict[tuple[bytes, int], tuple[str, int]] = {}  # (route, sequence) -> what was asked, which session
        self.answered: Counter[tuple[str, str]] = Counter()
        self.turn: list[tuple[bytes, list[bytes]]] = []

    def play(self) -> None:
        for verb, args in (
            ("create", {"name": "a", "kind": "queue", "options": {"max_failures": 2}}),
            ("create", {"name": "t", "kind": "topic"}),
            ("group_create", {"topic": "t", "group": "g", "start": "earliest"}),
            ("create", {"name": "rows", "kind": "table", "options": {"max_rows": 6}}),
        ):
            self.ask(self.clients[0], verb, args)
        for _ in range(STEPS):
            verb = self.random.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
            client = self.random.choice(self.clients)
            self.ask(client, verb, self.arguments(client, verb))
            if self.random.random() < 0.7:
                self.end_turn(self.random.choice([0, 0, 1, 50, 400, 1_000]))
                self.come_back()
        self.end_turn(10_000)

    # -- what to ask --------------------------------------------------------------------------------------------------

    def arguments(self, client: Client, verb: str) -> dict[str, Any]:
        dice, state = self.random, self.world.node.context.state
        queue = dice.choice(NAMES)
        wait_ms = dice.choice([0, 0, 300, 3_000])
        if verb in ("ack", "complete", "nack", "reject", "release", "job_progress", "job_log", "job_save", "job_start"):
            return self.settling(client, verb)
        if verb == "trim":
            return {"topic": "t", "before": dice.randrange(9)}
        if verb == "transact":
            return self.transaction(client)
        if verb.startswith("rows_"):
            return self.about_rows(verb, wait_ms)
        if verb == "answered":
            return {"once": dice.choice("xyz")}
        if verb == "hold":
            return {"lease_ms": dice.choice([100, 3_000, 60_000])}
        if verb == "extend":
            return {
                "leases": [dice.choice([*state.leases, *map(sum, state.holds.values), 12345]) for _ in range(2)],
                "lease_ms": dice.choice([50, 3_000]),
            }
        if verb == "pull":
            group = dice.choice(["g", "g", ""]) if queue == "t" else ""
            return {
                "queue": queue, "group": group, "messages": dice.choice([1, 2, 9]), "wait_ms": wait_ms,
                "bytes": dice.choice([1, 10, 1000]), "lease_ms": dice.choice([100, 1_500, 60_000]),
            }  # fmt: skip
        if verb == "end_wait":
            return {"sequence": dice.choice([*(sequence for route, sequence in self.open if route == client.route), 0])}
        if verb == "client_kick":
            return {"session": session_of(dice.choice(self.clients))}
        if verb in ("job_notify", "queue_notify"):
            jobs = {"jobs": [[0, dice.randint(1, 3)]]} if verb == "job_notify" else {}
            return {"queue": queue, "to": "me", "off": dice.random() < 0.3, **jobs}
        if verb == "reclaim":
            jobs = [[dice.randint(0, 5), dice.randint(1, 3), dice.randint(1, 2), 0]]
            return {"queue": queue, "lease": dice.randint(1, 60), "jobs": jobs, "lease_ms": 3_000}
        if verb in ("value_put", "value_release"):
            id = f"-/{dice.randrange(3):032x}"
            return {"queue": queue, "id": id, "size": 2, "start": dice.randrange(2)} if "put" in verb else {"ids": [id]}
        if verb == "job_keep":
            return {"queue": queue, "jobs": [[dice.randint(0, 5), dice.randint(1, 6)] for _ in range(2)]}
        if verb in ("pool_drain", "pool_resume"):
            return {"pool": dice.choice(["n1", "n1", "lab", "n2"])}
        if verb == "pool_report":
            counts = dict.fromkeys(("busy", "in_hand", "done", "failed", "started_ms"), 0)
            pool = {
                "host": dice.choice(["n1", "n1", "n2"]),
                "pid": 7,
                "release": VERSION,
                "name": "lab",
                "tasks": "study",
                "ranks": dice.randint(1, 2),
            }
            return {"queues": [queue], "phase": dice.choice(["running", "running", "stopped"]), **pool, **counts}
        if verb == "tasks_declare":
            return {"queue": queue, "tasks": [["", dice.choice([{}, {"priority": 3}, {"max_failures": 1}])]]}
        if verb == "append" and dice.random() < 0.2:
            return {"queue": queue, "count": 1, "ids": [dice.choice("xy")], "replacing": True}
        if verb == "append":
            return {"queue": queue, "count": dice.choice([1, 1, 3])}
        if verb == "create":
            options = [
                {},
                {"max_failures": 1},
                {"max_messages": 4},
                {"retry_delay_ms": 300},
                {"result_ttl_ms": 0},
                {"result_queue": "b"},
            ]
            kind = "topic" if queue == "t" else dice.choice(["queue", "queue", "queue", "topic"])
            return {
                "name": queue,
                "kind": kind,
                "options": dice.choice(options) if kind == "queue" else {"retention_ms": 2_000},
            }
        if verb == "configure":
            return {"name": queue, "options": dice.choice([{"max_failures": 2}, {"result_ttl_ms": 500}])}
        if verb == "group_retry":
            return {"topic": "t", "group": "g", "limit": dice.choice([1, 3])}
        if verb in ("group_create", "group_seek", "group_delete", "read"):
            starts = {"start": "earliest"}, {"start": "latest"}, {"start": "offset", "at": dice.randrange(9)}
            args = {"topic": "t", "wait_ms": wait_ms} if verb == "read" else {"topic": "t", "group": "g"}
            return args | (dice.choice(starts) if verb != "group_delete" else {})
        if verb == "call":
            return {"queue": queue, "wait_ms": wait_ms}
        if verb in ("job_retry_dead", "move"):
            return {"queue": queue, "limit": dice.choice([1, 3])} | ({"target": "b"} if verb == "move" else {})
        if verb in (*JOB_VERBS, "job_result", "job_status", "jobs", "outcomes"):
            return self.about_jobs(verb, queue, wait_ms)
        if verb == "peek":
            return {"name": queue, "group": "g" if queue == "t" else "", "limit": dice.choice([1, 5])}
        return {"name": queue} if verb in ("delete", "purge", "pause", "resume", "describe") else {}

    def transaction(self, client: Client) -> dict[str, Any]:
        """Some of what a transaction may do, often several changes at once."""
        dice, state = self.random, self.world.node.context.state
        keys = dice.sample("abcdefgh", 3)
        mine = [lease.id for lease in state.leases.values() if lease.session == session_of(client)]
        leases = [
            *mine,
            *(lease for (lease,), hold in state.holds.values.items() if hold.session == session_of(client)),
        ]
        args: dict[str, Any] = {}
        if dice.random() < 0.7:
            ttl_ms, lease = dice.choice([None, 400, 30_000]), dice.choice([None, *leases[:2]])
            args["put"] = [["rows", key, dice.choice([None, None, 0]), ttl_ms, lease] for key in keys[:2]]
        if dice.random() < 0.5:
            args["add" if dice.random() < 0.5 else "remove"] = [["rows", keys[2], None]]
        if "add" in args:
            args["add"] = [["rows", keys[2], dice.choice([-1, 2]), 0, None]]
        if mine and dice.random() < 0.5:
            settled = self.settling(client, "ack")
            args[dice.choice(["ack", "complete"])] = [[settled["lease"], settled["ranges"]]]
        if dice.random() < 0.5:
            args["send"] = [[dice.choice(NAMES), 1, {}], ["b", 2, {"delay_ms": 300}]]
        if dice.random() < 0.2:
            args["once"] = dice.choice("xyz")
        return args

    def about_rows(self, verb: str, wait_ms: int) -> dict[str, Any]:
        applied = self.world.node.context.state.applied
        return {
            "rows_get": {"rows": [["rows", key] for key in "abz"]},
            "rows_scan": {"table": "rows", "limit": 2, "reverse": self.random.random() < 0.5},
            "rows_changes": {
                "table": "rows", "after": max(0, applied - self.random.choice([0, 5, 50])), "wait_ms": wait_ms,
                **self.random.choice([{}, {"key": "a"}]),
            },
        }[verb]  # fmt: skip

    def settling(self, client: Client, verb: str) -> dict[str, Any]:
        dice = self.random
        mine = [lease for lease in self.world.node.context.state.leases.values() if lease.session == session_of(client)]
        if not mine or dice.random() < 0.1:
            return {"lease": dice.choice([*self.world.node.context.state.leases, 12345]), "ranges": [[0, 1]]}
        lease = dice.choice(mine)
        if verb == "job_save":
            queue = self.world.node.context.state.queues.of(lease).name
            return {
                "queue": queue,
                "offset": dice.choice(lease.spans).first,
                "lease": lease.id,
                "name": dice.choice("xy"),
            }
        if verb == "job_start":
            return {"lease": lease.id, "runs": [Run(dice.choice(lease.spans).first, dice.randint(1, 5), 1, 1)]}
        if verb in ("job_progress", "job_log"):
            args = (
                {"progress": dice.random()} if verb == "job_progress" else {"lines": ["x" * 100] * dice.choice([1, 99])}
            )
            return {"lease": lease.id, "offset": dice.choice(lease.spans).first, **args}
        spans = [[span.first, dice.randint(1, span.end - span.first)] for span in lease.spans]
        args: dict[str, Any] = {"lease": lease.id, "ranges": dice.sample(spans, dice.randint(1, len(spans)))}
        if verb in ("complete", "nack", "reject") and dice.random() < 0.5:
            args["runs"] = [
                Run(*span, 1000 * self.world.now_ms, dice.randrange(9000)) for span in sorted(args["ranges"])
            ]
        if verb == "complete" and dice.random() < 0.3:
            args["outputs"] = [[dice.choice(NAMES), 1], [dice.choice(NAMES), 2]]
        if verb == "nack":
            args |= {"error": b"e", "delay_ms": dice.choice([None, 0, 400])}
        if verb == "release" and dice.random() < 0.5:
            del args["ranges"]
        return args

    def about_jobs(self, verb: str, queue: str, wait_ms: int) -> dict[str, Any]:
        there = self.world.node.context.state.queues.get(queue)
        last = there.next if there is not None else 1
        dead = []
        if verb in ("job_retry", "job_forget") and there is not None:
            dead = [it.first for _, step in there.outcomes.after(0) for it in step if it.status == "dead"]
        offset = self.random.choice(dead) if dead else max(0, last - self.random.choice([0, 1, 1, 2, 3, 4, 5]))
        return {
            **{verb: {"offset": offset} for verb in JOB_VERBS},
            "job_result": {"offset": offset, "wait_ms": wait_ms}, "jobs": {"limit": 4, "after": offset - 2},
            "job_status": {"offsets": [0, offset, 99]}, "outcomes": {"after": 0, "limit": 2, "wait_ms": wait_ms},
        }[verb] | {"queue": queue}  # fmt: skip

    def ask(self, client: Client, verb: str, args: dict[str, Any]) -> None:
        payload = wire.pack_payload([b"v"]) if verb == "value_put" else None
        if verb in ("call", "job_save"):
            payload = wire.pack_payload([b"c"])
        if verb == "append":
            headers: wire.Headers = [{"k": at} for at in range(args["count"])] if self.random.random() < 0.3 else None
            payload = wire.pack_payload([b"x" * self.random.choice([1, 90])] * args["count"], headers)
        if verb == "complete":
            outputs = sum(count for _, count in args.get("outputs", ()))
            payload = wire.pack_payload([b"r"] * (sum(count for _, count in args["ranges"]) + outputs))
        if verb == "transact":
            results = [count for _, ranges in args.get("complete", ()) for _, count in ranges]
            messages = [count for _, count, _ in args.get("send", ())]
            payload = wire.pack_payload([b"\x07"] * len(args.get("put", ())) + [b"m"] * sum(results + messages))
        sequence = client.number(verb)
        self.open[client.route, sequence] = verb, session_of(client)
        self.turn.append((client.route, wire.request(verb, sequence, args, payload)))

    # -- what comes of it ---------------------------------------------------------------------------------------------

    def end_turn(self, ms: int) -> None:
        if self.random.random() < 0.9:  # else somebody may fall silent for too long
            for client in self.clients:
                self.ask(client, "ping", {})
        self.world.turn(self.turn)
        self.turn = []
        self.world.advance(ms)
        for client in self.clients:
            for reply in client.heard():
                assert (client.route, reply.sequence) in self.open, f"a second reply, or one to nothing: {reply}"
                verb, _ = self.open.pop((client.route, reply.sequence))
                assert reply.status == "ok" or reply.status in ERRORS
                assert len(reply.bodies) == sum(some[1] for some in reply.body.get("ranges", ()) or ()) or verb not in (
                    "pull",
                    "peek",
                )
                empty = verb == "pull" and reply.status == "ok" and reply.body["lease"] is None
                self.answered[verb, "nothing" if empty else reply.status] += 1

    def come_back(self) -> None:
        """Whose session has ended comes back with another, on another connection."""
        for place, client in enumerate(self.clients):
            if session_of(client) not in self.world.node.context.state.sessions:
                name = client.route.decode().split(":")[0]
                self.clients[place] = Client(self.world, f"{name}:{self.world.node.context.state.applied}")


def session_of(client: Client) -> int:
    return int(client.session.split("-")[0], 16)


@pytest.mark.long_except("seed0")
@pytest.mark.parametrize("seed", range(SEEDS), ids=lambda seed: f"seed{seed}")
def test_every_request_is_answered_once_and_a_restart_knows_the_same(seed: int) -> None:
    crowd = Crowd(seed)
    crowd.play()
    world = crowd.world
    # Whoever said bye, or fell silent, is not there to be answered.
    alive = world.node.context.state.sessions
    assert not {verb for verb, session in crowd.open.values() if session in alive}
    again = load_state_machine(world.disk.copy())
    for entry in world.disk.replay():
        again.apply(entry)
    assert checkpoint.digest(again) == world.digest()
    world.restart(clean=seed % 2 == 0)
    world.advance(60_000)
    assert not world.node.context.state.leases
    assert not world.node.context.state.sessions, "nobody spoke any more"


@pytest.mark.long
def test_the_crowd_does_everything_with_success() -> None:
    answered: Counter[tuple[str, str]] = Counter()
    for seed in range(48):
        crowd = Crowd(seed)
        crowd.play()
        answered += crowd.answered
    others = ("cluster_", "restore", "schedule_", "user_", "role_", "key_", "passwords_")
    asked = {verb for verb in {*WEIGHTS, *COUNTED} if not verb.startswith(others)}
    worked = {verb: answered[verb, "ok"] for verb in asked}
    assert not {verb: count for verb, count in worked.items() if count < 3}
