"""Allocators where a real Slurm is set up as many sites do it: with hidden partitions, rules for variables, and prologs
that fail."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from hpc.alloc_desk import Desk
from hpc.site import Site
from kit.waiting import wait_until

from penstock.alloc.records import Records

pytestmark = pytest.mark.slow

VARIABLES = (
    "SLURM_JOB_ID=7 SLURM_MEM_PER_CPU=100 SLURM_TIME_FORMAT=relative SBATCH_JOB_NAME=mine SBATCH_TIMELIMIT=1 "
    "SQUEUE_PARTITION=main SQUEUE_STATES=FAILED"
)


@pytest.fixture
def desk(site: Site) -> Iterator[Desk]:
    with ExitStack() as stack:
        desk = Desk(site, stack, "habits")
        (desk.home / "gate").touch()
        yield desk


@pytest.mark.long
def test_rules_of_the_site_and_variables_of_the_user_do_not_matter(desk: Desk) -> None:
    desk.type("mkdir 'My studies' && cp short.py 'My studies'")
    options = "--time 10m --cpus 1 --memory 200MiB --idle 5s --folder 'My studies' -- --partition=secret --export=NONE"
    desk.type(f"penstock alloc add secret --queue short --tasks short {options}")
    (desk.home / "My studies" / "gate").touch()
    job = desk.client.submit("short", {"number": 5}, task="one")
    with desk.running(f"env {VARIABLES} {desk.agent()}") as log:
        try:
            assert job.result(60) == 5
            wait_until(lambda: [each.state for each in desk.allocations("secret")] == ["ended"], "its end")
        except BaseException:
            print(log.read_text(), desk.type("cat 'My studies'/*.out; squeue --all -t all"))  # noqa: T201 (why)
            raise
    assert desk.allocations("secret")[0].reason == "idle"
    desk.type("penstock alloc delete secret --yes")


@pytest.mark.long
def test_a_failing_prolog_does_not_take_node_after_node(desk: Desk) -> None:
    for node in ("n1", "n2"):
        desk.site.ok(node, "touch /run/broken")
    desk.type("penstock alloc add broken --queue short --tasks short --time 10m --cpus 1")
    job = desk.client.submit("short", {"number": 6}, task="one")
    records = Records(desk.client)
    try:
        with desk.running(desk.agent("--every 200ms")):
            wait_until(lambda: records.get("broken").learned.failures, "a failure")
            why = desk.type("penstock alloc explain broken")
            assert "ended the last allocation before a pool was ready" in why, why
            assert "the next try is at" in why
            assert len(desk.allocations("broken")) == 1
            assert len(desk.site.ok("head", "sinfo -h -N -p main -t drain -o %N").split()) <= 1
            for node in ("n1", "n2"):
                desk.site.ok(node, "rm /run/broken")
            desk.site.run("head", "scontrol update nodename=n1,n2 state=resume")
            desk.type("penstock alloc resume broken")
            assert job.result(60) == 6
    finally:
        desk.type("penstock alloc delete broken --now --yes; penstock alloc agent --once")
        desk.site.run("head", "scontrol update nodename=n1,n2 state=resume")


@pytest.mark.long
def test_jobs_are_done_although_slurm_goes_away_and_administrators_cancel_and_requeue(desk: Desk) -> None:
    (desk.home / "gate").unlink()
    desk.type("penstock alloc add storm --queue short --tasks short --time 10m --max-nodes 2 --idle 2s")
    jobs = [
        desk.client.submit_many("short", [{"number": number} for number in range(9)], task=t) for t in ("one", "two")
    ]
    counts = []

    def is_over() -> bool:
        counts.append(len(desk.site.run("head", "squeue --all -h").stdout.splitlines()))
        return counts[-1] == 0 and all(each.statuses() == {"done": 9} for each in jobs)

    with desk.running(desk.agent()) as log:
        try:
            wait_until(lambda: len([pool for pool in desk.client.pools() if pool.busy]) == 2, "two pools")
            desk.site.ok("head", "kill $(cat /run/slurmctld.pid)")
            wait_until(lambda: "agent_failed" in desk.type("penstock alloc explain storm"), "the agent to notice", 90)
            desk.site.ok("head", "slurmctld")
            wait_until(lambda: desk.site.run("head", "squeue -h -t running").stdout.count("\n") == 2, "Slurm", 60)
            cancelled, requeued = desk.site.ok("head", "squeue -h -t running -o %i").split()
            desk.site.ok("head", f"scancel {cancelled}; scontrol update jobid={requeued} requeue=1")
            desk.site.ok("head", f"scontrol requeue {requeued}")
            (desk.home / "gate").touch()
            wait_until(is_over, "the jobs to be done, and no allocation to be left", 120)
            wait_until(lambda: {each.state for each in desk.allocations("storm")} == {"ended"}, "the agent to know")
        except BaseException:
            print(log.read_text(), desk.type("penstock alloc show storm; squeue --all -t all"))  # noqa: T201 (why)
            raise
    assert max(counts) <= 2
    desk.type("penstock alloc delete storm --yes; penstock alloc agent --once")


def test_ranks_that_srun_starts_see_gpus_of_their_own(site: Site) -> None:
    line = (
        "import os; from penstock.compute.process.resources import gpus_of_mpi_process as own; print(own(os.environ))"
    )
    seen = site.ok("head", f'srun -n2 --gres=gpu:2 python -c "{line}"')
    assert sorted(seen.splitlines()) == [f"{{'CUDA_VISIBLE_DEVICES': '{gpu}'}}" for gpu in (0, 1)]
