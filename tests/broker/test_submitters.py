"""Who submitted a job is known as long as the job, and costs a few bytes for each change of the client."""

import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.submitters import RUNS_MAX, Submitters
from penstock.broker.rows.cells import SUBMITTERS
from penstock.broker.rows.row_store import RowStore
from penstock.embedded.memory_disk import MemoryDisk
from penstock.protocol import wire


@pytest.fixture(params=[8192, 1], ids=["in memory", "on disk"])
def world(request: pytest.FixtureRequest) -> World:
    return World(limits=Limits(checkpoint_entries=request.param))


@pytest.fixture
def ana(world: World) -> Client:
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    return client


def submitters(client: Client, queue: str = "jobs") -> list[str]:
    """Those of all jobs that are known, in order."""
    jobs = client.do("jobs", queue=queue, limit=1000).ok["jobs"]
    assert [client.do("job_info", queue=queue, offset=job["offset"]).ok["submitter"] for job in jobs] == [
        job["submitter"] for job in jobs
    ]
    return [job["submitter"] for job in jobs]


def test_it_outlives_the_session_and_the_end_of_the_job(world: World, ana: Client) -> None:
    script = Client(world, "submit.py on node3:4711")
    script.append("jobs", b"a", b"b", b"c")
    script.do("bye")
    ana.append("jobs", b"d")
    lease = ana.pull("jobs", 2).ok["lease"]
    ana.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[0, 1]])
    ana.do("reject", lease=lease, ranges=[[1, 1]])
    world.restart(clean=True)
    ana = Client(world, "ana", ana.session)
    assert submitters(ana) == ["submit.py on node3:4711"] * 3 + ["ana"]
    assert submitters(ana, "jobs.dead") == ["submit.py on node3:4711"]
    assert ana.do("job_info", queue="jobs", offset=0).ok["history"][0]["by"] == "submit.py on node3:4711"


def test_retried_and_moved_jobs_keep_that_of_the_first_one(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    for client in (ana, bob):
        client.append("jobs", b"a")
    lease = bob.pull("jobs", 2).ok["lease"]
    bob.do("reject", lease=lease, ranges=[[0, 2]])
    ana.do("job_retry", queue="jobs", offset=1)
    bob.do("job_retry", queue="jobs", offset=0)
    assert submitters(ana) == ["ana", "bob", "bob", "ana"]
    bob.do("create", name="others", kind="queue")
    bob.do("move", queue="jobs", target="others")
    assert submitters(ana, "others") == ["bob", "ana"]


def test_outputs_calls_and_dead_letters_of_a_topic_have_one_too(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    ana.do("call", wire.pack_payload([b"a"]), queue="jobs")
    lease = bob.pull("jobs").ok["lease"]
    outputs = wire.pack_payload([b"r", b"more"])
    bob.do("complete", outputs, lease=lease, ranges=[[0, 1]], outputs=[["jobs", 1]])
    assert submitters(ana) == ["ana", "bob"]
    bob.do("create", name="news", kind="topic")
    bob.do("group_create", topic="news", group="g")
    ana.append("news", b"x")
    lease = bob.pull("news", group="g").ok["lease"]
    bob.do("reject", lease=lease, ranges=[[0, 1]])
    assert submitters(ana, "news.dead") == ["ana"]


def test_the_jobs_of_a_schedule_name_it(world: World, ana: Client) -> None:
    ana.do("schedule_add", wire.pack_payload([b"x"]), name="nightly", queue="jobs", every_ms=10_000)
    world.advance(10_000)
    ana.do("schedule_run", name="nightly")
    ana.append("jobs", b"a")
    assert submitters(ana) == ["schedule nightly", "schedule nightly", "ana"]


def test_a_client_without_a_name_and_jobs_of_earlier_versions_have_none(world: World, ana: Client) -> None:
    ana.append("jobs", b"a")
    world.restart(clean=True)
    for key in [key for key in world.disk.tables["cells"] if key.startswith(SUBMITTERS)]:
        del world.disk.tables["cells"][key]  # earlier versions wrote none
    world.disk._sorted.clear()
    world.restart(clean=False)
    ana = Client(world, "ana", ana.session)
    Client(world, "").append("jobs", b"b")
    ana.append("jobs", b"c")
    assert submitters(ana) == ["", "", "ana"]


def test_a_client_that_submits_alone_costs_nothing_but_its_name() -> None:
    world = World(limits=Limits(checkpoint_entries=1))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    for _ in range(20):
        ana.append("jobs", b"a")
    assert [len(value) for key, value in world.disk.tables["cells"].items() if key.startswith(SUBMITTERS)] == [9]


@pytest.mark.slow
def test_clients_that_take_turns_cost_two_bytes_a_batch_until_their_jobs_are_forgotten() -> None:
    disk = MemoryDisk()
    store = RowStore(disk)
    submitters = Submitters(7, store)
    for offset in range(10 * RUNS_MAX):
        submitters.begin_run(offset, f"client {offset % 3}", None)
    submitters.save(lambda: 0)
    disk.tables["cells"] |= {key: value for key, value in store.take()["cells"].items() if value is not None}
    disk._sorted.clear()
    assert len(disk.tables["cells"]) == 10
    assert sum(map(len, disk.tables["cells"].values())) < 2.1 * 10 * RUNS_MAX
    restored = Submitters(7, store)
    assert [restored.run_at(offset)[0].submitter for offset in range(10 * RUNS_MAX)] == [
        "client 0",
        "client 1",
        "client 2",
    ] * 3413 + ["client 0"]
    restored.save(lambda: RUNS_MAX - 1)
    assert not store.take()
    restored.save(lambda: 4 * RUNS_MAX)
    assert len(store.take()["cells"]) == 4
    assert restored.run_at(4 * RUNS_MAX)[0] == ("client 1", None)
    restored.clear()
    assert len(store.take()["cells"]) == 6


def test_nothing_is_left_of_a_deleted_queue() -> None:
    world = World(limits=Limits(checkpoint_entries=1))
    ana, bob = Client(world, "ana"), Client(world, "bob")
    ana.do("create", name="jobs", kind="queue")
    for client in (ana, bob) * 3:
        client.append("jobs", b"a")
    assert [key for key in world.disk.tables["cells"] if key.startswith(SUBMITTERS)]
    ana.do("delete", name="jobs")
    world.advance(1_000)
    assert not [key for key in world.disk.tables["cells"] if key.startswith(SUBMITTERS)]


def test_one_old_message_keeps_no_record_of_later_senders(world: World, ana: Client) -> None:
    ana.append("jobs", b"first")
    ana.do("reject", lease=ana.pull("jobs").ok["lease"], ranges=[[0, 1]])
    for number in range(1, 61):
        Client(world, f"cron {number}").append("jobs", b"report")
        lease = ana.pull("jobs").ok["lease"]
        ana.do("complete" if number == 30 else "ack", wire.pack_payload([b"r"]), lease=lease, ranges=[[number, 1]])
        ana.ask("snapshot")
    world.restart(clean=True)
    ana = Client(world, "ana", ana.session)
    assert len([*world.disk.rows("cells", SUBMITTERS, SUBMITTERS + b"\xff", False, 100)]) < 10
    known = {at: ana.do("job_info", queue="jobs", offset=at).ok for at in range(61)}
    assert (known[0]["submitter"], known[30]["submitter"]) == ("ana", "cron 30")
    runs = world.node.context.state.queue("jobs").submitters
    assert all(runs.run_at(at)[0].submitter in ("", f"cron {at}") for at in range(1, 61)), "never a neighbour's name"
