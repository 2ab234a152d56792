"""A process that the kernel has killed for its control group's memory limit is reported with that limit."""

from penstock.compute.process import memory_limit


def test_each_kill_that_the_control_group_has_counted_explains_one_death(tmp_path, monkeypatch):
    monkeypatch.setattr(memory_limit, "cgroups_of", lambda controller, root: [tmp_path])
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "64")
    (tmp_path / "memory.events").write_text("oom 9\noom_kill 3\n")
    limit = memory_limit.MemoryLimit()
    assert limit.why_killed() == ""
    (tmp_path / "memory.events").write_text("oom 10\noom_kill 4\n")
    assert "the Slurm job's memory limit is 64 MiB" in limit.why_killed()
    assert limit.why_killed() == ""
