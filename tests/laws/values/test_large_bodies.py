"""Values of every size come back from every kind of task as from the plain call.

The broker has users, and it is restarted between the submission and the run, and restored from a backup afterwards.
"""

import shutil
from contextlib import ExitStack
from operator import eq
from random import Random

import numpy as np
import pytest
from kit.desk import Desk

import penstock
from penstock.cli.bench.bench import WITH_USERS, _log_in
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

TASKS = """
import penstock

def turn(x, n):
    return ValueError(n) if n < 0 else {"x": x[::-1], "n": n}

@penstock.task(queue="large", max_failures=1)
def plain(x, n):
    if isinstance(result := turn(x, n), Exception):
        raise result
    return result

@penstock.task(queue="large", max_failures=1, concurrency=3)
def threads(x, n):
    return plain(x, n)

@penstock.task(queue="large", max_failures=1, ranks=2)
def collective(comm, x, n):
    return plain(x, n)

@penstock.task(queue="large", max_failures=1, batch=True)
def batch(jobs):
    return [turn(**job) for job in jobs]

@penstock.task(queue="large", max_failures=1, batch=True, ranks="all")
def mpi_batch(comm, jobs):
    return batch(jobs)
"""
KINDS = ("plain", "threads", "collective", "batch", "mpi_batch")
# These lie around the sizes from which bodies are walked, sent apart, packed in parts and stored as values.
SIZES = (0, 800, 16_200, 16_400, 65_400, 65_600, 262_000, 263_000, 1_048_000, 1_049_000)


def draw_rows(random):
    rows = []
    for n in range(random.choice((1, 5, 24))):
        data = random.randbytes(random.choice(SIZES))
        array = np.frombuffer(data, "i4")
        rows.append({"x": random.choice((data, data.hex()[::2], array, array[::-1], array.reshape(2, -1).T)), "n": n})
    if random.random() < 0.4:
        random.choice(rows)["n"] = -1
    return rows


def check_outcomes(jobs, rows):
    if all(row["n"] >= 0 for row in rows):
        results = jobs.results(100)
    else:
        results = [outcome.value for outcome in jobs.outcomes(100)]
    for result, row in zip(results, rows, strict=True):
        if row["n"] < 0:
            assert result is None
        else:
            assert (type(result["x"]), result["n"]) == (type(row["x"]), row["n"])
            is_equal = np.array_equal if type(row["x"]) is np.ndarray else eq
            assert is_equal(result["x"], row["x"][::-1])


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8)]])
def test_large_values_come_back_as_from_the_plain_call(tmp_path, monkeypatch, seed):
    random = Random(seed)
    monkeypatch.setenv("PENSTOCK_TOKEN", "")  # `_log_in` sets it.
    with ExitStack() as stack:
        daemon = PrivateDaemon(WITH_USERS)
        daemon.listen = f"ipc://{daemon.folder}/socket"  # It keeps this address after a restart.
        stack.enter_context(daemon)
        _log_in(daemon)
        desk = Desk(tmp_path, daemon)
        stack.callback(desk.close)
        desk.write("tasks.py", TASKS)
        desk.client.create_queue("large")
        submissions = [(kind, draw_rows(random)) for kind in KINDS * 2]
        arrays = [desk.client.submit_many("large", rows, task=kind) for kind, rows in submissions]

        daemon.kill()
        daemon.start()
        desk.pool("--tasks=tasks", "--ranks=2", queue=False)
        for jobs, (_, rows) in zip(arrays, submissions, strict=True):
            check_outcomes(jobs, rows)

        desk.penstock("backup", "backup", f"--data={daemon.data}", "--with-key")
        daemon.stop()
        shutil.rmtree(daemon.data)
        shutil.move(tmp_path / "backup", daemon.data)
        daemon.start()
        restored = stack.enter_context(penstock.connect(daemon.endpoint))
        for jobs, (_, rows) in zip(arrays, submissions, strict=True):
            check_outcomes(restored.job_array(jobs.id), rows)
