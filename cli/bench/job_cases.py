"""The `penstock bench` benchmarks that use pools.

They measure the throughput of tiny jobs, how evenly pools share long jobs, and whether a job that kills its process
harms other jobs. Each pool has two ranks unless the benchmark says otherwise. The queue is paused until all jobs are
submitted, so that the submission time is not measured.
"""

import json
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from heapq import heapreplace
from pathlib import Path
from statistics import median
from time import monotonic
from typing import Any, Final

from ...client import Client, connect
from ...common.errors import NotFound
from ...compute.pool.config import PoolConfig
from ...compute.pool.launcher import command_of, environment, start_mpi
from ...compute.pool.pool import PoolProcess, spawn_pool
from ...compute.process.child_end import ChildEnd
from ...compute.process.lone_mpi import ON_THIS_HOST
from ...protocol import values
from ..common.exit_codes import Refused
from . import clients as work
from .cases import TIMEOUT_S, Case, Row, Setting
from .clients import Measurement
from .job_tasks import QUEUE
from .processes import Ready, run_processes

RANKS: Final = 2  # The number of ranks in each pool.
TINY_JOBS: Final = 100_000
TENANTS: Final = 100  # The number of tenants in `fair_jobs`.
QUICK_JOBS: Final = 3_000  # The number of quick jobs that `mixed_jobs` submits before the long jobs.
MILLISECOND_JOBS: Final = 2_000
COLLECTIVE_JOBS: Final = 1_000
LAUNCHES: Final = 3  # How often each repetition of `collective_jobs` runs mpiexec.
REPETITIONS: Final = 3  # How many times the cases that compare two methods repeat their measurements.
LONG_S: Final = 2.0
ROUND_S: Final = 3.0  # The duration of a long job in `long_jobs` and `wide_jobs`, in seconds.
SAMPLES: Final = 1_000
CRASH_EVERY: Final = 50  # In the `crashes` benchmark, one in this many jobs kills its process.
# The queue that an ordinary consumer, rather than a pool, serves in the `calls` benchmark.
CONSUMER_QUEUE: Final = f"{QUEUE}.consumer"
POLL_INTERVAL_S: Final = 0.01  # Seconds between checks of whether all jobs have finished.


class Pools:
    """The pools that a benchmark starts to run its jobs."""

    def __init__(self, setting: Setting, directory: Path, tasks_module: str, ranks: int) -> None:
        self._client = setting.client
        module = f"penstock.cli.bench.{tasks_module}"
        self._config = PoolConfig(tuple(setting.endpoints), QUEUE, module, ranks, state_dir=directory, memory=ranks)
        self._log = directory / "pools.log"
        self._pools: list[PoolProcess] = []

    def start(self, count: int = 1) -> None:
        """Start more pools, and wait until their ranks are ready."""
        added = [spawn_pool(self._config, log=self._log) for _ in range(count)]
        self._pools += added
        for pool in added:
            pool.wait_ready()

    def stop(self) -> None:
        for pool in self._pools:
            pool.stop()

    def time_jobs(self, task: str, arguments: list[dict[str, Any]]) -> float:
        """Run these jobs, and return how many seconds they took."""
        done_before = self._client.describe(QUEUE).done
        self._client.pause(QUEUE)
        jobs = self._client.submit_many(QUEUE, arguments, task=task)

        started_s = monotonic()
        self._client.resume(QUEUE)
        # Wait for the last job first, because polling the count would take CPU time from the ranks.
        jobs[-1].result(TIMEOUT_S)
        return self.await_jobs(done_before + len(arguments)) - started_s

    def await_jobs(self, done: int, dead: int = 0) -> float:
        """Wait until `done` jobs have succeeded and `dead` jobs have failed, and return the monotonic time.

        Raise Refused if the jobs do not finish, or finish with different counts.
        """
        deadline_s = monotonic() + TIMEOUT_S
        while (info := self._client.describe(QUEUE)).done + info.dead < done + dead:
            if monotonic() > deadline_s or any(pool.poll() is not None for pool in self._pools):
                break
            time.sleep(POLL_INTERVAL_S)

        if (info.done, info.dead) != (done, dead):
            log_tail = "; ".join(self._log.read_text(errors="replace").splitlines()[-3:])
            raise Refused(f"{info.done} jobs are done and {info.dead} failed, instead of {done} and {dead}", log_tail)
        return monotonic()


