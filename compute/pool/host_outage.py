"""Finds out whether the ranks of a pool have died because a host is unreachable, and when that host is back.

A failed start does not show which host is at fault, because the launcher then kills the ranks on all hosts. So the
launcher is asked to run an empty program on each host separately.
"""

import logging
import math
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from ...common.system import system
from ..process.process_table import freeze

log = logging.getLogger("penstock")

OUTAGE_S = 600.0  # The pool exits if a host is unreachable for this long.
PROBE_S = 10.0  # A host has this long to run the empty program, plus the time that the first world took to start.
PAUSE_S = 3.0
PROBES_MAX = 16


class HostOutage:
    """Probes `hosts` after `suspect` is called, until all of them answer. `probe` starts the program on one host."""

    def __init__(self, hosts: Sequence[str], probe: Callable[[str], subprocess.Popen[bytes]], start_s: float) -> None:
        self._hosts = hosts
        self._probe = probe
        self._probe_s = PROBE_S + start_s  # The time limit of one probe.
        self._hosts_to_probe: list[str] = []  # The hosts whose probes have not started in the current round.
        self._running: dict[str, tuple[subprocess.Popen[bytes], float]] = {}  # Each host's probe, with its deadline.
        self._failed: list[str] = []  # The hosts whose probes have failed in the current round.
        self._since_s = math.inf  # When the outage began, or infinity if there is none.
        self._next_round_s = 0.0
        self.missing = ""  # The names of the unreachable hosts.

    @property
    def is_suspected(self) -> bool:
        return bool(self._hosts_to_probe or self._running)

    @property
    def error(self) -> str:
        """The reason why the pool must exit, or ""."""
        is_over = time.monotonic() > self._since_s + OUTAGE_S
        return f"the MPI launcher could not reach {self.missing} for {OUTAGE_S:g} s" if is_over else ""

    def suspect(self) -> None:
        if not self.is_suspected:
            self._hosts_to_probe = [*self._hosts]
            self._next_round_s = 0.0

    def check(self) -> None:
        """Start the probes that are due, collect the finished ones, and evaluate the round when all have finished."""
        now_s = time.monotonic()
        if not self.is_suspected or now_s < self._next_round_s:
            return

        while self._hosts_to_probe and len(self._running) < PROBES_MAX:
            host = self._hosts_to_probe.pop()
            self._running[host] = self._probe(host), now_s + self._probe_s
        for host, (process, end_s) in [*self._running.items()]:
            if process.poll() is not None or now_s > end_s:
                self._failed += [host] * bool(_stop(process))  # Add the host if the exit status is not 0.
                del self._running[host]
        # The round is over when no probe is waiting or running.
        if not self.is_suspected:
            self._conclude(sorted(self._failed), now_s)

    def _conclude(self, failed_hosts: list[str], now_s: float) -> None:
        """End a round of probes: update `missing`, log any change, and schedule a new round for the failed hosts."""
        # Unless an outage is already known, check whether this host is among the failed ones, by their short names.
        if not self.missing:
            own_names = {"localhost", socket.gethostname().partition(".")[0]}
            if own_names & {host.partition(".")[0] for host in failed_hosts}:
                failed_hosts = []  # The launcher does not even work on this host, so the network is not the cause.

        if failed_hosts and not self.missing:
            log.warning(
                "the MPI launcher cannot reach %s: the pool gives its jobs back, and waits for up to %g s",
                ", ".join(failed_hosts), OUTAGE_S,
            )  # fmt: skip
        elif self.missing and not failed_hosts:
            log.info("%s can be reached again", self.missing)

        # `_since_s` keeps the start of the outage for as long as any host is missing.
        self.missing, self._since_s = ", ".join(failed_hosts), (min(self._since_s, now_s) if failed_hosts else math.inf)
        self._hosts_to_probe = failed_hosts
        self._failed = []
        self._next_round_s = now_s + PAUSE_S

    def close(self) -> None:
        for process, _ in self._running.values():
            _stop(process)


def _stop(process: subprocess.Popen[bytes]) -> int:
    """Kill a launcher and its children if it is still running, and return its exit status."""
    if process.poll() is None:
        for pid in freeze(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        system.kill_group(process.pid, signal.SIGKILL)
    return process.wait()
