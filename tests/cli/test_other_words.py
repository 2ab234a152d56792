"""What people type first who know other tools: it works, or the answer is what to type."""

import shlex
from typing import Any

import click
import pytest

from penstock.cli.common.other_words import TOP_LEVEL_ALIASES, NoSuchCommand, resolve_aliases
from penstock.cli.common.placed_arguments import move_options_to_positions
from penstock.cli.main import cli, run
from penstock.protocol.option_hints import COMMAND_LINE_GUESSES
from penstock.protocol.version import VERSION

ROOT = click.Context(cli, info_name="penstock")


def read(line: str) -> str:
    """A line as the commands see it."""
    group: click.Command = cli
    context, words, path = ROOT, line.split(), []
    while isinstance(group, click.Group) and words and not words[0].startswith("-"):
        path.append((words := resolve_aliases(group, context, words))[0])
        if words[0].startswith("-"):
            return " ".join([*path[:-1], *words])
        group = group.commands[words.pop(0)]
        context = click.Context(group, info_name=path[-1], parent=context, **group.context_settings)
    return " ".join([*path, *move_options_to_positions(group, context, words)])


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("submit work {}", "job submit work {}"),
        ("enqueue work {}", "job submit work {}"),
        ("publish mails hello", "push mails hello"),
        ("consume mails", "pull mails"),
        ("run -- ls -l", "job run -- ls -l"),
        ("squeue", "job list"),
        ("logs work/1", "job log work/1"),
        ("purge mails", "queue purge mails"),
        ("jobs", "job list"),
        ("jobs work --limit 5", "job list work --limit 5"),
        ("jobs --help", "job --help"),
        ("queues", "queue list"),
        ("queues create mails", "queue create mails"),
        ("list queues", "queue list"),
        ("get jobs", "job list"),
        ("get queue mails", "queue show mails"),
        ("create queue mails", "queue create mails"),
        ("delete topic prices", "topic delete prices"),
        ("drop schedule report", "schedule delete report"),
        ("purge queue mails", "queue purge mails"),
        ("list_queues", "queue list"),
        ("add_user ana", "user add ana"),
        ("PUBLISH prices 5", "push prices 5"),
        ("Push prices 5", "push prices 5"),
        ("queue-create mails", "queue create mails"),
        ("tasks", "job list"),
        ("list workers", "pool list"),
        ("stream ls", "topic list"),
        ("kv put stock pizza 9", "table put stock pizza 9"),
        ("submit jobs {}", "job submit jobs {}"),
        ("submit job {}", "job submit job {}"),
        ("submit job work {}", "job submit work {}"),
        ("cancel job work/1", "job cancel work/1"),
        ("retry tasks --all", "job retry tasks --all"),
        ("run job", "job run job"),
        ("purge queue", "queue purge queue"),
        ("queue ls", "queue list"),
        ("queue del mails", "queue delete mails"),
        ("queue add mails", "queue create mails"),
        ("cluster rm 3", "cluster remove 3"),
        ("cluster info", "cluster status"),
        ("job ls work", "job list work"),
        ("job logs work/1", "job log work/1"),
        ("job status work/1", "job show work/1"),
        ("job kill work/1", "job cancel work/1"),
        ("pool kill squares", "pool stop squares"),
        ("table set menu pizza 9", "table put menu pizza 9"),
        ("help", "--help"),
        ("help job submit", "job submit --help"),
        ("help submit", "job submit --help"),
        ("job help submit", "job submit --help"),
        ("version", "--version"),
        ("job list --queue work --limit 5", "job list work --limit 5"),
        ("job submit --queue=work {}", "job submit work {}"),
        ("job submit work --args {}", "job submit work {}"),
        ("push --queue mails hello", "push mails hello"),
        ("push --topic prices 5", "push prices 5"),
        ("queue show --name mails", "queue show mails"),
        ("queue show --queue mails", "queue show mails"),
        ("group show --group archive --topic prices", "group show prices archive"),
        ("group show --group archive prices", "group show prices archive"),
        ("job show --id 17 --queue work", "job show work 17"),
    ],
)
def test_a_word_with_one_meaning_works(line: str, meant: str) -> None:
    assert read(line) == meant


@pytest.mark.parametrize(
    "line",
    [
        "job submit work {} --text --queue",  # what stands behind an option is its value
        "table put menu --value 9",  # a key may be any text
        "push mails hello --id --body",
        "job run -- program --queue work",
    ],
)
def test_what_is_right_stays_as_it_is(line: str) -> None:
    assert read(line) == line


