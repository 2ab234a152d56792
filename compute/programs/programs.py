"""What a worker process keeps for each program that submits calls through an executor.

This is the program's code bundle, its global variables, and its large argument values. A call by name needs little of
that, so this module imports most of `capture/` on first use.

The *state* is what the program has changed in its modules and libraries. A *namespace* has the globals of its script.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.errors import InvalidArgument, PermissionDenied
from ...protocol import values
from ...protocol.bundles import Reference, reference_in
from ...protocol.headers import BUNDLE, RECORDED, STATE
from ...sources.frozen import FrozenModules
from ..process.read_files import ReadFiles
from ..tasks.current_job import Running, running_call
from ..tasks.result_error import InitializerFailed
from .bundles import enter, fetch_bundle, may_import_script, script_path_of
from .listed_values import buffer_of
from .lost_files import LostFiles

if TYPE_CHECKING:
    from ...capture.code.bundle import Bundle
    from ...capture.objects.unpickling import Fetch, Namespace
    from ...capture.state.output_files import OutputGuard
    from .cached_draws import CachedDraws
    from .program_state import ProgramStates
    from .unchecked import UncheckedUse
    from .unsent_inputs import UnsentInputs

CALLS_USER_CODE = True  # `capture/inputs/origins.py` counts what the called code reads as an input.

NAMESPACES_MAX: Final = 16  # A worker process keeps the global variables of this many submitting programs.
PROGRAMS_MAX: Final = 1_000


class Entered(NamedTuple):
    """The code bundle that this process has loaded.

    Calling `keep_state` keeps the current working directory and environment from being reset after the job.
    """

    digest: str
    bundle: Bundle
    cache: Path
    keep_state: Callable[[], None]
    tree: Path | None  # the directory with the unpacked files, or None if this host has the program's files


class Programs:
    """The state that this process keeps for the programs whose executor calls it has run.

    In `penstock.testing`, jobs have no `pool_directory`, and no code bundle is loaded.
    """

    def __init__(self) -> None:
        self.entered: Entered | None = None
        self.lost_files: LostFiles | None = None  # This is set if the bundle had to be unpacked.
        self.output_guard: OutputGuard | None = None  # This is set if a program has files open for writing.
        self.initializer: Any = None  # the latest initializer that has run in this process
        self._state = ""  # the header of the latest state that this process has taken
        self.failures: dict[str, str] | None = None  # the values that it could not take, or None if it gets no values
        self.latest = ""  # the namespace of the latest call
        self._namespaces: dict[str, Namespace] = {}  # the most recently used namespace is last
        # For each bundle whose executor initializer has run, the exception that it raised, or None.
        self._initializer_errors: dict[str, BaseException | None] = {}
        self._served_programs: set[str] = set()
        # What jobs have used. Both stay None unless this process has entered a bundle that programs may share.
        self._read_files: ReadFiles | None = None
        self._unchecked_use: UncheckedUse | None = None

    def enter(
        self,
        reference: Reference,
        running: Running,
        cache: Path,
        is_shared: bool,
        pool_finder: FrozenModules | None,
        keep_state: Callable[[], None],
    ) -> Bundle:
        """Fetch a job's bundle, make this process import its modules, and return it. Raises InvalidArgument.

        The bundle may be unpacked below `cache`, into a directory that `is_shared` among the ranks of an MPI world.
        `pool_finder` is the import finder for the pool's own code, and `Entered` explains `keep_state`. If the bundle
        cannot be read, this process stays as it is, and the next job tries its own copy.
        """
        try:
            bundle = fetch_bundle_of(running, reference)
        except PermissionDenied as error:
            raise InvalidArgument(
                f"the pool cannot read the bundle of this job: {error}",
                f"give the pool the right pull:{reference.queue}, or submit the job again to the pool's queue",
            ) from error

        def claim_tree(unpacked: Path) -> Path:
            self.lost_files = LostFiles(unpacked, is_shared=is_shared)
            return self.lost_files.tree

        if not bundle.only_for:
            from .unchecked import UncheckedUse  # Once entered, the bundle could hide standard modules that this needs.

            self._unchecked_use = UncheckedUse()
        tree = enter(bundle, cache, pool_finder, claim_tree)
        self.protect_output_files(bundle)
        if not bundle.only_for:
            self._read_files = ReadFiles([running.origin.pool_directory])
        self.entered = Entered(reference.digest, bundle, cache, keep_state, tree)
        return bundle

    def is_stale_for(self, reference: Reference) -> bool:
        """Return whether this process must be replaced before it runs the job that `reference` belongs to.

        That is so if the job comes from a program that this process has not served, and the modules may hold old data:
        a file that earlier jobs have read has changed, or these jobs have used something that cannot be checked.
        """
        if reference.program in self._served_programs:
            return False
        self._served_programs.add(reference.program)
        if self._read_files is None or self._unchecked_use is None:
            return False
        return self._read_files.have_changed() or self._unchecked_use.has_happened()

    def protect_output_files(self, bundle: Bundle) -> None:
        """Keep imports from emptying the files that the bundle's program has open for writing."""
        if bundle.output_files:
            from ...capture.state.output_files import OutputGuard  # Few programs have such files.

            self.output_guard = self.output_guard or OutputGuard()
            self.output_guard.names.update(bundle.output_files)

    @cached_property
    def _states(self) -> ProgramStates:
        from .program_state import ProgramStates  # imported here because many pools never need it

        return ProgramStates()

    def compare_state(self) -> tuple[bool, InvalidArgument | None]:
        """Compare the values that the running call can reach with the program's.

        Return whether they agree, and the error if a difference fails the call. Other differences cause a warning.
        """
        running = running_call()
        has_taken_all = self.failures == {} and not self._states.has_unsent_differences()
        if has_taken_all or running is None or not running.origin.pool_directory:
            return True, None
        header = running.headers.get(STATE)
        if type(header) is not str:
            return True, None
        return self._states.check(running, header, partial(self._fetch, running), self.entered is not None)

    def watch_unsent_inputs(self, running: Running, header: str) -> UnsentInputs | None:
        """Start to watch a call if its program, whose state has this `header`, has inputs that this process lacks."""
        unsent = self._states.find_unsent_inputs(header, partial(self._fetch, running))
        # With an initializer, the user has said how workers are configured.
        if unsent is None or self.initializer is not None:
            return None
        from .unsent_inputs import UnsentInputs  # Most programs have no such inputs.

        has_arguments, variables = unsent
        sent = {} if self.entered is None else dict(self.entered.bundle.variables)
        return UnsentInputs(has_arguments, {name: digest for name, digest in variables.items() if name not in sent})

    def watch_cached_draws(self, function: Any, program: str) -> CachedDraws | None:
        """Start to watch a call if it may fill a cache from a global generator that its program has seeded."""
        if self.failures is None or not self._states.seeded_packages:
            return None
        from .cached_draws import CachedDraws  # Most programs set no seed.

        cached_draws = CachedDraws(function, program, self._states.seeded_packages)
        return cached_draws if cached_draws.caches else None

    def warn_of_draws(self, running: Running, function: Any, drawn: Sequence[str]) -> None:
        """Call `ProgramStates.warn_of_draws` if this worker gets the values of its program."""
        if self.failures is not None:
            function = function.func if type(function) is partial else function
            name = str(getattr(function, "__qualname__", type(function).__qualname__))
            self._states.warn_of_draws(running, name, drawn, self.initializer is not None)

    def load(self, function: Sequence[Any], arguments: Sequence[Any], namespace: str) -> tuple[Any, Any, Any]:
        """Unpickle an executor call, and return (function, args, kwargs). Raises InitializerFailed.

        `function` and `arguments` are packed pickles, and `namespace` names the submitting program's global variables.
        The executor's initializer runs first, unless it has already run in this process.
        """
        running = running_call()
        assert running is not None
        space = self._get_namespace(namespace)
        self.latest = namespace
        fetch = partial(self._fetch, running)

        header = running.headers.get(BUNDLE)
        state = running.headers.get(STATE)
        # A process that serves only this program (`only_for`) takes over the program's state whenever it has changed.
        if state != self._state and type(state) is str and self.entered is not None and self.entered.bundle.only_for:
            self.failures = self._states.take(running, state, space, fetch, self.entered.keep_state)
            self._state = state

        # Run the initializer once per bundle. If it has failed, all later calls fail too.
        if type(header) is str:
            if header not in self._initializer_errors:
                self._initializer_errors[header] = self._initialize(running, space, fetch)
            if (error := self._initializer_errors[header]) is not None:
                raise InitializerFailed(f"the initializer has raised {type(error).__name__}: {error}") from error

        args, kwargs = space.load(arguments, fetch)
        return space.load(function, fetch), args, kwargs

    def _get_namespace(self, name: str) -> Namespace:
        """Return the namespace with a program's global variables, creating it if necessary.

        If a bundle is loaded, the namespace also becomes the module `__main__`.
        """
        # The namespace is removed here and inserted again below, which keeps the dictionary in the order of last use.
        space = self._namespaces.pop(name, None)
        if space is None:
            space = self._create_namespace()
            if len(self._namespaces) >= NAMESPACES_MAX:
                del self._namespaces[next(iter(self._namespaces))]  # Drop the least recently used namespace.

        self._namespaces[name] = space
        if self.entered is not None:
            sys.modules["__main__"] = space.module
        return space

    def _create_namespace(self) -> Namespace:
        """Return an empty namespace, whose module has the path of the program's script if that is known."""
        from ...capture.objects.unpickling import Namespace

        space = Namespace()
        if self.entered is not None and (path := script_path_of(self.entered.bundle, self.entered.tree)):
            space.module.__file__ = path
            if may_import_script(self.entered.bundle, path):
                # Without a spec, the processes that `multiprocessing` spawns import the script from `__file__`.
                space.module.__spec__ = None
        return space

    def _find_initializer(self, running: Running) -> bytes:
        """Return the packed initializer that has to run before a call, or b"" if there is none."""
        if self.entered is not None:
            return self.entered.bundle.initializer
        # Without a loaded bundle, the initializer runs only in `penstock.testing`, and not in a pool.
        reference = reference_in(running.headers)
        if reference is None or running.origin.pool_directory:
            return b""
        return fetch_bundle_of(running, reference).initializer

    def _initialize(self, running: Running, space: Namespace, fetch: Fetch) -> BaseException | None:
        """Run the executor's initializer if there is one, and return the exception that it raised, or None."""
        packed = self._find_initializer(running)
        if not packed:
            # The caller adds an entry for each bundle, so keep the dictionary bounded.
            if len(self._initializer_errors) >= PROGRAMS_MAX:
                self._initializer_errors.clear()
            return None

        initializer = self.initializer = space.load(values.unpack(packed), fetch)
        # What the initializer does to the globals is no difference, so the comparison has to see them first.
        if self.entered is not None and self.failures is None and type(state := running.headers.get(STATE)) is str:
            self._states.start_comparison(running, state, fetch, may_see_libraries=True)
        try:
            with self._states.initializing(is_recorded=RECORDED in running.headers):
                initializer()
        except BaseException as error:
            return error
        if self.entered is not None:  # What the initializer has done to the directory and environment must last.
            self.entered.keep_state()
        return None

    @contextmanager
    def preparing_worker(self, running: Running) -> Iterator[None]:
        """Surround the start of an `around_worker` hook that a call has brought. All later calls may depend on it."""
        from .program_state import watch_initial_draws  # imported here because many pools never need it

        with watch_initial_draws(is_recorded=RECORDED in running.headers):
            yield
        if self.entered is not None:  # What the hook has done to the directory and environment must last.
            self.entered.keep_state()

    def _fetch(self, running: Running, digest: str) -> Any:
        """Return the large argument value with this digest, as a private buffer that the call may modify."""
        reference = reference_in(running.headers)
        if reference is None or not digest.isalnum():
            raise InvalidArgument(
                "the call refers to a stored value, but not to a bundle", "submit it with an executor"
            )
        cache = None if self.entered is None else self.entered.cache / "values"
        # A part of the state may be fetched only when a later job imports its module.
        return buffer_of(running.origin, reference, (running_call() or running).first_metadata, digest, cache)


programs: Final = Programs()


def fetch_bundle_of(running: Running, reference: Reference) -> Bundle:
    return fetch_bundle(running.origin, reference, running.first_metadata)
