"""No command silently drops a value of a repeated option that names an input."""

import json

import click
import pytest

from penstock.cli.common.options import Command
from penstock.cli.common.repeated_options import settle_repeats
from penstock.cli.main import cli

pytestmark = pytest.mark.slow

# The last value of these options wins silently. A new option must be listed here, be repeatable, or be refused.
SETTINGS = """
address advertise at before cancel-grace cores cpus cwd decimal delay delimiter ends every fair-by first-seed gpus
grace header-line high host-timeout idle if-exists interval jobs jobs-per-process kills launcher layout lease limit
lines log log-level low manager max-bytes max-dead
max-failures max-kept-arguments max-leased max-leased-per-tenant max-message
max-messages max-nodes max-rows max-value memory memory-per-process messages min-nodes missed name nodes number
older-than on-failure ordered-by overflow parent-pid priority ranks rate result-ttl
keep-results retention retention-bytes
retention-messages retry-backoff retry-delay retry-delay-max retry-jitter root-path rounds save seconds seeds size
sort start state-dir tab tenant time time-limit timeout trace-url ttl tz unique user version wait waiting
context data folder from queue since table until
"""


def commands(group):
    for command in group.commands.values():
        yield from commands(command) if isinstance(command, click.Group) else [command]


def test_every_option_keeps_all_values_or_is_refused_or_is_a_setting():
    silent, joined, refusals = set(), set(), {}
    for command in commands(cli):
        assert isinstance(command, Command), command
        for option in command.params:
            if not isinstance(option, click.Option) or option.is_flag or option.multiple:
                continue
            ctx, name = click.Context(command), max(option.opts, key=len)
            settle_repeats(ctx, [name, "1", name, "1"])
            assert ctx.params == {}
            try:
                settle_repeats(ctx, [option.opts[0], "1", f"{name}=2"])
            except click.UsageError as error:
                refusals[name] = error.message
                continue
            assert [*ctx.params.values()] in ([], ["1,2"], [[1, 2]])
            (joined if ctx.params else silent).add(name[2:])
    assert silent == {*SETTINGS.split()}
    assert refusals["--once"].startswith("--once takes one value, but got 2. Run the command with `--once 1` alone")
    assert joined == {"array", "cases", "hosts", "nodes", "status", "tasks"}


def test_a_second_input_is_refused_and_a_second_setting_wins(here, name, tmp_path):
    here.ok("queue", "create", name)
    for each in "ab":
        (tmp_path / each).write_text(each)
    done = here("push", name, f"--file={tmp_path}/a", f"--file={tmp_path}/b")
    assert (done.returncode, f"again with `--file {tmp_path}/b`" in done.stderr) == (2, True)
    here.ok("push", name, f"--file={tmp_path}/a")
    done = here("pull", name, "--wait=1s", "--wait=30s")
    assert (done.stdout.strip(), done.stderr) == ("a", "")


def test_all_tables_and_ranges_become_jobs(here, name, tmp_path):
    for file, text in ("a", "x,y\n1,2\n"), ("b", "y,x\n4,3\n"), ("lacking", "x,z\n5,6\n"):
        (tmp_path / f"{file}.csv").write_text(text)
    a, b, lacking = (f"--from={tmp_path}/{file}.csv" for file in ("a", "b", "lacking"))

    lines = here.ok("job", "submit", name, "--dry-run", a, b).splitlines()
    assert [json.loads(line)["arguments"] for line in lines] == [{"x": 1, "y": 2}, {"x": 3, "y": 4}]
    assert here.ok("job", "run", "--dry-run", a, b, "--", "echo", "{x}", "{y}").splitlines() == ["echo 1 2", "echo 3 4"]
    ranges = here.ok("job", "run", "--dry-run", "--array=1-2", "--array=7", "--", "echo", "{index}")
    assert [line.split()[-1] for line in ranges.splitlines()] == ["1", "2", "7"]

    refused = here("job", "run", "--dry-run", a, lacking, "--", "echo", "{x}", "{y}")
    assert (refused.returncode, "lacking.csv: " in refused.stderr) == (2, True)


def test_the_options_of_a_job_s_own_command_are_left_alone(here, name):
    here.ok("queue", "create", name)
    done = here("job", "run", f"--queue={name}", "--", "echo", "--queue=a", "--queue=b")
    assert done.returncode == 0
    assert "one value" not in done.stderr


def test_a_second_queue_does_not_become_the_message(here, name):
    here.ok("queue", "create", name)
    done = here("push", "--queue", name, "--queue", "z")
    assert done.returncode == 2
    assert "takes one value" in done.stderr


@pytest.mark.parametrize("is_file", [False, True])
def test_an_allocator_passes_all_modules_to_its_pools(here, name, tmp_path, is_file):
    (tmp_path / "a.toml").write_text('tasks = ["mail", "images"]')
    words = [f"--from={tmp_path}/a.toml"] if is_file else ["--tasks=mail", "--tasks=images"]
    table = f"--table=allocators.{name}"
    here.ok("alloc", "add", name, f"--queue={name}", "--time=1h", "--manager=slurm", table, *words)
    assert "--tasks mail,images " in here.ok("alloc", "script", name, table)
