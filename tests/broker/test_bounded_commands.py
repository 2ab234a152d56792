"""If one end or the passing of time concerns very many messages, several commands end them, so that no turn is long."""

import pytest
from kit.world import Client, World

from penstock.broker.commands import dependencies, endings
from penstock.broker.node import housekeeping
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.leases import Lease
from penstock.broker.requests import job_outcomes
from penstock.peers import commands as cmd
from penstock.protocol import wire

CHILDREN, RESOLVED = 50, 7
OLD, OUTDATED = 23, 5
OFTEN, NEVER = 1, 10**6  # as `checkpoint_entries`


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "RESOLVED_MAX", RESOLVED)
    monkeypatch.setattr(endings, "EXPIRE_MAX", OUTDATED)


def put(client: Client, body: bytes, **asked: object) -> None:
    assert client.do("append", wire.pack_payload([body]), queue="jobs", count=1, **asked).status == "ok"


def family(world: World, on_failure: str = "cancel") -> Client:
    """Job 0 is leased, the others wait for it."""
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    put(ana, b"parent")
    assert ana.pull("jobs").offsets == [0]
    for number in range(CHILDREN):
        put(ana, b"%d" % number, after=[["jobs", 0, 1]], on_failure=on_failure)
    return ana


def end_parent(world: World, client: Client, verb: str) -> None:
    lease = next(iter(world.node.context.state.leases))
    assert client.do(verb, lease=lease, ranges=[[0, 1]]).status == "ok"


def statuses(client: Client, first: int, count: int) -> list[str]:
    found = client.do("job_status", queue="jobs", offsets=[*range(first, first + count)]).ok["jobs"]
    return [job["status"] for job in found]


def waiting(world: World) -> int:
    return sum(len(queue.waiting_batches.values) for queue in world.node.context.state.queues.load_all().values())


@pytest.mark.slow
@pytest.mark.parametrize("checkpoints", [OFTEN, 4, NEVER])
@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize(
    ("verb", "on_failure", "status"),
    [("ack", "cancel", "queued"), ("reject", "cancel", "cancelled"), ("reject", "release", "queued")],
)
def test_the_children_of_one_job_are_resolved_in_steps_also_after_a_restart(
    checkpoints: int, clean: bool, verb: str, on_failure: str, status: str
) -> None:
    world = World(limits=Limits(checkpoint_entries=checkpoints))
    ana = family(world, on_failure)
    end_parent(world, ana, verb)
    left, turns = waiting(world), 0
    assert CHILDREN - 2 * RESOLVED <= left < CHILDREN
    while left:
        world.restart(clean)
        assert waiting(world) == left
        world.turn()
        assert 0 < left - waiting(world) <= RESOLVED
        left, turns = waiting(world), turns + 1
    assert turns >= (CHILDREN - 2 * RESOLVED) // RESOLVED
    assert set(statuses(Client(world, "ben"), 1, CHILDREN)) == {status}
    assert not world.node.context.state.parent_ends


def test_a_cancelled_child_cancels_its_own_children() -> None:
    world = World()
    ana = family(world)
    put(ana, b"grandchild", after=[["jobs", 1, CHILDREN]])
    put(ana, b"of the next generation", after=[["jobs", CHILDREN + 1, 1]])
    end_parent(world, ana, "reject")
    while waiting(world):
        world.turn()
    assert set(statuses(ana, 1, CHILDREN + 2)) == {"cancelled"}


def test_other_commands_take_no_longer_while_children_are_resolved() -> None:
    world = World()
    ana = family(world)
    ben = Client(world, "ben")
    put(ben, b"another")
    last = CHILDREN + 1
    put(ben, b"child of it", after=[["jobs", last, 1]])
    lease = ben.pull("jobs").ok["lease"]
    end_parent(world, ana, "ack")
    left = waiting(world)
    assert ben.do("ack", lease=lease, ranges=[[last, 1]]).status == "ok"
    assert left - waiting(world) == RESOLVED, "what the turn resolves, and nothing in the ack"
    while waiting(world):
        world.turn()
    assert ben.pull("jobs", messages=100).offsets == [*range(1, last), last + 1]


def test_parents_that_end_ignore_deleted_queues_and_cancelled_children() -> None:
    world = World()
    ana = family(world)
    ana.do("create", name="others", kind="queue")
    ana.do("append", wire.pack_payload([b"x"]), queue="others", count=1, after=[["jobs", 0, 1]])
    end_parent(world, ana, "ack")
    assert ana.do("job_cancel", queue="jobs", offset=CHILDREN, count=1).ok["cancelled"] == 1
    ana.do("delete", name="others")
    while world.node.context.state.parent_ends:
        world.turn()
    assert not waiting(world)
    assert statuses(ana, CHILDREN, 1) == ["cancelled"]
    assert ana.pull("jobs", messages=100).offsets == [*range(1, CHILDREN)]


