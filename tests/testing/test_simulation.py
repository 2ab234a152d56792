"""`penstock.testing.simulate` and `penstock simulate` find the mistakes of `mistakes/`, and nothing in what is right.

`make drill-mistakes` looks at all of them, with many more seeds.
"""

import os
import signal
import threading
import time
from pathlib import Path

import pytest
from kit.command_line import run_command

from penstock.common.errors import InvalidArgument
from penstock.testing import SimulationFailed, simulate
from penstock.testing.simulation.application import Application
from penstock.testing.simulation.faults import Kind
from penstock.testing.simulation.simulate import Seed, play

pytestmark = pytest.mark.slow


MISTAKES = sorted((Path(__file__).parent / "mistakes").glob("*.py"))
EXAMPLES = Path(__file__).parents[2] / "examples"
FOUND_WITHIN = 200
SURVIVED = int(os.environ.get("PENSTOCK_SEEDS", "6"))
SHOP = """
import time
import penstock
from penstock.testing import invariant, process, setup

{0}

@invariant
def holds():
    pass
"""


SPREAD = """
done = []

@penstock.task(queue="spread", batch=True, ranks="all")
def spread(comm, jobs):
    return [comm.allreduce(job["n"]) for job in jobs]

@process
def submit():
    with penstock.connect() as client:
        done.append(spread.options(id="one", if_exists="return").submit(client, n=3).result())

@invariant
def is_computed():
    assert set(done) == {3}
"""


@pytest.mark.long
def test_an_mpi_batch_task_is_simulated_on_one_rank(tmp_path: Path) -> None:
    simulate(write(tmp_path, SPREAD), seeds=2)


RELAY = """
arrived = set()

@setup
def fill():
    with penstock.connect() as client:
        client.create_queue("in")
        client.create_queue("narrow", max_messages=2)
        client.producer("in").send_all(b"%d" % n for n in range(12))

@process
def relay():
    with penstock.connect() as client, client.consumer("in") as consumer, client.producer("narrow") as producer:
        for message in consumer:
            producer.send(message.body)
            message.ack()

@process
def read():
    with penstock.connect() as client, client.consumer("narrow") as consumer:
        for message in consumer:
            time.sleep(0.2)
            arrived.add(int(message.body))
            message.ack()

@invariant
def all_arrive():
    assert arrived == {*range(12)}
"""


@pytest.mark.long
def test_the_obvious_service_loses_nothing(tmp_path):
    simulate(write(tmp_path, RELAY), seeds=SURVIVED)


@pytest.mark.long
def test_several_requests_are_in_flight_together(tmp_path: Path) -> None:
    text = """
@process
def sends():
    with penstock.connect() as client, client.producer("x", batch_max=1) as producer:
        client.create_queue("x")
        began_ns = time.monotonic_ns()
        receipts = [producer.send(b"") for _ in range(3)]
        assert not any(receipt.done() for receipt in receipts)
        assert [receipt.wait() for receipt in receipts] == [0, 1, 2]
        assert time.monotonic_ns() - began_ns == 1_000_000
"""
    simulate(write(tmp_path, text), seed="0:")


@pytest.mark.long
def test_a_run_does_not_end_while_a_request_is_in_flight(tmp_path: Path) -> None:
    text = """
@process
def wakes_late():
    with penstock.connect() as client:
        time.sleep(100)
        client.list_queues()
        raise ValueError("has its answer")
"""
    with pytest.raises(SimulationFailed, match="has its answer"):
        simulate(write(tmp_path, text), seed="0:")


@pytest.mark.long
@pytest.mark.parametrize("seed", [7, "7:", "7:delay,relay@17=kill_worker", "7:relay@99999=lose_reply"])
def test_a_recorded_seed_is_accepted_even_if_its_fault_is_never_reached(tmp_path: Path, seed: int | str) -> None:
    simulate(write(tmp_path, RELAY), seed=seed)


def write(folder: Path, text: str) -> Path:
    file = folder / "shop.py"
    file.write_text(SHOP.format(text))
    return file


@pytest.mark.long
@pytest.mark.parametrize(
    "file",
    [pytest.param(each, id=each.stem, marks=[pytest.mark.long] if at % 6 else []) for at, each in enumerate(MISTAKES)],
)
def test_a_mistake_is_found_and_its_repair_survives(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SimulationFailed) as found:
        simulate(file, FOUND_WITHIN)
    with pytest.raises(SimulationFailed) as again:
        simulate(file, seed=found.value.seed)
    assert str(again.value) == str(found.value)
    monkeypatch.setenv("MENDED", "1")
    simulate(file, SURVIVED)


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(each.parent.name for each in EXAMPLES.glob("*/simulation.py")))
def test_the_core_of_an_example_survives(name: str) -> None:
    simulate(EXAMPLES / name / "simulation.py", SURVIVED)


