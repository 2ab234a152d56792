"""`job run` fills in a placeholder or refuses it, and honours an option or refuses it."""

import os
import shlex

import click
import pytest
from click.testing import CliRunner

from penstock.cli import main
from penstock.cli.common.options import Options
from penstock.cli.jobs.placeholders import refuse_without_list
from penstock.cli.jobs.run import run
from penstock.client.jobs.commands import is_same_program
from penstock.common.errors import InvalidArgument

TABLE = "seed,learning_rate,f\n7,0.5,a.c\n"


def dry_run(line):
    done = CliRunner().invoke(run, ["--dry-run", *shlex.split(line)], TABLE, obj=Options(), catch_exceptions=False)
    assert (done.exit_code, "warning" in done.stderr) == (0, False), done.stderr
    return [" ".join(shlex.split(command)) for command in done.stdout.splitlines()]


@pytest.mark.parametrize(
    ("line", "commands"),
    [
        ("echo ::: a b", ["echo a", "echo b"]),
        ("--local echo ::: a b", ["echo a", "echo b"]),
        ("cp {1} x{1} ::: d/f.c", ["cp d/f.c xd/f.c"]),
        ("cp {} {1.} ::: d/f.c", ["cp d/f.c d/f"]),
        ("--array 9-10 s {index:03d} {index:02} {index:.1f}", ["s 009 09 9.0", "s 010 10 10.0"]),
        ("--from - s {seed:03d} {learning_rate:.2f}", ["s 007 0.50"]),
        ("--from - --env A={seed:03d} --cwd r{seed:02d} s", ["cd r07 && A=007 s"]),
        ("--array 9007199254740993 s {index:.0f}", ["s 9007199254740993"]),
        ("--array 7 -- sh -c x{index:02d}", ["sh -c x07"]),
        ("grep [0-9]{1} {} ::: f", ["grep [0-9]{1} f"]),
        ("--from - jq {seed:.seed} {f}", ["jq {seed:.seed} a.c"]),
        ("--literal {} find {1} -exec rm {} + ::: a{}", ["find a{} -exec rm {} +"]),
        ("--literal {index} --array 1 --env A={index}{index:02} s {index}", ["A={index}01 s {index}"]),
        ("--literal ::: ./fan-out gzip ::: a b", ["./fan-out gzip ::: a b"]),
    ],
)
def test_a_placeholder_is_filled_in_unless_it_is_literal(line, commands):
    assert dry_run(line) == commands


@pytest.mark.parametrize(
    ("options", "command"),
    [
        ("", "curl -d {}"),
        ("--local", "find . -exec rm {} +"),
        ("--local", "xargs -I{} rm {}"),
        ("--local", "python -c d={}"),
        ("--array 1", "parallel gzip {.} ::: a"),
        ("--array 1", "/usr/bin/find . -exec wc {} +"),
        ("--array 1", "docker ps --format {{.}}"),
    ],
)
def test_the_braces_of_another_program_need_no_escape(options, command):
    assert dry_run(f"{options} -- {command}") == [command]


