"""`job run --local --resume` runs only what has not succeeded, and prints what an uninterrupted run prints."""

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from kit.waiting import LIMIT_S, wait_until
from upgrade.old_release import unpack_release

from penstock.cli.local.processes import PENSTOCK
from penstock.common.system import system

pytestmark = pytest.mark.slow

LOCAL = [*PENSTOCK, "job", "run", "--local", "-j", "2"]
RESUME = [*LOCAL, "--resume", "state"]
# A command hangs if NAME.hang exists, and then answers SIGTERM with 0, which must not count as a success.
# The names of the files `old` and `ran` are computed, so that Penstock does not compare these files.
SCRIPT = """
if [ -e "$1.hang" ]; then trap 'exit 0' TERM; echo half >"$1.out"; echo $$ >"$1.pid"; sleep 100 & wait; fi
file=$(echo ol)d
if [ -e "$file" ] && kill -0 "$(cat "$file")" 2>/dev/null; then echo "a command of the killed run is alive"; fi
echo "$1" >>"$(echo r)an"
case $1 in bad) exit 3;; killed) kill -9 $$;; big) seq 400000; printf '\\377' >&2;; *.txt) cksum "$1" >"$1.out";; esac
echo "$1"
"""
WORK = ["sh", "-c", SCRIPT, "sh", "{}"]


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*words, **more):
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=LIMIT_S, **more)
    return done.returncode, done.stdout, done.stderr


def ran():
    """Return the commands that have run since the last call."""
    names = Path("ran").read_text().split()
    Path("ran").write_text("")
    return sorted(names)


@contextmanager
def hanging_at(name, names):
    """Yield a run that has printed all outputs before the command `name`, which hangs. Kill the run afterwards."""
    hang, pid, printed = Path(f"{name}.hang"), Path(f"{name}.pid"), Path("printed")
    hang.touch()
    with printed.open("w") as stdout, open("errors", "w") as stderr:
        process = subprocess.Popen(
            [*RESUME, "-j", "1", *WORK, ":::", *names], stdout=stdout, stderr=stderr,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        )  # fmt: skip
    try:
        wait_until(lambda: pid.exists() and pid.read_text(), "the command hangs")
        wait_until(lambda: printed.read_text().split() == names[: names.index(name)], "the outputs are printed")
        yield process
    finally:
        process.kill()
        process.wait()
    hang.unlink()
    pid.replace("old")


