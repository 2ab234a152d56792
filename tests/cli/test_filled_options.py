"""`job run` fills in the placeholders of --env and --cwd, and leaves everything else as it was typed."""

import json
import os
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from penstock.cli.common.options import Options
from penstock.cli.jobs.run import run
from penstock.common.errors import InvalidArgument

ARRAY, TABLE = ["--array", "7"], ["--from", "-"]


def dry_run(*words, table="index,my dir\n7,a b\n", as_json=False):
    options = Options(json=as_json)
    return CliRunner().invoke(run, ["--dry-run", *words], table, obj=options, catch_exceptions=False)


@pytest.mark.parametrize("jobs", [ARRAY, TABLE])
@pytest.mark.parametrize(
    ("typed", "filled"),
    [
        ("{index}", "7"),
        ("{index:03d}", "007"),
        ('{"a":{"b":{index}}}', '{"a":{"b":7}}'),
        ("${index}{{index}}{index}", "${index}{{index}}7"),
    ],
)
def test_a_placeholder_in_a_variable_is_filled_in(jobs, typed, filled):
    done = dry_run(*jobs, "--env", f"SEED={typed}", "./simulate", as_json=True)
    assert (json.loads(done.stdout), done.stderr) == ({"command": ["./simulate"], "env": {"SEED": filled}}, "")


@pytest.mark.parametrize("jobs", [[*ARRAY, "s", "{index}"], [*TABLE, "s", "{index}"], ["s", "{}", ":::", "7"]])
@pytest.mark.parametrize("variable", ["OWN", "A=${index}", "A={{index}}", 'A={"a": {}}', "A={time} {text}", "A=x{2}"])
def test_other_braces_stay_without_a_warning(jobs, variable, monkeypatch):
    monkeypatch.setenv("OWN", "{index} {}")
    done = dry_run("--env", variable, *jobs)
    assert (done.stdout, done.stderr) == ("s 7\n", "1 job would be submitted\n")


@pytest.mark.parametrize("jobs", [ARRAY, TABLE])
@pytest.mark.parametrize("text", ["{index: .id}", "${index:-0}", "{{index:03d}}", "{level:8}:{text!r}", "[0-9]{1,3}"])
def test_the_syntax_of_another_program_is_not_taken_for_a_format(jobs, text):
    done = dry_run("--env", f"A={text}", *jobs, "s", "{index}", text)
    assert done.stderr == "1 job would be submitted\n"


def test_a_template_that_collides_with_a_column_can_be_exported(monkeypatch):
    table = '{"a": 1, "name": "x"}\n{"a": 2}\n'
    with pytest.raises(InvalidArgument) as refusal:
        dry_run("--env", "FMT={name}: {msg}", *TABLE, "s", "{a}", table=table)
    assert "export the variable and use --env NAME" in refusal.value.hint

    monkeypatch.setenv("FMT", "{name}: {msg}")
    assert dry_run("--env", "FMT", *TABLE, "s", "{a}", table=table).stdout == "s 1\ns 2\n"


def test_a_dry_run_shows_what_was_filled_in():
    done = dry_run(*TABLE, "--cwd", "runs/{my dir}", "--env", "A={my dir}", "--env", "SECRET=1", "./simulate")
    assert done.stdout == "cd 'runs/a b' && A='a b' ./simulate\n"


@pytest.mark.parametrize(
    ("words", "placeholder"),
    [
        (["--env", "A={}", "s", "{}", ":::", "a", "b"], "{} in --env A"),
        (["--cwd", "out/{/.}", "s", "{}", ":::", "a", "b"], "{/.} in --cwd"),
        (["--env", "A={index}", "s", "{}", ":::", "a", "b"], "{index} in --env A"),
        (["--env", "A={#}", *ARRAY, "s"], "{#} in --env A"),
        (["--env", "A=x{Index}", *TABLE, "s", "{index}"], "{Index} in --env A"),
        (["--env", "A={seed}", *TABLE, "s", "{index}"], "{seed} in --env A"),
        (["--env", "A=run_{index:>3}.csv", *ARRAY, "s"], "{index:>3} in --env A"),
        (["--env", "A=-n {my dir!r}", *TABLE, "s", "{index}"], "{my dir!r} in --env A"),
        (["--env", "A=-n {index:03d}", "s", "{}", ":::", "a"], "{index:03d} in --env A"),
        (["--env", "A=run_{sample}.txt", *TABLE, "s", "{index}"], "{sample} in --env A"),
        (["--env", "A=run_{}.txt", *ARRAY, "s"], "{} in --env A"),
        (["--cwd", "run_{i}", *ARRAY, "s"], "{i} in --cwd"),
        (["--cwd", "{}", *ARRAY, "s"], "{} in --cwd"),
        (["--cwd", "my run {i}", "s", "{}", ":::", "a"], "{i} in --cwd"),
        ([*ARRAY, "s", "run_{index:>3}"], "{index:>3}"),
        ([*TABLE, "s", "{index}", "{my dir:s}"], "{my dir:s}"),
    ],
)
def test_a_placeholder_that_would_stay_is_refused_unless_it_is_literal(words, placeholder):
    with pytest.raises(InvalidArgument) as refusal:
        dry_run(*words)
    assert refusal.value.message == f"{placeholder} would be passed as it is"

    escape = shlex.split(refusal.value.hint.rpartition(", add ")[2])
    assert dry_run(*escape, *words).stderr.endswith("would be submitted\n")


@pytest.mark.parametrize(
    ("option", "table", "error"),
    [
        ("--env=A={b}", '{"a": 1, "b": 2}\n{"a": 1}\n', "line 2: only some rows have the column 'b'"),
        ("--env=A=-n {b}", '{"a": 1}\n{"a": 1, "b": 2}\n', "line 2: only some rows have the column 'b'"),
        ("--cwd={b}/out", "a,b\n1,x\n2,\n", "line 3: --cwd starts with {b}, which is empty"),
    ],
)
def test_a_row_that_lacks_the_value_is_refused(option, table, error):
    with pytest.raises(InvalidArgument, match=error):
        dry_run(option, *TABLE, "s", "{a}", table=table)


@pytest.mark.long
@pytest.mark.slow
def test_each_command_gets_its_own_values_and_is_resumed_by_them(shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for number in 1, 2:
        Path(f"run{number}").mkdir()
    words = ["job", "run", "--local", "--resume", "state", *TABLE, "--env", "SEED={n}", "--cwd", "run{n}"]
    words += ["--env", "KEPT={{n}}", "sh", "-c", 'echo "$SEED $KEPT $PWD"']

    assert shell.ok(*words, stdin="n\n2\n") == f"2 {{{{n}}}} {os.getcwd()}/run2\n"
    done = shell(*words, stdin="n\n1\n2\n")
    assert done.stdout.splitlines() == [f"{n} {{{{n}}}} {os.getcwd()}/run{n}" for n in (1, 2)]
    assert "skipped 1 of 2" in done.stderr
