"""Looks up the jobs that have given fingerprints, and submits the jobs that are missing."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any, Final, NamedTuple

from ...peers import values
from ...peers.bundles import NO_USER, Reference
from ...peers.errors import AlreadyExists, InvalidArgument, LimitReached, NotFound, PermissionDenied, TooLarge
from ...peers.reuse import FOUND_MAX, Stored
from ...peers.units import duration_text
from ..code import rows
from ..connection.base_connection import BaseConnection
from ..connection.steps import AllOf, Steps
from ..jobs.submit import JOIN, Batch, check_revision
from ..messages.in_order import args_of
from ..messages.producer import BaseProducer
from ..session.request import Request
from .code import Parts, digest_of_parts
from .options import ANY_AGE_MS
from .reports import FORCED

log = logging.getLogger("penstock")

_NO_TABLE: Final = (NotFound, PermissionDenied, LimitReached, TooLarge, InvalidArgument)
CACHED_MAX: Final = 1_000


class Found(NamedTuple):
    """The job for one call, or None if it has none yet. `state` says what was stored for the call."""

    offset: int | None
    state: str
    has_saved: bool = False  # true if an earlier job has left saved values, with which a study can continue


def with_options(parts: Parts, options: Mapping[str, Any]) -> Parts:
    """Add the options of a job that its function can read, and that may therefore change its result."""
    seen = [options.get("ranks"), options.get("key"), sorted((options.get("headers") or {}).items())]
    return {**parts, "the headers, key or ranks": sha256(values.pack(seen)).digest()}


class StoredResults:
    """The reusable jobs of one user in one queue."""

    def __init__(self, connection: BaseConnection, queue: str) -> None:
        self.queue = queue
        self._connection = connection
        self._user = ""
        self._checked: set[int] = set()  # the values of `reuse` that were compared with the queue's options
        self._changes: dict[tuple[str, bytes], list[str]] = {}
        self._doubts: set[str] = set()

    def prepare(self, name: str, parts: Parts, reuse_ms: int) -> Steps[tuple[bytes, list[str]]]:
        """Return the prefix for `job_id`, and the parts of the function `name` that changed since the last run."""
        if not self._user:
            user = (yield Request("whoami", {})).body["user"]
            check_revision(self._connection, "reuse results")
            self._user = user or NO_USER
        if reuse_ms not in self._checked:
            yield from self._compare_options(reuse_ms)
            self._checked.add(reuse_ms)
        digest = digest_of_parts(parts)
        if (changed := self._changes.get((name, digest))) is None:
            if len(self._changes) >= CACHED_MAX:
                self._changes.clear()
            changed = self._changes[name, digest] = yield from self._exchange(name, parts)
        return self._user.encode() + digest, changed

    def warn(self, name: str, doubt: Exception | str) -> None:
        """Warn once that calls of the function `name` cannot be reused."""
        if (text := f"{name} runs again, because {doubt}") not in self._doubts and len(self._doubts) < CACHED_MAX:
            self._doubts.add(text)
            log.warning("%s", text)

    def find(self, ids: Sequence[str], reuse_ms: int | None) -> Steps[list[Found]]:
        """Return the reusable job for each id. If `reuse_ms` is None, the calls are forced to run."""
        if reuse_ms is None or not ids:
            return [Found(None, FORCED)] * len(ids)
        requests = [
            Request("job_find", {"queue": self.queue, "ids": ids[first : first + FOUND_MAX], "reuse_ms": reuse_ms})
            for first in range(0, len(ids), FOUND_MAX)
        ]
        yield AllOf(requests)
        saved = {offset for request in requests for offset in request.body.get("saved", ())}
        usable = (Stored.DONE, Stored.UNFINISHED)
        return [
            Found(offset if state in usable else None, state, offset in saved)
            for request in requests
            for offset, state in zip(request.body["offsets"], request.body["stored"], strict=True)
        ]

    def add(
        self, producer: BaseProducer[Any], batch: Batch, ids: Sequence[str], reuse_ms: int | None
    ) -> Steps[list[tuple[int, bool]]]:
        """Submit jobs under distinct ids, and return each job's offset and whether the job is new.

        One unfinished job with the same id makes the broker refuse the whole batch, which is then halved. A job whose
        id belongs to another user, or that is forced to run, is submitted without an id in the end.
        """
        try:
            first = yield from _send(producer, batch._replace(args={**batch.args, "ids": [*ids], JOIN: True}))
            return [(first + index, True) for index in range(len(ids))]
        except AlreadyExists:
            found = yield from self.find(ids, reuse_ms)
        known = {index: (each.offset, False) for index, each in enumerate(found) if each.offset is not None}
        missing = [index for index in range(len(ids)) if index not in known]
        if len(ids) == 1 and missing:
            return [((yield from _send(producer, batch)), True)]
        half = len(missing) // 2
        for some in filter(None, (missing[:half], missing[half:])):
            added = yield from self.add(producer, part_of(batch, some), [ids[index] for index in some], reuse_ms)
            known |= zip(some, added, strict=True)
        return [known[index] for index in range(len(ids))]

    def _compare_options(self, reuse_ms: int) -> Steps[None]:
        try:
            options = (yield Request("describe", {"name": self.queue})).body.get("options", {})
        except PermissionDenied:  # A user who may only push cannot see the options.
            return
        kept_ms, name = min((options.get(f"{name}_ms", reuse_ms), name) for name in ("result_ttl", "unique"))
        if kept_ms < reuse_ms < ANY_AGE_MS:
            wanted = duration_text(reuse_ms)
            log.warning(
                "reuse is %s, but the %s of the queue %s is %s, so older results are computed again: "
                "penstock queue configure %s --result-ttl %s --unique %s",
                wanted, name, self.queue, duration_text(kept_ms), self.queue, wanted, wanted,
            )  # fmt: skip

    def _exchange(self, name: str, parts: Parts) -> Steps[list[str]]:
        """Store the digests of a function's parts for the next run, and return the parts that differ from the last."""
        table = Reference(self.queue, "", "", "", "").table
        key = f"{self._user}/reuse/{sha256(name.encode(errors='replace')).hexdigest()[:32]}"
        now = {part.encode(errors="replace").decode(): digest[:4] for part, digest in parts.items()}
        try:
            before = yield from rows.get(self._connection, table, key)
            if before != now:
                yield from rows.put(self._connection, table, key, now, rows.KEPT_S)
        except _NO_TABLE as error:  # The comparison only explains, so reuse works without it.
            log.debug("the fingerprint of %s cannot be compared with that of the last run: %s", name, error)
            return []
        if not isinstance(before, dict):
            return []
        changed = {part for part in now.keys() | before.keys() if now.get(part) != before.get(part)}
        # A changed module already explains the changes of its functions and constants.
        return sorted(part for part in changed if f"the module {part.rpartition(' in ')[2]}" not in changed)


def job_id(prefix: bytes, arguments: bytes) -> str:
    """Return the deduplication id for a call, given the result of `prepare` and the digest of its arguments."""
    return "reuse-" + sha256(prefix + arguments).hexdigest()[:32]


def part_of(batch: Batch, indexes: Sequence[int]) -> Batch:
    """Return a batch with only some of the jobs."""
    headers = None if batch.headers is None else [batch.headers[index] for index in indexes]
    return Batch([batch.bodies[index] for index in indexes], headers, args_of(batch.args, indexes))


def _send(producer: BaseProducer[Any], batch: Batch) -> Steps[int]:
    receipt = yield from producer.send_packed(*batch)
    first: int = yield from receipt.result()
    return first
