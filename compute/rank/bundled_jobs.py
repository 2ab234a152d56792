"""Prepares a worker process or an MPI rank for jobs that bring their code in a bundle. It serves only one bundle."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...capture.code.frozen import FrozenModules
from ...common.errors import InvalidArgument, PermissionDenied
from ...protocol.bundles import Reference
from ...protocol.headers import BUNDLED, TARGET, without_suffix
from ...protocol.log_lines import NOTE
from ..calls.bundles import enter, fetch_bundle, import_bundled_task
from ..calls.functions import bundle_to_enter
from ..calls.lost_files import LostFiles
from ..calls.programs import Entered, programs
from ..process.process_state import ProcessState
from ..process.read_files import ReadFiles
from ..protocol.pool_settings import PoolSettings
from ..tasks.current_job import Running
from ..tasks.forks import OnlyParent
from ..tasks.task import Task
from .calling import Calling
from .lifetime import adopt
from .shown_logs import prepare_logging


class BundledJobs:
    """Loads a code bundle into this worker process. `pool_finder` is the import finder for the pool's own code."""

    def __init__(self, settings: PoolSettings, pool_finder: FrozenModules | None) -> None:
        self._settings = settings
        self._pool_finder = pool_finder
        self._digest = ""
        self._programs: set[str] = set()
        # Tracks the files that jobs read. It stays None if the bundle belongs to a single submitting program.
        self._read_files: ReadFiles | None = None
        self._targets: dict[Any, Task[..., Any]] = {}

    def is_stale_for(self, reference: Reference) -> bool:
        """Return whether this process must be replaced before it runs the job that `reference` belongs to.

        That is so if the job comes from a submitting program that this process has not seen, and a file that earlier
        jobs have read has changed since.
        """
        if reference.program in self._programs:
            return False
        self._programs.add(reference.program)
        return self._read_files is not None and self._read_files.have_changed()

    def get_prepared(self, task: Task[..., Any], reference: Reference, target: Any) -> Task[..., Any] | None:
        """Return the task that runs these jobs, or None if `prepare` has to be called first."""
        return self._targets.get((task.name, str(target))) if self._digest == reference.digest else None

    def adopt_prepared(
        self, task: Task[..., Any], target: Any, prepared: Task[..., Any], calling: Calling, state: ProcessState
    ) -> Task[..., Any]:
        """Start the hooks that the bundle's modules define. Then cache and return the task from `prepare`."""
        if without_suffix(task.name) == BUNDLED:
            prepare_logging(self._settings.log_level, has_tasks=True)
        adopt(calling, self._settings)
        state.save()
        state.is_private = programs.entered is not None and programs.entered.bundle.is_local
        self._targets[task.name, str(target)] = prepared
        return prepared

    def resolve_on_rank(
        self, task: Task[..., Any], running: Running, calling: Calling, state: ProcessState
    ) -> Task[..., Any]:
        """Return the task that runs a job on this MPI rank. Errors from loading the job's bundle propagate."""
        target = running.headers.get(TARGET)
        if (reference := bundle_to_enter(task.name, running.headers)) is None:
            return task
        if (prepared := self.get_prepared(task, reference, target)) is not None:
            return prepared
        with running, OnlyParent():
            prepared = self.prepare(task, reference, running, state.save)
        return self.adopt_prepared(task, target, prepared, calling, state)

    def prepare(
        self, task: Task[..., Any], reference: Reference, running: Running, keep_state: Callable[[], None]
    ) -> Task[..., Any]:
        """Load the bundle, and return the task that runs its jobs. Errors from importing its modules propagate."""
        if not self._digest:
            self._enter(reference, running, keep_state)
        assert self._digest == reference.digest, (self._digest, reference)
        if without_suffix(task.name) != BUNDLED:
            return task
        target = str(running.headers.get(TARGET))
        programs.start_comparing()
        try:
            return import_bundled_task(target)
        finally:
            programs.compare_libraries()

    def _enter(self, reference: Reference, running: Running, keep_state: Callable[[], None]) -> None:
        """Load a bundle. If it cannot be read, this process stays as it is, and the next job tries its own copy."""
        try:
            bundle = fetch_bundle(running.origin, reference, running.first_metadata)
        except PermissionDenied as error:
            raise InvalidArgument(
                f"the pool cannot read the bundle of this job: {error}",
                f"give the pool the right pull:{reference.queue}, or submit the job again to the pool's queue",
            ) from error

        cache = self._settings.cache_of(reference.digest)
        tree = enter(bundle, cache, self._pool_finder)
        count = len({path for path, _ in (*bundle.modules.values(), *bundle.files)})
        programs.lost_files = None if tree is None else LostFiles(tree, count)
        self._read_files = None if bundle.only_for else ReadFiles([self._settings.folder])
        programs.entered = Entered(reference.digest, bundle, cache, keep_state)
        self._digest = reference.digest

        if self._settings.module and not bundle.is_isolated:
            try:  # Import the pool's tasks, because jobs may rely on what they set up, such as Django.
                self._settings.load_tasks()
            except InvalidArgument as error:
                running.log([f"{NOTE}the pool's tasks do not work with the modules of this program: {error.message}"])
        keep_state()
