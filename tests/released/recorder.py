"""Runs commands and requests, and notes what is in their answers."""

import importlib
import io
import json
import re
import shlex
import signal
import sys
from collections.abc import Iterable, Iterator
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from .promises import Promise
from .raw_requests import Requests

# Keys whose values programs compare with words. (`reason` and `text` are for people.)
WORDS = ("status", "state", "kind", "code", "what", "phase", "role", "overflow", "retry_backoff", "missed", "outcome")
# These values are not words: the version of a pool's code, and a summary such as "1 dead, 5 done".
NO_WORD = re.compile(r"[0-9a-f]{10}|\d+ .*")
RANKINGS = {"slowest", "largest"}  # lists of jobs whose members, and hence whose words, depend on measurements
NAMED = {"headers", "env", "grants"}  # maps whose keys the user has chosen
UNKNOWN = ("No such command", "No such option", "unknown op", "unknown argument")


class Recorder:
    """`promises`: what was found so far."""

    def __init__(self) -> None:
        self.promises: list[Promise] = []
        self._run = importlib.import_module("penstock.cli.main").run
        self._commands = importlib.import_module("penstock.cli.main").cli.commands

    def knows(self, command: str) -> bool:
        return command in self._commands

    def run(self, line: str, stdin: str = "") -> tuple[int, list[Any], str]:
        """The exit code of `penstock LINE --json`, the objects that it prints, and what it says on stderr."""
        out, err = io.TextIOWrapper(io.BytesIO()), io.StringIO()
        handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
        before, sys.stdin = sys.stdin, io.TextIOWrapper(io.BytesIO(stdin.encode()))
        try:
            with redirect_stdout(out), redirect_stderr(err):
                code = self._run([*shlex.split(line), "--json"])
        finally:
            sys.stdin = before
            for number, handler in handlers.items():
                signal.signal(number, handler)
        out.flush()
        text = out.buffer.getvalue().decode()  # type: ignore[attr-defined]  # it is a BytesIO
        answers = [json.loads(each) for each in text.splitlines() if each[:1] in ("{", "[")]
        return code, answers, err.getvalue()

    def command(self, line: str, stdin: str = "") -> list[Any]:
        """Run `penstock LINE --json`, note its exit code and the keys of the objects that it prints, and return them.
        Nothing is noted if this release does not know the command or one of its options."""
        code, answers, errors = self.run(line, stdin)
        if code == 2 and any(part in errors for part in UNKNOWN):
            return []
        self.promises.append(Promise(f"run {line}", f"exit {code}"))
        name = self._name(shlex.split(line))
        if name == "metrics":
            self.promises += _metrics(line, answers)
        elif name == "events":
            self.promises += (promise for event in answers for promise in _event("json events", event))
        else:
            self.promises += (promise for answer in answers for promise in keys(f"json {name} ", answer))
        return answers

    def _name(self, words: list[str]) -> str:
        """The command without its arguments."""
        command = self._commands[words[0]]
        known = getattr(command, "commands", {})
        return " ".join(words[: 2 if len(words) > 1 and words[1] in known else 1])

    def request(
        self, requests: Requests, op: str, bodies: list[Any] | None = None, counted: bool = True, **args: Any
    ) -> dict[str, Any]:
        """Send a request. Returns the body of the reply; {} if it was refused."""
        status, body = requests.ask(op, args, bodies, counted)
        if status != "ok":
            if not any(part in body["message"] for part in UNKNOWN):
                self.promises.append(Promise(f"reply {op} {status}"))
            return {}
        if op == "watch":
            self.promises += (promise for event in body["events"] for promise in _event("event", event))
            body = {**body, "events": []}
        self.promises += keys(f"reply {op} ", body)
        return body


def keys(name: str, value: Any, key: str = "") -> Iterator[Promise]:
    """A line for each key in an answer, with the JSON type of its value."""
    if isinstance(value, dict):
        if key not in NAMED:
            for inner, each in value.items():
                traits = [] if each is None else [_type(each)]
                if inner in WORDS and isinstance(each, str) and key not in RANKINGS and not NO_WORD.fullmatch(each):
                    traits = [f'"{each}"']
                yield Promise(f"{name}.{inner}", *traits)
                yield from keys(f"{name}.{inner}", each, inner)
    elif isinstance(value, (list, tuple)):
        for each in value:
            yield from keys(f"{name}[]", each, key)


def _type(value: Any) -> str:
    kinds = {bool: "true or false", int: "number", float: "number", dict: "map", list: "list", bytes: "bin"}
    return kinds.get(type(value), "text")


def _event(name: str, event: dict[str, Any]) -> Iterator[Promise]:
    yield from keys(f"{name} {event['type']} ", {key: value for key, value in event.items() if key != "type"})


def _metrics(line: str, samples: Iterable[dict[str, Any]]) -> Iterator[Promise]:
    """Each with its labels. A label that has a few words as values has them, too."""
    for sample in samples:
        labels = sample["labels"]
        traits = [f"{name}=" + (value if name in ("state", "outcome") else "...") for name, value in labels.items()]
        yield Promise(f"{line} {sample['name']}", *traits)
