"""Allocators in a real Slurm: the section of docs/operating/team-broker.md about them, agents that die, and allocations
that fail."""

import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from hpc.alloc_desk import Desk, as_shown, examples
from hpc.site import Site
from kit.waiting import wait_until

from penstock.alloc.allocator import Allocator
from penstock.alloc.reasons import list_reasons
from penstock.alloc.records import Records

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
KILL_AGENT = "kill -9 $(cut -d' ' -f4 /proc/$PPID/stat)"  # the parent of the script is `timeout`


@pytest.fixture
def desk(site: Site) -> Iterator[Desk]:
    with ExitStack() as stack:
        yield Desk(site, stack, "alloc")


def test_the_guide_leads_to_nodes_on_demand(desk: Desk) -> None:
    add, (agent, _), submit, listed, explain, gpu = examples("test_alloc.py")
    as_shown(add, desk.type)
    with desk.running(f"{agent} --every 1s") as log:
        assert as_shown(submit, desk.type).count(" m on n") == 16, log.read_text()
        assert as_shown(listed, desk.type).startswith("waves\tactive\t")
        assert "no_work" in as_shown(explain, desk.type)
        as_shown(gpu, desk.type)
        assert "module load cuda" in desk.type("penstock alloc script gpu")
        desk.type("penstock alloc delete gpu --now --yes")
        desk.type("penstock alloc delete waves --now --yes")
        wait_until(lambda: not Records(desk.client).names(), "the agent to forget the allocator")
    assert not desk.site.ok("head", "squeue -h")


@pytest.mark.long
def test_an_allocation_may_be_one_mpi_world_over_its_nodes(desk: Desk) -> None:
    size = "--layout world --nodes 2 --cpus 1 --time 10m --idle 3s"
    desk.type(f"penstock alloc add wide --queue waves --tasks waves {size}")
    with desk.running(desk.agent()) as log:
        job = "penstock job submit waves '{\"height\": 3.5}' --task solve --wait"
        assert desk.type(job) == '"4.5 m on n1 and n2"', log.read_text()
        wait_until(lambda: not desk.site.ok("head", "squeue -h"), "the idle pool to end its allocation")


@pytest.mark.long
def test_agents_may_die_and_run_twice_and_there_is_one_job_for_each_record(desk: Desk) -> None:
    desk.type("penstock alloc add short --queue short --tasks short --time 10m --max-nodes 2 --idle 1s")
    tasks = ("one", "two", "three")  # nobody knows yet how long they take, so each is worth a node
    jobs = [desk.client.submit_many("short", [{"number": number} for number in range(14)], task=task) for task in tasks]
    killed = desk.replaced("sbatch", f'/usr/bin/sbatch "$@"\n{KILL_AGENT}')
    assert desk.site.run("head", f"cd {desk.home}; {desk.agent('--once', killed)}").returncode != 0
    assert [each.job for each in desk.allocations("short")] == [""], "the agent died before it could write the id"
    desk.type(desk.agent("--once", desk.replaced("squeue", "echo no route to host >&2; exit 1")))
    assert len(desk.allocations("short")) == 1, "nothing is submitted as long as nobody knows what runs"
    assert "squeue failed: no route to host" in desk.type("penstock alloc explain short")
    counts = []

    def no_job_is_there() -> bool:
        counts.append(len(desk.site.ok("head", "squeue -h").splitlines()))
        return counts[-1] == 0 and all(each.statuses() == {"done": 14} for each in jobs)

    with desk.running(desk.agent()), desk.running(desk.agent()):
        wait_until(lambda: [pool.ranks for pool in desk.client.pools()] == [4, 4], "a pool on each of two whole nodes")
        (desk.home / "gate").touch()
        wait_until(no_job_is_there, "the jobs are done, and the allocations have ended since they were idle")
        wait_until(lambda: {each.state for each in desk.allocations("short")} == {"ended"}, "the agent knows")
    assert max(counts) == 2
    records = desk.allocations("short")
    assert {each.reason for each in records} == {"idle"}
    listed = desk.site.ok("head", "squeue -h -t all -o %j").splitlines()
    assert [listed.count(f"penstock-{each.tag}") for each in records] == [1] * len(records)
    assert not [each for each in desk.client.users.tokens() if each.name.startswith("penstock-")]


@pytest.mark.long
def test_an_allocator_whose_pools_do_not_take_the_jobs_does_not_ask_again_at_once(desk: Desk) -> None:
    (desk.home / "stray.py").write_text("import penstock\nknown = penstock.task(queue='stray', name='known')(abs)\n")
    desk.type("penstock alloc add stray --queue stray --tasks stray --time 10m --idle 1s")
    job = desk.client.submit("stray", {}, task="unknown")
    with desk.running(desk.agent()):
        wait_until(lambda: "no_taker" in desk.type("penstock alloc explain stray"), "the agent to give up for now")
    assert [each.reason for each in desk.allocations("stray")] == ["idle"]
    job.cancel()


@pytest.mark.long
def test_what_slurm_refuses_and_what_fails_at_its_start_is_explained(desk: Desk) -> None:
    records = Records(desk.client)
    base = {"manager": "slurm", "tasks": "short", "cpus": 1, "folder": str(desk.home)}
    cases: dict[str, tuple[dict[str, Any], str, str]] = {
        "partition": ({"options": ("--partition=nowhere",)}, "refused", "invalid partition specified"),
        "time": ({"time_ms": 3 * HOUR_MS}, "refused", "the partition does not allow so much time"),
        "setup": ({"setup": "echo no such module; exit 3"}, "failed_start", "no such module"),
        "fit": ({"queues": ("nights",)}, "no_fit", "may take 4h, and an allocation of 1h has 58m"),
    }
    for queue, limit in (("never", None), ("nights", "4h")):
        desk.client.create_queue(queue)
        desk.client.submit(queue, {}, time_limit=limit)
    for name, (settings, _, _) in cases.items():
        records.add(name, Allocator(**{"queues": ("never",), "time_ms": HOUR_MS} | base | settings))
    with desk.running(desk.agent()):
        wait_until(lambda: all(records.get(name).learned.failures for name in [*cases][:3]), "three failures")
        for name, (_, code, text) in cases.items():
            seen = records.observe(records.get(name), time.time_ns() // 1_000_000)
            why = list_reasons(records.get(name), seen, *records.agent(seen.now_ms))[0]
            assert (why.code, text in why.text) == (code, True), why
    assert records.get("fit").allocations == ()
    assert desk.type(f"penstock alloc log setup/{records.get('setup').learned.tag}") == "no such module"
    assert not desk.site.ok("head", "squeue -h")


@pytest.mark.long
def test_the_jobs_of_an_allocation_keep_the_mpi_type_of_its_setup(desk):
    task = "@penstock.task(queue='typed')\ndef mpi_type(): return os.getenv('SLURM_MPI_TYPE')\n"
    (desk.home / "typed.py").write_text(f"import os, penstock\n{task}")
    options = "--time 10m --cpus 1 --idle 1s --setup 'export SLURM_MPI_TYPE=pmi2'"
    desk.type(f"penstock alloc add typed --queue typed --tasks typed {options}")
    with desk.running(desk.agent()):
        assert desk.client.call("typed", {}, timeout=100) == "pmi2"
        wait_until(lambda: not desk.site.ok("head", "squeue -h"), "the idle pool to end its allocation")