@pytest.mark.parametrize(
    ("line", "commands"),
    [
        ("stop squares", ["pool stop squares", "job cancel squares"]),
        ("worker --tasks squares", ["pool start --tasks squares"]),
        ("worker", ["pool start --tasks MODULE"]),
        ("worker high", ["pool start --tasks MODULE"]),
        ("send work {}", ["push work '{}'", "job submit work '{}'"]),  # a message is no job
        ("rm mails", ["queue delete mails", "topic delete mails", "table delete mails"]),
        ("queue rm mails", ["queue delete mails"]),
        ("table rm menu pizza", ["table delete menu pizza"]),
        ("tables rm menu pizza", ["table delete menu pizza"]),
        *((f"{noun} remove a", [f"{noun} delete a"]) for noun in ("alloc", "context", "role", "schedule", "user")),
        ("remove schedule report", ["schedule delete report"]),
        ("token revoke ci --of ana", ["token delete ci --of ana"]),
        ("revoke token ci", ["token delete ci"]),
        ("ls", ["queue list", "job list"]),
        ("scale", ["pool scale NAME"]),
        ("show mails", ["job show mails"]),
        ("describe mails", ["queue show mails", "topic show mails"]),
        ("node status", ["node list"]),
        ("queu list", ["queue list"]),
        ("queue lsit", ["queue list"]),
        ("queue mak a", ["queue"]),
        ("job rm work/1", ["job cancel work/1", "job forget work/1"]),
        ("job stop work/1", ["job cancel work/1"]),
    ],
)
def test_other_words_are_answered_with_what_to_type(
    line: str, commands: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(line.split()) == 2
    out, errors = capfd.readouterr()
    assert (out, errors[:24]) == ("", "error: No such command '")
    assert all(f"penstock {command}" in errors for command in commands), errors


@pytest.mark.parametrize("options", ["--dead --queue work", "--queue work --dead", "work --dead"])
def test_a_retry_with_the_option_dead_is_answered_with_all(options: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["job", "retry", *options.split()]) == 2
    assert "`penstock job retry QUEUE --all`" in capfd.readouterr().err


def test_each_command_that_an_answer_names_exists() -> None:
    for line in [*TOP_LEVEL_ALIASES, *COMMAND_LINE_GUESSES]:
        group: click.Command = cli
        for word in line.split():
            if isinstance(group, click.Group) and not word.startswith("-"):
                group = group.commands[word]
        assert not isinstance(group, click.Group) or line == "--version"


def test_no_word_stands_for_two_commands_and_none_hides_a_command() -> None:
    words = [word for others in TOP_LEVEL_ALIASES.values() for word in others]
    assert len(words) == len({*words})
    assert not {*words} & {*cli.commands}
    assert not {*words} & {word for others in COMMAND_LINE_GUESSES.values() for word in others}
    with pytest.raises(NoSuchCommand):
        resolve_aliases(cli, ROOT, ["frobnicate"])


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("push 'EUR 1.08' prices", "the queue comes first: `penstock push prices 'EUR 1.08'`"),
        ("""job submit '{"x": 1}' work""", """`penstock job submit work '{"x": 1}'`"""),
        ("job log", "type `penstock job log ID`"),
        ("up squares.py", "name the module with the tasks: `penstock up --tasks MODULE`"),
        ("job submit work {x: 3}", "type `penstock job submit QUEUE [ARGUMENTS]`, with JSON in single quotes,"),
        ("queue delete mails -f", "use --yes instead"),
        ("pool start --concurrency 4", "use --ranks instead"),
        ("status --host a", "use --endpoint instead"),
        ("status -v", "--json prints all"),
        ("job show work", "`penstock job list work` lists those of the queue"),
        ("job show 17", "an id looks like forecast/17"),
    ],
)
def test_a_wrong_argument_is_answered_with_what_to_type(
    line: str, hint: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(shlex.split(line)) == 2
    assert hint in capfd.readouterr().err


@pytest.mark.parametrize("word", ["-v", "-V", "--version"])
def test_the_version_has_the_usual_options(word: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert run([word]) == 0
    assert VERSION in capfd.readouterr().out


@pytest.mark.long_except("'{q}/1'")
@pytest.mark.slow
@pytest.mark.parametrize("words", ["{q}/1,", "'{q}/1'", '"{q}/1",', "{q} 1", "--queue {q} 1", "{q} --id 1", "({q}/1)."])
def test_an_id_is_read_as_it_was_copied(shell: Any, queue: str, words: str) -> None:
    shell.ok("job", "submit", queue, "--array", "1-3")
    assert shell.json("job", "show", *words.format(q=queue).split())[0]["id"] == f"{queue}/1"
    assert [row["id"] for row in shell.json("job", "cancel", f"{queue}/0,{queue}/2")] == [f"{queue}/0", f"{queue}/2"]


@pytest.mark.parametrize(
    ("typed", "hint"),
    [("web --port 1", "use --listen instead"), ("status --port 1", "use --endpoint instead"),
     ("cron", "schedule add"), ("parallel gzip {} ::: a", "job run")],
)  # fmt: skip
def test_a_hint_leads_to_what_was_meant(typed: str, hint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(typed.split()) == 2
    assert hint in capsys.readouterr().err
