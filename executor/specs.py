"""Combines the options of an executor, of a stage and of a task into the spec of some jobs.

A *spec* has the queue, the options and the reuse settings of jobs. Its `source` is the task, or None for a plain
function. A *stage* is the result of `Executor.options`. `broker` is the executor's private broker, if it has one.
"""

from collections.abc import Mapping
from functools import partial
from types import FunctionType
from typing import Any, NamedTuple

from ..client.jobs.reuse_options import reuse_ms_of
from ..client.jobs.spec import JobSpec, Reuse, spec_for, warn_of_partial, with_context
from ..client.jobs.support import EXECUTOR, LOCAL
from ..common.library_values import to_built_in
from ..common.warnings import warn_once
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

        if version and base_spec.source is not None and broker is None:
            warn_once(f"the version of a stage does not apply to the task {base_spec}")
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

    With `is_forced`, tasks run even if their results are stored. `is_isolated` says that the executor has its own
    worker processes.
    """

    def __init__(
        self, plain: JobSpec, options: Mapping[str, Any], broker: LocalBroker | None, is_forced: bool, is_isolated: bool
    ) -> None:
        self.plain = plain if broker is None else broker.fit_needs(plain)
        self._options = options
        self._broker = broker
        self._is_forced = is_forced
        self._is_isolated = is_isolated
        self._latest: tuple[object, JobSpec] = None, plain  # the latest task of a local executor, and its spec

    def resolve(self, function: Any) -> tuple[JobSpec, Any]:
        """Return the spec for the calls of `function`, and the function to call.

        A stage passes its function inside a `WithOptions`, which is unwrapped here, and whose options are applied.
        """
        if type(function) is WithOptions:
            stage_spec = function.stage.apply_to(self._spec_of(function.function), self._broker)
            return with_context(stage_spec), function.function

        spec = self._spec_of(function)
        if spec is not self.plain and self._broker is not None:
            spec = self._broker.with_all_ranks(spec)
        return with_context(spec), function

    def _spec_of(self, function: Any) -> JobSpec:
        """Return the spec for the calls of a function or a task. Anything but a task gets the executor's plain spec."""
        if type(function) is FunctionType:
            return self.plain

        task = function
        if type(function) is partial and self._broker:  # Only with a private broker does a partial count as its task.
            task = function.func
        if not is_task(task):
            warn_of_partial(task)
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

        if self._broker is not None:
            spec = self._broker.fit_needs(self._convert_to_call(spec, version))
            self._latest = function, spec
        elif version or self._is_isolated:
            warn_once(f"the executor's version, bundle, initializer, env and files do not apply to the task {spec}")
        return spec

    def _convert_to_call(self, task_spec: JobSpec, executor_version: str | None) -> JobSpec:
        """Return the spec with which a private pool runs a task as an ordinary call in the executor's queue.

        The task keeps its reuse settings, except that its version is joined with the executor's.
        """
        reuse = task_spec.reuse
        if reuse:
            joined_version = " ".join(filter(None, (executor_version, reuse.version)))
            reuse = reuse._replace(version=joined_version or None)
        return TaskAccess(task_spec).local_spec()._replace(queue=self.plain.queue, unpack=None, reuse=reuse)


def force_rerun(spec: JobSpec, is_forced: bool) -> JobSpec:
    """Return a spec whose calls run even if their results are stored, or the same spec unless `is_forced`."""
    if is_forced and spec.reuse:
        return spec._replace(reuse=spec.reuse._replace(is_forced=True))
    return spec
