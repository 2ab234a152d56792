"""Remembers which pools have exited with an error. Like the pools' reports, this is not replicated."""

from collections.abc import Mapping
from typing import Any, Final

from ...common.errors import PermissionDenied
from ...protocol.access import PULL, describe_scope
from ..state.access import Caller

RETENTION_MS: Final = 300_000  # This covers the pause before a restart, and a slow import.
FAILURES_MAX: Final = 100
REPEATED_MIN: Final = 3


class PoolFailures:
    """The time, count and arguments of the last failure for each user, host and task module, oldest first."""

    def __init__(self) -> None:
        self._last: dict[tuple[str | None, str, str], tuple[int, int, Mapping[str, Any]]] = {}

    def add(self, args: Mapping[str, Any], caller: Caller | None, now_ms: int) -> None:
        """Record that a pool has exited with an error. Raises PermissionDenied if the caller may not pull at all."""
        # A pool that cannot import its tasks does not know its queues, so the right to pull from any queue is enough.
        if caller and not any(PULL in caller.on(grant.pattern) for grant in (*caller.grants, *(caller.scope or ()))):
            hint = "a pool needs the right to pull"
            if caller.scope is not None:
                hint += f", and {describe_scope(caller.scope)}"
            raise PermissionDenied(f"{caller.name} may not pull from any queue", hint)

        # Count the failures that follow each other within RETENTION_MS. Removing the key first moves it to the end.
        key = caller.user_name if caller else None, args["host"], args["tasks"]
        at_ms, count, _ = self._last.pop(key, (now_ms, 0, args))
        self._last[key] = now_ms, count + 1 if now_ms - at_ms < RETENTION_MS else 1, args
        if len(self._last) > FAILURES_MAX:
            del self._last[next(iter(self._last))]

    def forget_if_ready(self, report: Mapping[str, Any]) -> None:
        """Forget the failures of a pool that works again. An older pool may run older code, so it does not count."""
        last = self._last.get(key := (report["user"], report["host"], report["tasks"]))
        if last and report["phase"] == "ready" and report["started_ms"] >= last[2]["started_ms"]:
            del self._last[key]

    def list_repeated(self, now_ms: int) -> list[Mapping[str, Any]]:
        return [
            args
            for at_ms, count, args in self._last.values()
            if count >= REPEATED_MIN and now_ms - at_ms < RETENTION_MS
        ]
