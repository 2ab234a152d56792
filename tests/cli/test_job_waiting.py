"""What a terminal shows while a command waits for jobs."""

import json
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Any

import pytest
from kit.terminal import Window
from kit.waiting import wait_until

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client import connect
from penstock.client.display.running import Running
from penstock.client.display.waiting import RUNNING_MAX, Waiting
from penstock.client.jobs import idle
from penstock.client.jobs.array_reading import ArrayWait
from penstock.testing import Broker

from .conftest import Here, Shell

pytestmark = pytest.mark.slow


def job(number: int, progress: float | None = None) -> Running:
    return Running(f"work/{number}", f"rank {number} on vm", 90.0, progress, "\x1b[2Jtile")


def text(waiting: Waiting, now_s: float) -> list[str]:
    return [line.plain.rstrip() for line in waiting.lines(110, now_s)]


def test_it_counts_jobs_and_shows_the_ranks_at_work() -> None:
    waiting = Waiting("work/0-99", 100, 80.0)
    waiting.ended = Counter(done=49, dead=1)
    waiting.running = [job(number, 0.4) for number in range(RUNNING_MAX + 2)]
    first, *rows = text(waiting, 100.0)
    assert first.split("  ")[0] == "work/0-99"
    assert first.endswith("50 of 100  20 s  1 dead  49 done  12 running  38 queued")
    assert len(rows) == RUNNING_MAX
    assert " ".join(rows[3].split()) == r"work/3 ███░░░░░ 40% 10 s rank 3 on vm \u001b[2Jtile"
    waiting.ended["done"] += 50
    assert text(waiting, 101.0)[0].endswith("100 of 100  21 s  1 dead  99 done")
    assert len(text(waiting, 101.0)) == 1


def test_it_estimates_the_rest_only_from_what_it_has_seen() -> None:
    waiting = Waiting("work/0-99", 100, 0.0)
    waiting.ended["done"] = 40  # they had ended before
    assert [waiting.estimate_remaining_s(now_s) for now_s in (1.0, 2.0, 20.0)] == [None] * 3
    waiting.ended["done"] += 9
    assert waiting.estimate_remaining_s(20.0) is None
    waiting.running = [job(1, 0.5), job(2, 0.5)]
    assert waiting.estimate_remaining_s(22.0) == 100.0  # 10 in 20 s, and 50 are left
    assert ", about 1.7 min left" in text(waiting, 22.0)[0]


@pytest.mark.long
def test_job_wait_follows_a_job_at_a_terminal_and_leaves_it_in_order(shell: Any, queue: str) -> None:
    with connect(shell.endpoint) as client, client.consumer(queue) as consumer:
        client.submit_many(queue, [{}] * 2)
        first, second = consumer.receive_many(2, timeout=60)
        first.progress(0.4, "half way").wait()
        variables = {"PENSTOCK_ENDPOINT": shell.endpoint}
        with Window([*PENSTOCK, "job", "wait", f"{queue}/0-1"], variables) as window:
            window.await_text("0 of 2")
            window.await_text("half way")
            first.complete(1).wait()
            window.await_text("1 of 2")
            window.process.send_signal(signal.SIGTERM)
            assert window.await_end() == 128 + signal.SIGTERM
            assert "\x1b[?25h" in window.seen  # the cursor is back
            assert window.modes == window.modes_before
        with Window([*PENSTOCK, "job", "wait", f"{queue}/0-1"], variables) as window:
            window.await_text("1 of 2")
            second.complete(1).wait()
            window.await_text("2 of 2")
            assert window.await_end() == 0
            assert "2 done" in window.seen


WAITS = ["job submit {} 1 --wait", "job call {} 1", "job drain {}", "job wait {}/0", "job result {}/0 --wait 1m"]


@pytest.mark.long_except("job call {} 1")
@pytest.mark.parametrize("command", [*WAITS, "job log {}/0 --follow", "job run --queue {} --wait -- true"])
def test_whoever_waits_without_a_pool_is_told_so_once(
    here: Shell, queue: str, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    told = []

    def note(line: str) -> None:
        told.append(line)
        with connect(here.endpoint) as client:
            client.jobs(queue, status="unfinished").cancel()  # this ends the command

    here.ok("job", "submit", queue, "1")
    monkeypatch.setattr(idle, "WARN_AFTER_S", 0.01)
    monkeypatch.setattr("penstock.cli.jobs.idle.output.print_note", note)
    done = here(*command.format(queue).split())
    option = f"--allow-commands --queue {queue}" if "run" in command else "--tasks MODULE"
    assert told[0].startswith(f"no pool runs jobs of {queue}: start one with `penstock pool start {option}`")
    assert not [line for line in told[1:] if "no pool" in line]
    assert "no pool" not in done.stdout


def test_with_json_stderr_has_only_the_error(patient: Shell, queue: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idle, "WARN_AFTER_S", 0.01)
    done = patient("job", "submit", queue, "1", "--wait", "--json", "--timeout", "0.5")
    assert (done.returncode, json.loads(done.stderr)["error"]["code"]) == (6, "Timeout")


def test_a_job_behind_others_is_only_a_matter_of_time(timed: Shell, broker: Broker) -> None:
    with broker.connect() as client, client.consumer("q", prefetch=1) as consumer:
        client.submit_many("q", range(9))
        assert consumer.receive(timeout=60)
        assert [client._run(idle.explain_not_taken("q", offset)) for offset in (0, 8)] == ["", ""]
        client.pause("q")
        assert client._run(idle.explain_not_taken("q", 8)) == "queue q is paused: resume it"


@pytest.mark.long
@pytest.mark.parametrize(("words", "code"), [([], 0), (["--timeout", "1s"], 6)], ids=["patient", "timeout"])
def test_a_waiting_command_outlasts_an_outage_unless_it_has_a_timeout(tmp_path, monkeypatch, capfd, words, code):
    def interrupt_service():
        with connect(daemon.listen) as client:
            wait_until(lambda: client.describe("work").ready, "the job is submitted")
        is_waiting.wait(60)
        daemon.stop()
        is_over.wait(3)  # The outage lasts longer than the command's patience for its first connection.
        daemon.start()
        with connect(daemon.listen) as client, client.consumer("work") as consumer:
            consumer.receive(60).complete(42)

    wait_more, is_waiting, is_over = ArrayWait.more, Event(), Event()
    monkeypatch.setattr("penstock.cli.common.options.DEFAULT_TIMEOUT_S", 1.0)
    monkeypatch.setattr(ArrayWait, "more", lambda self: is_waiting.set() or wait_more(self))
    with PrivateDaemon(listen=f"ipc://{tmp_path}/s") as daemon, ThreadPoolExecutor(1) as thread:
        here = Here(daemon.listen, monkeypatch, capfd)
        here.ok("queue", "create", "work")
        outage = thread.submit(interrupt_service)
        done = here("job", "submit", "work", "1", "--wait", *words)
        is_over.set()
        outage.result()
    assert (done.returncode, "42" in done.stdout) == (code, not code), done.stderr
