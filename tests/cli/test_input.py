"""What people give the commands: texts as their programs save them, more than a queue takes, and deep values."""

import io
import itertools
import json
import os
import subprocess
import sys
import time
from typing import Any

import pytest

from penstock.cli.common import output
from penstock.client.types.job_ids import parse_array_id

pytestmark = pytest.mark.slow  # quick tests cover its modules, too


@pytest.mark.long
def test_a_byte_order_mark_is_no_part_of_a_message_a_job_or_a_row(shell: Any, patient: Any, queue: str) -> None:
    shell.ok("push", queue, "-", stdin="eins\r\nzwei €\r\n".encode("utf-8-sig"))
    shell.ok("push", queue, "-", stdin="drei €\r\n".encode("utf-16"))
    assert patient.ok("pull", queue, "-n", "0", "--wait", "50ms", "--ack") == "eins\nzwei €\ndrei €\n"
    assert len(shell.json("job", "submit", queue, "-", stdin='{"a": 1}\r\n\r\n{"a": 2}'.encode("utf-16"))) == 2
    shell.ok("table", "create", f"{queue}-rows")
    row = '{"key": "a", "value": "€"}\r\n'
    assert shell.json("table", "import", f"{queue}-rows", stdin=row.encode("utf-8-sig"))[0]["written"] == 1
    assert shell.ok("table", "get", f"{queue}-rows", "a") == '"€"\n'


def test_a_line_in_another_encoding_is_named(shell: Any, queue: str) -> None:
    done = shell("job", "submit", queue, "-", stdin='{"a": 1}\n{"a": "Köln"}\n'.encode("latin-1"))
    assert done.returncode == 2
    assert "line 2: the byte 0xf6 is no UTF-8" in done.stderr
    assert shell.json("queue", "show", queue)[0]["next"] == 0


def test_arguments_that_cannot_be_sent_are_named_with_their_line(shell: Any, queue: str) -> None:
    checked = ["job", "submit", "forecast", "-", "--tasks", "penstock.compute.forecast"]
    for words, line in ((["job", "submit", queue, "-"], '"\\ud800"'), (checked, '{"x": 1}')):
        done = shell(*words, stdin=f'\n{{"assets": [0]}}\n{line}\n')
        assert (done.returncode, "error: line 3: " in done.stderr) == (2, True), done.stderr
    assert shell.json("queue", "show", queue)[0]["next"] == 0


@pytest.mark.long
def test_a_full_queue_takes_the_first_lines_and_no_later_ones(shell: Any, patient: Any, name: str) -> None:
    shell.ok("queue", "create", name, "--max-messages", "7000")
    lines = [f"{number}\n" for number in range(20_000)]
    full = shell("push", name, "-", stdin="".join(lines))
    assert full.returncode == 7
    assert "lines 1 to 7000 are stored: continue with `tail -n +7001`" in full.stderr
    shell.ok("queue", "configure", name, "--max-messages", "none")
    shell.ok("push", name, "-", stdin="".join(lines[7000:]))
    assert patient.ok("pull", name, "-n", "0", "--wait", "50ms") == "".join(lines)


@pytest.mark.long
def test_a_repetition_with_the_same_id_adds_the_lines_that_are_missing(shell: Any, patient: Any, name: str) -> None:
    shell.ok("queue", "create", name, "--max-messages", "6001")
    lines = [f"{number}\n" for number in range(12_000)]
    for room in ("6001", "8000", "none"):
        shell.ok("queue", "configure", name, "--max-messages", room)
        done = shell("push", name, "-", "--once", "monday", stdin="".join(lines))
        assert done.returncode == (0 if room == "none" else 7), done.stderr
        assert room == "none" or "repeat this command with --once monday" in done.stderr
    assert "4000 messages published; 8000 had been published before" in done.stderr
    (again,) = shell.json("push", name, "-", "--once", "monday", stdin="".join(lines))
    assert (again["pushed"], again["pushed_before"]) == (12_000, 12_000)
    assert patient.ok("pull", name, "-n", "0", "--wait", "50ms") == "".join(lines)
    other = shell("push", name, "-", "--once", "monday", stdin="".join(reversed(lines)))
    assert other.returncode == 2
    assert "are not those that were sent with the id 'monday' before" in other.stderr
    assert shell.json("queue", "show", name)[0]["next"] == len(lines)