@pytest.mark.parametrize(
    ("line", "advice", "command"),
    [
        ("grep a{1} {} ::: f", "{} stands for the item", "grep a{1} f"),
        ("cp {} {2} ::: f", "{} stands for the item", "cp f {2}"),
        ("s {%} {} ::: f", "--gpus 1", "s {%} f"),
        ("--env CONFIG={} s {} -v ::: f", "env NAME={} COMMAND", "s f -v"),
        ("--local gzip {}", "--each-line -", "gzip {}"),
        ("--local find {} -name x", "--each-line -", "find {} -name x"),
        ("--array 1 s {#}", "{index} stands for", "s {#}"),
        ("--array 1 s ::: a", "without --array", "s ::: a"),
        ("--from - s {f} {#}", "only the names of columns", "s a.c {#}"),
        ("--from - cp {f} {f.}", "used whole", "cp a.c {f.}"),
        ("--from - s {f} {learning-rate}", "write {learning_rate}", "s a.c {learning-rate}"),
    ],
)
def test_a_refusal_names_an_escape_that_works(line, advice, command):
    with pytest.raises(InvalidArgument, match="would be passed as it is") as refusal:
        dry_run(line)
    assert advice in refusal.value.hint
    assert dry_run(f"{refusal.value.hint.rpartition(', add ')[2]} {line}") == [command]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("rm {#}.tmp ::: a", "does not use the items"),
        ("--from - s {learning_rate:03d}", "line 2: {learning_rate:03d} needs a whole number"),
        ("--from - sh -c x{seed:03d}", "as code"),
        ("--array 1 -- python3 -c print(f{index:02d})", "could belong to the script of python3"),
        ("--literal {x} s", "is not in the command"),
        ("--local --once x s", "--resume DIRECTORY"),
        ("--local --resume state --once x s", "--once is given with --local"),
        ("--local --notify team s", "--notify needs a broker"),
        ("--local --after commands/0 s", "--after needs a broker"),
        ("--local --endpoint ipc:///nowhere s", "--endpoint is given with --local"),
        ("--local --user ana s", "--user is given with --local"),
        ("--if-exists join s", "without --id"),
        ("-0 s {} ::: a", "-0 is given"),
        ("-0 --array 1 s", "-0 is given"),
    ],
)
def test_what_cannot_be_honoured_is_refused(line, cause):
    with pytest.raises(InvalidArgument) as refusal:
        dry_run(line)
    assert cause in f"{refusal.value.message} {refusal.value.hint}"


def test_a_pipe_suggests_a_list_only_to_a_shell_that_has_no_use_for_the_braces():
    refuse_without_list(["python3", "-c", "d = {}"], is_piped=True)
    refuse_without_list(["sh", "-c", "find . -exec wc {} +"], is_piped=True)
    with pytest.raises(InvalidArgument, match="would be passed as it is"):
        refuse_without_list(["sh", "-c", "gzip {}"], is_piped=True)


def walk_commands(command, context):
    yield command, context
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            yield from walk_commands(subcommand, click.Context(subcommand, context, name))


@pytest.mark.slow
def test_no_option_of_any_command_takes_the_separator():
    count = 0
    for command, context in walk_commands(main.cli, click.Context(main.cli)):
        options = [param for param in command.params if isinstance(param, click.Option) and not param.is_flag]
        for name in (name for option in options for name in option.opts):
            with pytest.raises((click.UsageError, InvalidArgument), match=f"{name} needs a value"):
                command.make_context("penstock", [name, "--", "x"], context.parent)
            count += 1
    assert count > 300


@pytest.mark.parametrize("line", ["job run --local -0j -- true", "job list --queue -- x"])
def test_neither_does_a_group_of_letters_or_an_argument_written_as_an_option(line, capsys):
    assert main.run(line.split()) == 2
    assert "needs a value" in capsys.readouterr().err


def test_a_link_is_the_same_program_unless_it_is_the_python_of_an_environment(tmp_path):
    for directory in "system", "links", "venv/bin":
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "venv/pyvenv.cfg").touch()
    (tmp_path / "system/python").touch()
    for directory, is_same in ("links", True), ("venv/bin", False):
        (tmp_path / directory / "python").symlink_to(tmp_path / "system/python")
        assert is_same_program(f"{tmp_path}/system/python", f"{tmp_path}/{directory}/python") == is_same


@pytest.mark.slow
def test_a_program_that_the_pool_would_not_find_first_is_not_submitted(desk):
    for owner in "pool", "shell":
        desk.write(f"{owner}/solver", f"#!/bin/sh\necho {owner}").chmod(0o755)
    path = f"{desk.directory}/shell{os.pathsep}{desk.environment['PATH']}"
    desk.environment["PATH"] = f"{desk.directory}/pool{os.pathsep}{desk.environment['PATH']}"
    words = ["job", "run", f"--queue={desk.queue}"]

    # A pool that starts later can only note the difference.
    desk.client.create_queue(desk.queue)
    early = desk.client.job(desk.penstock(*words, "solver", PATH=path).stdout.strip())
    desk.pool("--allow-commands")
    assert early.wait(60) == "done"
    assert "add --env PATH" in early.describe().lines[0]

    assert "add --env PATH" in desk.penstock(*words, "solver", PATH=path, code=2).stderr
    assert desk.client.describe(desk.queue).next == 1
    assert desk.penstock(*words, "--wait", "--env=PATH", "solver", PATH=path).stdout == "shell\n"
