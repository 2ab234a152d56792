"""Prepares a worker process or an MPI rank for jobs that bring their code in a bundle. It serves only one bundle.

A bundle has the modules and files of the program that submitted the jobs. A `Reference` in a job's headers names the
bundle by its digest. The header TARGET names a task in the bundle, as "module:name".
"""

from collections.abc import Callable
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.bundles import Reference
from ...protocol.headers import BUNDLED, TARGET, without_suffix
from ...protocol.log_lines import NOTE
from ...sources.frozen import FrozenModules
from ..calls.functions import bundle_to_enter
from ..calls.shipped_programs import shipped_programs
from ..process.process_state import ProcessState
from ..protocol.pool_settings import PoolSettings
from ..tasks.current_job import Running
from ..tasks.forks import OnlyParent
from ..tasks.task import Task
from .calling import Calling
from .lifetime import adopt
from .shown_logs import prepare_logging, show_records


class BundledJobs:
    """Loads a code bundle into this worker process. `pool_finder` is the import finder for the pool's own code."""

    def __init__(self, settings: PoolSettings, pool_finder: FrozenModules | None) -> None:
        self._settings = settings
        self._pool_finder = pool_finder
        self._digest = ""  # The digest of the loaded bundle, or "" before it is loaded.
        self.is_local = False  # Whether the loaded bundle is that of a local executor.
        # The prepared tasks, by the name of the job's task and its target.
        self._targets: dict[Any, Task[..., Any]] = {}

    def get_prepared(self, task: Task[..., Any], reference: Reference, target: Any) -> Task[..., Any] | None:
        """Return the task that runs these jobs, or None if `prepare` has to be called first."""
        return self._targets.get((task.name, str(target))) if self._digest == reference.digest else None

    def adopt_prepared(
        self, task: Task[..., Any], target: Any, prepared: Task[..., Any], calling: Calling, state: ProcessState
    ) -> Task[..., Any]:
        """Start the hooks that the bundle's modules define. Then cache and return the task from `prepare`."""
        # The job runs a task that the bundle defines.
        if without_suffix(task.name) == BUNDLED:
            prepare_logging(self._settings.log_level, has_tasks=True)
        if self.is_local:  # The calls of its tasks bring their hooks, which its other calls must not run.
            show_records(self._settings.log_level)
        else:
            adopt(calling, self._settings)
        # Keep what the imports have changed, such as the working directory, instead of resetting it after the job.
        state.save()
        # All jobs of a local executor belong to one program, so their environment is not reset between them.
        state.is_private = self.is_local
        self._targets[task.name, str(target)] = prepared
        return prepared

    def resolve_on_rank(
        self, task: Task[..., Any], running: Running, calling: Calling, state: ProcessState
    ) -> Task[..., Any]:
        """Return the task that runs a job on this MPI rank, after loading the job's bundle if that is necessary.

        If the job has no bundle, return `task` itself. Errors from loading the bundle propagate.
        """
        target = running.headers.get(TARGET)
        if (reference := bundle_to_enter(task.name, running.headers)) is None:
            return task
        if (prepared := self.get_prepared(task, reference, target)) is not None:
            return prepared
        # `OnlyParent` makes a child process that the imports fork exit at the end of the block.
        with running, OnlyParent():
            prepared = self.prepare(task, reference, running, state.save)
        return self.adopt_prepared(task, target, prepared, calling, state)

    def prepare(
        self, task: Task[..., Any], reference: Reference, running: Running, keep_state: Callable[[], None]
    ) -> Task[..., Any]:
        """Load the bundle, and return the task that runs its jobs. Errors from importing its modules propagate.

        If `task` is the built-in task BUNDLED, return the task from the bundle that the job names. Otherwise return
        `task` itself. `keep_state` keeps the current working directory and environment from being reset after the job.
        """
        if not self._digest:
            self._enter(reference, running, keep_state)
        assert self._digest == reference.digest, (self._digest, reference)
        if without_suffix(task.name) != BUNDLED:
            return task
        return shipped_programs.load_support().import_task(str(running.headers.get(TARGET)))

    def _enter(self, reference: Reference, running: Running, keep_state: Callable[[], None]) -> None:
        """Make this process import the modules of a job's bundle. Then call `keep_state`, as `prepare` describes."""
        settings = self._settings
        cache = settings.cache_of(reference.digest)
        support = shipped_programs.load_support()
        bundle = support.enter_bundle(reference, running, cache, settings.is_for_bundle, self._pool_finder, keep_state)
        self._digest = reference.digest
        self.is_local = bundle.is_local

        if settings.module and not bundle.is_isolated:
            try:  # Import the pool's tasks, because jobs may rely on what they set up, such as Django.
                settings.load_tasks()
            except InvalidArgument as error:
                running.log([f"{NOTE}the pool's tasks do not work with the modules of this program: {error.message}"])
        keep_state()
