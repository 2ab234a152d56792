"""How long a run lasts if its pool has never reported its end."""

import pytest
from kit.world import Client, World

from penstock.broker.queues.message_ranges import JobRecord, StoredRun
from penstock.broker.state import job_runs
from penstock.broker.state.job_status import Jobs
from penstock.protocol.runs import Run


@pytest.mark.parametrize(
    ("status", "lost_us", "took_us"), [("lost", 2_000, 2_007), ("lost", None, 5_007), ("running", 2_000, 5_007)]
)
def test_a_run_lasts_until_its_attempt_ends_or_its_pool_is_lost(
    monkeypatch: pytest.MonkeyPatch, status: str, lost_us: int | None, took_us: int
) -> None:
    world = World()
    Client(world, "ana").do("create", name="jobs", kind="queue")
    state = world.node.context.state
    record = JobRecord(0, 1, runs=(StoredRun(1, "pool", Run(0, 1, began_us=0, took_us=7), open_ms=10),))
    monkeypatch.setattr(job_runs, "_find_attempt_end", lambda *_: (status, 15))
    monkeypatch.setattr(job_runs, "_time_to_loss_us", lambda *_: lost_us)

    (attempt,) = job_runs.attempts_of(Jobs(state, state.queue("jobs"), 20), 0, 1, None, record)
    assert attempt.run.took_us == took_us