@pytest.mark.long
@pytest.mark.skipif(shutil.which("parallel") is None, reason="GNU parallel is not installed")
@pytest.mark.parametrize("count", [6, 300])
def test_a_run_that_is_killed_twice_leaves_the_same_files_as_gnu_parallel(count):
    names = [f"{number:03}.txt" for number in range(count)]
    Path("gnu").mkdir()
    for name in names:
        Path(name).write_text(name)
        Path("gnu", name).write_text(name)
    with hanging_at(names[count // 3], names):
        pass
    with hanging_at(names[2 * count // 3], names) as process:  # This time, the broker and the pool die too.
        for child in [pid for pid in system.pids() if system.parent_of(pid) == process.pid]:
            os.kill(child, signal.SIGKILL)
    code, stdout, stderr = run(*RESUME, *WORK, ":::", *names)
    environment = os.environ | {"PARALLEL_HOME": os.getcwd()}
    assert (code, stdout, b"") == run(
        "parallel", "--will-cite", "-kq", *WORK, ":::", *names, cwd="gnu", env=environment
    )
    ours, theirs = ({it.name: it.read_bytes() for it in Path(place).glob("*.txt*")} for place in (".", "gnu"))
    assert (ours, len(ours), ran()) == (theirs, 2 * count, names)
    assert f"skipped {2 * count // 3} of {count} " in stderr.decode()
    assert stderr.count(b"\n") == 1


@pytest.mark.long
def test_a_second_run_is_refused_and_ctrl_c_says_what_is_left():
    with hanging_at("b", ["a", "b", "c"]) as process:
        code, _, stderr = run(*RESUME, *WORK, ":::", "x")
        assert code
        assert f"in use by process {process.pid}" in stderr.decode()
        process.send_signal(signal.SIGINT)
        assert process.wait(LIMIT_S) == 130
    assert "2 of 3 commands are left" in Path("errors").read_text()
    assert Path("state").stat().st_mode & 0o077 == 0


@pytest.mark.long
def test_commands_that_have_left_the_list_do_not_run():
    with hanging_at("b", ["a", "b", "c"]):
        pass
    assert run(*RESUME, *WORK, ":::", "d", "a")[:2] == (0, b"d\na\n")
    assert ran() == ["a", "d"]


@pytest.mark.long
@pytest.mark.parametrize("options", [[], pytest.param(["--json", "--queue", "other"], marks=pytest.mark.long)])
def test_a_resumed_run_names_jobs_by_their_ids_in_the_directory(options):
    run(*RESUME, *WORK, ":::", "a", "b")
    code, stdout, stderr = run(*RESUME, *options, *WORK, ":::", "bad", "b", "a")
    assert code == 3
    _, listed, _ = run(*PENSTOCK, "look", "state", "--", "job", "list", "commands", "--status", "dead")
    assert listed.split()[0] == b"commands/2"
    if options:
        rows = [json.loads(line) for line in stdout.splitlines()]
        assert [row["id"] for row in rows] == ["commands/2", "commands/1", "commands/0"]
        assert "job commands/2 " in rows[0]["error"]
    else:
        assert b"error: job commands/2 exited with code 3\n" in stderr


def without_job_ids(text):
    return re.sub(rb"\b(commands|other)/\d+", b"ID", text)


@pytest.mark.long
def test_a_changed_list_prints_what_an_uninterrupted_run_prints():
    run(*RESUME, "--json", *WORK, ":::", "a", "big", "bad")
    words = ["-j1", "--queue", "other", *WORK, ":::", "bad", "big", "a", "killed", "a"]  # Errors name the rank.
    code, stdout, stderr = run(*LOCAL, *words)
    expected = (code, stdout, without_job_ids(stderr))
    ran()
    for again in ["a", "bad", "killed"], ["bad", "killed"]:
        code, stdout, stderr = run(*RESUME, *words)
        assert ((code, stdout, without_job_ids(stderr).partition(b"\n")[2]), ran()) == (expected, again)
    _, stdout, stderr = run(*RESUME, "--json", *words)
    assert [json.loads(line)["status"] for line in stdout.splitlines()] == ["dead", "done", "done", "dead", "done"]
    assert "skipped 3 of 5" in json.loads(stderr.splitlines()[0])["warning"]


@pytest.mark.long
def test_the_directory_the_variables_and_the_index_identify_a_command():
    Path("state").mkdir()
    Path("state/data").write_text("mine")
    for options, expected in [
        ("--array 1-2 --env A=1 --env B=2", ["1", "2"]),
        ("--array 2-3 --env B=2 --env A=1 --max-failures 2 --env-all", ["3"]),
        ("--array 2 --env A=1 --env B=3", ["2"]),
        ("--array 2 --env A=1 --env B=3 --cwd state", ["2"]),
    ]:
        words = ["sh", "-c", 'echo $PENSTOCK_JOB_INDEX >>"$(echo ${0%X})"', os.path.abspath("ranX")]
        assert (run(*RESUME, *options.split(), *words)[0], ran()) == (0, expected)
    assert Path("state/data").read_text() == "mine"
    assert Path("state/penstock-study").stat().st_mode & 0o077 == 0


@pytest.mark.long
def test_a_list_that_was_saved_on_windows_has_the_same_commands():
    for data, expected in (b"a\nb\n", ["a", "b"]), (b"\xef\xbb\xbfa\r\nb\r\n\r\n", []):
        Path("list").write_bytes(data)
        assert (run(*RESUME, "--each-line", "list", *WORK)[:2], ran()) == ((0, b"a\nb\n"), expected)


@pytest.mark.parametrize(
    "options",
    ["--resume s", "--local --resume=", "--local --resume file", "--local --resume s --id 1", "--local --once x",
     "--local --files file"],
)  # fmt: skip
def test_options_that_cannot_work_are_reported(options):
    Path("file").touch()
    code, _, stderr = run(*PENSTOCK, "job", "run", *options.split(), "true")
    assert (code, b"--resume" in stderr, os.listdir()) == (2, True, ["file"])


@pytest.mark.long
def test_results_and_long_outputs_are_kept_for_months():
    words = [*RESUME, *WORK, ":::", "a", "big"]
    expected = run(*words)[:2]
    for days in 40, 80, 120:  # Each break advances the broker's own time by at most a day.
        Path(f"{days}").mkdir()
        Path(f"{days}/sitecustomize.py").write_text(
            f"import time\nreal = time.time_ns\ntime.time_ns = lambda: real() + {days} * 86_400 * 10**9\n"
        )
        assert run(*words, env=os.environ | {"PYTHONPATH": os.path.abspath(f"{days}")})[:2] == expected
    assert ran() == ["a", "big"]


@pytest.mark.parametrize(
    "words",
    ["--resume --dry-run -- rm {}", "--cwd --dry-run rm {}", "--resume --keep-output rm {}", "--resume --dryrun rm {}",
     "--resume -- rm {}", "--resume rm {}", "--resume rm ./{}"],
)  # fmt: skip
def test_an_option_without_its_value_runs_nothing(words):
    Path("data.txt").touch()
    code, _, errors = run(*LOCAL, *words.split(), ":::", "data.txt")
    assert (code, os.listdir()) == (2, ["data.txt"])
    assert f"{words.split()[0]} needs a".encode() in errors


@pytest.mark.long_except("test --")
@pytest.mark.parametrize(
    "words", ["--resume test -- {}", "--resume=test {}", "--resume test env {}", "--resume old {}"]
)
def test_a_directory_may_have_the_name_of_a_program(words):
    assert run(*LOCAL, *words.split(), ":::", "echo")[:2] == (0, b"\n")


@pytest.mark.long
def test_commands_run_again_after_a_change_of_their_files():
    script = Path("count.sh")
    script.write_text('#!/bin/sh\nwc -l <"$1"\necho "$1" >>started.log\n')
    script.chmod(0o755)
    Path("jan.txt").write_text("1\n")
    Path("feb.txt").write_text("1\n2\n")
    words = [*RESUME, "./count.sh", ":::", "jan.txt", "feb.txt"]
    assert run(*words) == (0, b"1\n2\n", b"")

    Path("feb.txt").write_text("1\n2\n3\n")
    assert b"feb.txt changed after this run" in run(*PENSTOCK, "study", "results", "state")[2]
    summary = b"warning: skipped 1 of 2 commands that succeeded earlier; 1 to run again (changed: feb.txt)\n"
    assert run(*words) == (0, b"1\n3\n", summary)
    assert sorted(Path("started.log").read_text().split()) == ["feb.txt", "feb.txt", "jan.txt"]

    script.write_text(script.read_text().replace("-l", "-c"))
    _, stdout, stderr = run(*words)
    assert stdout == b"2\n6\n"
    assert b"2 to run again (changed: count.sh)" in stderr


@pytest.mark.long
def test_a_record_is_compared_but_not_shown_whatever_the_size_of_the_output():
    Path("short").write_text("1")
    Path("long").write_text("1" * 100_000)
    command = [*RESUME, "--json", "cat", ":::", "short", "long"]
    results = [json.loads(line)["result"] for line in run(*command)[1].splitlines()]
    assert [[*result] for result in results] == [["exit_code", "stdout", "stderr", "seconds"]] * 2

    Path("short").write_text("22")
    Path("long").write_text("33")
    _, table, warning = run(*PENSTOCK, "study", "results", "state", "--json")
    assert b"penstock.inputs" not in table
    assert b"long, short changed" in warning
    assert [json.loads(line)["result"]["stdout"] for line in run(*command)[1].splitlines()] == ["22", "33"]


@pytest.mark.long
def test_a_command_that_has_changed_its_file_is_not_repeated():
    Path("a.txt").write_text("x\n")
    Path("b.txt").write_text("y")
    for _ in range(2):
        assert run(*RESUME, "sh", "-c", "sed -i.old 's/$/!/' a.txt && gzip b.txt")[0] == 0
    assert Path("a.txt").read_text() == "x!\n"


@pytest.mark.long
def test_the_option_files_adds_inputs():
    Path("data").mkdir()
    Path("data/a.csv").write_text("1")
    Path("runs").touch()
    command = ["sh", "-c", 'cat "$(echo dat)a"/*; echo >>"$(echo run)s"']
    words = [*RESUME, "--files", "data/*.csv", "--files", "runs", *command]
    assert run(*RESUME, *command)[1] == b"1"
    assert b"changed: data/a.csv" in run(*words)[2]
    assert run(*words)[2] == b"warning: skipped 1 of 1 commands that succeeded earlier\n"

    for name, text, stdout in ("a.csv", "2", b"2"), ("b.csv", "3", b"23"):
        Path("data", name).write_text(text)
        _, printed, summary = run(*words)
        assert (printed, f"changed: data/{name}" in summary.decode()) == (stdout, True)
    Path("data/a.csv").unlink()
    assert run(*words)[1] == b"3"
    assert b"skipped 1 of 1" in run(*RESUME, *command)[2]


def test_a_pattern_without_files_is_refused():
    code, _, stderr = run(*RESUME, "--files", "*.csv", "true")
    assert (code != 0, b"--files has '*.csv', which matches no file" in stderr, os.listdir()) == (True, True, [])


@pytest.mark.long
def test_a_table_in_another_allocation_repeats_only_the_changed_row():
    Path("rows.csv").write_text("name\njan\nfeb\n")
    script = 'mkdir -p "job$SLURM_JOB_ID"; cat "$NAME.txt" | tee "job$SLURM_JOB_ID/$NAME"'
    words = [*RESUME, "--from", "rows.csv", "--env", "NAME={name}", "sh", "-c", script]
    Path("jan.txt").write_text("1")
    for job in "2", "3":
        Path("feb.txt").write_text(job)
        assert run(*words, env=os.environ | {"SLURM_JOB_ID": job})[:2] == (0, f"1{job}".encode())
        assert sorted(os.listdir(f"job{job}")) == (["feb", "jan"] if job == "2" else ["feb"])
        shutil.rmtree(f"job{job}")


@pytest.mark.long
def test_the_commands_of_an_earlier_release_are_not_repeated(tmp_path):
    old_program = unpack_release(tmp_path / "release", "0.10.0").program
    assert run(*old_program, *RESUME[len(PENSTOCK) :], *WORK, ":::", "a", "bad")[0] == 3
    ran()
    _, stdout, stderr = run(*RESUME, *WORK, ":::", "a", "b")
    assert (stdout, ran()) == (b"a\nb\n", ["b"])
    assert b"the files of 1 of them are not compared, because an earlier release" in stderr


INSERT = """
import sqlite3, sys
with sqlite3.connect("rows.db") as database:
    database.execute("create table if not exists items(name)")
    database.execute("insert into items values (?)", sys.argv[1:])
sys.exit(sys.argv[1] == "bad")
"""


def insert(*names, options=()):
    """Resume commands that each add a row to one database. Return the exit code, the rows and the error output."""
    Path("insert.py").write_text(INSERT)
    code, _, stderr = run(*RESUME, *options, "-j", "1", sys.executable, "-S", "insert.py", ":::", *names)
    return code, " ".join(name for (name,) in query("select name from items")), stderr.decode()


def query(statement):
    with closing(sqlite3.connect("rows.db", autocommit=True)) as database:
        return database.execute(statement).fetchall()


@pytest.mark.long
def test_commands_that_share_a_database_run_again_only_if_it_has_lost_their_rows():
    assert insert("a", "b", "c")[:2] == (0, "a b c")
    assert insert("a", "b")[:2] == (0, "a b c")
    assert insert("d")[:2] == (0, "a b c d")
    assert insert("a", "b", "c")[:2] == (0, "a b c d")
    Path("rows.db").unlink()
    assert insert("a", "e")[:2] == (0, "a e")
    assert insert("a", "b", "c")[:2] == (0, "a e b c")


@pytest.mark.long
def test_a_database_that_the_user_has_changed_needs_a_decision():
    insert("a", "b", "bad")
    assert insert("a", "b", "bad")[1] == "a b bad bad"  # The change of a failed command is not the user's.
    query("create index names on items(name)")
    assert insert("c", "d")[:2] == (0, "a b bad bad c d")

    code, rows, stderr = insert("a", "b", "e")
    assert (code != 0, rows) == (True, "a b bad bad c d")
    assert "rows.db changed after earlier commands had updated it" in stderr
    assert "add --keep-changes" in stderr

    assert insert("a", "b", "e", options=["--keep-changes"])[:2] == (0, "a b bad bad c d e")
    assert insert("a", "b", "c")[:2] == (0, "a b bad bad c d e")
