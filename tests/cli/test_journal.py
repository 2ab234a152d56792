"""Errors that end a broker or a pool reach the journal as errors. A file stands in for the journal."""

import json
import os
import subprocess
import sys

import pytest

from penstock.cli.local.processes import PENSTOCK
from penstock.cli.main import run

BAD_ENDPOINT = "--endpoint=tcp://127.0.0.1:7470/"
BUGGY = """
import sys
from penstock.cli.commands import daemon
from penstock.cli.main import main
daemon.load_config = lambda *arguments: {fault}
main()
"""
FULL_DISK = """
import pathlib, signal
from penstock.broker.daemon import bus_error
bus_error.is_full = lambda folder: True
with bus_error.explaining_bus_errors(pathlib.Path()):
    signal.raise_signal(signal.SIGBUS)
"""


def name_stream(file):
    status = os.fstat(file.fileno())
    return f"{status.st_dev}:{status.st_ino}"


@pytest.fixture
def read_errors(tmp_path, monkeypatch):
    """A function that runs a failing command in this process, and returns the lines of its stderr."""

    def read_errors(*words, journal=None):
        with (tmp_path / "stderr").open("w") as stream, monkeypatch.context() as patch:
            patch.setattr(sys, "stderr", stream)
            patch.setenv("JOURNAL_STREAM", journal or name_stream(stream))
            assert run(words) == 2
        return (tmp_path / "stderr").read_text().splitlines()

    return read_errors


def read_journal(directory, *command):
    """Run a failing process, and return its exit code and the lines that it has written to the journal."""
    with (directory / "journal").open("a") as stream:
        variables = os.environ | {"JOURNAL_STREAM": name_stream(stream)}
        done = subprocess.run(command, cwd=directory, env=variables, stderr=stream, timeout=60)
    return done.returncode, (directory / "journal").read_text().splitlines()


@pytest.mark.parametrize(
    "line",
    [
        "serve --config no/such.toml",
        "--timeout 5s --user=ana serve --colour",
        "--timeout soon serve",
        "up --colour",
        "pool start --ranks 0",
        "workers run --ranks 0",
    ],
)
def test_each_line_of_an_error_at_the_start_has_the_priority_of_an_error(read_errors, line):
    usual = read_errors(*line.split(), journal="0:0")
    assert [text.partition(":")[0] for text in usual] == ["error", "hint"]
    assert read_errors(*line.split()) == [f"<3>{text}" for text in usual]


@pytest.mark.parametrize("line", [f"status {BAD_ENDPOINT}", f"--user serve pool list {BAD_ENDPOINT}", "pool stop --up"])
def test_other_commands_write_to_the_journal_as_they_write_to_a_pipe(read_errors, line):
    assert read_errors(*line.split())[0].startswith("error: ")


def test_an_error_stays_json_in_the_journal(read_errors):
    (line,) = read_errors("serve", "--config", "no/such.toml", "--json")
    assert json.loads(line)["error"]["code"] == "InvalidArgument"


@pytest.mark.slow
@pytest.mark.long_except("traceback")
@pytest.mark.parametrize(
    ("fault", "first", "last"),
    [
        pytest.param("1 / 0", "Traceback (most", "ZeroDivisionError: division by zero", id="traceback"),
        pytest.param(r"sys.exit('one\ntwo')", "one", "two", id="exit"),
    ],
)
def test_each_line_that_python_prints_at_the_exit_has_the_priority_of_an_error(tmp_path, fault, first, last):
    code, lines = read_journal(tmp_path, sys.executable, "-P", "-c", BUGGY.format(fault=fault), "serve")
    assert code == 1
    assert lines[0].startswith(f"<3>{first}")
    assert lines[-1] == f"<3>{last}"
    assert all(line.startswith("<3>") and line.count("<3>") == 1 for line in lines)


@pytest.mark.slow
@pytest.mark.long_except("pool")
@pytest.mark.parametrize("command", ["pool start --endpoint=ipc://socket", "up --no-web --listen=ipc://socket"])
def test_tasks_that_cannot_be_imported_are_an_error_in_the_journal(tmp_path, command):
    (tmp_path / "model.py").write_text("raise ValueError('the grid is missing\\nand so is the map')")
    code, lines = read_journal(tmp_path, *PENSTOCK, *command.split(), "--tasks=model")
    assert code != 0
    assert "and so is the map" in "".join(lines)
    assert all(line.startswith("<3>") for line in lines), lines


@pytest.mark.long
def test_the_error_of_a_supervised_broker_is_an_error_in_the_journal(tmp_path):
    code, lines = read_journal(tmp_path, *PENSTOCK, "up", "--no-web", "--no-mpi", "--listen=ipc://no/such/socket")
    assert code != 0
    assert any(line.startswith("<3>error: ") and "no/such" in line for line in lines), lines
    assert all(line.startswith("<") for line in lines), lines


@pytest.mark.long
def test_a_bus_error_on_a_full_disk_is_an_error_in_the_journal(tmp_path):
    code, lines = read_journal(tmp_path, sys.executable, "-P", "-c", FULL_DISK)
    assert code == 1
    assert [line.partition(":")[0] for line in lines] == ["<3>error", "<3>hint"]
