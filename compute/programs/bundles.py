"""Loads a code bundle, which gives a worker process the submitting program's modules, directory and variables.

A module keeps its original path if this host has that directory, because programs read and write files beside their
modules. Otherwise the bundle is unpacked below the pool's temporary directory, with the same layout.
"""

import importlib
import json
import logging
import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...common.errors import InvalidArgument, shown
from ...common.system.file_system import is_same_disk
from ...protocol.bundles import Reference
from ...sources import modules
from ...sources.frozen import FrozenModules, root_of, show_in_tracebacks
from ...sources.modules import Source, Sources
from ..tasks.job_metadata import JobMetadata
from ..tasks.saved_values import JobOrigin
from ..tasks.task import Task, refusing_jobs
from .listed_values import download

if TYPE_CHECKING:
    from ...capture.code.bundle import Bundle


def fetch_bundle(origin: JobOrigin, reference: Reference, job: JobMetadata | None = None) -> Bundle:
    """Download the bundle of a job, and verify it. Raises InvalidArgument or PermissionDenied.

    `origin` gives access to the job's broker, and `reference` has the bundle's digest and its expected version.
    """
    from ...capture.code.bundle import Bundle  # A call by name never needs this module.

    parts: list[bytes] = []
    download(origin, reference, job, reference.digest, parts.append)
    bundle = Bundle.unpack(b"".join(parts))
    if reference.version and reference.version != bundle.version:
        raise InvalidArgument("the bundle of this job has another version than the job states", "submit the job again")
    return bundle


def enter(
    bundle: Bundle, cache: Path, pool_finder: FrozenModules | None, claim: Callable[[Path], Path] = Path
) -> Path | None:
    """Switch this process permanently to a bundle's code. `pool_finder` is the import finder for the pool's own code.

    `claim` takes the directory into which the bundle was unpacked, and returns the one that this process should use.
    Returns that directory, or None if this host has the program's files.
    Raises InvalidArgument if a path in the bundle would escape the `cache` directory.
    """
    # Import this module now, because the bundle could hide standard modules that it needs.
    importlib.import_module(".program_state", __package__)

    finder = FrozenModules({}, gives_way=False)  # It serves only to ask where Python would find a module.
    # If the pool itself has all the needed modules, the call keeps the pool's working directory and data files.
    keeps_directory = not bundle.is_isolated and all(finder.usual_spec(name) is not None for name in bundle.needed)

    tree = None
    if not _is_on_this_host(bundle):
        tree = claim(_unpack(bundle, cache))

    def localize(path: str) -> str:
        """Return where a path of the submitter's host is on this host."""
        return path if tree is None else str(_resolve_below(tree, path))

    sources = {name: Source(localize(source.path), source.text) for name, source in bundle.modules.items()}
    if keeps_directory and tree is not None:  # The modules then read their data files from the pool's directories.
        sources |= _with_pool_paths(bundle.modules, finder)
    _replace_modules(sources, pool_finder)

    # Take over the program's import path, without duplicates, and its working directory.
    directories = [path for path in map(localize, bundle.path) if os.path.isdir(path)]
    if keeps_directory:
        sys.path[:] = dict.fromkeys([*sys.path, *directories])
    else:
        sys.path[:] = dict.fromkeys([*directories, *sys.path])
        os.chdir(localize(bundle.directory))

    _adopt_settings(bundle)
    return tree


def _replace_modules(sources: Sources, pool_finder: FrozenModules | None) -> None:
    """Forget all earlier versions of the packages in `sources`, and import them from `sources` from now on."""
    top_packages = {name.partition(".")[0] for name in sources}
    registries: list[dict[str, Any]] = [sys.modules, modules.frozen]
    if pool_finder is not None:
        registries.append(pool_finder.sources)
    for registry in registries:
        for name in [name for name in registry if name.partition(".")[0] in top_packages]:
            del registry[name]

    sys.meta_path.insert(0, FrozenModules(sources, gives_way=False))
    modules.frozen.update(sources)


def _adopt_settings(bundle: Bundle) -> None:
    """Give this process the program's environment, arguments and log level, and show its script in tracebacks."""
    if bundle.script is not None:
        show_in_tracebacks(bundle.script)
    os.environ.update(bundle.variables)
    if bundle.variables_file:
        os.environ.update(json.loads(Path(bundle.variables_file).read_text()))

    sys.argv[:] = bundle.argv or sys.argv[:1]
    time.tzset()  # The variable TZ may have changed.
    if 0 < bundle.log_level < logging.getLogger().level:  # Adopt the program's level only if it logs more.
        logging.getLogger().setLevel(bundle.log_level)


