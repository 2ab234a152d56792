"""Reuse for the jobs of a task.

The submitter computes the fingerprint from its own copy of the task, but a pool may have other code. So each job
carries the digest of the code in a header. A worker whose own digest differs marks the job, and the result of a marked
job is never reused.
"""

import os
from collections.abc import Callable, Sequence
from hashlib import sha256
from itertools import repeat
from typing import Any, Final

from ...capture.fingerprint import ArgumentDigest, Fingerprint, Scope, read_loaded_sources
from ...capture.inputs.checks import Viewpoint
from ...capture.inputs.unchecked import Declarations
from ...capture.objects.digests import Doubt
from ...capture.state.seeds import digest_seeds
from ...protocol import values
from ...protocol.headers import DIGITS, FROM, FROM_PARENTS, FROM_TEXT, LABELS, POSITIONAL, RECORDED, REUSE, SEEDS, TYPED
from ...protocol.reuse import RecordOptions, pack_seeds
from ...sources.ambient import read_ambient
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps
from ..jobs.inputs import identify_parents
from ..jobs.keeping import keep_together
from ..jobs.spec import JobSpec, Reuse
from ..jobs.submit import Batch, OnSkip, PackedJobs, batches_of, submit_many
from ..messages.producer import BaseProducer
from ..types.job_ids import Span, spans_of
from .last_run import VERSION
from .reports import Tally
from .stored import ReusableCall, StoredResults, find_missing, id_of_call, job_id, part_of, with_options

# With one of these options, a job's result depends on other jobs, or the caller has chosen how to find equal jobs.
_EXCLUDING_OPTIONS: Final = ("after", "afters", "id", "ids", "once")


def fingerprint_of(task: Any) -> Fingerprint:
    """Return the fingerprint of a task in this process. Raises Doubt."""
    if task._version is not None:
        return Fingerprint(task._version, Scope(read_loaded_sources, is_versioned=True), VERSION)
    return Fingerprint(task.function, Scope(read_loaded_sources, task.__module__))


def reuse_header_of(fingerprint: Fingerprint) -> str:
    """Return the value of the header REUSE for the jobs of a function."""
    return fingerprint.digest[:8].hex()


def make_record_headers(prefix: bytes, reuse: Reuse, view: Viewpoint) -> dict[str, str]:
    """Return the headers that tell a worker what to record, given the result of `StoredResults.prepare`."""
    # A private pool stands for this program, even on nodes with another time zone.
    ambient = read_ambient() if view.is_local else None
    options = RecordOptions(prefix[-6:].hex(), reuse.version is not None, *view.declarations, ambient)
    headers = {RECORDED: options.pack()}
    if view.seeds:
        headers[SEEDS] = pack_seeds(view.seeds)
    return headers


def identify(
    stored: StoredResults, spec: JobSpec, bodies: PackedJobs, tally: Tally
) -> Steps[tuple[JobSpec, list[str], str]]:
    """Compute the ids under which the results of these jobs are stored for reuse.

    Return the spec with the headers for reuse, the id of each job, and "". If the jobs cannot be reused, warn, and
    return the unchanged spec, no ids, and the reason.
    """
    name = str(spec)
    options = spec.options
    assert spec.reuse is not None

    # Compute the digests of the code and of each call's arguments. `Doubt` means that reuse would be unsafe.
    try:
        for option in _EXCLUDING_OPTIONS:
            # `after` and `afters` name parent jobs, which are allowed if their results are the job's arguments.
            if options.get(option) is not None and not ("after" in option and spec.headers.get(FROM_PARENTS)):
                raise Doubt(f"its job has the option {option}")
        if any(needs and needs.get("ranks") for needs in options.get("needs") or ()):
            raise Doubt("its jobs have different numbers of ranks")
        fingerprint = fingerprint_of(spec.source)
        fingerprint.function = spec.source.function  # A versioned fingerprint holds only the version.
        all_digits = spec.digits or repeat(spec.headers.get(DIGITS, ""))
        jobs = zip(bodies, all_digits, spec.converted or repeat(TYPED in spec.headers), strict=False)
        digests = [_digest_call(fingerprint, spec, *job) for job in jobs]
    except Doubt as doubt:
        stored.warn(name, doubt)
        return spec, [], str(doubt)

    # Build the prefix that all ids share from the code, the options and the name.
    name = spec.source._job_name or name  # This tells different tasks with one name and `version` apart.
    parts = with_options(fingerprint.parts, spec) | {"the name": name.encode()}
    # The pool compares the code by the task's own version. So an executor's version only keeps its results apart.
    if spec.reuse.version not in (None, spec.source._version):
        parts["the executor's version"] = sha256(os.fsencode(str(spec.reuse.version))).digest()
    if spec.reuse.files:  # The pool records their contents.
        parts["the option files"] = sha256(os.fsencode("\0".join(spec.reuse.files))).digest()
    prefix, tally.changed = yield from stored.prepare(name, parts, spec.reuse.age_ms)

    # Tell the worker which code to expect and to record its inputs, and set the context for checking stored inputs.
    view = stored.viewpoint = Viewpoint(
        name,
        os.getcwd(),
        remark=tally.remarks.add,
        is_mpi_batch=bool(spec.source.batch and spec.source.collective),
        declarations=Declarations(spec.reuse.files is not None, spec.reuse.has_age),
        seeds=digest_seeds(),
    )
    stored.has_trailers = False
    reuse = spec.reuse._replace(version=spec.source._version)
    headers = {REUSE: reuse_header_of(fingerprint), **make_record_headers(prefix, reuse, view)}
    # If the arguments come from parent jobs (`spec.inputs`), the ids also depend on these parents.
    prefix += yield from identify_parents(spec.queue, spec.inputs)
    return spec.with_headers(headers), [id_of_call(prefix, digest) for digest in digests], ""


