"""The rules around a call hold for every kind of call, however it ends. MPI calls have two ranks."""

import json
import signal
import subprocess
import sys

import pytest
from kit.desk import Desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

pytestmark = [pytest.mark.mpi, pytest.mark.slow]

KINDS = ["plain", "coroutine", "concurrent", "batch", "collective", "mpi_batch"]
PLACES = [*(f"pool {kind}" for kind in KINDS), *(f"study {kind}" for kind in KINDS), "named function"]
# For each way to end: the outcome, and how often the function runs in a pool and elsewhere.
ENDINGS = {
    "raises": ("KeyError", 2, 1),
    "exits": ("SystemExit", 2, 1),
    "retries later": ("done", 2, 2),
    "is unsendable": ("TypeError", 1, 1),
}

MODEL = """
    import os, sys, threading, time
    from pathlib import Path
    import penstock

    def act(place, ending):
        if ending == "reads":
            return Path("factor.txt").read_text()
        with open(f"{place} {ending}.log", "a") as file:
            file.write("x")
            is_first = file.tell() == 1
        if ending == "raises":
            raise KeyError("mine")
        if ending == "exits":
            sys.exit(3)
        if ending == "retries later" and is_first:
            raise penstock.RetryLater(0.01)
        if ending == "stops" and is_first:
            job = penstock.current_jobs()[0]
            Path(f"{place}.waits").touch()
            for _ in range(1200):
                if job.ending:
                    return "half"
                time.sleep(0.05)
        return threading.Lock() if ending == "is unsendable" else "done"

    options = {"queue": QUEUE, "reuse": True}
    if not os.environ.get("IN_STUDY"):
        options |= {"max_failures": 2, "retry_delay": 0.01}

    @penstock.task(**options)
    def plain(**job):
        return act(**job)

    @penstock.task(**options)
    async def coroutine(**job):
        return act(**job)

    @penstock.task(concurrency=2, **options)
    def concurrent(**job):
        return act(**job)

    @penstock.task(batch=True, **options)
    def batch(jobs):
        return [act(**job) for job in jobs]

    def act_on(comm, rank, jobs):
        # The ranks meet whatever happens, so that none has to be killed.
        try:
            found = [act(**job) for job in jobs] if comm.rank == rank else None
        finally:
            comm.Barrier()
        return found

    @penstock.task(ranks=2, **options)
    def collective(comm, **job):
        if job["ending"] == "reads":
            return comm.bcast(act_on(comm, 1, [job]), root=1)[0]
        return (act_on(comm, 0, [job]) or [None])[0]

    @penstock.task(ranks=2, batch=True, **options)
    def mpi_batch(comm, jobs):
        # The only job is on the first rank, and the rank without jobs reads the file.
        if (every := comm.bcast(jobs))[0]["ending"] == "reads":
            return comm.bcast(act_on(comm, 1, every), root=1)[: len(jobs)]
        return act_on(comm, 0, jobs) or []
"""

