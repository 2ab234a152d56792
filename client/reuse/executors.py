"""Computes the ids for the calls of an executor that reuses results, and says how to make their jobs."""

from __future__ import annotations

import logging
import os
import pickle
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Any, Protocol

from ...peers import values
from ...peers.headers import REUSE, STUDY
from ..code.calls import NO_HEADER, CallMaker, CallOptions, Prepared
from ..code.program import stamp_of
from ..code.surroundings import matching_files, named_variables, script
from ..connection.operations import forget_jobs
from ..connection.steps import Steps
from ..jobs.functions import TaskLike
from ..jobs.futures import Begun, FutureReader, JobFuture
from ..jobs.submit import PackedJob, TaskName, pack_job
from ..session.request import Request
from .calls import CALLS_MAX, Made, Planned, Target, submit_planned
from .code import Fingerprint, Parts, Scope, digest_of_file, doubting, loaded_sources
from .options import ExecutorReuse
from .reports import Tally
from .stored import StoredResults, job_id, with_options
from .tasks import check_of, identify
from .values import Doubt, hashed

log = logging.getLogger("penstock")

COPIED_BYTES = 16 << 10  # larger arguments are not copied, but looked up one call at a time

Arguments = tuple[Sequence[Any], Mapping[str, Any]]


class Executor(Protocol):
    """The parts of `penstock.Executor` with which a `Reuser` makes and submits jobs."""

    _broker: Any
    _is_study: bool
    _client: Any
    _lock: Any
    _queue: str
    _calls: CallOptions
    _options: dict[str, Any]
    _readers: dict[str, FutureReader]
    _reuse: ExecutorReuse | None
    _first_start: Parts | Doubt

    def _call_maker(self) -> CallMaker: ...
    def _for_task(
        self, queue: str, task: str | None, options: dict[str, Any]
    ) -> tuple[FutureReader, dict[str, Any]]: ...
    def _job_of(
        self,
        function: Any,
        prepared: Prepared | None,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        more: Mapping[str, str],
    ) -> Made: ...