def script_path_of(bundle: Bundle, tree: Path | None) -> str | None:
    """Return the value that `__file__` has for the submitter's main script. `tree` is the result of `enter`."""
    if bundle.script is None:
        return None
    if tree is not None and os.getcwd().startswith(os.path.realpath(tree)):
        return str(_resolve_below(tree, bundle.script.path))
    return bundle.script.path


def may_import_script(bundle: Bundle, path: str) -> bool:
    """Return whether a process that `multiprocessing` spawns may import the submitter's main script from `path`.

    The file must have an `if __name__ == "__main__":` guard, and its definitions must match those in the bundle.
    """
    from ...capture.code.surroundings import definitions_in  # A call by name never needs this module.

    try:
        text = Path(path).read_bytes()
    except OSError:
        return False
    has_guard = re.search(rb"(?m)^if __name__ *== *.__main__. *:", text) is not None
    return has_guard and bundle.script is not None and definitions_in(text) == bundle.script.text


def import_bundled_task(target: Any) -> Task[..., Any]:
    """Import the task "module:name" from the code bundle that this process has loaded. Raises InvalidArgument."""
    module_name, _, name = str(target).partition(":")
    with refusing_jobs(module_name):
        module = importlib.import_module(module_name)
    for value in vars(module).values():
        if isinstance(value, Task) and value.name == name:
            return value
    raise InvalidArgument(
        f"the module {module_name} has no task {name!r} when it is imported",
        'define the task at the top level of its module, outside `if __name__ == "__main__":`',
    )


def shares_directory(bundle: Bundle) -> bool:
    """Return whether this host sees the very directory in which the program works, and not just one of that name."""
    try:
        if os.stat(bundle.directory).st_ino != bundle.inode or not os.access(bundle.directory, os.X_OK):
            return False
        # Unless the pool is local, the inode could be equal by chance, so compare the disk too if the bundle names it.
        return bundle.is_local or not bundle.disk or is_same_disk(bundle.directory, bundle.disk)
    except OSError:
        return False


def _is_on_this_host(bundle: Bundle) -> bool:
    """Return whether this host has the submitting program's directory, with the bundle's modules and data files."""
    try:
        os.stat(bundle.directory)
        has_files = all(
            os.path.getsize(path) == len(data) and Path(path).read_bytes() == data for path, data in bundle.files
        )
    except OSError:  # The directory or a data file is missing.
        return False

    # In the same directory, one existing source file is enough. Otherwise all source files must exist, and all data
    # files must have the same contents.
    paths = [source.path for source in (*bundle.modules.values(), bundle.script) if source is not None]
    if shares_directory(bundle) and (not paths or any(map(os.path.exists, paths))):
        return True
    return has_files and all(map(os.path.exists, paths))


def _unpack(bundle: Bundle, cache: Path) -> Path:
    """Unpack a bundle below `cache`, unless another process has already done so, and return the directory."""
    tree = cache / "tree"
    if tree.is_dir():
        return tree

    # Write into a draft directory and rename it, so that other processes never see an incomplete tree.
    cache.mkdir(parents=True, exist_ok=True)
    draft = Path(tempfile.mkdtemp(dir=cache))
    try:
        _resolve_below(draft, bundle.directory).mkdir(parents=True, exist_ok=True)
        # Write the modules and the data files. Both are pairs of a path and the contents.
        for path, data in (*bundle.modules.values(), *bundle.files):
            file = _resolve_below(draft, path)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)
        draft.rename(tree)
    except OSError:
        if not tree.is_dir():  # Otherwise another process has finished first.
            raise
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    return tree


def _resolve_below(tree: Path, path: str) -> Path:
    """Return where the submitter's `path` is in the unpacked bundle.

    Raises InvalidArgument if that would be outside `tree`.
    """
    if path.startswith("/"):
        parts = path.split("/")
    else:  # The submitter runs on Windows.
        parts = path.replace(":", "").replace("\\", "/").split("/")
    if ".." in parts or "\0" in path:
        raise InvalidArgument(f"the bundle of this job has the path {shown(path)}, which leads out of its directory")
    return tree.joinpath(*filter(None, parts))


def _with_pool_paths(sources: Sources, finder: FrozenModules) -> Sources:
    """Return the modules in `sources` that the pool also has, with their paths changed to the pool's files."""
    relocated = {}
    # Find where the pool would import each top-level package from.
    specs = {top: finder.usual_spec(top) for top in {name.partition(".")[0] for name in sources}}
    for name, source in sources.items():
        parts = name.split(".")
        spec = specs[parts[0]]
        if spec is None or not spec.has_location or not spec.origin:
            continue

        # `root_of` returns the directory that contains the top-level package.
        stem = os.path.join(root_of(parts[0], spec.origin), *parts)
        path = os.path.join(stem, "__init__.py") if source.is_package else f"{stem}.py"
        relocated[name] = source._replace(path=path)
    return relocated
