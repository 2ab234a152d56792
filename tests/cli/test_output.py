"""What a person at a terminal is shown."""

import io
import json
import logging
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import penstock
from penstock import task
from penstock.cli.common import output
from penstock.cli.local.processes import PENSTOCK
from penstock.cli.main import run
from penstock.client.display.console import make_console
from penstock.common.stderr_log import line_formatter


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def show(monkeypatch: pytest.MonkeyPatch, **row: Any) -> list[str]:
    """The lines of a table of one row, on a terminal of 40 columns."""
    terminal = Terminal()
    with monkeypatch.context() as patched:
        patched.setattr(sys, "stdout", terminal)
        patched.setenv("COLUMNS", "40")
        patched.setenv("TERM", "dumb")
        output.print_rows([row], list(row), as_json=False)
    return terminal.getvalue().splitlines()


def test_nothing_of_a_table_is_cut_off_because_the_terminal_is_narrow(monkeypatch: pytest.MonkeyPatch) -> None:
    row = {"node": 1, "endpoint": "tcp://127.0.0.1:23400", "publish": "tcp://127.0.0.1:23401", "lag": 0}
    header, line = show(monkeypatch, **row)
    assert header.split() == list(row)
    assert line.split() == [str(value) for value in row.values()]


def test_of_a_long_body_a_table_shows_the_beginning(monkeypatch: pytest.MonkeyPatch) -> None:
    _, line = show(monkeypatch, offset=7, body="x" * 5000)
    offset, body = line.split()
    assert (offset, body[:10], body[-1]) == ("7", "x" * 10, "…")
    assert len(body) == output.CELL_MAX


def test_an_explanation_is_shown_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    why = "1234567 " * 50
    assert why.strip() in " ".join(show(monkeypatch, code="no_fit", text=why))


EVIL = "a\x1b]0;title\x07 \x9b2J \u202edesrever\u2069\ttab"
SHOWN = "a\\u001b]0;title\\u0007 \\u009b2J \\u202edesrever\\u2069\ttab"


@pytest.mark.parametrize("text", ["mass [kg]", "rate [/s]", "[link=x]y", "a:smile:b", "a\\[b]", "重さ重さ", EVIL])
def test_titles_headers_and_cells_are_shown_as_text(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr(sys, "stdout", terminal := Terminal())
    monkeypatch.setenv("TERM", "dumb")
    output.print_section(text, [{text: 1, "value": text}], [text, "value"])
    expected = (SHOWN if text == EVIL else text).split()
    assert terminal.getvalue().split() == [*expected, *expected, "value", "1", *expected]


def test_an_unfinished_line_above_a_live_display_is_shown_as_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    monkeypatch.setenv("TERM", "xterm")
    with output.make_progress_bar():
        sys.stderr.write("rate [/s] :smile:")
        sys.stderr.flush()
    assert "rate [/s] :smile:" in terminal.getvalue()


@pytest.mark.slow
def test_only_one_function_creates_consoles() -> None:
    root = Path(penstock.__file__).parent
    sources = [path for name in ("cli", "client", "executor") for path in (root / name).rglob("*.py")]
    creators = [path.name for path in sources if re.search(r"\bConsole\(", path.read_text())]
    assert creators == [Path(make_console.__code__.co_filename).name]


def test_a_printed_file_is_exact_in_a_pipe_and_escaped_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    data = f"\ufeff{EVIL}\r\n".encode()
    output.print_text("\x1b[31m")
    output.binary_stdout().writelines([data])
    sys.stdout.flush()
    assert capfdbinary.readouterr().out == b"\x1b[31m" + data

    with monkeypatch.context() as patched:
        patched.setattr(sys, "stdout", terminal := Terminal())
        output.binary_stdout().writelines([data[:1], data[1:]])
    assert terminal.getvalue() == f"{SHOWN}\n"


def test_the_exception_in_a_log_line_is_escaped() -> None:
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (ValueError, ValueError(EVIL), None)})
    assert line_formatter("").format(record).endswith(f"ValueError: {SHOWN}")


