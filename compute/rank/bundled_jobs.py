"""Prepares a worker process or an MPI rank for jobs that bring their code in a bundle. It serves only one bundle.

A bundle has the modules and files of the program that submitted the jobs. A `Reference` in a job's headers names the
bundle by its digest. The header TARGET names a task in the bundle, as "module:name".
"""

from collections.abc import Callable
from pathlib import Path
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
        self._digest = ""  # The digest of the loaded bundle, or "" before it is loaded.
        self._programs: set[str] = set()  # The submitting programs whose jobs this process has seen.
        # Tracks the files that jobs read. It stays None if the bundle belongs to a single submitting program.
        self._read_files: ReadFiles | None = None
        # The prepared tasks, by the name of the job's task and its target.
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
        # The job runs a task that the bundle defines.
        if without_suffix(task.name) == BUNDLED:
            prepare_logging(self._settings.log_level, has_tasks=True)
        adopt(calling, self._settings)
        # Keep what the imports have changed, such as the working directory, instead of resetting it after the job.
        state.save()
        # All jobs of a local executor belong to one program, so their environment is not reset between them.
        state.is_private = programs.entered is not None and programs.entered.bundle.is_local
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
        target = str(running.headers.get(TARGET))
        # Compare the submitter's code and library versions with the pool's, including what the import loads.
        programs.start_comparing()
        try:
            return import_bundled_task(target)
        finally:
            programs.compare_libraries()

    def _claim_tree(self, unpacked: Path) -> Path:
        """Return the directory in which this process finds the unpacked files, and watch what calls write there."""
        programs.lost_files = LostFiles(unpacked, is_shared=self._settings.is_for_bundle)
        return programs.lost_files.tree

    def _enter(self, reference: Reference, running: Running, keep_state: Callable[[], None]) -> None:
        """Fetch a bundle, and make this process import its modules. Then call `keep_state`, as `prepare` describes.

        If the bundle cannot be read, this process stays as it is, and the next job tries its own copy.
        """
        try:
            bundle = fetch_bundle(running.origin, reference, running.first_metadata)
        except PermissionDenied as error:
            raise InvalidArgument(
                f"the pool cannot read the bundle of this job: {error}",
                f"give the pool the right pull:{reference.queue}, or submit the job again to the pool's queue",
            ) from error

        cache = self._settings.cache_of(reference.digest)
        tree = enter(bundle, cache, self._pool_finder, self._claim_tree)
        programs.protect_output_files(bundle)
        # Watch for changes to the files that jobs read.
        self._read_files = None if bundle.only_for else ReadFiles([self._settings.folder])
        programs.entered = Entered(reference.digest, bundle, cache, keep_state, tree)
        self._digest = reference.digest

        if self._settings.module and not bundle.is_isolated:
            try:  # Import the pool's tasks, because jobs may rely on what they set up, such as Django.
                self._settings.load_tasks()
            except InvalidArgument as error:
                running.log([f"{NOTE}the pool's tasks do not work with the modules of this program: {error.message}"])
        keep_state()