class Reuser:
    """Submits the calls of one executor with reuse. Thread-safe."""

    def __init__(self, executor: Executor) -> None:
        self._executor: Executor = weakref.proxy(executor)  # A dropped executor must be finalized at once.
        self._tallies: dict[str, Tally] = {}  # the counts that are reported at shutdown, by the function's name

    def submit(
        self,
        function: Any,
        calls: Iterable[Arguments],
        begun: Begun,
        is_forced: bool,
        prepared: Prepared | None,
        is_lazy: bool,
        reports: bool,
    ) -> None:
        """Add a future for each call to `begun`. `is_lazy` means that the user's code runs between two calls."""
        is_task = isinstance(function, TaskLike)
        name = _name_of(function)
        tally = Tally(name) if reports else self._tallies.setdefault(name, Tally(name))
        if is_task and self._executor._broker is None:
            self._submit_jobs(function, calls, begun, is_forced, tally)
        else:  # The private pool knows no tasks, so it runs a task's function like any other function.
            self._submit_calls(
                function.function if is_task else function, calls, begun, is_forced, prepared, is_lazy, tally
            )
        if reports:
            tally.report()

    def report(self) -> None:
        """Tell the user about the calls that have not been reported yet."""
        while self._tallies:
            self._tallies.pop(next(iter(self._tallies))).report("run")

    def _submit_calls(
        self,
        function: Any,
        calls: Iterable[Arguments],
        begun: Begun,
        is_forced: bool,
        prepared: Prepared | None,
        is_lazy: bool,
        tally: Tally,
    ) -> None:
        executor = self._executor
        reuse, maker, stored = (
            executor._reuse,
            executor._call_maker(),
            executor._client._stored_results(executor._queue),
        )
        assert reuse is not None
        lookup_ms = None if is_forced or reuse.is_forced else reuse.age_ms
        target = Target(executor._readers[executor._queue], stored, lookup_ms, executor._calls.pickled_results)

        stamps: dict[str, object] = {}  # the declared files as they were when the latest fingerprint was computed

        def make(args: Sequence[Any], kwargs: Mapping[str, Any], headers: Mapping[str, str]) -> Made:
            with executor._lock:
                job, release = executor._job_of(function, prepared, args, kwargs, headers)
            return job, partial(_check_files, stamps, stored, executor._is_study, release) if stamps else release

        def plan(some: Iterable[Arguments], is_lazy: bool) -> Iterator[Planned]:
            nonlocal stamps
            name, options = _name_of(function), executor._options
            stamps = {path: stamp_of(path) for path in matching_files(reuse.files, reuse.directory)}
            try:
                if options.get("after") is not None:
                    raise Doubt("its jobs have the option after")
                fingerprint, parts = _parts_of(function, maker, executor._calls, reuse, executor._first_start)
            except Doubt as doubt:
                stored.warn(name, doubt)
                why = str(doubt)
                return (Planned(None, partial(make, *each, NO_HEADER), False, why) for each in some)
            prefix, tally.changed = executor._client._run(
                stored.prepare(name, with_options(parts, options), reuse.age_ms)
            )
            # A pool that calls the function by its name may run its own files, so it has to compare the code.
            is_checked = not executor._calls.is_pickled and reuse.version is None
            headers = {REUSE: check_of(fingerprint)} if is_checked else NO_HEADER
            if executor._is_study:  # The workers compare the files too, because this program may be killed.
                headers = {**headers, STUDY: executor._broker.list_stamps(stamps.values()) if stamps else ""}
            return _planned(
                some, fingerprint, prefix, partial(make, headers=headers), is_lazy, partial(stored.warn, name)
            )

        if is_lazy and (
            prepared is None or executor._calls.wishes is None or executor._calls.wishes.env or reuse.files
        ):
            for each in calls:  # Each job takes the globals, variables and files as they are at that moment.
                submit_planned(target, plan([each], False), tally, begun)
        else:
            submit_planned(target, plan(calls, is_lazy), tally, begun)

    def _submit_jobs(self, task: Any, calls: Iterable[Arguments], begun: Begun, is_forced: bool, tally: Tally) -> None:
        executor = self._executor
        age_ms = task._reuse_ms or (executor._reuse and executor._reuse.age_ms)
        submitter, reuse = task.options(**executor._options), task._reuse(age_ms, is_forced)
        prepared = (submitter._prepare(args, kwargs) for args, kwargs in calls)
        jobs = ((values.pack(arguments), name) for arguments, name in prepared)
        for _, same in groupby(jobs, lambda job: job[1].headers):
            while some := [*islice(same, CALLS_MAX)]:
                name = some[0][1]
                name.reuse = reuse
                reader, options = executor._for_task(task.queue, name, {**submitter._options})
                stored = executor._client._stored_results(task.queue)
                planned = reader._run(_planned_jobs(stored, name, [body for body, _ in some], options, tally))
                submit_planned(Target(reader, stored, reuse.lookup_ms, False, name.unpack), planned, tally, begun)


def _name_of(function: Any) -> str:
    """Return the name under which a function appears in reports."""
    function = function.func if type(function) is partial else function
    return str(getattr(function, "__qualname__", type(function).__qualname__))


def _check_files(
    stamps: Mapping[str, object],
    stored: StoredResults,
    is_study: bool,
    then: Callable[[Any], object] | None,
    future: JobFuture,
) -> None:
    """Delete the result or checkpoint of a finished call if a declared file has changed since its submission."""
    changed = next((path for path, stamp in stamps.items() if stamp_of(path) != stamp), None)
    if changed is not None and not future.cancelled() and future.exception() is None:
        log.warning("a result is not kept for reuse, because %s changed before its call had finished", changed)
        future._reader._run(forget_jobs(stored.queue, [(future._receipt.wait(), 1)]))
    elif changed is not None and is_study and future._receipt.offset is not None:
        future._reader._run(_forget_checkpoint(stored.queue, future._receipt.offset, changed))
    if then is not None:
        then(future)


def _forget_checkpoint(queue: str, offset: int, changed: str) -> Steps[None]:
    if (yield Request("job_info", {"queue": queue, "offset": offset})).body.get("saved"):
        log.warning("a checkpoint is not kept, because %s changed before its call had finished", changed)
        yield from forget_jobs(queue, [(offset, 1)])


