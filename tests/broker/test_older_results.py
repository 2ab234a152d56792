"""Beyond their TTL, a queue keeps its newest results up to `keep_results`, unless a user has set `result_ttl`."""

from random import Random

import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.node import older_results, retention
from penstock.broker.node.retention import SCAN_MS
from penstock.broker.node.turn_context import Limits
from penstock.protocol import wire

DAY_MS = 86_400_000
KIB, GIB = 1 << 10, 1 << 30


@pytest.fixture
def world():
    return World(limits=Limits(session_timeout_ms=10**12))


def create(world, **options):
    ana = Client(world, "ana")
    assert ana.do("create", name="jobs", kind="queue", options=options).status == "ok"
    return ana


def run(world, ana, count=1, result=b"r", op="complete", log=None):
    """Submit jobs, which are an array if there are several, and finish each in a log entry of its own."""
    assert (
        ana.do("append", wire.pack_payload([b"x"] * count), queue="jobs", count=count, array=count > 1).status == "ok"
    )
    for _ in range(count):
        pulled = ana.pull("jobs")
        lease, (offset,) = pulled.ok["lease"], pulled.offsets
        if log:
            assert ana.do("job_log", lease=lease, offset=offset, lines=log).status == "ok"
        payload = wire.pack_payload([result]) if op == "complete" else None
        assert ana.do(op, payload, lease=lease, ranges=[[offset, 1]]).status == "ok"
        world.advance(1)


def pass_days(world, days):
    world.now_ms += int(days * DAY_MS)
    world.advance(4 * SCAN_MS)


def queue_of(world):
    return world.node.context.state.queues["jobs"]


def kept(world):
    return [at for it in queue_of(world).outcomes.between(0) for at in range(it.first, it.first + it.count)]


def test_time_alone_deletes_no_result_and_loads_no_idle_queue(world):
    ana = create(world)
    run(world, ana), run(world, ana, 3)
    world.restart(clean=True)
    pass_days(world, 400)
    assert not world.node.context.state.queues.loaded
    assert kept(world) == [0, 1, 2, 3]


@pytest.mark.parametrize("clean", [False, True])
def test_all_results_stay_for_a_day_and_then_the_newest(world, clean):
    ana = create(world, keep_results=3 * KIB)
    for _ in range(8):
        run(world, ana)
    pass_days(world, 0.99)
    assert kept(world) == [*range(8)]
    world.restart(clean)
    pass_days(world, 0.02)
    assert kept(world) == [5, 6, 7]
    assert Client(world, "bob").do("describe", name="jobs").ok["dropped_results"]["cause"] == "size"


def test_an_array_is_dropped_whole_even_across_a_restart(world, monkeypatch):
    monkeypatch.setattr(retention, "STEPS_MAX", 1)
    ana = create(world, keep_results=9 * KIB)
    run(world, ana, 8), run(world, ana, 2)
    world.now_ms += 2 * DAY_MS
    for _ in range(1_000):
        world.now_ms += 20
        world.turn()
        if len(kept(world)) < 10:
            break
    assert 2 < len(kept(world)) < 10
    world.restart(clean=True)
    pass_days(world, 0)
    assert kept(world) == [8, 9]


@pytest.mark.parametrize("what", [{"result": bytes(10 * KIB)}, {"log": ["x" * KIB] * 10}])
def test_results_and_logs_count_with_their_size(world, what):
    ana = create(world, keep_results=25 * KIB)
    for _ in range(5):
        run(world, ana, **what)
    pass_days(world, 2)
    assert kept(world) == [3, 4]
    assert ana.do("job_forget", queue="jobs", offset=3, count=2).status == "ok"
    assert queue_of(world).outcomes.bytes == 0


def test_a_dead_job_stays_with_its_dead_letter(world):
    ana = create(world, keep_results=2 * KIB, max_failures=1)
    run(world, ana, op="reject")
    for _ in range(4):
        run(world, ana)
    pass_days(world, 2)
    assert kept(world) == [0, 4]


def test_arrays_of_acked_jobs_do_not_pile_up(world):
    ana = create(world, keep_results=4 * KIB)
    for _ in range(9):
        run(world, ana, 2, op="ack")
    run(world, ana)
    pass_days(world, 2)
    assert (kept(world), queue_of(world).arrays.count) == ([18], 4)


