"""Finds and reads a program's own modules: the `.py` files that are neither installed nor part of Python."""

import ast
import logging
import os
import re
import sys
import sysconfig
import types
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from hashlib import sha256
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from ..common import IMPORTED_S
from ..protocol.bundles import VERSION_LENGTH
from ..protocol.pythons import SCRIPT_NAMES
from . import autoreload

log = logging.getLogger("penstock")

PACKAGE_FILE: Final = "__init__.py"
_NEVER_OWN: Final = frozenset({*SCRIPT_NAMES, "sitecustomize", "usercustomize", __name__.partition(".")[0]})
# Matches import statements. This is a hundred times faster than parsing, and a false match does no harm.
_IMPORTS: Final = re.compile(
    r"(?:^|[;:])[ \t]*(?:from[ \t]+(\w+)[\w.]*[ \t]+import\b|import[ \t]+((?:[\w., \t]|\\\n)+))", re.MULTILINE
)
# The next two patterns start with a fixed word, which a search finds much faster than the start of a statement.
_IMPORT_TO_END: Final = re.compile(r"import(?:.*\\\n)*.*")
_IMPORT_CALLS: Final = re.compile(r"import(?:_module|__)\(\s*f?['\"](\w+)")
# A module's file is compared with the loaded module only if it was written after Penstock was imported, or at most this
# many seconds before.
EDIT_WINDOW_S: Final = 60.0


class Source(NamedTuple):
    """The path and the contents of a module's file."""

    path: str
    text: bytes

    @property
    def is_package(self) -> bool:
        return os.path.basename(self.path) == PACKAGE_FILE

    def read_again(self) -> Source | None:
        """Return the file as it is now, or None if it cannot be read."""
        try:
            with open(self.path, "rb") as file:
                return Source(self.path, file.read())
        except OSError:
            return None


Sources = dict[str, Source]  # keyed by module name

# In a pool's processes, this holds the snapshot of module sources that is imported instead of the files on disk.
frozen: Sources = {}


class _CachedSource(NamedTuple):
    spec: ModuleSpec | None
    codes: list[CodeType]
    source: Source
    autoreloaded: float | None  # the file time that IPython's autoreload has for the module


_source_cache: dict[str, _CachedSource] = {}


def version_of(texts: Mapping[str, bytes]) -> str:
    """Return a short hash of source files. `texts` maps each module name to the contents of its file."""
    digest = sha256()
    for name, text in sorted(texts.items()):
        digest.update(f"{name} {len(text)}\n".encode() + text)
    return digest.hexdigest()[:VERSION_LENGTH]


def find_user_modules(also: str = "") -> dict[str, ModuleType]:
    """Return the imported modules that the user wrote. Installed packages are left out, except the package `also`."""
    user_modules = {}
    for name, module in sys.modules.copy().items():
        attributes = attributes_of(module)
        path = attributes.get("__file__")
        if isinstance(path, str) and attributes.get("__name__") == name and is_own(name, path, also):
            user_modules[name] = module
    return user_modules


def attributes_of(module: object) -> dict[str, object]:
    """Return the namespace of a module without triggering the import of a lazy module."""
    return ModuleType.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}


LAZY: Any = getattr(types, "LazyImportType", None)  # The placeholder of `lazy import`, since Python 3.15.


def resolve_global(namespace: Any, name: str, default: Any = None) -> Any:
    """Return a global as code sees it, which completes a lazy import."""
    value = namespace.get(name, default)
    if type(value) is LAZY:
        with suppress(ImportError):  # The code may never use an optional library.
            value = namespace[name] = value.resolve()
    return value


def sources_of(modules: Mapping[str, ModuleType]) -> Sources:
    """Return the source files from which these modules were imported.

    A file is read once, and again only after its module was reloaded. A change to the code of a module's functions also
    counts as a reload, and so does any other patch by IPython's autoreload.
    """
    sources = {}
    times = autoreload.times_of(modules)  # the file times that autoreload has for the modules that it watches
    for name, module in modules.items():
        cached = _source_cache.get(name)
        codes = [function.__code__ for function in _functions_of(module)]
        # autoreload has patched the module if it now has another file time than when the source was cached.
        is_patched = cached is not None and name in times and cached.autoreloaded not in (None, times[name])
        # Read the file if the module is new or was reloaded. `importlib.reload` replaces the module's spec.
        if cached is None or cached.spec is not module.__spec__ or cached.codes != codes or is_patched:
            source = read_source(name, str(module.__file__))
            if source is None:
                continue
            if cached is None and name not in frozen and _was_edited(module, source):  # only on the first reading
                log.warning(
                    "%s was edited after this program imported it, and pools run the edited file: "
                    "restart the program, or reload the module",
                    source.path,
                )
            cached = _source_cache[name] = _CachedSource(module.__spec__, codes, source, times.get(name))
            # If autoreload does not watch the module yet, note its first file time as soon as it has one.
            if name not in times:
                autoreload.after_each_cell(_record_first_times)
        sources[name] = cached.source
    return sources