@contextmanager
def _start_pools(setting: Setting, count: int, tasks_module: str = "job_tasks", ranks: int = RANKS) -> Iterator[Pools]:
    """Create the queue, start `count` pools with the tasks of this module, and yield them.

    Afterwards, stop the pools and delete the queues.
    """
    setting.client.create_queue(QUEUE, max_failures=1)
    try:
        with tempfile.TemporaryDirectory(prefix="penstock-bench-") as directory:
            pools = Pools(setting, Path(directory), tasks_module, ranks)
            try:
                pools.start(count)
                yield pools
            finally:
                pools.stop()
    finally:
        setting.client.delete(QUEUE)
        with suppress(NotFound):  # The dead-letter queue exists only if jobs have failed.
            setting.client.delete(f"{QUEUE}.dead")


def measure_plain_jobs(setting: Setting) -> Row:
    return _measure_tiny_jobs(setting, "plain_jobs", "plain")


def measure_batch_jobs(setting: Setting) -> Row:
    return _measure_tiny_jobs(setting, "batch_jobs", "batch")


def _measure_tiny_jobs(setting: Setting, case: str, task: str) -> Row:
    jobs = setting.messages or TINY_JOBS
    with _start_pools(setting, 1) as pools:
        started_s = _submit_at_once(setting.client, [(task, [{"n": n} for n in range(jobs)])])
        took_s = pools.await_jobs(jobs) - started_s
    return _make_row(setting, case, jobs) | {"rate": round(jobs / took_s)}


