"""`penstock demo failover`: kills the primary of a cluster several times while a producer and a consumer work.

`run` starts three nodes, and a producer and a consumer as processes of their own. After each kill it waits until
messages are published again, restarts the node, and waits until it has caught up. At the end `failover_check.judge`
compares what the producer and the consumer have recorded.
"""

import multiprocessing
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from multiprocessing.context import SpawnProcess
from multiprocessing.synchronize import Event
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from ..common.exit_codes import Refused
from ..local.private_cluster import PrivateCluster, wait_until
from . import failover_clients as work
from .failover_check import Verdict, judge, read_history

if TYPE_CHECKING:
    from ...client.types.cluster_info import ClusterInfo

_CONTEXT: Final = multiprocessing.get_context("spawn")
NODES: Final = 3
LOAD_S: Final = 1.0  # Seconds under load between a restart and the next kill.
RECOVER_S: Final = 30.0  # The seconds that the demo waits for anything to happen, such as a restarted node catching up.
DRAIN_S: Final = 60.0  # Seconds that the consumer may take to empty the queue at the end.
REFRESH_INTERVAL_S: Final = 0.25  # Seconds between updates of the live table.


@dataclass
class Drill:
    """The state of a run of the fail-over demo, as shown in its live table."""

    kills: int
    cluster: PrivateCluster
    started_s: float = field(default_factory=monotonic)
    kills_s: list[float] = field(default_factory=list)
    killed: int | None = None  # The node that is currently down.
    activity: str = "starting"


Show = Callable[[Drill, "dict[int, ClusterInfo | None]"], None]


def run(kills: int, show: Show | None) -> tuple[Verdict, float]:
    """Kill the primary `kills` times while clients are working.

    Return the `Verdict` on lost and duplicated messages, and the seconds from the first to the last publish. `show` is
    called several times a second with the state of the run and each node's view of the cluster.
    """
    with PrivateCluster(NODES) as cluster:
        drill = Drill(kills, cluster)
        _create_queue(cluster)
        # A history is the file in which the producer or the consumer records its events.
        histories = cluster.folder / "producer.jsonl", cluster.folder / "consumer.jsonl"
        with _run_workers(cluster, *histories) as (producer, consumer, stop):
            waiter = _Waiter(drill, [producer, consumer], show)
            confirmed = _ConfirmationCounter(histories[0])
            waiter.wait(lambda: confirmed.count() > 0, "nothing was published")
            for _ in range(kills):
                _kill_once(drill, waiter, confirmed)

            drill.activity = "draining"
            stop.set()
            waiter.wait(
                lambda: not producer.is_alive() and not consumer.is_alive(), "the queue was not emptied", DRAIN_S
            )

        # Each event is [type, time in seconds, ...], and a complete history ends with an "end" event.
        produced, consumed = map(read_history, histories)
        if produced[-1][0] != "end" or consumed[-1][0] != "end":
            raise Refused("the producer or the consumer failed: its history is incomplete")
        times_s = [event[1] for event in produced]
        return judge(produced, consumed, drill.kills_s), times_s[-1] - times_s[0]


def _kill_once(drill: Drill, waiter: _Waiter, confirmed: _ConfirmationCounter) -> None:
    """Kill the primary under load, wait until publishing works again, and restart the node."""
    cluster = drill.cluster
    drill.activity = "load on all nodes"
    load_started_s = monotonic()
    waiter.wait(lambda: monotonic() - load_started_s > LOAD_S, "the clock did not advance")

    # `settle` waits until the nodes have caught up, and returns the number of the primary.
    primary = cluster.settle()
    confirmed_before = confirmed.count()
    drill.killed = primary
    drill.activity = f"node {primary} was killed"
    drill.kills_s.append(monotonic())
    cluster.nodes[primary].kill()
    # Wait for more than ten new confirmations, because a few may have been sent just before the kill.
    waiter.wait(
        lambda: confirmed.count() > confirmed_before + 10, "nothing was published after the kill of the primary"
    )

    drill.activity = f"node {primary} starts again"
    cluster.nodes[primary].start()
    drill.killed = None
    cluster.settle(RECOVER_S)


def _create_queue(cluster: PrivateCluster) -> None:
    from ...client import connect

    with connect(cluster.endpoints) as client:
        client.create_queue(work.QUEUE)


@contextmanager
def _run_workers(
    cluster: PrivateCluster, producer_history: Path, consumer_history: Path
) -> Iterator[tuple[SpawnProcess, SpawnProcess, Event]]:
    """Run the producer and the consumer processes during the block, and kill them afterwards if they still run.

    Yield both processes, and the event that tells them to finish.
    """
    stop = _CONTEXT.Event()
    producer_history.touch()
    workers = [
        _CONTEXT.Process(target=function, args=(cluster.endpoints, path, stop, os.getpid()), daemon=True)
        for function, path in ((work.produce, producer_history), (work.consume, consumer_history))
    ]
    for worker in workers:
        worker.start()
    try:
        yield workers[0], workers[1], stop
    finally:
        for worker in workers:
            worker.kill()
            worker.join()


class _Waiter:
    """Waits for a condition. Meanwhile it updates the live table, and fails if the producer or the consumer fails."""

    def __init__(self, drill: Drill, workers: list[SpawnProcess], show: Show | None) -> None:
        self._drill = drill
        self._workers = workers
        self._show = show
        self._refreshed_s = 0.0

    def wait(self, condition: Callable[[], Any], failure_message: str, timeout_s: float = RECOVER_S) -> None:
        """Wait until `condition` returns true.

        Raise Timeout after `timeout_s`, or Refused if the producer or the consumer fails.
        """

        def poll() -> bool:
            if any(worker.exitcode for worker in self._workers):
                raise Refused("the producer or the consumer failed", "its error is printed above")
            self._refresh_table()
            return bool(condition())

        wait_until(poll, failure_message, timeout_s)

    def _refresh_table(self) -> None:
        if self._show is not None and monotonic() - self._refreshed_s > REFRESH_INTERVAL_S:
            self._show(self._drill, {node: self._drill.cluster.info(node) for node in self._drill.cluster.nodes})
            self._refreshed_s = monotonic()


class _ConfirmationCounter:
    """Counts the confirmed publishes in the file to which the demo's producer appends its events."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._bytes_read = self._count = 0

    def count(self) -> int:
        with self._path.open("rb") as file:
            file.seek(self._bytes_read)
            whole_lines = file.read().rpartition(b"\n")[0]
        self._bytes_read += len(whole_lines)
        self._count += whole_lines.count(b'"confirmed"')
        return self._count
