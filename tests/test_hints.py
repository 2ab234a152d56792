"""A hint fits where the user is: it names commands on the command line, and parts of the request over HTTP."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import pytest

import penstock
from penstock.cli.common.exit_codes import print_error
from penstock.cli.main import cli
from penstock.protocol.hint_wording import WORDINGS
from penstock.web.errors import Problem

ROOT = Path(penstock.__file__).parent
SHARED = ("broker", "client", "common", "peers", "protocol")
# A call, a keyword argument or a method. In HTTP, "?id=7" is a parameter.
PYTHON = re.compile(r"(?<![\w-])[A-Za-z_][\w.]*\((?!s\))|(?<![\w?&-])[a-z_]+=|\b[A-Z][a-z]\w+\.[a-z_]{3,}")

# The strings of these modules are about the user's Python code and values, or are not errors.
EXEMPT_MODULES = (
    "client/client.py", "client/code/", "client/factory.py", "client/process_client.py", "client/reuse/",
    "client/values/", "client/jobs/comparing.py", "client/jobs/context.py", "client/jobs/functions.py",
    "client/jobs/inputs.py", "client/jobs/result_cells.py", "client/jobs/reuse_options.py", "client/jobs/spec.py",
    "client/jobs/support.py", "client/messages/handlers.py", "client/connection/ssh_command.py",
    "protocol/arrays.py", "protocol/base_classes.py", "protocol/named_classes.py", "protocol/time_zones.py",
    "protocol/option_hints.py", "protocol/hint_wording.py", "cli/bench/", "cli/metrics/",
)  # fmt: skip
# These are about Python code of the user, answer a call that only Python makes, or are not errors.
EXEMPT_PHRASES = (
    "write @task(name=", "call message.complete()", "penstock.results() in Python", "save its data frame with",
    'study directory of Executor.local("DIR")', "submit() needs the job's arguments", "give bytes, for example",
    "RowChange(", "a client is not created from an address", "share the ranks by weight",
    "a task reads its time from",
)  # fmt: skip


def list_strings(node: ast.AST) -> Iterator[str]:
    """Yield the strings of some code, without docstrings, and with X for each field of an f-string."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "X" for part in parts)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from list_strings(child)


@cache
def list_sentences(directory: str) -> list[str]:
    """Return the strings in a directory that can be part of an error and look like Python."""
    paths = [
        path
        for path in (ROOT / directory).rglob("*.py")
        if not path.relative_to(ROOT).as_posix().startswith(EXEMPT_MODULES)
    ]
    return [
        text
        for path in paths
        for text in list_strings(ast.parse(path.read_bytes()))
        if text.count(" ") >= 2
        and PYTHON.search(text)
        and not re.search(r"%[sd]|\\d|<[a-z!]", text)  # Log formats, regular expressions and HTML.
        and not any(phrase in text for phrase in EXEMPT_PHRASES)
    ]


@pytest.mark.slow
def test_no_error_speaks_python_on_the_command_line_or_over_http(capsys: pytest.CaptureFixture[str]) -> None:
    shared = [text for directory in SHARED for text in list_sentences(directory)]
    for text in (*shared, *list_sentences("cli")):
        print_error(penstock.InvalidArgument(text, text), as_json=False)
    lines = [re.sub(r"^(error|hint): ", "", line) for line in capsys.readouterr().err.splitlines()]
    assert [line for line in lines if PYTHON.search(line)] == []

    problems = [Problem.of(penstock.InvalidArgument(text, text)) for text in (*shared, *list_sentences("web"))]
    texts = [text for problem in problems for text in (problem.title, problem.detail)]
    assert [text for text in texts if PYTHON.search(text) or " --" in text] == []

    unused = [wording.python for wording in WORDINGS if not any(re.search(wording.python, text) for text in shared)]
    assert unused == []


def list_commands(command: click.Command, path: str) -> Iterator[tuple[str, click.Command]]:
    yield path, command
    for name in getattr(command, "commands", ()):
        yield from list_commands(command.commands[name], f"{path} {name}")  # type: ignore[attr-defined]


@pytest.mark.slow
def test_the_rewordings_name_commands_and_options_that_exist() -> None:
    commands = dict(list_commands(cli, "penstock"))
    options = {name for command in commands.values() for param in command.params for name in param.opts}
    for wording in WORDINGS:
        assert set(re.findall(r"`(penstock(?: [a-z]+)+)", wording.command_line)) <= commands.keys()
        assert set(re.findall(r"--[a-z-]+", wording.command_line)) <= options


def test_the_error_of_a_task_is_not_reworded() -> None:
    assert Problem.of(penstock.JobFailed("pass once= instead")).title == "pass once= instead"