def measure_fair_jobs(setting: Setting) -> Row:
    """Compare the tiny jobs of many tenants in a fair queue with as many jobs in a plain queue, alternating."""
    client = setting.client
    jobs_per_tenant = max(1, (setting.messages or TINY_JOBS) // TENANTS)
    arguments = [{"n": n} for n in range(jobs_per_tenant)]
    plain_s = 0.0
    fair_s = 0.0

    with _start_pools(setting, 1) as pools:
        for _ in range(REPETITIONS):
            client.configure(QUEUE, fair_by=None)
            plain_s += pools.time_jobs("plain", arguments * TENANTS)

            # Make the queue fair, and time as many jobs. `configure` returns the queue's counts, as `describe` does.
            done_before = client.configure(QUEUE, fair_by="tenant").done
            client.pause(QUEUE)
            arrays = [client.submit_many(QUEUE, arguments, task="plain", tenant=tenant) for tenant in range(TENANTS)]
            started_s = monotonic()
            client.resume(QUEUE)
            arrays[-1][-1].result(TIMEOUT_S)  # Wait for the last job first, because polling would take CPU time.
            fair_s += pools.await_jobs(done_before + jobs_per_tenant * TENANTS) - started_s

    jobs = REPETITIONS * TENANTS * jobs_per_tenant
    return _make_row(setting, "fair_jobs", jobs) | {
        "rate": round(jobs / fair_s),
        "over_plain": round(plain_s / fair_s, 3),
    }


def measure_millisecond_jobs(setting: Setting) -> Row:
    """Compare jobs that sleep for 1 ms with a bare MPI loop that does the same work, alternating between the two."""
    jobs = setting.messages or MILLISECOND_JOBS
    took_s = 0.0
    loop_s = 0.0
    with _start_pools(setting, 1, "mpi_tasks") as pools:
        for repetition in range(1, REPETITIONS + 1):
            loop_s += setting.client.call(QUEUE, {"jobs": jobs, "seconds": 0.001}, task="loop", timeout=TIMEOUT_S)
            started_s = _submit_at_once(setting.client, [_make_sleep_jobs(jobs, 0.001)])
            # Each repetition adds one extra job: the call of the `loop` task.
            took_s += pools.await_jobs(repetition * (jobs + 1)) - started_s

    row = _make_row(setting, "millisecond_jobs", REPETITIONS * jobs)
    return row | {"rate": round(REPETITIONS * jobs / took_s), "over_loop": round(loop_s / took_s, 3)}


def measure_mpi_batches(setting: Setting) -> Row:
    """Compare an MPI batch task with a plain batch task, a bare MPI loop and `mpi4py.futures`."""
    tiny_jobs = [{"n": n} for n in range(setting.messages or TINY_JOBS)]
    count = min(len(tiny_jobs), MILLISECOND_JOBS)
    # The total seconds for each way of running the jobs, over all repetitions.
    took_s: defaultdict[str, float] = defaultdict(float)

    with _start_pools(setting, 1, "mpi_tasks") as pools:
        for _ in range(REPETITIONS):
            # Time jobs of 1 ms that sleep or compute, both in a bare MPI loop and as an MPI batch task.
            for name, is_busy in (("sleep", False), ("busy", True)):
                job = {"seconds": 0.001, "is_busy": is_busy}
                loop_arguments = job | {"jobs": count}
                took_s[f"{name} loop"] += setting.client.call(QUEUE, loop_arguments, task="loop", timeout=TIMEOUT_S)
                took_s[name] += pools.time_jobs("mpi_work", [job] * count)
        # Run the tiny jobs last, because the broker is still storing their results afterwards.
        for task in ("batch", "mpi_batch") * REPETITIONS:
            took_s[task] += pools.time_jobs(task, tiny_jobs)

    return _make_row(setting, "mpi_batches", REPETITIONS * len(tiny_jobs)) | {
        "rate": round(REPETITIONS * len(tiny_jobs) / took_s["mpi_batch"]),
        "batch_rate": round(REPETITIONS * len(tiny_jobs) / took_s["batch"]),
        "over_batch": round(took_s["batch"] / took_s["mpi_batch"], 3),
        "ms_rate": round(REPETITIONS * count / took_s["sleep"]),
        "over_loop": round(took_s["sleep loop"] / took_s["sleep"], 3),
        "over_busy_loop": round(took_s["busy loop"] / took_s["busy"], 3),
        **_measure_futures(len(tiny_jobs), count),
    }


def _measure_futures(tiny_jobs: int, millisecond_jobs: int) -> Row:
    """Measure `mpi4py.futures` with as many workers as a pool has ranks. Raise Refused if it fails."""
    with tempfile.TemporaryDirectory(prefix="penstock-bench-") as directory:
        file = Path(directory, "rates.json")
        program = ["-m", "mpi4py.futures", "-m", f"{__package__}.mpi_futures"]
        _run_mpiexec("mpi4py.futures", RANKS + 1, *program, str(tiny_jobs), str(millisecond_jobs), str(file))
        rates: Row = json.loads(file.read_text())
    return rates


def _run_mpiexec(name: str, ranks: int, *arguments: str) -> None:
    """Run Python with these arguments under mpiexec. Raise Refused, with `name` in the message, if it fails."""
    launcher, *_ = command_of(None, ranks)
    command = [launcher, "-n", str(ranks), sys.executable, "-P", *arguments]
    with tempfile.TemporaryFile() as log:
        with start_mpi(command, environment(ON_THIS_HOST, RANKS), log.fileno()) as process:
            child_end = ChildEnd(process.pid)  # `process.wait` polls if it has a timeout, which would add up to 50 ms.
            if not child_end.wait(TIMEOUT_S):
                process.kill()
            child_end.close()

        if process.returncode != 0:
            log.seek(0)
            log_tail = "; ".join(log.read().decode(errors="replace").splitlines()[-3:])
            raise Refused(f"{name} has failed with exit code {process.returncode}", log_tail)


def measure_collective_jobs(setting: Setting) -> Row:
    """Compare short collective jobs with one mpiexec for each job, alternating between the two.

    The pool has one rank more than a job, so the time includes the start of a smaller world.
    """
    jobs = [{"n": n} for n in range(setting.messages or COLLECTIVE_JOBS)]
    took_s = mpiexec_s = 0.0
    with _start_pools(setting, 1, "mpi_tasks", RANKS + 1) as pools:
        for _ in range(REPETITIONS):
            took_s += pools.time_jobs("total", jobs)
            started_s = monotonic()
            for n in range(LAUNCHES):
                _run_mpiexec("mpiexec", RANKS, "-c", f"from mpi4py import MPI; MPI.COMM_WORLD.allreduce({n})")
            mpiexec_s += monotonic() - started_s

    rate = REPETITIONS * len(jobs) / took_s
    mpiexec_rate = REPETITIONS * LAUNCHES / mpiexec_s
    row = _make_row(setting, "collective_jobs", REPETITIONS * len(jobs))
    return row | {"rate": round(rate), "over_mpiexec": round(rate / mpiexec_rate, 1)}


def measure_calls(setting: Setting) -> Row:
    """Measure the latency of `client.call`, when an idle pool answers and when an ordinary consumer answers."""
    setting.client.create_queue(CONSUMER_QUEUE)
    try:
        with _start_pools(setting, 1):
            caller = (call_both, (setting.endpoints, setting.seconds or 3.0))
            measurement, _ = run_processes([caller, (serve_calls, (setting.endpoints,))], TIMEOUT_S)
    finally:
        setting.client.delete(CONSUMER_QUEUE)

    row = setting.make_row("calls", 1, [measurement], measurement.count / sum(measurement.latencies_s), 1)
    consumer_p50_ms = measurement.extra["consumer_p50_s"] * 1000
    return row | {
        "jobs": measurement.count,
        "consumer_p50_ms": round(consumer_p50_ms, 3),
        "p50_over_consumer": round(row["p50_ms"] / consumer_p50_ms, 2),
    }


def measure_long_jobs(setting: Setting) -> Row:
    """Measure how long two pools take for 16 long jobs, which ideally run in four rounds."""
    seconds = setting.seconds or ROUND_S
    jobs = 16
    with _start_pools(setting, 2) as pools:
        started_s = _submit_at_once(setting.client, [_make_sleep_jobs(jobs, seconds)])
        makespan_s = pools.await_jobs(jobs) - started_s
    # The makespan is the time until the last job has finished. Ideally, all ranks of both pools work from time 0.
    return _make_row(setting, "long_jobs", jobs) | _make_makespan_columns(
        makespan_s, compute_ideal_s(jobs, seconds, [0.0] * 2 * RANKS)
    )


def measure_mixed_jobs(setting: Setting) -> Row:
    """Measure long jobs that follow quick jobs of the same task, so that the pools wrongly expect them to be quick."""
    seconds = setting.seconds or LONG_S
    jobs = 40
    with _start_pools(setting, 2) as pools:
        started_s = _submit_at_once(
            setting.client, [_make_sleep_jobs(QUICK_JOBS, 0.0), _make_sleep_jobs(jobs, seconds)]
        )
        makespan_s = pools.await_jobs(QUICK_JOBS + jobs) - started_s
    # The makespan is the time until the last job has finished. Ideally, all ranks of both pools work from time 0.
    best_s = compute_ideal_s(jobs, seconds, [0.0] * 2 * RANKS)
    return _make_row(setting, "mixed_jobs", QUICK_JOBS + jobs) | _make_makespan_columns(makespan_s, best_s)


def measure_wide_jobs(setting: Setting) -> Row:
    """Measure long jobs that need two or four ranks, mixed with shorter single-rank jobs, on two pools of four ranks.

    Each rank is given one byte of memory, so a job that requests n bytes occupies n ranks. This makes the benchmark
    behave the same on every machine.
    """
    seconds = setting.seconds or ROUND_S
    ranks = 4
    # Each job is (ranks, seconds). A job on four ranks and two jobs on two ranks are each followed by four short jobs.
    # This pattern is repeated four times.
    jobs = [(ranks, seconds), *[(1, seconds / 3)] * 4, *[(2, seconds), *[(1, seconds / 3)] * 4] * 2] * 4

    with _start_pools(setting, 2, ranks=ranks) as pools:
        setting.client.pause(QUEUE)
        for width, duration_s in jobs:
            setting.client.submit(QUEUE, {"seconds": duration_s}, task="sleep", memory=width)
        started_s = monotonic()
        setting.client.resume(QUEUE)
        makespan_s = pools.await_jobs(len(jobs)) - started_s

    # The makespan is the time until the last job has finished. Ideally, no rank of the two pools is ever idle.
    best_s = sum(width * duration_s for width, duration_s in jobs) / (2 * ranks)
    return _make_row(setting, "wide_jobs", len(jobs)) | _make_makespan_columns(makespan_s, best_s)


def measure_late_pool(setting: Setting) -> Row:
    """Measure how a second pool shares the work when it starts after the first pool has leased many long jobs."""
    seconds = setting.seconds or LONG_S
    jobs = 12
    with _start_pools(setting, 1) as pools:
        # Quick jobs come first, so that the first pool expects quick jobs, and leases many at once.
        _submit_at_once(setting.client, [_make_sleep_jobs(QUICK_JOBS, 0.0)])
        pools.await_jobs(QUICK_JOBS)

        task, arguments = _make_sleep_jobs(jobs, seconds)
        started_s = monotonic()
        setting.client.submit_many(QUEUE, arguments, task=task)
        pools.start()
        ready_s = monotonic() - started_s
        makespan_s = pools.await_jobs(QUICK_JOBS + jobs) - started_s

    # The makespan is the time until the last job has finished. The second pool can work only from `ready_s` on.
    best_s = compute_ideal_s(jobs, seconds, [0.0] * RANKS + [ready_s] * RANKS)
    return _make_row(setting, "late_pool", jobs) | _make_makespan_columns(makespan_s, best_s)


def measure_crashes(setting: Setting) -> Row:
    """Run jobs that draw random samples, some of which kill their process. No other job may fail or repeat a sample."""
    jobs = max(CRASH_EVERY, setting.messages or SAMPLES)
    # One job in CRASH_EVERY crashes: the one in the middle of each such run.
    arguments = [{"crash": number % CRASH_EVERY == CRASH_EVERY // 2} for number in range(jobs)]
    survivor_count = sum(not job["crash"] for job in arguments)
    with _start_pools(setting, 1) as pools:
        started_s = _submit_at_once(setting.client, [("sample", arguments)])
        took_s = pools.await_jobs(survivor_count, jobs - survivor_count) - started_s
        samples = [outcome.value for outcome in setting.client.drain(QUEUE) if outcome.status == "done"]

    distinct = len(set(samples))
    if not distinct == len(samples) == survivor_count:
        raise Refused(f"only {distinct} of {len(samples)} random samples are distinct")
    return _make_row(setting, "crashes", jobs) | {
        "rate": round(jobs / took_s),
        "done": len(samples),
        "distinct": distinct,
    }


JOB_CASES: Final[dict[str, Case]] = {
    "plain_jobs": measure_plain_jobs,
    "batch_jobs": measure_batch_jobs,
    "fair_jobs": measure_fair_jobs,
    "millisecond_jobs": measure_millisecond_jobs,
    "mpi_batches": measure_mpi_batches,
    "collective_jobs": measure_collective_jobs,
    "calls": measure_calls,
    "long_jobs": measure_long_jobs,
    "wide_jobs": measure_wide_jobs,
    "mixed_jobs": measure_mixed_jobs,
    "late_pool": measure_late_pool,
    "crashes": measure_crashes,
}
MAKESPAN_COLUMNS: Final = ("jobs", "makespan_s", "ideal_s", "over_ideal")
COLUMNS: Final[dict[str, tuple[str, ...]]] = {
    "plain_jobs": ("jobs",),
    "batch_jobs": ("jobs",),
    "fair_jobs": ("jobs", "over_plain"),
    "millisecond_jobs": ("jobs", "over_loop"),
    "collective_jobs": ("jobs", "over_mpiexec"),
    "mpi_batches": (
        "jobs", "batch_rate", "over_batch", "futures_rate", "futures_chunk", "ms_rate", "futures_ms_rate", "over_loop",
        "over_busy_loop",
    ),
    "calls": ("jobs", "consumer_p50_ms", "p50_over_consumer"),
    "long_jobs": MAKESPAN_COLUMNS,
    "wide_jobs": MAKESPAN_COLUMNS,
    "mixed_jobs": MAKESPAN_COLUMNS,
    "late_pool": MAKESPAN_COLUMNS,
    "crashes": ("jobs", "done", "distinct"),
}  # fmt: skip


def compute_ideal_s(jobs: int, seconds: float, ready_s: list[float]) -> float:
    """Return the time at which the last job would finish if no rank were ever idle.

    All jobs take `seconds`, and `ready_s` holds the time at which each rank becomes available.
    """
    free_s = sorted(ready_s)
    ends_s = [heapreplace(free_s, free_s[0] + seconds) + seconds for _ in range(jobs)]
    return max(ends_s)


def call_both(ready: Ready, endpoints: list[str], seconds: float) -> Measurement:
    """Time `client.call` on a pool and on an ordinary consumer, alternating so that other load affects both equally."""
    latencies_s: dict[str, list[float]] = {QUEUE: [], CONSUMER_QUEUE: []}
    with connect(endpoints) as client:

        def call(queue: str, n: int) -> float:
            started_s = monotonic()
            result = client.call(queue, {"n": n}, task="plain", timeout=work.IDLE_TIMEOUT_S)
            if result != n + 1:
                raise ValueError(f"{queue} answered {result!r} for {n}")
            return monotonic() - started_s

        for n in range(work.WARM_UP):
            call(QUEUE, n)

        ready()
        first_s = monotonic()
        while monotonic() < first_s + seconds:
            for queue, queue_latencies_s in latencies_s.items():
                queue_latencies_s.append(call(queue, len(queue_latencies_s)))
        call(CONSUMER_QUEUE, -1)  # This stops `serve_calls`.
        extra = {"consumer_p50_s": median(latencies_s[CONSUMER_QUEUE])}
        return Measurement(len(latencies_s[QUEUE]), first_s, monotonic(), latencies_s[QUEUE], extra)


def serve_calls(ready: Ready, endpoints: list[str]) -> None:
    """Complete each job with n + 1, using an ordinary consumer instead of a pool, until a job has n = -1."""
    with connect(endpoints) as client, client.consumer(CONSUMER_QUEUE) as consumer:
        ready()
        for message in consumer:
            n = values.unpack(message.body)["n"]
            message.complete(n + 1)
            if n == -1:
                return


def _submit_at_once(client: Client, jobs: list[tuple[str, list[dict[str, Any]]]]) -> float:
    """Submit each task's jobs to the paused queue, resume it, and return the monotonic time of the resume."""
    client.pause(QUEUE)
    for task, arguments in jobs:
        client.submit_many(QUEUE, arguments, task=task)
    started_s = monotonic()
    client.resume(QUEUE)
    return started_s


def _make_sleep_jobs(jobs: int, seconds: float) -> tuple[str, list[dict[str, Any]]]:
    return "sleep", [{"seconds": seconds}] * jobs


def _make_row(setting: Setting, case: str, jobs: int) -> Row:
    return {"case": case, "nodes": setting.nodes, "durability": setting.durability, "jobs": jobs}


def _make_makespan_columns(makespan_s: float, best_s: float) -> Row:
    return {
        "makespan_s": round(makespan_s, 2),
        "ideal_s": round(best_s, 2),
        "over_ideal": round(makespan_s / best_s, 3),
    }