def test_a_short_disk_takes_older_results_only_until_it_has_room(world, monkeypatch):
    monkeypatch.setattr(older_results, "SPARED_BYTES", 0)
    ana = create(world)
    for _ in range(8):
        run(world, ana, result=bytes(100 * KIB))
    pass_days(world, 2)
    run(world, ana)
    world.restart(clean=True)
    disk = world.node.context.disk
    room, disk.room = disk.room, 0
    world.advance(SCAN_MS + 1_000)
    assert kept(world) == [*range(3, 9)]

    disk.room = room
    pass_days(world, 0)
    assert kept(world) == [*range(3, 9)]
    disk.room = 0
    world.advance(20 * SCAN_MS)
    assert kept(world) == [8]
    assert Client(world, "bob").do("describe", name="jobs").ok["dropped_results"]["cause"] == "disk"


@pytest.mark.parametrize(("size", "survivors"), [(500 * KIB, [*range(2, 8)]), (1500 * KIB, [*range(8)])])
def test_a_refused_publish_takes_older_results_unless_it_can_never_fit(world, monkeypatch, size, survivors):
    monkeypatch.setattr(older_results, "SPARED_BYTES", 0)
    ana = create(world)
    for _ in range(8):
        run(world, ana, result=bytes(100 * KIB))
    world.node.context.disk.room = 400 * KIB
    pass_days(world, 2)
    assert ana.append("jobs", bytes(size)).status == "StorageFull"
    world.advance(3 * SCAN_MS)
    assert kept(world) == survivors


def test_setting_the_ttl_turns_the_size_off_and_unsetting_it_turns_it_on(world):
    ana = create(world)

    def configure(options, unset=()):
        size = ana.do("configure", name="jobs", options=options, unset=unset).ok["options"]["keep_results"]
        world.restart(clean=True)
        assert queue_of(world).options.keep_results == size
        ana.__init__(world, "ana")
        return size

    assert configure({"max_failures": 3}) == GIB
    assert configure({"result_ttl_ms": 7 * DAY_MS, "keep_results": GIB}) == GIB
    assert configure({}, ["keep_results"]) is None
    assert configure({"keep_results": GIB}) == GIB
    assert configure({"result_ttl_ms": 7 * DAY_MS}, ["keep_results"]) is None
    assert configure({}, ["result_ttl_ms"]) == GIB
    assert configure({"result_ttl_ms": DAY_MS}) is None
    run(world, ana)
    pass_days(world, 1)
    assert kept(world) == []


@pytest.mark.parametrize(("ttl_ms", "survivors"), [(None, [0]), (DAY_MS, [0]), (2 * DAY_MS, [])])
def test_an_existing_queue_with_the_old_default_gets_the_new_rule(monkeypatch, ttl_ms, survivors):
    with monkeypatch.context() as patch:
        use_old_protocol(patch, 7)
        world = World(limits=Limits(session_timeout_ms=10**12))
        ana = create(world, **({"result_ttl_ms": ttl_ms} if ttl_ms else {}))
        run(world, ana)
        assert "keep_results" not in ana.do("describe", name="jobs").ok["options"]
        assert "0.11.0 on all nodes" in ana.do("configure", name="jobs", options={"keep_results": 1}).body["message"]
    world.restart(clean=False)
    pass_days(world, 3)
    assert kept(world) == survivors


@pytest.mark.parametrize("seed", range(4))
def test_the_kept_results_are_the_most_whole_submissions_that_fit(world, seed):
    random = Random(seed)
    limit = random.randrange(2, 20)
    ana = create(world, keep_results=limit * KIB)
    submissions = []
    for _ in range(10):
        first, count = queue_of(world).next, random.choice((1, 1, 2, 5))
        run(world, ana, count)
        submissions.append([*range(first, first + count)])
        if random.random() < 0.3:
            world.restart(clean=random.random() < 0.5)
            ana = Client(world, "ana")
        if random.random() < 0.5:
            pass_days(world, 1.5)
            while sum(map(len, submissions)) > limit:
                del submissions[0]
            assert kept(world) == [offset for jobs in submissions for offset in jobs]