@pytest.mark.parametrize("asked", [{}, {"priority": 3}, {"delay_ms": 50}, {"delay_ms": 50, "priority": 3}])
@pytest.mark.parametrize("clean", [True, False])
def test_messages_expire_in_steps_and_none_is_delivered_afterwards(asked: dict[str, int], clean: bool) -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    for number in range(OLD):
        put(ana, b"%d" % number, ttl_ms=100, **asked)
    put(ana, b"lasts", ttl_ms=10_000, **asked)
    put(ana, b"forever")
    world.now_ms += 200
    world.turn()
    assert statuses(ana, 0, OLD).count("expired") == OUTDATED
    given = [ana.pull("jobs").offsets for _ in range(2)]
    assert sorted(given) == [[OLD], [OLD + 1]]
    world.restart(clean)
    late = Client(world, "ben")
    assert late.pull("jobs", messages=100).ok["lease"] is None
    for _ in range(OLD // OUTDATED + 1):
        world.advance(1)
    assert set(statuses(late, 0, OLD)) == {"expired"}


def test_a_parked_pull_gets_the_message_behind_expired_ones() -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    for number in range(OLD):
        put(ana, b"%d" % number, ttl_ms=100, delay_ms=90)
    parked = ana.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
    world.now_ms += 200
    world.turn()
    assert not [reply for reply in ana.heard() if reply.sequence == parked and reply.body.get("lease")]
    ben = Client(world, "ben")
    put(ben, b"fresh")
    assert [reply.offsets for reply in ana.heard() if reply.sequence == parked] == [[OLD]]


def test_many_leases_and_sessions_end_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A network failure may end thousands of them at once."""
    monkeypatch.setattr(housekeeping, "EXPIRED_MAX", 3)
    monkeypatch.setattr(housekeeping, "SILENT_MAX", 2)
    world = World(limits=Limits(session_timeout_ms=2_000))
    state = world.node.context.state
    lost = [Client(world, f"lost{number}") for number in range(5)]
    lost[0].do("create", name="jobs", kind="queue")
    for number in range(10):
        put(lost[0], b"%d" % number)
        lost[0].pull("jobs", lease_ms=1_000)
    while len(state.leases) == 10:
        world.advance(100)
    left = [len(state.leases)]
    while state.leases:
        assert world.node.wait_ms(world.now_ms) == 0, "the next turn follows at once"
        world.turn()
        left.append(len(state.leases))
    assert left == [7, 4, 1, 0]
    while len(state.sessions) == 5:
        world.advance(100)
    left = [len(state.sessions)]
    while state.sessions:
        assert world.node.wait_ms(world.now_ms) == 0
        world.turn()
        left.append(len(state.sessions))
    assert left == [3, 1, 0]


class CountedLeases(dict[int, Lease]):
    """Counts how often a lease was looked up."""

    looked = 0

    def __getitem__(self, id: int) -> Lease:
        self.looked += 1
        return super().__getitem__(id)


@pytest.mark.slow
@pytest.mark.parametrize("queues", [1, 300])
def test_the_leases_of_a_client_that_is_gone_are_looked_at_a_few_times_each(queues: int) -> None:
    """Each of them once for each other one took 50 s for 9,000 leases, and all clients waited."""
    world = World()
    ana = Client(world, "ana")
    for number in range(queues):
        ana.do("create", name=f"jobs{number}", kind="queue")
        ana.append(f"jobs{number}", *[b"x"] * (300 // queues))
    for number in range(300):
        assert ana.pull(f"jobs{number % queues}", messages=1).ok
    state = world.node.context.state
    session = next(iter(state.leases.values())).session
    state.leases = CountedLeases(state.leases)
    world.node.context.propose(session, 0, cmd.EndLeases(session))
    assert not state.leases
    assert state.leases.looked < 300 * 5


def test_when_a_job_ends_nobody_looks_at_all_leases_for_those_who_wait_for_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """60 waiting clients and 20,000 leased jobs made each completion take half a second."""
    world = World()
    ana, ben = Client(world, "ana"), Client(world, "ben")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", *[b"x"] * 50)
    lease = ana.pull("jobs", messages=50).ok["lease"]
    for offset in range(50):
        ben.ask("job_result", queue="jobs", offset=offset, wait_ms=60_000)
    made: list[int] = []
    original = job_outcomes.Jobs
    monkeypatch.setattr(job_outcomes, "Jobs", lambda *args: made.append(1) or original(*args))
    ana.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[7, 1]])
    assert [reply.ok["status"] for reply in ben.heard()] == ["done"]
    assert len(made) == 1