RUN = """
    import json, os, signal, sys
    where, endings, kinds = sys.argv[1], sys.argv[2].split(","), sys.argv[3:]
    os.environ["IN_STUDY"] = "yes" * (where == "study")
    signal.signal(signal.SIGINT, signal.default_int_handler)
    import penstock, model

    def outcome(wait):
        try:
            return wait(100)
        except penstock.JobFailed as error:
            return error.message.split(": ")[1].replace("ResultError", "TypeError")
        except (KeyError, SystemExit, TypeError) as error:
            return type(error).__name__

    def run(submit):
        found = {}
        for ending in endings:  # The jobs of a batch task must not share a call, which would run them again.
            handles = {kind: submit(kind, place=f"{where} {kind}", ending=ending) for kind in kinds}
            found |= {f"{where} {kind}/{ending}": outcome(handle.result) for kind, handle in handles.items()}
        print(json.dumps(found))

    if where == "pool":
        with penstock.connect() as client:
            run(lambda kind, **job: getattr(model, kind).submit(client, **job))
    elif where == "study":
        with penstock.Executor.local("study", max_workers=8 if "stops" in endings else 2) as executor:
            run(lambda kind, **job: executor.submit(getattr(model, kind), **job))
    else:
        with penstock.Executor(queue=QUEUE, reuse=True) as executor:
            run(lambda kind, **job: executor.submit(model.act, **job))
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory, shared_daemon):  # noqa: F811
    desk = Desk(tmp_path_factory.mktemp("call-rules"), shared_daemon)
    desk.write("model.py", MODEL)
    desk.write("run.py", RUN)
    try:
        desk.pool("--tasks=model", "--allow=model", "--ranks=2")
        yield desk
    finally:
        desk.close()


def run_all(lab, *endings):
    """Run every kind of call with these endings, and return the outcomes by "place/ending"."""
    found = {}
    for where, kinds in ("pool", KINDS), ("study", KINDS), ("named", ["function"]):
        done = lab.run(sys.executable, "run.py", where, ",".join(endings), *kinds)
        assert "0.6.0" not in done.stderr
        found |= json.loads(done.stdout)
    return found


@pytest.mark.long
def test_every_kind_of_call_ends_in_the_same_way_and_notices_a_changed_file(lab):
    lab.write("factor.txt", "old")
    outcomes = run_all(lab, *ENDINGS, "reads")
    assert [outcomes.pop(f"{place}/reads") for place in PLACES] == ["old"] * len(PLACES)
    runs = {name: len((lab.directory / f"{name.replace('/', ' ')}.log").read_text()) for name in outcomes}
    assert {name: (outcomes[name], runs[name]) for name in outcomes} == {
        f"{place}/{ending}": (outcome, in_pool if place.startswith("pool") else elsewhere)
        for place in PLACES
        for ending, (outcome, in_pool, elsewhere) in ENDINGS.items()
    }
    lab.write("factor.txt", "newer")
    assert run_all(lab, "reads") == {f"{place}/reads": "newer" for place in PLACES}


@pytest.mark.long
def test_no_kind_of_call_has_its_value_reused_if_it_returned_after_its_study_was_stopped(lab):
    command = [sys.executable, "run.py", "study", "stops", *KINDS]
    with subprocess.Popen(command, cwd=lab.directory, env=lab.environment) as script:
        try:
            wait_until(lambda: len([*lab.directory.glob("*.waits")]) == len(KINDS), "all calls have started")
        finally:
            script.send_signal(signal.SIGINT)
    assert json.loads(lab.run(*command).stdout) == {f"study {kind}/stops": "done" for kind in KINDS}


RECORDED_BATCHES = """
    import penstock

    @penstock.task(queue=QUEUE, ranks=2, batch=True, reuse=True, max_failures=1)
    def scale(comm, jobs):
        if any(job["x"] == "skips" for job in jobs):
            return [0] * len(jobs)
        comm.Barrier()
        return [2 * job["x"] for job in jobs]
"""


@pytest.mark.long
def test_the_exchange_of_records_neither_hides_unequal_collective_calls_nor_waits_for_jobs_without_reuse(
    tmp_path,
    shared_daemon,  # noqa: F811
):
    desk = Desk(tmp_path, shared_daemon)
    desk.write("scaling.py", RECORDED_BATCHES)
    try:
        desk.pool("--tasks=scaling", "--ranks=2")
        desk.python("""
            import penstock
            from scaling import scale

            with penstock.connect() as client:
                by_name = lambda x: client.submit(QUEUE, {"x": x}, task="scale")
                jobs = [by_name(x) if x % 3 else scale.submit(client, x=x) for x in range(60)]
                assert [job.result(60) for job in jobs] == [2 * x for x in range(60)]
                skipping = scale.submit(client, x="skips")
                assert skipping.wait(60) == "dead"
                assert "every rank must make the same collective calls" in skipping.describe().error["message"]
        """)
    finally:
        desk.close()
