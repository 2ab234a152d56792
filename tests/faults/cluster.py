"""Three real brokers that are one broker, on ipc sockets in one directory: found at the same places after a restart."""

import contextlib
import itertools
import os
import signal
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from kit.waiting import wait_until

import penstock
from faults.history import check
from faults.worker import WORK
from faults.workers import LIMIT_S, Workers, end, make_queues, progress
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client.types.cluster_info import ClusterInfo

NODES = (1, 2, 3)
STEP = 60_000  # bytes of history: something has happened
MIXED = (("produce", "p1"), ("submit", "s1"), ("consume", "c1"), ("consume", "c2"), ("complete", "w1"))
Address = tuple[str, str]  # where a node listens for peers, and where it publishes
Roads = Mapping[tuple[int, int], Address]  # how node A finds node B, if not directly


class Cluster(PrivateCluster):
    """A private cluster whose nodes keep their addresses, and can be killed, frozen and cut off from each other.

    `roads`: where node A finds node B, if not at its own address.
    """

    def __init__(self, folder: Path, settings: str = "", roads: Roads | None = None) -> None:
        self.frozen: set[int] = set()
        self.harms: list[tuple[float, str]] = []  # what was done, and when, on the clock of histories
        self._roads = roads or {}
        super().__init__(len(NODES), settings, folder)

    def _new_address(self, node: int) -> tuple[str, str, str]:
        return f"ipc://{self.folder}/{node}c", *self.address(node)

    def address(self, node: int) -> Address:
        return f"ipc://{self.folder}/{node}l", f"ipc://{self.folder}/{node}p"

    def _make_daemon(self, node: int, peers: dict[int, tuple[str, str, str]], join: bool = False) -> PrivateDaemon:
        found = {peer: (client, *self._roads.get((node, peer), own)) for peer, (client, *own) in peers.items()}
        daemon = super()._make_daemon(node, found, join)
        daemon.program = self.program(node)
        return daemon

    def program(self, node: int) -> Sequence[str]:
        """The command line that starts `penstock` for this node."""
        return PENSTOCK

    def client(self, node: int) -> str:
        """Where clients find this node."""
        return self.nodes[node].listen

    @property
    def endpoint(self) -> list[str]:
        return self.endpoints

    def __enter__(self) -> Self:
        try:
            self.start(*NODES)
            self.primary()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if error is not None:
            for node, daemon in self.nodes.items():
                print(f"-- node {node}\n{daemon.log.read_text(errors='replace')[-4000:]}")  # noqa: T201 (why it failed)

    def close(self) -> None:
        for daemon in self.nodes.values():
            daemon.kill()
        super().close()

    # -- looking ------------------------------------------------------------------------------------------------------

    def primary(self, other_than: int = 0, limit_s: float = LIMIT_S) -> int:
        """Wait until a node is primary in the eyes of a majority, itself included, and return it."""

        def elected() -> int:
            infos = [info for node in self.alive if (info := self.info(node)) is not None]
            for info in infos:
                agreed = [it for it in infos if (it.primary, it.term) == (info.node, info.term)]
                if info.role == "primary" and info.node != other_than and len(agreed) > len(NODES) // 2:
                    return info.node
            return 0

        return int(wait_until(elected, "a majority follows one primary", limit_s))

    def endpoints_without(self, *nodes: int) -> dict[int, str]:
        """Where clients find the other nodes."""
        return {node: daemon.listen for node, daemon in self.nodes.items() if node not in nodes}

    def replicas(self, primary: int | None = None) -> list[int]:
        """The others."""
        primary = self.primary() if primary is None else primary
        return [node for node in NODES if node != primary]

    @property
    def alive(self) -> list[int]:
        """The nodes that run, and are not frozen. None has ended by itself."""
        for node, daemon in self.nodes.items():
            assert daemon.running or daemon._process is None, f"node {node} ended with {daemon.wait()}"
        return [node for node, daemon in self.nodes.items() if daemon.running and node not in self.frozen]

    def sees(self, node: int, condition: Callable[[ClusterInfo], object]) -> bool:
        """Does this node answer, and with something of this kind?"""
        info = self.info(node)
        return info is not None and bool(condition(info))

    def whole(self) -> int:
        """Wait until all nodes follow the same primary, and return it."""

        def agreed() -> bool:
            infos = [info for node in NODES if (info := self.info(node)) is not None]
            views = {(info.primary, info.term) for info in infos}
            return len(infos) == len(NODES) and len(views) == 1 and infos[0].primary is not None

        wait_until(agreed, "all nodes follow one primary")
        return self.primary()

    def alike(self) -> None:
        """Wait until all nodes have applied the same, and have nothing more to apply."""

        def same() -> bool:
            infos = [self.info(node) for node in NODES]
            return None not in infos and len({(it.applied, it.commit) for it in infos if it is not None}) == 1

        wait_until(same, "all nodes have applied the same")

    # -- faults -------------------------------------------------------------------------------------------------------

    def start(self, *nodes: int) -> None:
        """Start these nodes, without waiting for them."""
        for node in nodes:
            self.nodes[node].launch()

    def kill(self, *nodes: int) -> None:
        """kill -9, of all at once."""
        self.note(f"kill {nodes}")
        for node in nodes:
            os.kill(self.nodes[node].pid, signal.SIGKILL)
        for node in nodes:
            self.nodes[node].kill()
            self.frozen.discard(node)

    def stop(self, *nodes: int) -> None:
        """Have these end as SIGTERM does."""
        for node in nodes:
            os.kill(self.nodes[node].pid, signal.SIGTERM)
        for node in nodes:
            assert self.ended(node) == 0

    def ended(self, node: int) -> int:
        """Wait until this one has ended by itself, and return its exit code."""
        code = self.nodes[node].wait(LIMIT_S)
        self.nodes[node].stop()
        return code

    def freeze(self, node: int) -> None:
        self.note(f"freeze {node}")
        os.kill(self.nodes[node].pid, signal.SIGSTOP)
        self.frozen.add(node)

    def thaw(self, node: int) -> None:
        self.frozen.discard(node)
        os.kill(self.nodes[node].pid, signal.SIGCONT)

    def lead(self, node: int) -> None:
        """Make this node the primary. A transfer is given up after an election time-out, so it may take several."""

        def leads() -> bool:
            if self.whole() == node:
                return True
            # The nodes may have elected it since.
            with (
                penstock.connect(self.endpoint, retry_for=LIMIT_S) as client,
                contextlib.suppress(penstock.InvalidArgument),
            ):
                client.cluster_transfer(node)
            return False

        wait_until(leads, f"node {node} is the primary")

    def note(self, what: str) -> None:
        self.harms.append((time.monotonic_ns() / 1e6, what))


