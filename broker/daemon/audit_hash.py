"""Writes the hash of the newest audit record to the broker's log at startup, at shutdown and every hour.

An attacker with write access to the data directories of all nodes can forge an audit log with a consistent hash chain.
But the forged hashes differ from the hashes that the system journal, or another machine, has kept.
"""

import logging

from ..state.audit import AuditLog

HOUR_MS = 3_600_000
logger = logging.getLogger("penstock.audit")


class AuditHash:
    """Logs the hash of the newest audit record once an hour. The main loop must call `log_if_due` regularly."""

    def __init__(self) -> None:
        self._due_ms = 0
        self._last_logged = 0  # The sequence number of the last audit record whose hash was logged.

    def log_if_due(self, now_ms: int, audit: AuditLog, commit: int) -> None:
        """Log the newest audit record's hash if an hour has passed.

        `commit` is the index of the last committed log entry.
        """
        if now_ms >= self._due_ms and self.log(audit, commit):
            self._due_ms = now_ms + HOUR_MS

    def log(self, audit: AuditLog, commit: int) -> bool:
        """Log the hash of the newest audit record, unless it was already logged.

        Returns False if there is no record, or if the newest record is not committed yet.
        """
        # Records are numbered from 1. `audit.index` is the log entry that added the newest record.
        newest_number = audit.next - 1
        if not newest_number or audit.index > commit:
            return False
        if newest_number != self._last_logged:
            self._last_logged = newest_number
            logger.info("record=%d sha256=%s", newest_number, audit.newest)
        return True