def _record_first_times() -> None:
    """Record the first file time that autoreload has for each module. Only a later time means a reload."""
    for name, time_s in autoreload.times_of([*_source_cache]).items():
        if _source_cache[name].autoreloaded is None:
            _source_cache[name] = _source_cache[name]._replace(autoreloaded=time_s)


def read_source(name: str, path: str) -> Source | None:
    """Return the source of a module, or None if its file cannot be read."""
    if name in frozen:
        return frozen[name]
    try:
        with open(path, "rb") as file:
            return Source(os.path.abspath(path), file.read())
    except OSError:
        return None


def stamp_of(path: str) -> tuple[str, int, int]:
    """Return a file's path, modification time and size, to detect changes. The numbers are 0 for a missing file."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return path, 0, 0
    return path, status.st_mtime_ns, status.st_size


def collect_reachable(
    sources: Sources, names: Iterable[str] = (), cached_sources: Sources | None = None, also: str = ""
) -> Sources:
    """Return `sources` together with all of the user's modules that they may import, directly or indirectly.

    Packages are included whole, and `names` lists further modules to include. The modules in `cached_sources` are
    not read again. The package named `also` is included even if it is installed.
    """
    reached = dict(sources)
    # `seen` has the top-level names that need no search. The standard library counts as seen, unless the user has a
    # module of the same name.
    seen = {*sys.stdlib_module_names} - {name.partition(".")[0] for name in sources}
    pending = [*names, *sources, *(name for source in sources.values() for name in imports_in(source.text))]

    while pending:
        # Each top-level package is read as a whole, and its imports are queued in turn.
        top = pending.pop().partition(".")[0]
        if top in seen:
            continue
        seen.add(top)
        for name, path in files_of(top, also):
            if name not in reached and (source := (cached_sources or {}).get(name) or read_source(name, path)):
                reached[name] = source
                pending += imports_in(source.text)
    return reached


@lru_cache(maxsize=10_000)
def imports_in(text: bytes) -> frozenset[str]:
    """Return the top-level names that a source file may import, including imports inside functions."""
    code = text.decode("utf-8-sig", "replace").replace("\r\n", "\n").replace("\r", "\n")
    lines = (code[code.rfind("\n", 0, match.start()) + 1 : match.end()] for match in _IMPORT_TO_END.finditer(code))
    names = _IMPORT_CALLS.findall(code)
    for after_from, after_import in _IMPORTS.findall("\n".join(lines)):
        parts = (part.replace("\\", " ").split() for part in after_import.split(","))
        names += [after_from, *(part[0].partition(".")[0] for part in parts if part)]
    return frozenset(filter(None, names))


def own_path() -> list[str]:
    """Return the directories of `sys.path` that hold the user's modules rather than installed packages."""
    entries = (os.path.abspath(entry) for entry in sys.path if isinstance(entry, str))
    return [entry for entry in dict.fromkeys(entries) if os.path.isdir(entry) and not _is_installed(entry)]


def files_of(top: str, also: str) -> Iterator[tuple[str, str]]:
    """Yield the name and file of each user module in the top-level module or package `top`, without importing it.

    The package named `also` counts as the user's even if it is installed.
    """
    # In a pool, the modules in the snapshot may have no files on disk.
    yield from ((name, source.path) for name, source in frozen.items() if name.partition(".")[0] == top)

    try:
        spec = None if top in _NEVER_OWN or not top.isidentifier() else find_spec(top)
    except ImportError, ValueError, AttributeError:  # a module in `sys.modules` has no proper spec
        return

    if spec is None:
        return
    if spec.origin and is_own(top, spec.origin, also):
        yield top, spec.origin
    for directory in spec.submodule_search_locations or ():  # Only a package has these.
        if is_own(top, os.path.join(directory, PACKAGE_FILE), also):
            yield from files_below(directory, f"{top}.")


def files_below(
    directory: str, prefix: str = "", is_recursive: bool = True, depth: int = 0
) -> Iterator[tuple[str, str]]:
    """Yield the name and file of each module below a directory. `prefix` is the directory's package, such as "a.b.".

    The search does not go below a subdirectory without modules. `depth` is 0 for the directory where it starts.
    """
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return

    files = [name for name in names if name.endswith(".py") and re.fullmatch(r"\w+", name[:-3])]
    for name in files:
        if name != PACKAGE_FILE or prefix:  # `__init__.py` is the package itself, which needs a name.
            module_name = prefix[:-1] if name == PACKAGE_FILE else prefix + name[:-3]
            yield module_name, os.path.join(directory, name)

    if is_recursive and (files or not depth):
        for name in names:
            path = os.path.join(directory, name)
            if name.isidentifier() and os.path.isdir(path) and not _leads_back(path, directory):
                yield from files_below(path, f"{prefix}{name}.", depth=depth + 1)


