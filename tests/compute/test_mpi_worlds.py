"""How a pool keeps, replaces and shares its MPI worlds."""

import pytest
from kit.mpi import BIN

from penstock.compute.pool import mpi_worlds
from penstock.compute.process.process_table import started_ticks

pytestmark = [pytest.mark.mpi, pytest.mark.slow]
FIXED = "{bin}/mpiexec -n 3"


@pytest.fixture
def pool(start):
    return lambda jobs, **config: start(jobs, **{"tasks": "world_tasks", "ranks": 3} | config)


def values(run, key):
    return [value[key] for _, (_, value) in sorted(run.outcomes.items())]


@pytest.mark.long
def test_jobs_of_alternating_sizes_reuse_their_worlds(pool):
    run = pool([("2", {"how": "kept"}), ("3", {"how": "kept"})] * 10).finish()
    assert values(run, "size") == [2, 3] * 10
    assert len({*values(run, "pid")}) == 2
    assert not any(map(started_ticks, values(run, "pid")))


@pytest.mark.long
def test_the_time_limit_of_a_job_does_not_include_the_start_of_its_world(pool):
    launcher = "sh -c 'test {ranks} = 2 && sleep 3; exec {bin}/mpiexec -n {ranks} \"$@\"' sh"
    assert values(pool([("2", {"how": "kept"}, 2.5)], launcher=launcher).finish(), "size") == [2]


@pytest.mark.long
def test_idle_worlds_are_limited(pool, monkeypatch):
    monkeypatch.setattr(mpi_worlds, "IDLE_MIN", 0)
    monkeypatch.setattr(mpi_worlds, "IDLE_PER_RANK", 1)
    run = pool([("3", {}), ("2", {})])
    run.until(lambda: len(run.outcomes) == 2, "both jobs")
    older, newer = values(run, "pid")
    run.until(lambda: len(run.supervisor.processes["ranks"]) == 2 and not started_ticks(older), "one world to exit")
    assert started_ticks(newer)


@pytest.mark.long
@pytest.mark.parametrize("launcher", [None, FIXED], ids=["own", "shared"])
def test_each_job_can_have_a_fresh_world(pool, launcher):
    run = pool([("2", {})] * 3, jobs_per_process=1, launcher=launcher).finish()
    assert (len({*values(run, "pid")}), run.state.restarts) == (3, 0)


@pytest.mark.long
def test_a_world_is_replaced_before_it_runs_out_of_communicators(pool):
    run = pool([("1", {"how": "leak"})] * 10, ranks=1).finish()
    assert values(run, "size") == [1] * 10
    assert 1 < len({*values(run, "pid")}) < 5


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (None, "the launcher has no {ranks}"),
        ("true", "it started another number of ranks"),
        ("test $1 = 3 || { echo whole nodes only; exit 1; }", "whole nodes only"),
        ("test $1 = 3 || exec sleep 600", "did not start within"),
    ],
    ids=["fixed", "ignores", "refuses", "waits"],
)
def test_without_smaller_worlds_only_jobs_that_use_comm_world_fail(pool, script, reason, tmp_path, caplog, monkeypatch):
    if reason == "did not start within":
        monkeypatch.setattr(mpi_worlds, "TRIAL_S", 0.1)
        monkeypatch.setattr(mpi_worlds, "TRIAL_FACTOR", 0)
    (tmp_path / "launch").write_text(f'{script}\nshift\nexec {BIN}/mpiexec -n 3 "$@"\n')
    jobs = [("3", "remembered"), ("2", "remembered"), ("2", "kept"), ("1", "caught"), ("2", "comm"), ("3", "kept")]
    jobs += [("2", "window"), ("3", "window")]
    launcher = f"sh {tmp_path}/launch {{ranks}}" if script else FIXED
    run = pool([(name, {"how": how}) for name, how in jobs], launcher=launcher)
    run.until(lambda: run.source.taken, "the pool to start")
    assert "The pool cannot check compiled code" in caplog.text
    run.finish()
    assert [run.outcomes[index][1]["size"] for index in (0, 4, 5, 7)] == [3, 2, 3, 3]
    for index in (1, 2, 3, 6):
        for words in ("world_tasks.py, line ", "uses MPI.COMM_WORLD", reason):
            assert words in run.outcomes[index][1]["message"]


@pytest.mark.long
def test_a_rank_that_was_read_at_import_fails_smaller_jobs_in_a_shared_world(pool):
    run = pool([("3", {}), ("2", {})], launcher=FIXED, env={"READ_RANK_AT_IMPORT": "1"}).finish()
    assert run.outcomes[0][1]["size"] == 3
    assert "world_tasks.py, line 12 uses MPI.COMM_WORLD" in run.outcomes[1][1]["message"]


@pytest.mark.long
def test_a_hook_that_uses_a_shared_world_fails_smaller_jobs(pool):
    run = pool([("3", {}), ("2", {})], launcher=FIXED, env={"HOOK_USES_WORLD": "1"}).finish()
    assert run.outcomes[0][1]["size"] == 3
    assert "uses MPI.COMM_WORLD, which has all 3 ranks" in run.outcomes[1][1]["message"]


@pytest.mark.long
def test_an_unread_message_does_not_reach_the_next_job_in_a_shared_world(pool):
    assert values(pool([("2", {"how": "unread"})] * 2, launcher=FIXED).finish(), "size") == [2, 2]
