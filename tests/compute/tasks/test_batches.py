"""Which jobs share a call of a batch task: its limit, tenants, slow neighbours and jobs that have failed."""

from itertools import groupby
from random import Random

import numpy as np
import pytest

import penstock
from penstock.compute.protocol.shares import deal, share_of
from penstock.testing import Broker

KINDS = {"plain": ("", "jobs"), "mpi": (', ranks="all"', "comm, jobs")}


def write_task(desk, kind, options, *lines):
    ranks, parameters = KINDS[kind]
    head = f"import os, time, penstock\n@penstock.task(queue=QUEUE, {options}{ranks})\ndef run({parameters}):"
    desk.write("model.py", "\n    ".join([head, *lines]))


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
@pytest.mark.parametrize("way", ["plain-pool", "mpi-pool", "plain-bundle", "mpi-bundle", "mpi-executor"])
def test_a_number_limits_the_list_of_each_call(desk, way):
    kind, entry = way.split("-")
    write_task(desk, kind, f"batch=3, bundle={entry == 'bundle'}", "return [(job['n'], len(jobs)) for job in jobs]")
    if entry != "executor":
        desk.pool("--ranks=2", "--tasks=model" if entry == "pool" else "--allow=*")
    desk.python(f"""
        import model, penstock
        if {entry == "executor"}:
            with penstock.Executor.local(max_workers=2) as executor:
                results = [future.result() for future in [executor.submit(model.run, n=n) for n in range(200)]]
        else:
            with penstock.connect() as client:
                results = model.run.submit_many(client, [dict(n=n) for n in range(200)]).results()
        assert [n for n, _ in results] == [*range(200)]
        assert max(size for _, size in results) == 3, results
    """)


@pytest.mark.parametrize(("batch", "most"), [(1, 1), (4, 4), (np.int64(4), 4), (True, 10), ("4", 10), (-1, 10)])
def test_the_test_broker_applies_the_limit_and_another_value_gives_a_warning(batch, most, caplog):
    name = f"limit-{type(batch).__name__}-{batch}"
    sizes = penstock.task(name=name, batch=batch)(lambda jobs: [len(jobs)] * len(jobs))
    assert ("sets no limit" in caplog.text) == (batch in ("4", -1))
    with Broker() as broker:
        jobs = sizes.submit_many(broker.connect(), [{}] * 10)
        broker.run_tasks(name, [sizes])
        assert max(jobs.results()) == most


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_an_mpi_batch_has_the_jobs_of_one_tenant(desk):
    write_task(desk, "mpi", "batch=True", "return [{job['owner'] for job in comm.allreduce(jobs)}] * len(jobs)")
    desk.pool("--ranks=2", "--tasks=model")
    desk.python("""
        import model, penstock

        @penstock.on_enqueue
        def add_tenant(job):
            job.tenant = owner

        with penstock.connect() as client:
            client.pause(QUEUE)
            arrays = []
            for owner in ["north", "south"] * 10:
                arrays.append((owner, model.run.submit_many(client, [{"owner": owner}] * 7)))
            client.resume(QUEUE)
            assert all(jobs.results() == [{owner}] * 7 for owner, jobs in arrays)
    """)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
@pytest.mark.parametrize(("kind", "fault"), [("mpi", "1 / 0"), ("plain", "1 / 0"), ("plain", "os._exit(1)")])
def test_a_known_culprit_retries_alone(desk, kind, fault):
    write_task(
        desk, kind, "batch=True, max_failures=3, retry_delay=0",
        "total = comm.allreduce(len(jobs))" if kind == "mpi" else "total = len(jobs)",
        "time.sleep(0.001 * len(jobs))",
        "for job in jobs:",
        "    if job['n'] == 100:",
        "        with open('sizes', 'a') as file: print(total, file=file)",
        f"        {fault}",
        "return [job['n'] for job in jobs]",
    )  # fmt: skip
    desk.pool("--ranks=2", "--tasks=model")
    jobs = desk.client.submit_many(desk.queue, [{"n": n} for n in range(3000)])
    assert [it.value for it in jobs.outcomes(120) if it.status == "done"] == [n for n in range(3000) if n != 100]
    sizes = (desk.directory / "sizes").read_text().split()
    assert sizes[sizes.index("1") :] == ["1"] * 3


