"""A cluster on slow disks, and senders whose overlapping requests make its primary flush in the background."""

import itertools
import subprocess
import threading
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Self

from kit.waiting import LIMIT_S, wait_until
from powercut.power_cuts import COMPILE

import penstock
from faults.cluster import Cluster
from penstock.cli.local.processes import PENSTOCK

FLUSH_MS = 3
TOPIC = "log"


class SlowCluster(Cluster):
    """Three nodes that have loaded `slow_flushes.c`. `programs` starts some of them with another release."""

    def __init__(self, folder: Path, programs: dict[int, Sequence[str]] | None = None) -> None:
        self._programs = programs or {}
        self._library = folder / "slow.so"
        self._delay = folder / "delay"
        self._delay.write_bytes(bytes(FLUSH_MS))
        subprocess.run([*COMPILE, self._library, Path(__file__).with_name("slow_flushes.c")], check=True)
        super().__init__(folder)

    def program(self, node: int) -> Sequence[str]:
        variables = (
            f"LD_PRELOAD={self._library}",
            f"FLUSH_DELAY={self._delay}",
            f"FLUSH_CONTROL={self._node_directory(node)}",
        )
        return "env", *variables, *self._programs.get(node, PENSTOCK)

    def has_flushed_in_background(self, node: int) -> bool:
        return (self._node_directory(node) / "seen").exists()

    def forget_flushes(self) -> None:
        for node in self.nodes:
            (self._node_directory(node) / "seen").unlink(missing_ok=True)

    def hold_flush(self, node: int) -> None:
        """Wait until this node is in a background flush, which then lasts until `release_flush`."""
        (self._node_directory(node) / "held").unlink(missing_ok=True)
        (self._node_directory(node) / "hold").touch()
        wait_until((self._node_directory(node) / "held").exists, f"node {node} flushes in the background")

    def release_flush(self, node: int) -> None:
        (self._node_directory(node) / "hold").unlink()

    def fail_flushes(self, node: int) -> None:
        """Let this node's background flushes fail with EIO. Those of its main thread still succeed."""
        (self._node_directory(node) / "fail").touch()


class Senders:
    """Clients that publish numbered messages to a topic within a `with` block, and wait for each confirmation."""

    def __init__(self, cluster: Cluster, count: int = 4) -> None:
        self._endpoints = cluster.endpoints
        self._confirmed: list[list[int]] = [[] for _ in range(count)]
        self._is_over = threading.Event()
        self._threads = ThreadPoolExecutor(count)
        self._sendings: list[Future[None]] = []

    def __enter__(self) -> Self:
        with penstock.connect(self._endpoints, retry_for=LIMIT_S) as client:
            client.create_topic(TOPIC, exist_ok=True)
        self._sendings = [self._threads.submit(self._send, sender) for sender in range(len(self._confirmed))]
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._threads.shutdown()
        for sending in self._sendings:
            sending.result()

    def _send(self, sender: int) -> None:
        with penstock.connect(self._endpoints, retry_for=LIMIT_S) as client, client.producer(TOPIC) as producer:
            for number in itertools.count():
                if self._is_over.is_set():
                    return
                producer.send(b"%d %d" % (sender, number)).wait()
                self._confirmed[sender].append(number)

    def await_progress(self, count: int = 20) -> None:
        """Wait until every sender has got `count` further confirmations."""
        goals = [(numbers, len(numbers) + count) for numbers in self._confirmed]
        wait_until(lambda: all(len(numbers) >= goal for numbers, goal in goals), "all senders get confirmations")

    def check_stored(self) -> None:
        """Assert that the topic has each confirmed message once, in its sender's order. Call this after the block."""
        stored: list[list[int]] = [[] for _ in self._confirmed]
        with penstock.connect(self._endpoints, retry_for=LIMIT_S) as client:
            for message in client.replay(TOPIC):
                sender, number = map(int, message.body.split())
                stored[sender].append(number)
        assert stored == self._confirmed