def gaps_s(confirmed_ms: Iterable[float], harms_ms: Iterable[float]) -> list[float]:
    """For each harm: the longest time, up to the next one, in which no publish was confirmed. In order of size."""
    times = sorted(confirmed_ms)
    harms = sorted(harms_ms)
    found = []
    for since, until_ms in itertools.pairwise([*harms, times[-1]]):
        seen = [since, *(at for at in times if since < at < until_ms), until_ms]
        found.append(max(later - sooner for sooner, later in itertools.pairwise(seen)))
    return sorted(round(gap / 1000, 3) for gap in found)


def begin(workers: Workers[Cluster]) -> None:
    """Set everybody to work."""
    make_queues(workers.daemon.endpoint)
    for role, name in MIXED:
        workers.start(role, name)


def end_alike(workers: Workers[Cluster], what: str) -> None:
    """Empty the queues; judge what happened; the nodes agree on it."""
    workers.daemon.whole()
    end(workers, what)
    workers.daemon.alike()


def no_violations(workers: Workers[Cluster], what: str) -> None:
    """No violation so far. `pytest -s` shows the figures."""
    progress(workers, STEP)
    now_ms = time.monotonic_ns() / 1e6
    with workers.resting():  # else the history grows while it is judged, and each verdict takes longer than the last
        # The files are read one after the other.
        events = [event for event in workers.history() if event.at_ms < now_ms]
        violations = check(events, drained=False)
    assert not violations, violations[:20]
    confirmed_ms = [event.at_ms for event in events if event.kind == "accepted" and event.queue == WORK]
    gaps = gaps_s(confirmed_ms, [at_ms for at_ms, _ in workers.daemon.harms])
    workers.daemon.harms.clear()
    print(f"{what}: acknowledged so far {len(confirmed_ms)}, gaps in confirmed publishes {gaps} s")  # noqa: T201
