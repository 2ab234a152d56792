"""A broker whose disk can be made slow while it runs: `python -m faults.slow SPEED_FILE ARGUMENTS OF PENSTOCK`.

The file holds how many milliseconds longer each commit takes; it is read at each commit.
"""

import sys
import time
from pathlib import Path
from typing import Any

from faults.cluster import Cluster
from faults.workers import TESTS
from penstock.broker.daemon import loop
from penstock.broker.storage.commit_stats import CommitStats
from penstock.broker.storage.store import Store
from penstock.cli.main import main


class SlowCommits(CommitStats):
    """Nothing of a transaction can be relied on sooner: it is slow before it writes."""

    speed: Path

    def commit(self, txn: Any) -> None:
        super().commit(SlowTransaction(txn, int(self.speed.read_text())))


class SlowTransaction:
    """Its end takes `ms` longer."""

    def __init__(self, txn: Any, ms: int) -> None:
        self._txn, self._ms = txn, ms

    def commit(self) -> None:
        time.sleep(self._ms / 1000)
        self._txn.commit()


class SlowStore(Store):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.commits = SlowCommits(self.commits.counters)


class SlowCluster(Cluster):
    """Three such brokers, which are quick at first."""

    def slow(self, node: int, ms: int) -> None:
        """From now on each commit of this node takes `ms` longer."""
        self.note(f"{node} slow by {ms} ms")
        fresh = self._speed(node).with_suffix(".new")
        fresh.write_text(str(ms))
        fresh.replace(self._speed(node))

    def _speed(self, node: int) -> Path:
        return self.folder / f"{node}-speed"

    def program(self, node: int) -> list[str]:
        self._speed(node).write_text("0")
        return ["env", f"PYTHONPATH={TESTS}", sys.executable, "-m", "faults.slow", str(self._speed(node))]


if __name__ == "__main__":
    SlowCommits.speed = Path(sys.argv[1])
    loop.Store = SlowStore  # type: ignore[misc]
    main(sys.argv[2:])
