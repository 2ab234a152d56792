"""What Slurm and PBS are told, and what they say."""

import os
import sys
import threading
from pathlib import Path

import pytest
from kit.waiting import wait_until

from penstock.alloc import agent
from penstock.alloc.allocation import ENDED, IDLE, REFUSED, STARTING, WAITING, Allocation, Listed
from penstock.alloc.allocator import Allocator
from penstock.alloc.check import check_allocator
from penstock.alloc.manager import ManagerFailed, ManagerTimedOut, run_program
from penstock.alloc.managers import MANAGERS, check_options
from penstock.alloc.records import Records
from penstock.alloc.script import script_of
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client import connect
from penstock.common.errors import InvalidArgument
from penstock.protocol.access import ALLOCATORS

HERE = Path(__file__).parent
TASKS = """
from penstock import task

@task(queue="q")
def double(number: int) -> int:
    return 2 * number
"""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("7|penstock-a|PENDING|Priority|N/A", Listed("7", WAITING, "others are before it (Priority)")),
        (
            "7|penstock-a|PENDING|(Resources)|2026-12-24",
            Listed(
                "7",
                WAITING,
                "it is the next one, and waits for free nodes (Resources); Slurm expects its start at 2026-12-24",
            ),
        ),
        (
            "7|penstock-a|PENDING|PartitionConfig|N/A",
            Listed(
                "7",
                WAITING,
                "the partition does not allow so much time, or so many nodes or CPUs (PartitionConfig)",
                is_hopeless=True,
            ),
        ),
        ("7|penstock-a|RUNNING|None|2026-12-24T01:00:00", Listed("7", STARTING)),
        ("7|penstock-a|COMPLETED|None|2026-12-24T01:00:00", Listed("7", ENDED)),
        ("7|penstock-a|FAILED|NonZeroExitCode|2026-12-24T01:00:00", Listed("7", ENDED, failed=True)),
        ("7|penstock-a|NODE_FAIL|None|2026-12-24T01:00:00", Listed("7", ENDED, end_reason="node_lost", failed=True)),
    ],
)
def test_what_slurm_lists(line: str, expected: Listed) -> None:
    assert MANAGERS["slurm"].query_jobs(lambda words: f"{line}\n", {"penstock-a": "7"}) == {"penstock-a": expected}


@pytest.mark.parametrize("manager", MANAGERS)
def test_a_script_quotes_what_people_write(manager: str) -> None:
    strange = {"folder": "/some 'where", "options": ("--comment=a b",), "pool": "--allow 'x y'"}
    allocator = Allocator(manager=manager, queues=("a=3", "b"), time_ms=3_600_000, cpus=4, **strange)
    allocation = Allocation("t", 1, 3_600_000, 0, output="/some/file")
    text = script_of("sim", allocator, allocation, MANAGERS[manager], {"PENSTOCK_TOKEN": "a;b"})
    lines = text.splitlines()
    assert """cd '/some '"'"'where'""" in lines
    assert "export PENSTOCK_TOKEN='a;b'" in lines
    assert any(line.endswith(" '--comment=a b'") for line in lines)
    assert lines[-1].endswith("--ranks 4 --name sim/t --queue a=3 --queue b --idle 5m --save 1m --allow 'x y'")


def test_the_end_of_an_allocation_is_known_whatever_format_of_times_its_user_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "squeue").write_text('#!/bin/sh\ndate -d @1900000000 +"$SLURM_TIME_FORMAT"\n')
    (tmp_path / "squeue").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("SLURM_TIME_FORMAT", "%d.%m. %H:%M")
    ends = MANAGERS["slurm"].end_time_expression(Allocator(manager="slurm", queues=("a",), time_ms=3_600_000))
    assert run_program(["sh", "-c", f"echo {ends}"]) == "1900000000\n"


@pytest.mark.parametrize(
    ("manager", "words"),
    [
        ("slurm", ["--time=3"]),
        ("slurm", ["-t3"]),
        ("slurm", ["-N", "2"]),
        ("pbs", ["-l", "walltime=1"]),
        ("pbs", ["-V"]),
    ],
)
def test_options_that_the_allocator_sets_are_refused(manager: str, words: list[str]) -> None:
    with pytest.raises(InvalidArgument, match="which Penstock sets"):
        check_options(MANAGERS[manager], words)
    check_options(MANAGERS[manager], ["--partition=main", "-p", "main", "-l", "place=excl", "--tmp=5G"])


def test_a_program_gets_no_secrets_and_not_all_the_time_in_the_world(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PENSTOCK_TOKEN", "pstk1_x")
    assert "pstk1_x" not in run_program(["env"])
    with pytest.raises(ManagerTimedOut, match="sleep did not answer within"):
        run_program(["sleep", "60"], timeout_s=0.01)
    with pytest.raises(ManagerFailed, match="there is no program sbatsch here"):
        run_program(["sbatsch"])
    with pytest.raises(ManagerFailed, match="sh failed: no such partition"):
        run_program(["sh", "-c", "echo no such partition >&2; exit 1"])


@pytest.mark.long
@pytest.mark.slow
def test_an_allocation_in_pbs_from_its_submission_to_its_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With stand-ins for PBS. The pool is a real one."""
    (tmp_path / "doubles.py").write_text(TASKS)
    for program in ("qsub", "qselect", "qstat", "qdel"):
        file = tmp_path / program
        file.write_text(f'#!/bin/sh\nexec {sys.executable} {HERE}/pbs.py {tmp_path} {program} "$@"\n')
        file.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
        records = Records(client)

        def turn() -> list[Allocation]:
            agent.run_agent(client, [daemon.endpoint], ALLOCATORS, 5.0, True, threading.Event())
            return [*records.get("sim").allocations]

        settings = {"tasks": "doubles", "time_ms": 600_000, "cpus": 1, "idle_ms": 2_000, "folder": str(tmp_path)}
        client.create_queue("q")
        client.submit("q", {"number": 3})
        records.add("sim", Allocator(manager="pbs", queues=("q",), options=("-q", "nowhere"), **settings))
        turn()
        (refused,) = turn()
        assert (refused.reason, refused.note) == (REFUSED, "qsub failed: qsub: Unknown queue")
        records.add("sim", Allocator(manager="pbs", queues=("q",), resumed_ms=1, **settings), replace=True)
        steps = [step.code for step in check_allocator(client, [daemon.endpoint], records.get("sim"))]
        assert (steps[0], steps[-1]) == ("accepted", "ready")
        job = client.submit("q", {"number": 4})
        turn()
        assert job.result(60) == 8
        wait_until(lambda: not run_program(["qselect"]).strip(), "the pool to end")
        turn()
        done = next(each for each in turn() if each.reason != REFUSED)
        assert (done.state, done.reason) in ((ENDED, IDLE), (ENDED, "unknown"))
        assert "there was no job for 2 s" in str(records.output("sim", done.tag))
