"""Large values under faults, and at sizes that only a drill can afford: `make drill-values`."""

import os
import zlib
from hashlib import sha256
from random import Random
from types import SimpleNamespace

import numpy as np
import pytest
from kit.desk import Desk
from kit.waiting import wait_until

import penstock
from faults.cluster import Cluster

pytestmark = pytest.mark.slow

IS_DRILL = bool(os.environ.get("PENSTOCK_FULL"))
TASKS = """
import random, penstock

@penstock.task(queue="large", max_failures=1)
def noise(seed, mebibytes):
    with open("runs", "a") as file:
        file.write("x")
    return random.Random(seed).randbytes(1 << 20) * mebibytes
"""


def digest(seed, mebibytes):
    found, block = sha256(), Random(seed).randbytes(1 << 20)
    for _ in range(mebibytes):
        found.update(block)
    return found.digest()


@pytest.fixture
def site(short, tmp_path):
    with Cluster(short) as cluster:
        desk = Desk(tmp_path, SimpleNamespace(endpoint=",".join(cluster.endpoints)))
        try:
            desk.write("tasks.py", TASKS)
            desk.pool("--tasks=tasks", "--no-mpi", queue=False)
            yield cluster, desk
        finally:
            desk.close()


def submit(desk, seed, mebibytes):
    return desk.client.submit("large", {"seed": seed, "mebibytes": mebibytes}, task="noise")


@pytest.mark.long
def test_a_large_result_reaches_three_nodes_without_an_election(site):
    cluster, desk = site
    mebibytes, primary = 1024 if IS_DRILL else 70, cluster.whole()
    term = cluster.info(primary).term
    job = submit(desk, 1, mebibytes)
    assert sha256(job.result(600)).digest() == digest(1, mebibytes)
    cluster.alike()
    assert not IS_DRILL or cluster.info(primary).term == term  # A busy test machine has elections of its own.
    cluster.kill(cluster.whole())
    assert sha256(desk.client.job(job.id).result(600)).digest() == digest(1, mebibytes)


@pytest.mark.long
def test_a_result_is_whole_and_computed_once_if_the_primary_dies_in_its_middle(site):
    cluster, desk = site
    primary = cluster.whole()
    before = cluster.info(primary).applied
    job = submit(desk, 2, 80)
    wait_until(lambda: cluster.info(primary).applied > before + 20, "some parts are stored")
    cluster.kill(primary)
    assert sha256(job.result(300)).digest() == digest(2, 80)
    assert (desk.directory / "runs").read_text() == "x"


@pytest.mark.long
def test_an_array_passes_through_a_local_executor_in_both_directions():
    """The drill's array has 5 GiB. Most of its pages are never written here, so it needs little memory."""
    array = np.zeros(5 << 30 if IS_DRILL else 70 << 20, np.uint8)
    array[:: 1 << 20] = np.arange(len(array) >> 20) % 251
    array[-1] = 7
    with penstock.Executor.local(max_workers=1) as executor:
        assert executor.submit(zlib.crc32, array).result() == zlib.crc32(array)
        result = executor.submit(np.asarray, array).result()
    assert (result.shape, zlib.crc32(result)) == (array.shape, zlib.crc32(array))
