"""Somebody on the login node of the site who uses `penstock alloc`."""

import re
from contextlib import ExitStack
from typing import Any

from hpc.site import Site
from kit.examples import blocks, transcript, write_files
from kit.reader import missing_line
from kit.waiting import wait_until

from penstock.alloc.allocation import Allocation
from penstock.alloc.records import Records
from penstock.client import connect

PAGE = "operating/team-broker.md"
TASKS = """
import time
from pathlib import Path
from penstock import task

def work(number: int) -> int:
    while not Path("gate").exists():
        time.sleep(0.01)
    return number

for name in ("one", "two", "three"):
    globals()[name] = task(queue="short", name=name)(work)
"""


def examples(test):
    """Return the commands that the page leaves to a test file, each on one line and with the output that it shows."""
    own = [block for block in blocks(PAGE) if block.note("tested by ") == f"tests/hpc/{test}"]
    return [(re.sub(r"\s*\\\n\s*", " ", line), shown) for block in own for line, shown in transcript(block)]


def as_shown(example, type_command):
    """Run an example, check that it prints what the page shows, and return its output."""
    line, shown = example
    printed = type_command(line)
    assert missing_line(shown, printed) is None, f"{line} printed:\n{printed}"
    return printed


class Desk:
    """Somebody on the login node, in a home directory `name`, with a broker."""

    def __init__(self, site: Site, stack: ExitStack, name: str) -> None:
        self.site = site
        self.home = site.home / name
        self.home.mkdir()
        (self.home / "short.py").write_text(TASKS)
        write_files(PAGE, self.home)
        socket = f"ipc://{self.home}/socket"
        log = stack.enter_context(self.running(f"penstock serve --listen tcp://0.0.0.0:7470 --listen {socket}"))
        wait_until(lambda: " started " in log.read_text(), "the broker")
        self.type("penstock login $(penstock address) --user admin --password-stdin < penstock-data/admin.login")
        # No more than the guide says.
        scope = "--scope issue --scope pull:* --scope pull:allocators --scope push:allocators"
        self.type(f"penstock token add agent {scope} > agent.token")
        self.client = stack.enter_context(connect(socket, token=self.type("penstock token add tests")))

    def running(self, line: str) -> Any:
        return self.site.running("head", f"env -C {self.home} HOME={self.home} {line}")

    def agent(self, options: str = "--every 500ms", path: str = "") -> str:
        return f"env PENSTOCK_TOKEN_FILE={self.home}/agent.token PATH={path}$PATH penstock alloc agent {options}"

    def type(self, line: str) -> str:
        return self.site.ok("head", f"export HOME={self.home}; cd; {line}")

    def allocations(self, name: str) -> tuple[Allocation, ...]:
        return Records(self.client).get(name).allocations

    def replaced(self, program: str, script: str) -> str:
        """The beginning of a PATH in which a program is a script."""
        folder = self.home / f"instead-of-{program}"
        folder.mkdir()
        (folder / program).write_text(f"#!/bin/sh\n{script}\n")
        (folder / program).chmod(0o700)
        return f"{folder}:"
