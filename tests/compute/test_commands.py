"""Programs as jobs: what is refused, what they get, what comes back, and that nothing of them goes on."""

import asyncio
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, assert_type

import pytest
from kit.waiting import wait_until

import penstock
from penstock import Client, CommandFailed, InvalidArgument, JobFailed
from penstock.client.jobs.commands import CommandResult
from penstock.compute.calls.commands import run_command
from penstock.compute.pool.launcher import command_of
from penstock.compute.process import program_runner
from penstock.compute.process.process_table import started_ticks
from penstock.compute.process.runners import Runner
from penstock.compute.tasks.current_job import Running, current_job
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.protocol.headers import COMMAND
from penstock.testing import Broker, Ran
from penstock.testing.fixtures import broker as broker

LIMIT_S = 30
QUEUE = "commands"
Spawn = Callable[..., Any]


@pytest.fixture
def tested(broker: Broker) -> Client:
    client = broker.connect()
    client.create_queue(QUEUE)
    return client


def run(broker: Broker, tested: Client, *command: str, **options: Any) -> CommandResult:
    """Run this command, and return its result."""
    job = tested.submit_command(command, **options)
    assert_type(job, penstock.Job[CommandResult])
    broker.run_tasks(QUEUE, allow_commands=True)
    return job.result(LIMIT_S)


@pytest.mark.slow
def test_the_result_has_what_the_program_printed_and_the_log_its_lines(broker: Broker, tested: Client) -> None:
    result = run(broker, tested, "sh", "-c", "echo one; echo two >&2; printf three")
    assert (result["exit_code"], result["stdout"], result["stderr"]) == (0, "one\nthree", "two\n")
    assert 0 < result["seconds"] < LIMIT_S
    assert sorted(tested.job("commands/0").describe().lines) == ["one", "three", "two"]


@pytest.mark.slow
def test_a_program_runs_in_the_folder_of_its_submitter_and_knows_its_job(
    broker: Broker, tested: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "simulate").write_text("#!/bin/sh\npwd\nenv\n")
    (tmp_path / "simulate").chmod(0o755)
    for name in ("PMI_RANK", "PENSTOCK_POOL", "PYTHONSAFEPATH"):
        monkeypatch.setenv(name, "1")
    monkeypatch.chdir(tmp_path)
    job = tested.submit_command(["./simulate"], env={"HOME": "elsewhere"})
    monkeypatch.chdir("/")
    broker.run_tasks(QUEUE, allow_commands=True)
    folder, *lines = job.result(LIMIT_S)["stdout"].splitlines()
    environment = dict(line.split("=", 1) for line in lines if "=" in line)
    with Running(JobOrigin(()), [JobMetadata(QUEUE, 0, 1, None)]):
        seed = current_job().seed
    assert folder == str(tmp_path)
    assert (
        environment.items()
        >= {
            "HOME": "elsewhere",
            "PENSTOCK_JOB_ID": "commands/0",
            "PENSTOCK_JOB_KEY": f"commands/0@{job._ref.incarnation}",
            "PENSTOCK_JOB_ATTEMPT": "1",
            "PENSTOCK_JOB_SEED": str(seed % 2**31),
            "PENSTOCK_ENDPOINT": broker.endpoints[0],
        }.items()
    )
    assert not environment.keys() & {"PMI_RANK", "PENSTOCK_POOL", "PYTHONSAFEPATH"}


@pytest.mark.slow
def test_a_long_output_is_whole_in_the_result(broker: Broker, tested: Client) -> None:
    stdout = run(broker, tested, "sh", "-c", "echo first; head -c 1000000 /dev/zero; echo; echo last")["stdout"]
    assert stdout == "first\n" + "\0" * 1_000_000 + "\nlast\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "code", "expected"),
    [
        ("echo out; seq 9 >&2; exit 3", 3, "ended with exit code 3: 5\n6\n7\n8\n9"),
        ("kill -SEGV $$", -signal.SIGSEGV, "was ended by SIGSEGV"),
        ("kill -KILL $$", -signal.SIGKILL, "was ended by SIGKILL: somebody killed it, or the machine had no memory"),
        ("kill -40 $$", -40, "was ended by signal 40"),
        ("head -c 99999 /dev/zero >&2; exit 1", 1, "ended with exit code 1: "),
    ],
)
def test_another_exit_code_than_0_fails_the_job(
    broker: Broker, tested: Client, script: str, code: int, expected: str
) -> None:
    with pytest.raises(CommandFailed) as failure:
        run(broker, tested, "sh", "-c", script)
    assert f"CommandFailed: sh -c '{script}' {expected}" in failure.value.message
    assert failure.value.exit_code == code
    assert failure.value.stdout == ("out\n" if "out" in script else "")
    assert failure.value.stderr.startswith("1\n2\n" if "seq" in script else "")
    assert tested.job("commands/0").describe().failures == 1