@pytest.mark.long
def test_an_id_that_was_used_for_something_else_is_refused(shell: Any, queue: str) -> None:
    for words in (["push", queue, "--once", f"{queue}-a"], ["job", "submit", queue, "--once", f"{queue}-b"]):
        shell.ok(*words, "1")
        shell.ok(*words, "1")
        other = shell(*words, "2")
        assert other.returncode == 2
        assert "are not those that were sent with the id" in other.stderr
    assert shell.json("queue", "show", queue)[0]["next"] == 2


def test_an_array_that_does_not_fit_names_the_jobs_that_are_in(shell: Any, name: str) -> None:
    shell.ok("queue", "create", name, "--max-messages", "7000")
    words = ["job", "submit", name, "--array", "1-12000"]
    full = shell(*words)
    assert (full.returncode, full.stdout) == (7, f"{name}/0-4999\n")  # a batch is taken as a whole
    assert "continue with number 5001" in full.stderr


@pytest.mark.long
def test_an_array_with_an_id_is_submitted_once(shell: Any, name: str) -> None:
    shell.ok("queue", "create", name, "--max-messages", "7000")
    words = ["job", "submit", name, "--array", "1-12000", "--once", "fits"]
    full = shell(*words)
    assert (full.returncode, full.stdout) == (7, f"{name}/0-6999\n")
    shell.ok("queue", "configure", name, "--max-messages", "none")
    for _ in range(2):
        _, spans = parse_array_id(shell.ok(*words).strip())
        assert spans == [(0, 12_000)]
    assert shell.json("queue", "show", name)[0]["next"] == 12_000


def test_lines_of_jobs_are_named_when_a_queue_is_full(shell: Any, name: str) -> None:
    shell.ok("queue", "create", name, "--max-messages", "5000")
    full = shell("job", "submit", name, "-", stdin="\n" + '{"a": 1}\n' * 6000)
    assert (full.returncode, len(full.stdout.splitlines())) == (7, 5000)
    assert "continue with line 5002" in full.stderr


@pytest.mark.long
def test_rows_with_an_id_are_written_once_to_each_table(shell: Any, name: str) -> None:
    row = '{"key": "a", "value": 1}\n'
    for table in (f"{name}-1", f"{name}-2"):
        shell.ok("table", "create", table)
        words = ("table", "import", table, "--once", name)
        assert shell.json(*words, stdin=row) == [{"name": table, "written": 1, "written_before": 0}]
        shell.ok("table", "put", table, "a", "2")
        assert shell.json(*words, stdin=row) == [{"name": table, "written": 0, "written_before": 1}]
        assert shell.ok("table", "get", table, "a") == "2\n"


def test_a_full_table_says_how_many_rows_are_written(shell: Any, name: str) -> None:
    shell.ok("table", "create", name, "--max-rows", "1500")
    rows = "".join(f'{{"key": "{number}", "value": 1}}\n' for number in range(2500))
    full = shell("table", "import", name, stdin=rows)
    assert full.returncode == 7
    assert "1000 of 2500 rows are written: repeat the import when the cause is gone" in full.stderr


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ('"value": "\\ud800"', "surrogates"),
        ('"value": 1, "expires": 1830', "expires is 1830, which is not a time"),
        ('"value": 1, "expires": 99999999999', "too late"),
        ('"value": "1234567890"', "at most 10"),
    ],
)
def test_a_row_that_the_table_would_refuse_is_found_before_any_is_written(
    here: Any, name: str, fields: str, cause: str
) -> None:
    here.ok("table", "create", name, "--max-value", "10")
    rows = "".join(f'{{"key": "{number}", "value": 1}}\n' for number in range(1500))
    done = here("table", "import", name, stdin=f'{rows}{{"key": "last", {fields}}}\n')
    assert (done.returncode, "error: line 1501: " in done.stderr, cause in done.stderr) == (2, True, True), done.stderr
    assert here.json("table", "show", name)[0]["rows"] == 0