def _planned(
    calls: Iterable[Arguments],
    fingerprint: Fingerprint,
    prefix: bytes,
    make: Callable[..., Made],
    is_lazy: bool,
    warn: Callable[[Doubt], None],
) -> Iterator[Planned]:
    """Yield the calls of a plain function with their ids."""
    for args, kwargs in calls:
        try:
            digest, is_plain = fingerprint.of_arguments(args, kwargs)
        except Doubt as doubt:
            warn(doubt)
            yield Planned(None, partial(make, args, kwargs), not is_lazy, str(doubt))
            continue
        is_fixed = not is_lazy
        # The user's iterator may change an argument for the next call. A copy lets this call wait for its lookup.
        if is_lazy and is_plain and len(data := pickle.dumps((args, kwargs))) <= COPIED_BYTES:
            (args, kwargs), is_fixed = pickle.loads(data), True
        yield Planned(job_id(prefix, digest), partial(make, args, kwargs), is_fixed)
        if not is_fixed:
            fingerprint.forget_arguments()


def _planned_jobs(
    stored: StoredResults, task: TaskName, bodies: Sequence[bytes], options: Mapping[str, Any], tally: Tally
) -> Steps[list[Planned]]:
    """Return the jobs of a task with their ids."""
    found = yield from identify(stored, task, bodies, options)
    same = pack_job(None, task, options if isinstance(found, Doubt) else found.options)

    def make(body: bytes) -> Made:
        return PackedJob(body, same.header, same.args), None

    if isinstance(found, Doubt):
        return [Planned(None, partial(make, body), doubt=str(found)) for body in bodies]
    tally.changed = found.changed
    return [Planned(id, partial(make, body)) for id, body in zip(found.ids, bodies, strict=True)]


def _scope(maker: CallMaker, calls: CallOptions, reuse: ExecutorReuse) -> Scope:
    read = maker.sources if calls.is_pickled else loaded_sources
    return Scope(read, is_versioned=reuse.version is not None, has_argv=calls.is_local, has_bundle=calls.is_pickled)


def start_parts(maker: CallMaker, calls: CallOptions, reuse: ExecutorReuse) -> Parts | Doubt:
    """Return the parts of an executor's initializer as they are now, or the reason why it has no fingerprint."""
    if not isinstance(start := calls.initializer, partial):
        return {}
    maker.sources(())  # This pickles the initializer, unless that has already happened.
    try:
        initializer = Fingerprint(start.func, _scope(maker, calls, reuse), "the initializer")
        parts = {f"{part} (initializer)": digest for part, digest in initializer.parts.items()}
        return parts | {"the initargs": initializer.of_arguments(start.args, start.keywords)[0]}
    except Doubt as doubt:
        return doubt


def _parts_of(
    function: Any, maker: CallMaker, calls: CallOptions, reuse: ExecutorReuse, first_start: Parts | Doubt
) -> tuple[Fingerprint, Parts]:
    """Return a function's fingerprint, and its parts together with all that the executor declares. Raises Doubt.

    `first_start` is what `start_parts` returned when the initializer was pickled.
    """
    scope = _scope(maker, calls, reuse)
    bound = None
    if type(function) is partial:  # A pool that calls the function by its name does not see the `partial`.
        function, bound = function.func, (function.args, function.keywords)
    fingerprint = Fingerprint(function, scope)
    parts = {**fingerprint.parts, "the options for pickles": bytes([calls.is_pickled, calls.pickled_results])}
    if bound is not None:
        parts["the arguments of the partial"] = fingerprint.of_arguments(*bound)[0]
    if reuse.version is not None:
        parts["the version"] = hashed(reuse.version, ())
        if getattr(function, "__module__", None) == "__main__":  # Two scripts may use the same name for a function.
            parts["the name of the script"] = hashed(os.path.basename(main.path) if (main := script()) else "", ())
    # Workers get the initializer's values from when it was pickled, but its modules from the latest bundle.
    for start in (first_start, start_parts(maker, calls, reuse)):
        if isinstance(start, Doubt):
            raise Doubt(*start.args)
        parts |= {
            f"{part} (changed)" if part in parts else part: it for part, it in start.items() if parts.get(part) != it
        }
    for name, value in named_variables(calls.wishes.env if calls.wishes else ()).items():
        parts[f"the environment variable {name}"] = hashed(value, ())
    for path in matching_files(reuse.files, reuse.directory):
        with doubting(label := f"the file {os.path.relpath(path, reuse.directory)}"):
            parts[label] = digest_of_file(path)
    if calls.is_pickled and not maker.sends_code():
        raise Doubt("the code of this program is not sent to the pools")
    return fingerprint, parts