def _leads_back(path: str, directory: str) -> bool:
    return os.path.islink(path) and f"{os.path.realpath(directory)}{os.sep}".startswith(os.path.realpath(path) + os.sep)


@lru_cache(maxsize=20_000)
def is_own(name: str, path: str, also: str) -> bool:
    """Return whether the module with this file is one of the user's. The package `also` counts even if installed."""
    return path.endswith(".py") and _is_outside_libraries(name, path, also)


@lru_cache(maxsize=20_000)
def is_own_extension(name: str, path: str) -> bool:
    """Return whether the module with this file is a compiled extension that the user has built but not installed."""
    return path.endswith((".so", ".pyd")) and _is_outside_libraries(name, path, "")


def _is_outside_libraries(name: str, path: str, also: str) -> bool:
    """Return whether a module's file is neither installed nor part of Python, or belongs to the package `also`."""
    top = name.partition(".")[0]
    if top in _NEVER_OWN:
        return False
    root = os.path.dirname(os.path.abspath(path))
    if top in sys.stdlib_module_names and _is_installed(root):  # The file of `collections.abc` is not in a package.
        return False

    # Go up to the directory that contains the top-level package.
    # That is one level for each dot in the name, and one more for a package's `__init__.py`.
    for _ in range(name.count(".") + (os.path.basename(path) == PACKAGE_FILE)):
        root = os.path.dirname(root)
    return not _is_installed(root) or (top == also and top not in sys.stdlib_module_names)


@cache
def _is_installed(directory: str) -> bool:
    """Return whether a directory holds installed packages or the standard library."""
    real = os.path.realpath(directory) + os.sep
    if real.startswith(_standard_library()) or {"site-packages", "dist-packages"} & {*real.split(os.sep)}:
        return True
    with suppress(OSError):
        return any(name.endswith(".dist-info") for name in os.listdir(directory))
    return False


@cache
def _standard_library() -> tuple[str, ...]:
    return tuple(os.path.realpath(sysconfig.get_path(name)) + os.sep for name in ("stdlib", "platstdlib"))


def _functions_of(module: ModuleType) -> Iterator[FunctionType]:
    """Yield the functions and methods that a module defines."""
    namespace = attributes_of(module)
    for value in [*namespace.values()]:
        is_own_class = issubclass(type(value), type) and vars(value).get("__module__") == module.__name__
        for member in [*vars(value).values()] if is_own_class else (value,):
            if type(member) is FunctionType and member.__globals__ is namespace:
                yield member


def _was_edited(module: ModuleType, source: Source) -> bool:
    """Return whether a recent edit has made a file's functions or constants differ from its loaded module.

    A recently written file that cannot be compiled counts as edited.
    """
    try:
        # Only a recently written file that Python's usual loader has imported is compared.
        if (
            type(module.__loader__) is not SourceFileLoader
            or os.stat(source.path).st_mtime < IMPORTED_S - EDIT_WINDOW_S
        ):
            return False
        tree = ast.parse(source.text, source.path)
        compiled = {_behaviour_of(code) for code in codes_in(compile(tree, source.path, "exec", dont_inherit=True))}
    except OSError, SyntaxError, ValueError:
        return True

    # Each loaded function must have an equal counterpart in the compiled file.
    codes = (function.__code__ for function in _functions_of(module))
    if any(_behaviour_of(code) not in compiled for code in codes if code.co_filename == module.__file__):
        return True

    # If the file was written after Penstock's import, also compare the constants that it assigns only once.
    assigned_names = [
        node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    ]
    return os.stat(source.path).st_mtime > IMPORTED_S and any(
        repr(vars(module).get(name)) != repr(value)
        for name, value in _list_constants(tree)
        if assigned_names.count(name) == 1
    )


def _list_constants(tree: ast.Module) -> Iterator[tuple[str, object]]:
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], ast.Constant(value)) if value is not None:
                yield name, value


def codes_in(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and all code objects nested in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from codes_in(constant)


def _behaviour_of(code: CodeType) -> tuple[object, ...]:
    constants = (_behaviour_of(constant) if isinstance(constant, CodeType) else constant for constant in code.co_consts)
    return code.co_name, code.co_code, code.co_names, *constants


@cache
def script() -> Source | None:
    """Return the source of the script that runs as `__main__`, or None in a notebook. The file is read only once."""
    path = getattr(sys.modules.get("__main__"), "__file__", None)
    if isinstance(path, str) and path.endswith(".py"):
        with suppress(OSError), open(path, "rb") as file:
            return Source(os.path.abspath(path), file.read())
    return None