def test_a_row_may_say_in_words_when_it_expires(here: Any, name: str) -> None:
    here.ok("table", "create", name)
    here.ok("table", "import", name, stdin='{"key": "a", "value": 1, "expires": "+1h"}\n')
    assert abs(here.json("table", "get", name, "a")[0]["expires"] - time.time() - 3600) < 60


def test_what_is_nearly_json_becomes_no_text(shell: Any, name: str) -> None:
    shell.ok("table", "create", name)
    wrong = shell("table", "put", name, "a", "{'city': 'Berlin'}")
    assert wrong.returncode == 2
    assert 'did you mean {"city": "Berlin"}? to store it as a string, add --text' in wrong.stderr
    shell.ok("table", "put", name, "a", "{'city': 'Berlin'}", "--text")
    assert json.loads(shell.ok("table", "get", name, "a")) == "{'city': 'Berlin'}"


@pytest.mark.long
@pytest.mark.parametrize(("levels", "code"), [(900, 0), (5000, 2)])
def test_values_may_be_deep_and_are_refused_if_nothing_holds_them(
    shell: Any, name: str, levels: int, code: int
) -> None:
    deep = "[" * levels + "]" * levels
    shell.ok("queue", "create", name)
    shell.ok("table", "create", f"{name}-rows")
    ended = [
        shell("job", "submit", name, "-", stdin=deep),
        shell("job", "submit", name, deep),
        shell("table", "put", f"{name}-rows", "a", deep),
        shell("table", "import", f"{name}-rows", stdin=f'{{"key": "b", "value": {deep}}}'),
    ]
    assert [done.returncode for done in ended] == [code] * 4, ended[0].stderr
    if not code:
        assert shell.ok("table", "get", f"{name}-rows", "b") == f"{deep}\n"
        exported = shell.ok("table", "export", f"{name}-rows")
        assert shell.json("table", "import", f"{name}-rows", stdin=exported)[0]["written"] == 2


def penstock(command: str, shell: Any, **variables: str) -> subprocess.CompletedProcess[str]:
    """A command as a shell runs it, with its redirections."""
    environment = os.environ | {"PENSTOCK_ENDPOINT": shell.endpoint, "PENSTOCK": f"{sys.executable} -m penstock.cli"}
    return subprocess.run(
        ["bash", "-c", command], env=environment | variables, capture_output=True, timeout=60, text=True, check=False
    )


@pytest.mark.long_except("<&- >&- 2>&-")
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_a_command_may_be_started_with_closed_streams(shell: Any, closed: str) -> None:
    done = penstock(f"$PENSTOCK status {closed}", shell)
    assert (done.returncode, done.stderr) == (0, "")


def test_an_error_that_nobody_reads_is_a_closed_pipe(shell: Any) -> None:
    done = penstock("$PENSTOCK queue show nowhere 2>&1 | true; echo ${PIPESTATUS[0]}", shell)
    assert (done.stdout, done.stderr) == ("141\n", "")


@pytest.mark.long
def test_json_can_be_read_whatever_the_terminal_expects(shell: Any, name: str) -> None:
    shell.ok("table", "create", name)
    shell.ok("table", "put", name, "price", "5 € é 😀")
    printed = penstock(f"$PENSTOCK table get {name} price", shell, PYTHONIOENCODING="latin-1")
    assert printed.stdout.isascii()
    assert json.loads(printed.stdout) == "5 € é 😀"


def test_a_terminal_shows_how_many_lines_were_read(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = io.StringIO()
    monkeypatch.setattr(shown, "isatty", lambda: True)
    monkeypatch.setattr("sys.stderr", shown)
    monkeypatch.setattr("time.monotonic", itertools.count(step=0.6).__next__)
    with output.show_count(range(1000), "lines") as lines:
        assert [*lines] == [*range(1000)]
    assert shown.getvalue().startswith("\r100 lines\r300 lines")
    assert shown.getvalue().endswith("\r900 lines\r\x1b[K")
