"""A pool loads a model only where it is used, however long that takes."""

import logging

import numpy as np
import psutil
import pytest

import penstock
from penstock.compute.pool import mpi_ranks

pytestmark = [pytest.mark.mpi, pytest.mark.slow]

POOL = {"tasks": "slow_model", "queue": "model", "ranks": 2}


@pytest.mark.long
def test_a_slow_load_finishes_and_no_worker_repeats_it(start, tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "penstock")
    monkeypatch.setattr(mpi_ranks, "LOADING_S", 0.1)
    run = start([("double", {"n": 4})], env={"MODEL_GATE": str(tmp_path / "gate")}, **POOL)
    line = "1 of 2 MPI ranks are still loading"
    run.until(lambda: line in caplog.text, "the ranks to connect")
    with monkeypatch.context() as patch:
        patch.setattr(mpi_ranks, "START_S", 0)
        caplog.clear()
        run.until(lambda: caplog.text.count(line) > 1, "the load to outlast the limit")
    (tmp_path / "gate").touch()
    run.until(lambda: run.outcomes, "the result")
    run.supervisor.scale(1)
    run.until(lambda: (run.state.ranks, run.state.phase) == (1, "ready"), "the smaller pool")
    assert (run.stop().outcomes, run.state.restarts) == ({0: ("done", 8)}, 0)
    assert not any(state.processes.get("workers") for state in run.states)


@pytest.mark.long
def test_a_load_that_fails_on_one_rank_does_not_count_as_slow(start):
    run = start([("double", {"n": 4})], env={"MODEL_ERROR": "no weights"}, **POOL)
    run.until(lambda: run.errors, "the pool to give up")
    assert "no weights" in run.errors[0]


@pytest.mark.long
def test_workers_start_with_the_first_job_that_needs_one(spawn, client):
    client.create_queue("model")
    pool = psutil.Process(spawn(allow=("*",), **POOL).pid)
    assert client.submit("model", {"n": 4}, task="double").result(60) == 8
    assert len(pool.children()) == 1, "only the launcher"
    with penstock.Executor(client, queue="model", pickled=True) as executor:
        assert executor.submit(lambda: 7).result(60) == 7
    assert client.submit("model", {"n": 5}, task="double").result(60) == 10


@pytest.mark.long
def test_a_real_model_gives_the_matrix_of_a_plain_call(spawn, client):
    pytest.importorskip("onnxruntime")
    from sentence_model import encode

    texts = [f"Order {n} is {'very ' * (n % 3)}late" for n in range(2000)]
    expected = encode(texts)
    assert np.unique(expected.round(3), axis=0).shape == (2000, 384)
    for queue in ("embed", "embed_mpi"):
        client.create_queue(queue)
        pool = spawn(tasks="sentence_model", queue=queue, ranks=2)
        found = np.array(client.submit_many(queue, [{"text": text} for text in texts]).results(120))
        assert found.dtype == expected.dtype
        np.testing.assert_allclose(found, expected, atol=1e-5)
        pool.stop()
