"""The places where a pipeline runs: the test broker with its clock, or a real broker with a real pool."""

import signal
import time

import penstock
from penstock.testing import Broker

from . import tasks
from .plan import RANKS

PATIENCE_S = 60


def count_unfinished(client) -> int:
    return sum(client.describe(queue).unfinished for queue in tasks.QUEUES)


class ClockSite:
    SOON_S = 600

    def __init__(self, broker: Broker) -> None:
        self.broker, self.client = broker, broker.connect()
        for queue, options in tasks.QUEUES.items():
            self.client.create_queue(queue, **options)

    def read_clock(self) -> float:
        return self.broker.now.timestamp()

    def restart(self, event: str) -> None:
        self.broker.crash_primary()

    def work_a_little(self, random) -> None:
        for queue in random.choices([*tasks.QUEUES], k=random.randrange(4)):
            self.broker.run_tasks(queue, tasks, limit=2)

    def settle(self) -> bool:
        """Let all jobs end, and return whether they have."""
        for _ in range(10_000):
            if not count_unfinished(self.client):
                return True
            ready = [queue for queue in tasks.QUEUES if self.client.describe(queue).ready]
            if (
                not sum(self.broker.run_tasks(queue, tasks).jobs for queue in ready)
                and not self.broker.advance_to_next()
            ):
                break
        return not count_unfinished(self.client)

    def tidy(self, is_clean) -> None:
        self.broker.advance("3d")


class RealSite:
    SOON_S = 0.5

    def __init__(self, stage) -> None:
        self._stage, self._pools = stage, 0
        stage.start_broker()
        self.client = penstock.connect(stage.endpoint, retry_for="90s")
        for queue, options in tasks.QUEUES.items():
            self.client.create_queue(queue, **options)
        self._start_pool()

    def read_clock(self) -> float:
        return time.time()

    def restart(self, event: str) -> None:
        if event == "broker":
            self._stage.start_broker()
        else:
            self._stage.signal(f"pool{self._pools}", signal.SIGKILL if event == "kill" else signal.SIGTERM)
            self._start_pool()

    def work_a_little(self, random) -> None:
        self._stage.sleep(random.choice((0, 0, 0.01, 0.05)))

    def settle(self) -> bool:
        """Wait as long as jobs keep ending, and return whether all have."""
        while left := count_unfinished(self.client):
            if not self._wait(lambda left=left: count_unfinished(self.client) != left):
                return False
        return True

    def tidy(self, is_clean) -> None:
        for queue in tasks.QUEUES:
            self.client.jobs(queue).forget()
        self._wait(is_clean)

    def _start_pool(self) -> None:
        self._pools += 1
        words = f"pool start --tasks {tasks.__name__} --ranks {RANKS} --cancel-grace 1s --grace 1s".split()
        self._stage.start(f"pool{self._pools}", self._stage.setup.pool_python, words)
        self._stage.wait_for(f"pool{self._pools}", "ready for")

    def _wait(self, is_over) -> bool:
        deadline = time.monotonic() + PATIENCE_S
        while not (has_happened := is_over()) and time.monotonic() < deadline:
            self._stage.sleep(0.1)
        return has_happened
