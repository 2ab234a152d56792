"""Reuse for the jobs of a task.

The submitter computes the fingerprint from its own copy of the task, but a pool may have other code. So each job
carries the digest of the code in a header. A worker whose own digest differs marks the job, and the result of a marked
job is never reused.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from ...peers import values
from ...peers.headers import BUNDLE, REUSE, TARGET, TYPED
from ...peers.reuse import Stored
from ..connection.steps import Steps
from ..jobs.keeping import keep_together
from ..jobs.submit import PackedJobs, TaskName, batches_of, submit_many
from ..messages.producer import BaseProducer
from ..types.headers import with_headers
from ..types.job_ids import Span, spans_of
from .code import Fingerprint, Scope, loaded_sources
from .options import TaskReuse
from .reports import Tally
from .stored import StoredResults, job_id, part_of, with_options
from .values import Doubt

# With one of these options, a job's result depends on other jobs, or the caller has chosen how to find equal jobs.
_EXCLUDING: Final = ("after", "afters", "id", "ids", "labels", "once")


class Identified(NamedTuple):
    """The ids for some jobs of a task, the job options to submit them with, and the parts that have changed."""

    ids: list[str]
    options: Mapping[str, Any]
    changed: list[str]


def fingerprint_of(task: TaskReuse) -> Fingerprint:
    """Return the fingerprint of a task in this process. Raises Doubt."""
    if task.version is not None:
        return Fingerprint(task.version, Scope(loaded_sources, is_versioned=True), "the version")
    return Fingerprint(task.function, Scope(loaded_sources, task.module))


def check_of(fingerprint: Fingerprint) -> str:
    """Return the value of the header REUSE for the jobs of a function."""
    return fingerprint.digest[:8].hex()


def identify(
    stored: StoredResults, task: TaskName, bodies: Iterable[bytes], options: Mapping[str, Any]
) -> Steps[Identified | Doubt]:
    """Return the ids of the jobs with these arguments or, after a warning, the reason why they cannot have any."""
    reuse: TaskReuse = task.reuse
    try:
        for name in _EXCLUDING:
            if options.get(name) is not None:
                raise Doubt(f"its job has the option {name}")
        if any(each and each.get("ranks") for each in options.get("needs") or ()):
            raise Doubt("its jobs have different numbers of ranks")
        fingerprint = fingerprint_of(reuse)
        digests = [fingerprint.of_arguments((TYPED in task.headers,), values.unpack(body))[0] for body in bodies]
    except Doubt as doubt:
        stored.warn(reuse.name, doubt)
        return doubt
    headers = {name: it for name, it in (options.get("headers") or {}).items() if name not in (BUNDLE, TARGET)}
    parts = with_options(fingerprint.parts, {**options, "headers": headers}) | {"the name": reuse.name.encode()}
    prefix, changed = yield from stored.prepare(reuse.name, parts, reuse.age_ms)
    ids = [job_id(prefix, digest) for digest in digests]
    if reuse.is_forced:  # Equal calls that are forced to run all run, so all but the first get an id of their own.
        first = {id: index for index, id in reversed([*enumerate(ids)])}
        ids = [id if first[id] == index else f"{id}-{index}" for index, id in enumerate(ids)]
    return Identified(ids, with_headers(options, {REUSE: check_of(fingerprint)}), changed)


def submit_reusing(
    stored: StoredResults,
    producer: BaseProducer[Any],
    packed: PackedJobs,
    task: TaskName,
    options: Mapping[str, Any],
    is_single: bool,
) -> Steps[tuple[list[Span], int]]:
    """Like `submit_many`, but return existing jobs for the calls that have one."""
    reuse: TaskReuse = task.reuse
    tally = Tally(reuse.name)
    identified = yield from identify(stored, task, packed, options)
    if isinstance(identified, Doubt):
        tally.add([str(identified)] * len(packed))
        submitted = yield from submit_many(producer, packed, task, options, is_single)
    else:
        tally.changed = identified.changed
        submitted = spans_of((yield from _offsets(stored, producer, packed, task, identified, tally))), 0
        yield from keep_together(producer._connection, producer.queue, submitted[0])
    if not is_single:
        tally.report()
    return submitted


def _offsets(
    stored: StoredResults,
    producer: BaseProducer[Any],
    packed: PackedJobs,
    task: TaskName,
    jobs: Identified,
    tally: Tally,
) -> Steps[list[int]]:
    offsets: list[int] = []
    known: dict[str, int] = {}  # by id, so that equal calls share one job
    for batch in batches_of(producer, packed, task, jobs.options):
        ids = jobs.ids[len(offsets) : len(offsets) + len(batch.bodies)]
        found = yield from stored.find(ids, task.reuse.lookup_ms)
        states = [each.state for each in found]
        missing: dict[str, int] = {}
        for index, (id, each) in enumerate(zip(ids, found, strict=True)):
            if each.offset is not None:
                known[id] = each.offset
            elif id in known or missing.setdefault(id, index) != index:
                states[index] = Stored.UNFINISHED
        if missing:
            added = yield from stored.add(
                producer, part_of(batch, [*missing.values()]), [*missing], task.reuse.lookup_ms
            )
            for (id, index), (offset, is_new) in zip(missing.items(), added, strict=True):
                known[id], states[index] = offset, states[index] if is_new else Stored.UNFINISHED
        tally.add(states)
        offsets += map(known.__getitem__, ids)
    return offsets
