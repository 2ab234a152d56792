"""Keeps the snapshot of a program's code (its bundle) up to date, and stores each version of it once in the broker."""

import json
import logging
import os
import sys
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter, is_
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple

from ...capture.code.bundle import BUNDLE_BYTES_MAX, Bundle, digest_of, only_digests
from ...capture.code.surroundings import definitions_in, imports_of, library_versions, matching_files, read_variables
from ...common.errors import InvalidArgument, TooLarge
from ...common.system.file_system import identify_disk
from ...common.units import size_text
from ...protocol.bundles import SCRIPT_MODULE, Reference
from ...protocol.headers import BUNDLE, BUNDLED, TARGET, VALUES
from ...protocol.large_values import read_header_ids
from ...sources import autoreload
from ...sources.modules import (
    Source,
    Sources,
    collect_reachable,
    find_user_modules,
    own_path,
    script,
    sources_of,
    stamp_of,
)
from ..connection.base_connection import BaseConnection
from ..connection.operations import list_pool_offers
from ..connection.steps import Steps
from ..jobs.functions import EVERYTHING
from ..types.info import PoolOffer
from .kept import CodeStore

SCAN_INTERVAL_S: Final = 0.1  # the minimum seconds between two full scans for changed modules and files
_SPEC: Final = attrgetter("__spec__")


class BundleSettings(NamedTuple):
    """The settings for what goes into a program's bundle, and for how pools run it.

    `inherited` holds the environment variables that the pool of `Executor.local` already has.
    If `secrets` names a directory, the values of variables and the state of modules are written to files there.
    """

    is_isolated: bool = False
    is_exclusive: bool = False  # if true, no other program may share this program's worker processes
    env: Sequence[str] = ()
    files: Sequence[str] = ()
    inherited: Mapping[str, str] | None = None
    secrets: str = ""
    sends_state: bool = False