@pytest.mark.long
def test_a_failure_is_told_with_its_shortest_story() -> None:
    file = str(MISTAKES[0])
    failed = run_command(["simulate", file, "--seeds", "200", "--fault", "kill_worker"], b"", dict(os.environ), 60)
    assert failed.returncode == 1, failed.stderr
    story = failed.stdout.decode()
    assert story.count("* is killed") == failed.stderr.decode().count("=kill_worker") <= 2
    assert "AssertionError" in story
    command = failed.stderr.decode().rpartition("penstock ")[2].split()
    again = run_command(command, b"", dict(os.environ), 60)
    assert again.stdout == failed.stdout


@pytest.mark.slow
def test_the_same_seed_gives_the_same_run() -> None:
    application = Application(next(file for file in MISTAKES if file.stem == "lock_has_ended"))
    with application.importable():
        first, again = (
            [play(application, Seed(number), frozenset(Kind), records_story=True) for number in range(4)]
            for _ in range(2)
        )
    assert first == again
    assert len({outcome.story for outcome in first}) > 1


@pytest.mark.long
def test_time_passes_in_the_simulation_only(tmp_path: Path) -> None:
    file = write(
        tmp_path,
        """
@process
def night():
    began_s = time.monotonic()
    time.sleep(1000)
    assert 1000 <= time.monotonic() - began_s < 2000
    assert time.time() > 1_893_456_000
""",
    )
    began_s = time.monotonic()
    simulate(file, 3)
    assert time.monotonic() - began_s < 900
    assert time.time() < 1_893_456_000 or time.gmtime().tm_year >= 2030


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "has nothing to simulate"),
        ("import nix", "shop.py cannot be imported: ModuleNotFoundError"),
        ("client = penstock.connect()", "connects while it is imported"),
        ("import time\ntime.sleep(0.1)", "a module sleeps while it is imported .*time.sleep only in a function"),
        ("import asyncio\nasyncio.new_event_loop()", "a module starts an event loop while it is imported"),
        (
            "import asyncio\n@process\ndef f():\n"
            "    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as other:\n"
            "        other.run(penstock.connect_async().__aenter__())",
            "event loops",
        ),
    ],
)
def test_what_cannot_be_simulated_is_an_error(tmp_path: Path, text: str, why: str) -> None:
    with pytest.raises(InvalidArgument, match=why):
        simulate(write(tmp_path, text), 1)
    assert threading.active_count() < 50


@pytest.mark.quick
def test_an_unexpected_exception_is_a_failure(tmp_path: Path) -> None:
    with pytest.raises(SimulationFailed, match=r"(?s)shop.py:\d+: .*ZeroDivisionError"):
        simulate(write(tmp_path, "@process\ndef f():\n    print('divides')\n    1 / 0"), 1)


@pytest.mark.long
def test_the_end_comes_after_long_work(tmp_path: Path) -> None:
    """A program that sleeps works; one that only polls has come to rest."""
    text = """
done = []

@process
def works():
    with penstock.connect() as client:
        client.list_queues()
        time.sleep(500)
    done.append(1)

@process
def polls():
    with penstock.connect() as client:
        while client.list_queues() == []:
            time.sleep(5)

@invariant
def is_done():
    assert done
"""
    simulate(write(tmp_path, text), 8)


@pytest.mark.long
def test_threads_and_what_they_wait_with(tmp_path: Path) -> None:
    text = """
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

done = {}

def work(number):
    time.sleep(100)
    return number * 2

@process
def works():
    began_s = time.monotonic()
    with ThreadPoolExecutor(3) as pool:
        done["pool"] = list(pool.map(work, range(6)))
    done["time"] = 199 < time.monotonic() - began_s < 1000
    box, is_full, names = queue.Queue(2), threading.Event(), []

    def fill():
        names.append(threading.current_thread().name)
        for number in range(5):
            box.put(number)
        is_full.set()

    thread = threading.Thread(target=fill, name="fills")
    thread.start()
    done["queue"] = [box.get(timeout=5) for _ in range(5)]
    thread.join()
    done["end"] = is_full.is_set() and not thread.is_alive() and names == ["fills"]
    with penstock.connect() as client:
        client.create_queue("x", exist_ok=True)
        waits = threading.Thread(target=lambda: done.update(job=client.consumer("x").receive().body))
        waits.start()
        client.producer("x").send(b"to a thread").wait()
        waits.join()

@invariant
def all_is_done():
    assert done == {
        "pool": [0, 2, 4, 6, 8, 10], "time": True, "queue": [0, 1, 2, 3, 4], "end": True, "job": b"to a thread",
    }, done
"""
    simulate(write(tmp_path, text), 5, faults=["delay"])
    simulate(write(tmp_path, text), 10, faults=["kill_worker"])


