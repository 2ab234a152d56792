"""Warns about rules whose jobs need more threads, memory or GPUs than any pool has."""

# mypy runs without Snakemake installed, so it cannot check this file.
# mypy: ignore-errors

import time
from collections.abc import Mapping
from typing import Any, Final

from .needs import needs_of

LOOK_S: Final = 3.0
REPEAT_S: Final = 60.0
CHECKED_MAX: Final = 20  # The most rules that are checked at once.


class Misfits:
    """Names each rule that fits no pool, and repeats that while the workflow has no other jobs."""

    def __init__(self, client: Any, logger: Any) -> None:
        self._client, self._logger = client, logger
        self._next_s = 0.0
        self._checked_s: dict[tuple[Any, ...], float] = {}
        self._warned_s: dict[tuple[Any, ...], float] = {}

    def look(self, jobs: Mapping[str, Any]) -> None:
        """Check one job of each rule. `jobs` maps the ids of the unfinished jobs to Snakemake's jobs."""
        now_s = time.monotonic()
        if now_s < self._next_s or not jobs:
            return
        self._next_s = now_s + LOOK_S
        kinds = {(job.name, *needs_of(job).values()): id for id, job in jobs.items()}
        is_stuck = kinds.keys() <= self._warned_s.keys()
        for kind in sorted(kinds, key=lambda each: self._checked_s.get(each, 0.0))[:CHECKED_MAX]:
            self._checked_s[kind] = now_s
            reasons = self._client.job(kinds[kind]).explain()
            why = next((reason.text for reason in reasons if reason.code == "no_room"), None)
            if why is None:
                self._warned_s.pop(kind, None)
            elif kind not in self._warned_s or (is_stuck and now_s - self._warned_s[kind] >= REPEAT_S):
                self._warned_s[kind] = now_s
                cure = "--max-threads" if "core" in why else "--set-resources"
                cure = "--cores" if jobs[kinds[kind]].is_group() and "core" in why else cure
                self._logger.warning(
                    f"Rule {kind[0]} fits no pool: {why}. Start a larger pool, or run Snakemake again with {cure}."
                )