def submit_reusing(
    stored: StoredResults, producer: BaseProducer[Any], spec: JobSpec, packed: PackedJobs, is_single: bool,
    on_reused: Callable[[int], object], on_skip: OnSkip | None = None,
) -> Steps[tuple[QueueRef, list[Span], int]]:  # fmt: skip
    """Submit jobs like `submit_many`, but return the existing job for each call that has one.

    Returns the queue, the jobs as (first offset, count) spans, and a log position before their outcomes. `on_reused` is
    called with the number of finished jobs that are reused. The counts are reported to the user.
    """
    tally = Tally(str(spec))
    spec, ids, doubt = yield from identify(stored, spec, packed, tally)
    # `doubt` is the reason why the jobs cannot be reused, or "".
    if doubt or spec.reuse is None:
        tally.add([doubt] * len(packed))
        submitted = yield from submit_many(producer, spec, packed, is_single, on_skip)
    else:
        ref = QueueRef(producer.queue)
        offsets = list[Any]()
        for batch in batches_of(producer, spec, packed):
            # Pass the ids of this batch's jobs. `offsets` has an item for each job of the earlier batches.
            calls = _make_calls(batch, ids[len(offsets) : len(offsets) + len(batch.bodies)])
            yield from _find_or_submit(stored, producer, ref, batch, calls, spec.reuse)
            tally.add([call.state for call in calls])
            # A call that equals an earlier call shares the job of that `first` call.
            offsets += [(call.first or call).offset for call in calls]

        spans = spans_of(offsets)
        yield from keep_together(producer.queue, spans)
        submitted = ref, spans, 0  # Reused jobs may have finished at any time, so the log position is 0.

    on_reused(tally.reused)
    # Report what was reused. For a single job, do so only the first time that the task's result is unchecked.
    is_newly_unchecked = tally.has_unchecked and tally.name not in stored.reported
    if is_newly_unchecked:
        stored.reported.add(tally.name)
    if is_newly_unchecked or not is_single:
        tally.report()
    return submitted


def _make_calls(batch: Batch, ids: Sequence[str]) -> list[ReusableCall]:
    """Return a call for each job of a batch, given its id."""
    calls = [ReusableCall(id, batch, index) for index, id in enumerate(ids)]
    for call, header in zip(calls, batch.headers or (), strict=True):
        if header and LABELS in header:  # A job keeps its labels, so other labels need another job.
            call.id = job_id(call.id.encode(), header[LABELS])
    return calls


def _find_or_submit(
    stored: StoredResults, producer: BaseProducer[Any], ref: QueueRef, batch: Batch, calls: Sequence[ReusableCall],
    reuse: Reuse,
) -> Steps[None]:  # fmt: skip
    """Set the `offset` of each call in a batch to its existing job, or else to a newly submitted job."""
    # `tie` runs the lookup and lets `ref` learn the queue's incarnation, an id that distinguishes the queue from a
    # later one with the same name. A forced run looks nothing up, so it has to ask for the incarnation separately.
    yield from ref.tie(stored.find(calls, reuse))
    if ref.incarnation is None:
        yield from ref.ask()

    if missing := find_missing(calls):
        yield from stored.add(producer, part_of(batch, missing), [calls[index] for index in missing], reuse)


def _digest_call(fingerprint: Fingerprint, spec: JobSpec, body: bytes, digits: str, is_typed: bool) -> ArgumentDigest:
    """Return the digest of a call. It includes the number of positional arguments if a wrapper may depend on it."""
    arguments = values.to_keywords(values.unpack(body))
    if spec.converted and not is_typed:
        # Release 0.10.0 gave TYPED to a whole array. Keep these ids wherever that header would change nothing.
        is_typed = not spec.source._preparer.is_changed_by_rebuilding(arguments)
    form = _conversion_key(body, is_typed) + (() if is_typed else _reading_key(spec, arguments, digits))
    parameters = spec.source._parameters
    if parameters is not None and parameters.sees_form:
        count = len(parameters.split(arguments, spec.headers.get(POSITIONAL))[0])
        form += (count,) if count else ()
    return fingerprint.of_arguments(form, arguments)


def _conversion_key(body: bytes, is_typed: bool) -> tuple[Any, ...]:
    """Return what distinguishes calls with equal plain arguments. Only the body shows a model's unset fields."""
    return (True, body) if is_typed and values.has_marked_keys(body) else (is_typed,)


def _reading_key(spec: JobSpec, arguments: dict[str, Any], digits: str) -> tuple[str, ...]:
    """Return what distinguishes a call whose pool converts text or lists from one that gets them as they are.

    It is empty for a call that 0.10.0 has read in the same way, so that its stored result is still found.
    """
    signature = spec.source._signature
    if signature is None:
        return ()
    is_text = spec.headers.get(FROM) == FROM_TEXT
    if is_text and digits and signature.conversions.has_decimals:
        return FROM_TEXT, digits
    return (FROM_TEXT,) if spec.source._preparer.is_read_differently(arguments, is_text) else ()