@pytest.mark.slow
def test_a_program_beyond_its_time_limit_fails_with_what_it_printed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = Runner.start

    def start_all(*arguments: Any) -> tuple[int, int]:
        """The time counts from its return: on a busy machine the start alone takes longer than the limit."""
        process = start(*arguments)
        started_in(tmp_path)
        return process

    monkeypatch.setattr(Runner, "start", start_all)
    job = JobMetadata(QUEUE, 0, 1, None)
    script = f"echo partial; {ESCAPES}"
    with Running(JobOrigin(()), (job,), limit_s=0.5), pytest.raises(CommandFailed) as failure:
        run_command(["sh", "-c", script], cwd=str(tmp_path), final=True)
    assert failure.value.message.endswith("ran longer than its time limit of 0.5 s and was killed: partial")
    assert (failure.value.exit_code, failure.value.stdout) == (-signal.SIGTERM, "partial\n")
    assert not any(map(started_ticks, started_in(tmp_path)))


@pytest.mark.slow
def test_a_command_is_only_tried_again_if_it_may_fail_more_than_once(broker: Broker, tested: Client) -> None:
    tested.submit_command(["false"])
    assert broker.run_tasks(QUEUE, allow_commands=True, until_empty=True) == Ran(failed=1)
    tested.submit_command(["false"], max_failures=3)
    assert broker.run_tasks(QUEUE, allow_commands=True, until_empty=True) == Ran(failed=3)


@pytest.mark.parametrize(
    ("command", "options", "expected"),
    [
        (["no-such-program"], {}, "there is no program no-such-program on .*where the pool runs.*full path"),
        (["./none"], {"cwd": "/"}, "there is no program /./none"),
        (["/etc/passwd"], {}, r"/etc/passwd is not executable.*chmod \+x"),
        (["true"], {"cwd": "/no/such/folder"}, "there is no directory /no/such/folder on "),
        (["true"], {"env": {"PATH": "/"}}, "there is no program true"),
    ],
)
def test_what_the_machine_of_the_pool_does_not_have_is_a_final_failure(
    broker: Broker, tested: Client, command: list[str], options: dict[str, Any], expected: str
) -> None:
    job = tested.submit_command(command, max_failures=5, **options)
    assert broker.run_tasks(QUEUE, allow_commands=True, until_empty=True) == Ran(failed=1)
    with pytest.raises(JobFailed, match=expected):
        job.result(LIMIT_S)


