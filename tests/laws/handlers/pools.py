"""Starts the pools of a chain, and finds out which of their processes handles what."""

import json
from collections.abc import Iterator
from typing import NamedTuple

from ..stage import START_S, Stage
from .code import MODULE, format_module
from .plan import Plan
from .work import CALLS_FILE

SHORT_GRACE_S = 1
SHORT_LEASE_S = 5


class Call(NamedTuple):
    """A line of the handlers' log."""

    handler: int
    number: int
    pool: str
    pid: int


class Pools:
    """The pools of one seed. Each has a new name, which is also the name of its process on the stage."""

    def __init__(self, plan: Plan, stage: Stage, endpoint: str) -> None:
        self.running: list[str] = []  # These pools have no reason to exit.
        self._plan = plan
        self._stage = stage
        self._endpoint = endpoint
        self._started_count = 0
        self._log = stage.directory / CALLS_FILE
        self._log.touch()
        self.module = MODULE  # The next pool runs this module.
        self.write_code()

    def write_code(self, change: str = "") -> None:
        (self._stage.directory / f"{self.module}.py").write_text(format_module(self._plan, change))

    def start(self) -> None:
        """Start one more pool, without waiting for it."""
        name = f"pool{self._started_count}"
        self._started_count += 1

        # Unless the plan says so, no grace period and no lease should end, even on a busy machine.
        grace_s = SHORT_GRACE_S if self._plan.outlasts_grace else START_S
        command = f"pool start --tasks {self.module} --name {name} --grace {grace_s}s"
        if self._plan.may_repeat:
            command += f" --lease {SHORT_LEASE_S}s"
        self.start_command(name, command, LAWS_POOL=name, LAWS_DIRECTORY=str(self._stage.directory))
        self.running.append(name)

    def start_command(self, name: str, command: str, **variables: str) -> None:
        """Start a command of `penstock` that talks to the seed's broker."""
        python = self._stage.setup.pool_python
        self._stage.start(name, python, command.split(), PENSTOCK_ENDPOINT=self._endpoint, **variables)

    def end(self, name: str, signal_number: int) -> None:
        """Send a pool a signal that ends it."""
        self.running.remove(name)
        self._stage.signal(name, signal_number)

    def count_calls(self, handler: int, number: int) -> int:
        return sum((call.handler, call.number) == (handler, number) for call in self._read_calls())

    def _read_calls(self) -> Iterator[Call]:
        """Yield the calls, newest first."""
        *lines, _unfinished_line = self._log.read_bytes().split(b"\n")
        return (Call(**json.loads(line)) for line in reversed(lines))

    def find_call(self, handler: int, first_number: int) -> Call | None:
        """Return a handler's latest call for an input from `first_number` on, or None if there is none."""
        for call in self._read_calls():
            if call.handler == handler and call.number >= first_number:
                return call
        return None