@pytest.mark.parametrize("kind", [Terminal, io.StringIO])
def test_control_characters_of_others_reach_neither_a_terminal_nor_a_pipe(
    monkeypatch: pytest.MonkeyPatch, kind: type[io.StringIO]
) -> None:
    """A pipe often ends at a terminal: `penstock client list | cat`."""
    terminal = kind()
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, terminal)
    bodies = [lambda text: output.print_body(text.encode())] if kind is Terminal else []  # a pipe gets them as they are
    for show_it in (output.print_line, output.print_note, *bodies):
        terminal.seek(terminal.truncate(0))
        show_it(EVIL)
        assert terminal.getvalue() == SHOWN + "\n"
    terminal.seek(terminal.truncate(0))
    output.print_json({"text": EVIL})
    assert terminal.getvalue().rstrip("\n").isprintable()
    assert json.loads(terminal.getvalue()) == {"text": EVIL}
    output.print_rows([{"text": EVIL}], ["text"], as_json=False)
    output.print_item({"text": EVIL}, as_json=False)
    output.print_section("title", [{"text": EVIL}], ["text"])
    assert not any(part in terminal.getvalue() for part in ("\x1b]", "\x07", "\x9b", "\u202e"))


def test_the_name_of_a_header_cannot_look_like_another_line(capsys: pytest.CaptureFixture[str]) -> None:
    output.print_item({"status": "dead", "headers": {"x\nstatus\tdone": 1}}, as_json=False)
    assert capsys.readouterr().out == "status\tdead\nheaders.x status done\t1\n"


@pytest.mark.slow
def test_a_body_reaches_a_pipe_byte_by_byte_and_a_terminal_as_text(shell: Any) -> None:
    body = b"\x1b[31mred \xff"
    shell.ok("queue", "create", "raw")
    shell.ok("push", "raw", "-", stdin=body)
    assert shell.ok("pull", "raw").encode(errors="surrogateescape")[:5] == body[:5]
    environment = os.environ | {"PENSTOCK_ENDPOINT": shell.endpoint}
    parent, child = os.openpty()
    subprocess.run([*PENSTOCK, "pull", "raw"], stdout=child, stdin=subprocess.DEVNULL, env=environment, check=True)
    os.close(child)
    shown = os.read(parent, 1000)
    os.close(parent)
    assert shown == b"\\u001b[31mred \\xff\r\n"


def test_a_terminal_shows_times_and_sizes_in_their_best_unit(monkeypatch: pytest.MonkeyPatch) -> None:
    header, line = show(monkeypatch, oldest_ms=483_219, retry_delay_ms=90_000, ahead_ms=-40, room_bytes=4_804_610)
    assert header.split() == ["oldest", "retry_delay", "ahead", "room_bytes"]
    assert re.split("  +", line) == ["8.1 min", "1m30s", "-40 ms", "4.6 MiB"]


@pytest.mark.slow
def test_no_line_ends_with_spaces_which_a_narrow_terminal_would_show_as_empty_lines(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert not any(line.endswith(" ") for line in show(monkeypatch, name="a" * 39, a_long_title="no"))


def test_jobs_fit_80_columns_and_a_new_queue_takes_one_line(broker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    @task(queue="simulations", max_failures=2)
    def simulate(path: str) -> None:
        raise ValueError(f"there is nothing to simulate in {path}")

    def lines(command: str) -> list[str]:
        with monkeypatch.context() as patched:
            patched.setattr(sys, "stdout", terminal := Terminal())
            patched.setenv("COLUMNS", "80")
            patched.setenv("TERM", "dumb")
            assert run([*command.split(), "--endpoint", broker.endpoints[0]]) == 0
        return terminal.getvalue().splitlines()

    assert lines("queue create simulations") == ["created the queue simulations"]
    simulate.enqueue("directory/" * 20)
    broker.run_tasks("simulations", simulate, until_empty=True)
    for command in ("job list", "job show simulations/0"):
        shown = lines(command)
        assert max(map(len, shown)) <= 80
        assert {"simulations/0", "dead", "simulate", "ValueError:"} <= {*" ".join(shown).split()}


def test_the_log_of_a_command_has_no_control_codes(broker: Any, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["queue", "list", "--endpoint", broker.endpoints[0]]) == 0
    logging.lastResort.handle(logging.makeLogRecord({"msg": "the job %s", "args": ("\x1b[2J",)}))
    assert capsys.readouterr().err.endswith("the job \\u001b[2J\n")
