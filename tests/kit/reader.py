"""Follows a page of the manual as a reader would: in an empty directory, with a terminal, a shell and a Python.

To see what the examples of a page really print, run:

    PYTHONPATH=tests .venv/bin/python -P -m kit.reader jobs/submitting.md
"""

import doctest
import json
import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import termios
from contextlib import ExitStack, suppress
from pathlib import Path

from penstock.cli.local.ports import ReservedPorts

from .examples import blocks, transcript, write_file
from .waiting import wait_until

LIMIT_S = 200.0  # for one example, on a busy machine
COLUMNS = 100
SHOWN_ENDPOINT, SHOWN_HOST = "tcp://127.0.0.1:7470", "laptop"
BROKER = re.compile(r"penstock (up|serve)\b")
SERVICE = re.compile(r"penstock (up|serve|pool start)\b")
# These parts of the output differ from run to run.
VOLATILE = (
    r"\d{4}-\d\d-\d\d|\d\d:\d\d(:\d\d)?([.,]\d+)?|(?<![\w/])(\d+s)?\d[\d.]* ?(µs|ms|s)\b|"
    rf"(?<={SHOWN_HOST}:)\d+|(?<=pid )\d+|(?<=process )\d+|\b[0-9a-f]{{8,}}\b"
)
# The shell saves its directory and its variables for the next command.
SHELL = """trap 'code=$?; [ -z "$0" ] || { pwd; env -0; } >"$0"; exit $code' EXIT; set -o pipefail\n"""


def missing_line(shown, printed):
    """Return the first shown line that was not printed in this order, or None. `...` stands for anything."""

    def plain(line):
        return " ".join(re.sub(VOLATILE, "#", line).split())

    rest = map(plain, printed.splitlines())
    for line in shown.splitlines():
        if plain(line) not in ("", "..."):
            pattern = ".*".join(re.escape(part.strip()) for part in plain(line).split("..."))
            if not any(re.fullmatch(pattern, each) for each in rest):
                return line
    return None


class Command:
    """A shell command whose output goes to a terminal."""

    def __init__(self, line, directory, environment, state=""):
        self._terminal, own = pty.openpty()
        termios.tcsetwinsize(own, (50, COLUMNS))
        self._printed = b""
        self.process = subprocess.Popen(
            ["bash", "-c", SHELL + line, state],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=own,
            stderr=own,
            start_new_session=True,
        )
        os.close(own)

    def screen(self):
        """Return what the terminal shows so far."""
        with suppress(OSError):  # all processes have closed the terminal
            while select.select([self._terminal], [], [], 0)[0] and (more := os.read(self._terminal, 1 << 16)):
                self._printed += more
        text = re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", self._printed.decode(errors="replace"))
        return "\n".join(line.rstrip("\r").rpartition("\r")[2].rstrip() for line in text.split("\n"))

    def has_exited(self):
        self.screen()  # a full terminal would block the command
        return self.process.poll() is not None

    def stop(self):
        for number in (signal.SIGTERM, signal.SIGKILL):
            if not self.has_exited():
                self.process.send_signal(number) if number == signal.SIGTERM else os.killpg(self.process.pid, number)
                with suppress(AssertionError):
                    wait_until(self.has_exited, "the end of a command")
        os.close(self._terminal)


