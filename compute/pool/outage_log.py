"""Logs when a pool loses its connection to the broker and when it reconnects, so that the log explains the pause."""

import logging

from ...common.units import duration_text

log = logging.getLogger("penstock")

QUIET_S = 2.0  # Shorter outages, such as an election or a quick restart, are not logged.


class OutageLog:
    """Logs one line at the start of each broker outage, and one line at its end."""

    def __init__(self) -> None:
        self._since_s: float | None = None  # When the current outage began, or None if there is none.
        self._is_logged = False

    def update(self, outage: str, now_s: float) -> None:
        """Log the start or the end of a broker outage.

        `outage` describes the broker while it is unreachable, and is "" otherwise.
        """
        if self._since_s is None:
            self._since_s = now_s if outage else None
        elif not outage:
            if self._is_logged:
                log.info("the broker is back after %s", duration_text(1000 * round(now_s - self._since_s)))
            self._since_s = None
            self._is_logged = False
        elif not self._is_logged and now_s - self._since_s >= QUIET_S:
            self._is_logged = True
            log.warning("%s: the pool keeps running the jobs that it has, and waits for the broker", outage)
