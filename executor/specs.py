"""Combines the options of an executor, of a stage and of a task into the spec of some jobs.

A *spec* has the queue, the options and the reuse settings of jobs. Its `source` is the task, or None for a plain
function. A *stage* is the result of `Executor.options`. `broker` is the executor's private broker, if it has one.
"""

from collections.abc import Mapping, Sequence
from types import FunctionType
from typing import Any, NamedTuple

from ..client.jobs.partials import check_partial_of_batch, flatten_partial, without_partial
from ..client.jobs.reuse_options import reuse_ms_of
from ..client.jobs.spec import JobSpec, Reuse, spec_for, with_context
from ..client.jobs.support import EXECUTOR, LOCAL
from ..common.errors import InvalidArgument
from ..common.library_values import to_built_in
from ..protocol.markers import is_task
from .client_access import TaskAccess
from .local.broker import LocalBroker


class StageSpec:
    """The options of a stage, which may include `reuse` and `version`."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = options
        self._latest: tuple[JobSpec, JobSpec] | None = None  # a spec of the executor, and that spec with the options

    def apply_to(self, base_spec: JobSpec, broker: LocalBroker | None) -> JobSpec:
        """Return `base_spec` with the stage's options, fitted to the resources of the private `broker` if there is one.

        The latest result is cached.
        """
        if (latest := self._latest) is not None and latest[0] is base_spec:
            return latest[1]

        options = {**base_spec.options, **self._options}
        if options.get("ranks") and base_spec.source is not None:
            TaskAccess(base_spec).check_ranks(options["ranks"])

        # `reuse` and `version` are not job options. They go into the spec's `Reuse`, which is None without reuse.
        reuse_option = to_built_in(options.pop("reuse", None))
        version = options.pop("version", None)
        reuse = _override_reuse(base_spec, reuse_ms_of(reuse_option), version)
        spec = force_rerun(base_spec._replace(options=options, reuse=reuse), is_forced=reuse_option is False)

        if broker is not None:
            spec = broker.with_all_ranks(broker.fit_needs(spec))
        self._latest = base_spec, spec
        return spec


def _override_reuse(spec: JobSpec, age_ms: int | None, version: str | None) -> Reuse | None:
    """Return a spec's reuse settings with a stage's age limit and version, where the stage has them."""
    reuse = spec.reuse
    if age_ms is not None:
        files = TaskAccess(spec).get_files() if spec.source else None
        reuse = (reuse or Reuse(age_ms, False, None, files))._replace(age_ms=age_ms, is_forced=False)
    if reuse and version:
        reuse = reuse._replace(version=version)
    return reuse


class WithOptions(NamedTuple):
    """A function on its way from a stage to the executor."""

    function: Any
    stage: StageSpec


class Specs:
    """The specs of one executor. `plain` is the spec for the calls of plain functions.

    With `is_forced`, tasks run even if their results are stored. `worker_options` names the executor's options that
    prepare its own worker processes, such as `initializer`.
    """

    def __init__(
        self, plain: JobSpec, options: Mapping[str, Any], broker: LocalBroker | None, is_forced: bool,
        worker_options: Sequence[str],
    ) -> None:  # fmt: skip
        self.plain = plain if broker is None else broker.fit_needs(plain)
        self._options = options
        self._broker = broker
        self._is_forced = is_forced
        self._worker_options = worker_options
        self._latest: tuple[object, JobSpec] = None, plain  # the latest task of a local executor, and its spec

    def resolve(self, function: Any) -> tuple[JobSpec, Any]:
        """Return the spec for the calls of `function`, and the function to call.

        A stage passes its function inside a `WithOptions`, which is unwrapped here, and whose options are applied.
        """
        if type(function) is WithOptions:
            inner = flatten_partial(function.function)
            return with_context(function.stage.apply_to(self._spec_of(inner), self._broker)), inner

        function = flatten_partial(function)
        spec = self._spec_of(function)
        if spec is not self.plain and self._broker is not None:
            spec = self._broker.with_all_ranks(spec)
        return with_context(spec), function

    def _spec_of(self, function: Any) -> JobSpec:
        """Return the spec for the calls of a function or a task. Anything but a task gets the executor's plain spec."""
        if type(function) is FunctionType:
            return self.plain

        task = without_partial(function)
        if not is_task(task):
            return self.plain

        latest_function, latest_spec = self._latest
        if latest_function is function:
            return latest_spec

        # Combine the task's options with the executor's. The shorter of their age limits for reused results applies.
        # Without reuse, the executor has no age limit and no version.
        age_ms, is_forced, version, _ = self.plain.reuse or (None, self._is_forced, None, None)
        spec = spec_for(LOCAL if self._broker else EXECUTOR, task, None, self._options, age_ms)
        if spec.reuse and age_ms:
            spec = spec._replace(reuse=spec.reuse._replace(age_ms=min(age_ms, spec.reuse.age_ms)))
        spec = force_rerun(spec, is_forced)

        if spec.reuse and version:
            joined_version = " ".join(filter(None, (version, spec.reuse.version)))
            spec = spec._replace(reuse=spec.reuse._replace(version=joined_version))

        if self._broker is None:
            self._check_worker_options(spec)
            check_partial_of_batch(function)
            return spec
        # A private pool runs a task as an ordinary call in the executor's queue.
        call_spec = TaskAccess(spec).local_spec()._replace(queue=self.plain.queue, unpack=None)
        spec = self._broker.fit_needs(call_spec)
        self._latest = function, spec
        return spec

    def _check_worker_options(self, task_spec: JobSpec) -> None:
        """Raise InvalidArgument if the executor prepares its own workers, which do not run a shared pool's tasks."""
        for name in self._worker_options:
            if name != "bundle" or "bundle" not in task_spec.features:
                raise InvalidArgument(
                    f"the executor's {name} cannot apply to the task {task_spec}, which runs in its own pool",
                    f"submit the task to an Executor() without {name}, or submit task.function as a plain function",
                )


def force_rerun(spec: JobSpec, is_forced: bool) -> JobSpec:
    """Return a spec whose calls run even if their results are stored, or the same spec unless `is_forced`."""
    if is_forced and spec.reuse:
        return spec._replace(reuse=spec.reuse._replace(is_forced=True))
    return spec