class Reader:
    """`home` is the reader's home directory. `show` gets each example with its output, instead of a comparison."""

    def __init__(self, home, show=None):
        self._home, self._show = home, show
        self._directory = home / "project"
        self._directory.mkdir()
        self._stack, self._services, self._python = ExitStack(), [], None
        ports = ReservedPorts()
        self._stack.callback(ports.close)
        self._endpoint = ports.endpoint()
        self._replacements = {SHOWN_ENDPOINT: self._endpoint}
        runtime = self._stack.enter_context(tempfile.TemporaryDirectory())
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("PENSTOCK", "XDG", "PYTEST"))},
            "HOME": str(home),
            "XDG_RUNTIME_DIR": runtime,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": "",
            "PENSTOCK_ENDPOINT": self._endpoint,
            "COLUMNS": str(COLUMNS),
            "TERM": "xterm",
        }

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._stack:
            if self._python is not None:
                with self._python:
                    self._python.kill()
            self._stop_services()

    def follow(self, page):
        for block in blocks(page):
            if block.is_run and block.note("tested by ") is None:
                try:
                    self._play(block)
                except AssertionError as error:
                    logs = "".join(service.screen()[-2000:] for service in self._services)
                    raise AssertionError(f"{page}, line {block.line}: {error}\n\nservices:\n{logs}") from None

    def _play(self, block):
        if block.language == "comment":
            self._obey(*block.text.split(None, 1))
        elif block.language == "console":
            codes = [0, *map(int, (block.note("exit ") or "").split())]
            for line, shown in transcript(block):
                self._type(line, shown, codes, block.note("background") is not None)
        elif block.language == "pycon":
            for example in doctest.DocTestParser().get_examples(block.text):
                self._evaluate(example.source, "single", example.want)
        else:
            path = write_file(block._replace(text=self._here(block.text)), self._directory)
            if path is None and block.language == "python":
                self._evaluate(block.text, "exec", "")

    def _obey(self, verb, text):
        if verb == "shell:":
            self._type(text, "", [0], is_background=False)
        elif verb == "python:":
            self._evaluate(text, "exec", "")
        elif verb != "page":  # That comment names the test that follows the page.
            assert verb == "replace:", f"{verb} is no instruction for the test"
            shown, actual = text.split(" => ")
            self._replacements[shown] = actual.replace("$HOME", str(self._home))

    def _type(self, line, shown, codes, is_background):
        if is_background or SERVICE.match(line):
            self._start(line, shown)
            return
        state = self._home / ".state"
        command = Command(self._here(line), self._directory, self._environment, str(state))
        try:
            wait_until(command.has_exited, line, LIMIT_S)
            printed = self._as_shown(command.screen())
        finally:
            command.stop()
        assert command.process.returncode in codes, f"{line} exited with {command.process.returncode}:\n{printed}"
        directory, _, variables = state.read_text().partition("\n")
        self._directory = Path(directory)
        self._environment = dict(each.split("=", 1) for each in variables.split("\0") if each)
        self._compare(f"$ {line}", shown, printed)

    def _start(self, line, shown):
        """Start a command that runs until it is stopped. A second broker replaces the first one."""
        actual = self._here(line)
        if BROKER.match(line):
            self._stop_services()
            actual += "" if "--listen" in line else f" --listen {self._endpoint}"
            actual += " --no-web" if line.startswith("penstock up") and "--no-web" not in line else ""
        service = Command(f"exec {actual}", self._directory, self._environment)
        self._services.append(service)
        ready = {"up": "Ctrl-C stops", "serve": " started ", "pool start": " ready for "}
        awaited = ready[found[1]] if (found := SERVICE.match(line)) else ""

        def is_ready():
            assert not service.has_exited(), f"{line} has exited"
            printed = self._as_shown(service.screen())
            return awaited in printed and (self._show or missing_line(shown, printed) is None)

        wait_until(is_ready, f"{line} is ready, and has printed what the page shows")
        self._compare(f"$ {line}", shown, self._as_shown(service.screen()))

    def _stop_services(self):
        while self._services:
            self._services.pop().stop()

    def _evaluate(self, source, mode, shown):
        if self._python is None:
            program = [sys.executable, "-P", str(Path(__file__).with_name("python_session.py"))]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            self._python = subprocess.Popen(program, env=self._environment, text=True, **pipes)
        request = [self._here(source), mode, str(self._directory), self._environment]
        print(json.dumps(request), file=self._python.stdin, flush=True)

        def has_answered():
            for service in self._services:
                service.screen()
            return select.select([self._python.stdout], [], [], 0)[0]

        wait_until(has_answered, source, LIMIT_S)
        printed, has_raised = json.loads(self._python.stdout.readline())
        assert has_raised == shown.startswith("Traceback"), f"{source}\n{printed}"
        self._compare(f">>> {source.strip()}", shown, self._as_shown(printed))

    def _compare(self, example, shown, printed):
        missing = missing_line(shown, printed)
        if self._show is None:
            assert missing is None, f"{example}\ndid not print this line:\n{missing}\nbut this:\n{printed}"
        else:
            self._show(f"{example}\n{printed}" + ("" if missing is None else f"!! not printed: {missing}\n"))

    def _here(self, text):
        for shown, actual in self._replacements.items():
            text = text.replace(shown, actual)
        return text

    def _as_shown(self, text):
        text = text.replace(f" --endpoint {self._endpoint}", "")
        for shown, actual in self._replacements.items():
            text = text.replace(actual, shown) if actual else text
        return re.sub(rf"\b{re.escape(socket.gethostname())}\b", SHOWN_HOST, text.replace(str(self._home), "~"))


if __name__ == "__main__":
    for name in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as temporary, Reader(Path(temporary), sys.stdout.write) as reader:
            reader.follow(name)