@pytest.mark.long
@pytest.mark.slow
def test_a_slow_call_during_the_search_for_a_culprit_does_not_end_the_pool(desk):
    write_task(
        desk, "plain", "batch=True, max_failures=1",
        "state = vars(run.function)",
        "time.sleep(state.pop('pause', 0) + 0.0001 * len(jobs))",
        "for bad in (str(job['n']) for job in jobs if job['n'] % 1003 == 900):",
        "    state['pause'], state[bad] = state.get(bad, 0.5), 0",
        "    raise ValueError(bad)",
        "return [0] * len(jobs)",
    )  # fmt: skip
    desk.pool("--tasks=model")
    jobs = desk.client.submit_many(desk.queue, [{"n": n} for n in range(6000)])
    assert [it.offset for it in jobs.outcomes(60) if it.status != "done"] == [*range(900, 6000, 1003)]


@pytest.mark.parametrize(("count", "ranks"), [(3, 2), (64, 4), (101, 16)])
def test_dealing_spreads_every_run_of_neighbours(count, ranks):
    dealt = deal(range(count), ranks, Random(count))
    assert sorted(dealt) == [*range(count)]
    for rank in range(ranks):
        own = [dealt[place] for place in share_of(0, count, rank, ranks)]
        assert [job // ranks for job in own] == [*range(len(own))]


@pytest.mark.parametrize(("count", "ranks"), [(1101, 2), (4096, 3)])
def test_a_large_batch_is_dealt_in_blocks(count, ranks):
    dealt = deal(range(count), ranks, Random(count))
    rank_of = {dealt[place]: rank for rank in range(ranks) for place in share_of(0, count, rank, ranks)}
    runs = [len([*run]) for _, run in groupby(rank_of[job] for job in range(count))]
    assert max(runs) <= 16
    assert len(runs) < count / 7


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_every_rank_gets_a_large_job(desk):
    write_task(desk, "mpi", "batch=True", "return [comm.allreduce(len(jobs))] * len(jobs)")
    jobs = desk.client.submit_many(desk.queue, [{"mesh": bytes([n]) * 3_000_000} for n in range(6)], create=True)
    desk.pool("--ranks=3", "--tasks=model")
    assert jobs.results(120) == [3] * 6


@pytest.mark.long
def test_large_results_limit_the_size_of_a_call(desk):
    write_task(desk, "plain", "batch=True", "time.sleep(1)", "return [(len(jobs), bytes(4 << 20)) for _ in jobs]")
    desk.pool("--ranks=1", "--tasks=model")
    results = desk.client.submit_many(desk.queue, [{"n": n} for n in range(70)]).results(120)
    assert 1 < max(size for size, _ in results) <= 12


def test_dealing_spreads_a_column_of_a_grid():
    dealt = deal(range(400), 4, Random(0))
    assert {place // 100 for place, job in enumerate(dealt) if job % 4 == 0} == {0, 1, 2, 3}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_dealt_jobs_keep_their_results_and_idle_ranks_are_logged_once(desk):
    write_task(
        desk, "mpi", "batch=True",
        "time.sleep(sum(job['seconds'] for job in jobs))",
        "own = [job['n'] for job in jobs]",
        "return [(n, current.offset, own) for n, current in zip(own, penstock.current_jobs())]",
    )  # fmt: skip
    log = desk.pool("--ranks=3", "--tasks=model")
    rows = [{"n": n, "seconds": 2.1 if n in (0, 200) else 0.004} for n in range(400)]
    results = desk.client.submit_many(desk.queue, rows).results(120)
    assert [result[:2] for result in results] == [(n, n) for n in range(400)]
    assert any(len(own) > 1 for *_, own in results)
    assert sum(n + 1 in own for n, _, own in results) < 100
    assert log.read_text().count("uneven jobs of the task run") == 1


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.mpi
def test_long_jobs_occupy_all_ranks_of_a_pool_with_several_queues(desk):
    other = '\n@penstock.task(queue=QUEUE + "-other")\ndef other(): pass'
    write_task(desk, "mpi", "batch=True", "time.sleep(0.5)", "return [comm.rank] * len(jobs)" + other)
    desk.pool("--ranks=2", "--tasks=model", queue=False)
    assert desk.client.submit_many(desk.queue, [{}] * 9).results(60).count(1) >= 3
