"""Logging of unexpected exceptions, and of replicated log entries that could not be applied."""

import logging

from ..node.internal_errors import Unexpected
from ..node.node import Node

# A repeated error is logged again after this time, together with the number of occurrences.
REPEAT_INTERVAL_MS = 60_000
logger = logging.getLogger("penstock.daemon")


class ErrorLog:
    """A rate-limited log of unexpected errors.

    A bug that affects every request must not fill the disk with tracebacks.
    """

    def __init__(self) -> None:
        self._logged_ms: dict[str, int] = {}  # Maps each error id to the time when it was last logged.
        # Maps each error id to its number of occurrences since it was last logged.
        self._repeat_counts: dict[str, int] = {}
        # The index of the last replicated log entry for which a "cannot be applied" error was logged.
        self._failed_index = 0
        # The indexes of the skipped entries of the replicated log for which an error was already logged.
        self._skipped: set[int] = set()

    def log_new_errors(self, node: Node, now_ms: int) -> None:
        """Log new unexpected exceptions, and new log entries that could not be applied or were skipped.

        Call this when `node.errors.unlogged` is not empty.
        """
        for unexpected in node.errors.take():
            # The default makes sure that an error is logged the first time that it occurs.
            if now_ms - self._logged_ms.get(unexpected.id, -REPEAT_INTERVAL_MS) >= REPEAT_INTERVAL_MS:
                self._logged_ms[unexpected.id] = now_ms
                self._log(unexpected, self._repeat_counts.pop(unexpected.id, 0))
            else:
                self._repeat_counts[unexpected.id] = self._repeat_counts.get(unexpected.id, 0) + 1

        state = node.context.state
        failed = node.context.applier.failed
        if failed is not None and failed.index != self._failed_index:
            self._failed_index = failed.index
            logger.error(
                "log entry %d (%s) cannot be applied on this node: it keeps copying the log, and will try again. Start "
                "the version that the other nodes run. If that does not help, replace the node with a new one",
                failed.index, failed.title,
            )  # fmt: skip

        for index, title in state.skipped.items():
            if index not in self._skipped:
                self._skipped.add(index)
                logger.error(
                    "log entry %d (%s) was given up, since no node could apply it: its change is missing. The entry is "
                    "kept on disk and in backups. If it had messages, publish them again; and report the bug",
                    index, title,
                )  # fmt: skip

    def _log(self, unexpected: Unexpected, repeat_count: int) -> None:
        suffix = f"; {repeat_count} times more since it was last logged" if repeat_count else ""
        logger.error("error id %s: %s failed%s", unexpected.id, unexpected.activity, suffix, exc_info=unexpected.fault)
