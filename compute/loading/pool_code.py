"""A pool's source code, which is read once at its start and imported by all its processes, even hours later."""

import os
import sys
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgpack

from ...sources import modules
from ...sources.frozen import FrozenModules, root_of
from ...sources.modules import Source, Sources
from .task_module import imported_with, module_names

# This environment variable names a file or file descriptor from which a pool reads its code instead of from disk.
VARIABLE: Final = "PENSTOCK_POOL_CODE"
SIBLING_BYTES_MAX: Final = 16 << 20


class PoolCode(NamedTuple):
    """The sources of a pool. `modules` has everything that the tasks and the allowed modules can import.

    `beside` has the other modules in the same directories, in case a task imports a module by a computed name. These do
    not affect the version, so editing an unrelated script does not change it.
    """

    modules: Sources
    beside: Sources

    @classmethod
    def read(cls, tasks: str, allow: Sequence[str]) -> PoolCode:
        """Read the source files of the tasks modules and of the allowed modules.

        The package that contains a tasks module is read even if it is installed like a library.
        """
        # Collect the modules that each tasks module has loaded, and all modules that they can import.
        sources = Sources()
        for module_name in module_names(tasks):
            package = module_name.partition(".")[0]
            # `imported_with` has the names of the modules that were loaded while the tasks module was imported.
            imported = imported_with.get(module_name, frozenset())
            loaded = {
                name: source
                for name, module in modules.find_user_modules(package).items()
                if name in imported and (source := modules.read_source(name, str(module.__file__)))
            }
            sources |= modules.collect_reachable(loaded, [module_name, *allow], sources, package)

        # Add the other modules in the same directories of the import path, until SIBLING_BYTES_MAX is used up.
        # A root is the directory from which a module is imported. `own_path` has the user's part of the import path.
        roots = {root_of(name, source.path) for name, source in sources.items()} & {*modules.own_path()}
        siblings = Sources()
        free_bytes = SIBLING_BYTES_MAX
        for name, path in (entry for root in sorted(roots) for entry in modules.files_below(root, is_recursive=False)):
            if name not in sources and free_bytes > 0 and (source := modules.read_source(name, path)):
                siblings[name] = source
                free_bytes -= len(source.text)
        return cls(sources, siblings)

    @classmethod
    def read_inherited(cls) -> PoolCode | None:
        """Return the code that was passed to this pool through PENSTOCK_POOL_CODE, or None if that is unset."""
        location = os.environ.pop(VARIABLE, "")
        if not location:
            return None
        with open(int(location) if location.isdecimal() else location, "rb") as file:
            return cls.unpack(file.read())

    @property
    def version(self) -> str:
        return modules.version_of({name: source.text for name, source in self.modules.items()})

    def install(self, on_sibling_import: Callable[[str], None] = lambda name: None) -> FrozenModules:
        """Make this process import these sources. `on_sibling_import` is called for each import from `beside`."""
        finder = FrozenModules(
            self.beside | self.modules, True, lambda name: on_sibling_import(name) if name in self.beside else None
        )
        sys.meta_path.insert(0, finder)
        modules.frozen.update(self.modules)
        return finder

    def pack(self) -> bytes:
        data: bytes = msgpack.packb(self, unicode_errors="surrogateescape")
        return data

    @classmethod
    def unpack(cls, data: bytes) -> PoolCode:
        fields = msgpack.unpackb(data, unicode_errors="surrogateescape")
        return cls(*({name: Source(*source) for name, source in sources.items()} for sources in fields))