@pytest.mark.long
def test_coroutines_run_in_simulated_event_loops(tmp_path: Path) -> None:
    text = """
import asyncio

booked, results = {}, []

@setup
async def begin():
    async with penstock.connect_async() as client:
        await client.create_queue("orders")
        await client.submit_many("orders", range(5))

@process(copies=2)
async def serve():
    async with penstock.connect_async() as client, client.consumer("orders") as consumer:
        async for message in consumer:
            await asyncio.sleep(0.5)
            booked[message.id] = await asyncio.to_thread(lambda: message.arguments)
            await message.ack()

@penstock.task(queue="doubles")
async def double(x: int) -> int:
    await asyncio.sleep(1)
    return 2 * x

@process
async def customer():
    async with penstock.connect_async() as client:
        jobs = [await client.submit("doubles", {"x": x}, id=f"x-{x}", if_exists="return") for x in range(3)]
        results[:] = await asyncio.gather(*[job.result() for job in jobs])

@invariant
async def all_is_done():
    assert sorted(booked.values()) == [0, 1, 2, 3, 4]
    assert results == [0, 2, 4]
"""
    simulate(write(tmp_path, text), 8)


@pytest.mark.long
def test_several_processes_find_the_same_failure() -> None:
    file = next(file for file in MISTAKES if file.stem == "charge_without_id")
    seeds = []
    for jobs in (1, 2):
        with pytest.raises(SimulationFailed) as found:
            simulate(file, FOUND_WITHIN, jobs=jobs)
        seeds.append(found.value.seed)
    assert seeds[0] == seeds[1]


@pytest.mark.long
def test_a_lock_is_free_when_its_process_is_killed(tmp_path: Path) -> None:
    text = """
import threading

lock, done = threading.Lock(), []

def write():
    done.append(1)

@process(copies=2)
def works():
    with lock:
        write()

@invariant
def both_have_written():
    assert len(done) >= 2
"""
    simulate(write(tmp_path, text), 40, faults=["kill_worker"])


@pytest.mark.long
def test_a_task_group_fails_as_its_tasks_do(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    text = """
import asyncio

@process
async def works():
    async with penstock.connect_async() as client, asyncio.TaskGroup() as group:
        group.create_task(client.create_queue("x", exist_ok=True))
        if {0}:
            group.create_task(fail())

async def fail():
    1 / 0
"""
    simulate(write(tmp_path, text.format(False)), 60)
    assert capfd.readouterr() == ("", "")
    with pytest.raises(SimulationFailed, match=r"(?s)1 / 0.*ZeroDivisionError"):
        simulate(write(tmp_path, text.format(True)), seed="0:")


@pytest.mark.long
def test_a_program_that_never_ends_has_done_enough(tmp_path: Path) -> None:
    text = """
import asyncio
import threading

ticks = []

def tick(client):
    ticks.append(time.monotonic())
    client.table("ticks").put("last", len(ticks))

@setup
def create():
    with penstock.connect() as client:
        client.create_table("ticks")

@process
def sleeps():
    with penstock.connect() as client:
        while True:
            tick(client)
            time.sleep(5)

@process
def waits_for_an_event():
    with penstock.connect() as client:
        while not threading.Event().wait(5):
            tick(client)

@process
async def sleeps_in_a_loop():
    async with penstock.connect_async() as client:
        while True:
            await client.table("ticks").put("other", 1)
            await asyncio.sleep(5)

@invariant
def enough():
    assert 100 < ticks[-1] - ticks[0] < 1000
"""
    simulate(write(tmp_path, text), seed="0:")


@pytest.mark.long
def test_modules_of_other_folders_are_loaded_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulation lies in `tests`, for instance, and the application beside it."""
    (tmp_path / "bank_of_shop.py").write_text("booked = []")
    (tmp_path / "tests").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    text = "from bank_of_shop import booked\n@process\ndef f():\n    booked.append(1)\n    assert booked == [1]"
    simulate(write(tmp_path / "tests", text), 3, faults=["delay"])


@pytest.mark.long
def test_the_story_tells_why_a_job_failed(tmp_path: Path) -> None:
    text = """
import logging

@penstock.task(queue="sums", max_failures=1)
def add(x: int) -> int:
    raise ValueError("no sum")

@process
def customer():
    logging.getLogger("shop").warning("submits %d", 1)
    with penstock.connect() as client:
        client.submit("sums", {"y": 1}, once="y")
        assert add.submit(client, x=1).wait("1h") == "done"
"""
    with pytest.raises(SimulationFailed) as failed:
        simulate(write(tmp_path, text), seed="0:")
    for line in (
        "rejects sums/0: the job's arguments are wrong: InvalidArgument: add has no argument 'y'",
        "nacks sums/1: ValueError: no sum",
        "logs submits 1",
        "has sums/1: it failed too often",
    ):
        assert line in str(failed.value)


@pytest.mark.long
def test_services_that_ask_for_signals_run(tmp_path: Path) -> None:
    text = """
import asyncio
import signal

done = []

@process
def serve():
    signal.signal(signal.SIGTERM, lambda *_: None)
    done.append(1)

@process
async def serve_too():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: None)
    done.append(2)

@invariant
def both_have_run():
    assert sorted(done) == [1, 2]
"""
    before = signal.getsignal(signal.SIGTERM)
    simulate(write(tmp_path, text), seed="0:")
    assert signal.getsignal(signal.SIGTERM) is before