@pytest.mark.slow
def test_a_script_without_an_interpreter_says_what_is_missing(broker: Broker, tested: Client, tmp_path: Path) -> None:
    (tmp_path / "script").write_text("echo hi\n")
    (tmp_path / "script").chmod(0o755)
    with pytest.raises(CommandFailed, match=r"126: .* Exec format error: does its first line name an"):
        run(broker, tested, "./script", cwd=str(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize("text", ["#!/bin/sh\r\necho hi\r\n", "\ufeff#!/bin/sh\necho hi\n"])
def test_a_script_from_windows_is_refused_with_a_remedy(
    broker: Broker, tested: Client, tmp_path: Path, text: str
) -> None:
    script = tmp_path / "script"
    script.write_text(text, newline="")
    script.chmod(0o755)
    with pytest.raises(JobFailed, match="was saved as on Windows") as refusal:
        run(broker, tested, "./script", cwd=str(tmp_path), max_failures=5)
    remedy = str(refusal.value).partition("convert it: ")[2].rstrip(")")
    subprocess.run(remedy, shell=True, check=True)
    assert run(broker, tested, "./script", cwd=str(tmp_path))["stdout"] == "hi\n"


@pytest.mark.slow
def test_too_many_bytes_of_arguments_are_a_final_failure(broker: Broker, tested: Client) -> None:
    job = tested.submit_command(["echo", *["x" * 100_000] * 100], max_failures=5)
    assert broker.run_tasks(QUEUE, allow_commands=True, until_empty=True) == Ran(failed=1)
    with pytest.raises(JobFailed, match=r"bytes of arguments, more than .* takes at once.*write them to a file"):
        job.result(LIMIT_S)


@pytest.mark.parametrize(
    ("command", "options", "expected"),
    [
        ("echo hi", {}, "command is 'echo hi'"),
        ([], {}, "names no program"),
        ([""], {}, "names no program"),
        (["sleep", 3], {}, "command has 3"),
        (["echo", "a\0b"], {}, "command has 'a.x00b'"),
        (["echo", "\udcff"], {}, "command has"),
        (["true"], {"env": {"A=B": "c"}}, "env has the name 'A=B'"),
        (["true"], {"env": {"A": 1}}, "env has 1"),
        (["true"], {"cwd": "a\0b"}, "cwd has"),
    ],
)
def test_what_no_system_can_run_is_refused_before_it_is_sent(
    tested: Client, command: Any, options: dict[str, Any], expected: str
) -> None:
    with pytest.raises(InvalidArgument, match=expected):
        tested.submit_command(command, **options)
    assert tested.describe(QUEUE).ready == 0


@pytest.mark.parametrize("call", [{}, {"command": []}, {"command": "ls"}, {"command": ["ls"], "env": {"": "x"}}])
def test_the_pool_checks_what_other_clients_have_sent(broker: Broker, tested: Client, call: dict[str, Any]) -> None:
    job = tested.submit(QUEUE, call, task=COMMAND)
    assert broker.run_tasks(QUEUE, allow_commands=True, until_empty=True) == Ran(failed=1)
    with pytest.raises(JobFailed, match="InvalidArgument"):
        job.result(LIMIT_S)


def test_a_pool_that_allows_no_commands_says_how_to_allow_them(broker: Broker, tested: Client) -> None:
    job = tested.submit_command(["true"])
    broker.run_tasks(QUEUE, allow=["*"])
    with pytest.raises(JobFailed, match="--allow-commands"):
        job.result(LIMIT_S)


@pytest.mark.slow
def test_a_coroutine_submits_commands_too(broker: Broker, tested: Client) -> None:
    async def submit() -> None:
        async with penstock.connect_async(broker.endpoints) as client:
            job = await client.submit_command(["echo", "hi"])
            assert_type(job, penstock.AsyncJob[CommandResult])
            await asyncio.to_thread(broker.run_tasks, QUEUE, allow_commands=True)
            assert (await job.result(LIMIT_S))["stdout"] == "hi\n"

    asyncio.run(submit())


@pytest.mark.slow
def test_a_cancelled_program_may_save_its_work(broker: Broker, tested: Client, tmp_path: Path) -> None:
    script = f"trap 'echo saved > {tmp_path}/work; exit 0' TERM; echo started; while :; do sleep 0.01; done"
    job = tested.submit_command(["sh", "-c", script])
    ran: list[Ran] = []
    pool = threading.Thread(target=lambda: ran.append(broker.run_tasks(QUEUE, allow_commands=True)))
    pool.start()
    wait_until(lambda: job.describe().lines == ("started",), "the program to start")
    job.cancel()
    pool.join(LIMIT_S)
    assert ran == [Ran(lost=1)]
    assert (tmp_path / "work").read_text() == "saved\n"


RUNNER = "import os, subprocess, sys; subprocess.run([sys.executable, sys.argv[1], str(os.getpid()), *sys.argv[2:]])"
ESCAPES = (
    "timeout 99 sh -c 'echo $$ >> pids; sleep 99' & setsid sh -c 'echo $$ >> pids; sleep 99' & echo $$ >> pids; wait"
)


def started_in(folder: Path) -> list[int]:
    """The pids of the three processes of ESCAPES, which belong to three process groups."""

    def pids() -> list[int]:
        file = folder / "pids"
        found = [int(line) for line in file.read_text().split()] if file.exists() else []
        return found if len(found) == 3 else []

    found: list[int] = wait_until(pids, "all processes to start")
    return found


@pytest.mark.slow
def test_nothing_of_a_program_outlives_the_process_that_ran_it(tmp_path: Path) -> None:
    command = [sys.executable, "-c", RUNNER, program_runner.__file__, "/bin/sh", "sh", "-c", ESCAPES]
    with subprocess.Popen(command, cwd=tmp_path) as parent:
        pids = started_in(tmp_path)
        parent.kill()
    wait_until(lambda: not any(map(started_ticks, pids)), "the end of all processes")


@pytest.mark.slow
def test_what_a_program_leaves_behind_ends_with_it(broker: Broker, tested: Client, tmp_path: Path) -> None:
    script = ESCAPES.replace("wait", "while [ $(wc -l < pids) -lt 3 ]; do sleep 0.01; done")
    assert run(broker, tested, "sh", "-c", script, cwd=tmp_path)["exit_code"] == 0
    assert not any(map(started_ticks, started_in(tmp_path)))


@pytest.mark.mpi
@pytest.mark.slow
def test_worker_processes_run_commands_with_time_limits_and_mpi(client: Client, spawn: Spawn, tmp_path: Path) -> None:
    program = "import os; from mpi4py import MPI; os.write(1, b'%d\\n' % MPI.COMM_WORLD.size)"  # each line in one piece
    size = [sys.executable, "-c", program]
    mpiexec = command_of(None, 2)
    pool = spawn(queue=QUEUE, tasks="", allow_commands=True)
    pool.wait_ready()
    alone, together = client.submit_command(size), client.submit_command([*mpiexec[: mpiexec.index("2") + 1], *size])
    script = f"echo partial; {ESCAPES}"
    endless = client.submit_command(["sh", "-c", script], cwd=tmp_path, time_limit="2s", max_failures=1)
    assert alone.result(LIMIT_S)["stdout"] == "1\n"
    assert together.result(LIMIT_S)["stdout"] == "2\n2\n"
    pids = started_in(tmp_path)
    with pytest.raises(CommandFailed, match="time limit of 2 s and was killed: partial") as failure:
        endless.result(LIMIT_S)
    assert failure.value.stdout == "partial\n"
    assert endless.describe().lines == ("partial",)
    wait_until(lambda: not any(map(started_ticks, pids)), "the end of all processes")
