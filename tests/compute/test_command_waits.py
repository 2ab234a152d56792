"""When a command gets which signal, and how long its output and its processes are awaited. No process is started."""

import os
import signal
from types import SimpleNamespace

import pytest

from penstock.compute.calls import commands
from penstock.compute.process import program_runner
from penstock.compute.process.program_runner import ASK, KILL, READERS_S, TERM_S
from penstock.compute.tasks.ending import Ending


def test_a_command_beyond_its_time_limit_does_not_count_as_asked_to_save():
    reader, writer = os.pipe()
    sent = []

    def send_signal(number):
        sent.append(number)
        if number == signal.SIGTERM:
            os.close(writer)

    os.write(writer, b"x")
    runner = SimpleNamespace(has_finished=False, send_signal=send_signal)
    running = SimpleNamespace(is_killed=False, notices=0, origin=SimpleNamespace(ending=Ending(save_s=0.0)))
    assert commands._read_outputs(runner, {reader: set()}, SimpleNamespace(cancelled=False), running, 0) == (
        True,
        False,
    )
    assert sent == [ASK, signal.SIGTERM]


def test_without_prctl_the_output_ends_with_the_command_although_its_pipe_is_open(monkeypatch):
    monkeypatch.setattr(commands, "system", SimpleNamespace(HAS_PRCTL=False))
    reader, writer = os.pipe()
    os.write(writer, b"last")
    parts = []
    commands._read_outputs(
        SimpleNamespace(has_finished=True), {reader: SimpleNamespace(add=parts.append)}, None, None, 0
    )
    os.close(writer)
    assert parts == [b"last", b""]


@pytest.mark.parametrize(
    ("patient", "number", "left_behind", "expected"),
    [
        (False, KILL, None, ([], [])),
        (False, ASK, None, ([signal.SIGTERM], [None])),
        (False, signal.SIGTERM, None, ([signal.SIGTERM], [TERM_S])),
        (False, signal.SIGCHLD, "other", ([], [])),
        (False, signal.SIGCHLD, "daemon", ([], [TERM_S])),
        (False, signal.SIGCHLD, "reader", ([], [READERS_S])),
        (True, KILL, None, ([signal.SIGKILL], [TERM_S])),
        (True, signal.SIGTERM, None, ([], [None])),
        (True, signal.SIGCHLD, "reader", ([], [TERM_S])),
    ],
)
def test_what_the_runner_forwards_and_how_long_it_then_waits(monkeypatch, patient, number, left_behind, expected):
    sent = []
    timeouts_s = []

    def signals(timeout_s):
        timeouts_s.append(timeout_s)
        return [number] if len(timeouts_s) == 1 else []

    monkeypatch.setattr(program_runner, "_HAS_PRCTL", True)
    monkeypatch.setattr(program_runner, "monotonic", lambda: 100.0)
    monkeypatch.setattr(program_runner, "_kill_group", lambda program, number: sent.append(number))
    monkeypatch.setattr(program_runner, "_reap_children", lambda exits: len(timeouts_s) == 1)
    monkeypatch.setattr(program_runner, "_iter_children", lambda: [8])
    monkeypatch.setattr(program_runner, "_has_mpi_daemon", lambda: left_behind == "daemon")
    monkeypatch.setattr(program_runner, "_reads_pipe", lambda pid: left_behind == "reader")
    program_runner._wait(7, SimpleNamespace(signals=signals), {7: (0, 0)} if left_behind else {}, patient)
    assert (sent, timeouts_s[1:]) == expected