class Program:
    """The code of this process, as one client or executor sends it to one queue in a bundle.

    Modules are read once, so that an edit does not change the jobs of a running program. A new bundle is stored when
    the program imports or reloads a module, or when a variable or file that is listed in `env` or `files` changes.
    """

    def __init__(self, connection: BaseConnection, queue: str, settings: BundleSettings) -> None:
        # Keeps the bundles and large values in the broker. The random string identifies this program.
        self.code_store = CodeStore(connection, Reference(queue, "", os.urandom(6).hex(), "", ""))
        self.initializer = b""  # the executor's packed initializer, if it has one
        self.initial_values: list[str] = []  # the names of the initializer's large values
        self._settings = settings
        self.directory = os.getcwd()

        self._modules: dict[str, ModuleType] = {}  # the user's own imported modules, as of the last scan
        self._loaded: Sources = {}  # the sources of those modules, together with `_script_sources`
        self._sources: Sources = {}  # the sources that go into the bundle
        self._script_sources: Sources = {}  # the `__main__` script, if it defines a bundled task
        self._names: set[str] = set()  # the modules that calls have referred to
        self._files: list[str] = []  # the paths that match the setting `files`
        self._specs: list[object] = []  # the spec of each of `_modules`, which a reload replaces
        self._last_stamps: object = None  # the previous result of `_read_stamps`
        self._next_scan_s = 0.0

        self._bundle: Bundle | None = None  # the latest bundle, which may not be stored yet
        self._stored: tuple[Bundle | None, bool] = None, False  # the stored bundle, and whether it has sources
        self._header: dict[str, str] = {}  # the job header that refers to the stored bundle
        self._digest = ""  # the hash of the stored bundle

    @property
    def has_modules(self) -> bool:
        return bool(self._sources)

    def refresh_bundle(self, names: Collection[str] = (), has_script: bool = False) -> Bundle:
        """Return an up-to-date bundle of the program's code. `names` are the modules that a call refers to.

        With `has_script`, the bundle also gets the definitions in the `__main__` script. Raises InvalidArgument if a
        variable or file that is listed in `env` or `files` is missing, and TooLarge if the bundle is too large.
        """
        # Scan again at regular intervals, and at once if a call refers to a module that no call has referred to before.
        is_scan_due = time.monotonic() >= self._next_scan_s or not self._names.issuperset(names)
        # Reloading a module gives it a new spec object.
        is_reloaded = not all(map(is_, self._specs, map(_SPEC, self._modules.values()), strict=False))

        bundle = self._bundle
        # The stamps are a cheap summary of the modules, files and variables, which changes if any of them does.
        if bundle is None or is_scan_due or is_reloaded or self._last_stamps != self._read_stamps():
            bundle = self._collect_bundle(names)
        if has_script and bundle.script is None and (main := script()) is not None:
            bundle = bundle._replace(script=main._replace(text=definitions_in(main.text)))
        self._bundle = bundle
        return bundle

    def renew(self) -> None:
        """Make later jobs run in new worker processes."""
        if self._bundle is not None:
            self._bundle = self._bundle._replace(generation=self._bundle.generation + 1)

    def header(self, bundle: Bundle, has_sources: bool) -> dict[str, str] | None:
        """Return the job header that refers to this bundle, or None if `store` has to store the bundle first."""
        is_stored = self._stored[0] is bundle and self._stored[1] == has_sources
        return self._header if is_stored and self.code_store.has(self._digest) else None

    def store(self, bundle: Bundle, has_sources: bool) -> Steps[dict[str, str]]:
        """Store the bundle in the broker, and return the job header that refers to it.

        Unless `has_sources` is true, only the hashes of the modules are stored.
        """
        data = (self._without_secrets(bundle) if has_sources else only_digests(bundle)).pack()
        _check_size(len(data))
        digest = digest_of(data)

        yield from self.code_store.add(digest, data, is_code=True, is_claimed=False)

        reference = self.code_store.reference._replace(digest=digest, version=bundle.version if has_sources else "")
        # The header also lists the large values that a job needs, so that the broker keeps them for the job.
        self._header = self.add_value_ids({BUNDLE: str(reference)}, [digest, *self.initial_values])
        self._stored = (bundle, has_sources)
        self._digest = digest
        return self._header

    def store_again(self) -> Steps[None]:
        """Store the latest bundle again, because the broker may have lost it."""
        bundle, has_sources = self._stored
        if bundle is not None:
            yield from self.store(bundle, has_sources)

    def add_value_ids(self, header: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
        """Return a job header that also lists the large values with these names, so that the job holds them."""
        ids = dict.fromkeys([*read_header_ids(header), *self.code_store.ids(names)])
        return {**header, VALUES: " ".join(ids)} if ids else {**header}

    def _ensure_stored(self, bundle: Bundle, has_sources: bool) -> Steps[dict[str, str]]:
        if not self.code_store.is_claimed:
            yield from self.code_store.claim_again()
        header = self.header(bundle, has_sources)
        return (yield from self.store(bundle, has_sources)) if header is None else header

    def prepare_task_headers(self, module: str, task: str) -> Steps[dict[str, str]]:
        """Return the headers for the jobs of a task with `bundle=True`. Raises InvalidArgument."""
        if module == "__main__":
            module = self._add_script(task)
        header = yield from self._ensure_stored(self.refresh_bundle([module]), True)
        return {**header, TARGET: f"{module}:{task}"}

    def prepare_map_headers(self, function: Any, is_pickled: bool) -> Steps[dict[str, str]]:
        """Return the job header that refers to the bundle for `Client.map`.

        It is empty if the program has no modules of its own.
        """
        function = getattr(function, "func", function)  # unwrap a `functools.partial`
        code = getattr(function, "__code__", None)
        imported = imports_of(code) if isinstance(code, CodeType) else ()
        bundle = self.refresh_bundle([str(getattr(function, "__module__", "")), *imported])
        if not self.has_modules:
            return {}

        # Send the sources only if a pool may run them. Otherwise the hashes of the modules are enough.
        queue = self.code_store.reference.queue
        has_sources = is_pickled or may_take_code((yield from list_pool_offers(queue)), queue)
        return (yield from self._ensure_stored(bundle, has_sources))

    def store_state(self, data: Any) -> Steps[str]:
        """Store a part of the program's state for the workers, and return its hash.

        The data goes into the directory `secrets` if there is one, and to the broker otherwise.
        """
        digest = digest_of(data)
        if self._settings.secrets:
            with suppress(FileExistsError), open(os.path.join(self._settings.secrets, digest), "xb") as file:
                file.write(data)
        else:
            yield from self.code_store.add(digest, data, is_code=True)
        return digest

    def _without_secrets(self, bundle: Bundle) -> Bundle:
        if not self._settings.secrets or not bundle.variables:
            return bundle
        path = os.path.join(self._settings.secrets, f"variables-{os.urandom(6).hex()}")
        with open(path, "w") as file:
            json.dump(bundle.variables, file)
        return bundle._replace(variables=(), variables_file=path)

    def _add_script(self, task: str) -> str:
        """Add the `__main__` script to the bundle as a module, and return the name of that module."""
        main = script()
        spec = sys.modules["__main__"].__spec__
        if main is None:
            raise InvalidArgument(
                f"task {task!r} has bundle=True, but is not defined in a file",
                "move it into a module, or call a plain function with penstock.Executor(pickled=True)",
            )
        # A script that was started with `python -m` keeps its module name.
        name = spec.name if spec is not None and spec.name != "__main__" else SCRIPT_MODULE
        self._script_sources[name] = main
        return name

    def _read_stamps(self) -> object:
        """Return a value that is cheap to compute, and that changes when the bundle may need an update."""
        variables = [*map(os.environ.get, self._settings.env)]
        stamps = [*map(stamp_of, self._files)]
        return len(sys.modules), autoreload.times_of(self._modules), variables, stamps, self.initializer

    def _collect_bundle(self, names: Collection[str]) -> Bundle:
        """Scan the program's modules, files and variables, and return the bundle for their current state.

        `names` are the modules that a call refers to. If nothing has changed, return the previous bundle object, so
        that it is not stored again.
        """
        settings = self._settings
        previous = self._bundle

        # Find the imported modules. If they have changed, or a call needs a new one, collect the sources again.
        self._modules = find_user_modules()
        self._specs = [*map(_SPEC, self._modules.values())]
        loaded = sources_of(self._modules) | self._script_sources
        if previous is None or loaded != self._loaded or not self._names.issuperset(names):
            self._names.update(names)
            self._loaded, self._sources = loaded, collect_reachable(loaded, self._names, self._sources)

        # Take new stamps, which are a cheap summary that changes with the modules, files, variables and initializer.
        self._files = matching_files(settings.files, self.directory)
        previous_stamps = self._last_stamps
        self._last_stamps = self._read_stamps()

        # Update the modules in the bundle.
        if previous is None:
            bundle = self._build_first_bundle()
        elif self._sources != previous.modules:
            bundle = previous._replace(modules=self._sources, path=tuple(own_path()), libraries=self._list_libraries())
        else:
            bundle = previous

        # A new module may have opened files. The search visits all objects, so it is not repeated for the same modules.
        if bundle is not previous and bundle.modules:
            from ...capture.state.output_files import list_output_files  # Many programs have no modules of their own.

            bundle = bundle._replace(output_files=list_output_files())

        # Update the environment variables, the files and the initializer.
        if previous_stamps != self._last_stamps:
            # The current values of the listed variables replace those in the bundle.
            variables = {**dict(bundle.variables), **read_variables(settings.env)}
            files = _read_files(self._files)
            bundle = bundle._replace(variables=tuple(variables.items()), files=files, initializer=self.initializer)

        self._next_scan_s = time.monotonic() + SCAN_INTERVAL_S
        return previous if previous is not None and bundle == previous else bundle

    def _build_first_bundle(self) -> Bundle:
        """Return a bundle with the program's modules, directory and settings. The caller adds variables and files."""
        settings = self._settings
        return Bundle(
            self._sources,
            directory=self.directory,
            inode=os.stat(self.directory).st_ino,
            disk=identify_disk(self.directory),
            path=tuple(own_path()),
            # The top-level packages of the bundled modules that calls refer to.
            needed=tuple(sorted({name.partition(".")[0] for name in self._names if name in self._sources})),
            libraries=self._list_libraries(),
            log_level=logging.getLogger().level,
            is_isolated=settings.is_isolated,
            only_for=self.code_store.reference.program if settings.is_exclusive else "",
            is_local=settings.inherited is not None,  # Only `Executor.local` sets `inherited`.
        )

    def _list_libraries(self) -> tuple[tuple[str, str], ...]:
        return tuple(sorted(pair for pair in library_versions().items() if pair[0] not in self._sources))


def may_take_code(offers: Sequence[PoolOffer], queue: str) -> bool:
    """Return whether a pool of this queue may run code that is sent with jobs. This is also true if no pool is
    connected yet.

    A pool announces only a limited number of its tasks, so the modules that it allows count too.
    """
    return not offers or any(
        (queue, BUNDLED) in offer.runs or EVERYTHING in offer.info.tasks.split() for offer in offers
    )


def _read_files(paths: Sequence[str]) -> tuple[Source, ...]:
    """Read the files for a bundle. Raises TooLarge if they are too large, and InvalidArgument if one is unreadable."""
    _check_size(sum(size for _, _, size in map(stamp_of, paths)))
    sources = []
    for path in paths:
        try:
            with open(path, "rb") as file:
                sources.append(Source(path, file.read()))
        except OSError as error:
            raise InvalidArgument(f"files names {path}, which cannot be read: {error.strerror}") from error
    return tuple(sources)


def _check_size(size: int) -> None:
    if size > BUNDLE_BYTES_MAX:
        raise TooLarge(
            f"the modules and files of this program have {size_text(size)}, "
            f"and a bundle may have {size_text(BUNDLE_BYTES_MAX)}",
            "put large files on a disk that the pools share, or pass their contents as arguments",
        )
