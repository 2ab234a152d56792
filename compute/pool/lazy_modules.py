"""Finds syntax errors in the modules that a pool's tasks import only while a job runs."""

import ast
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from importlib.util import resolve_name

from ...sources.modules import Source, Sources


def find_syntax_error(source: Source) -> SyntaxError | None:
    """Compile a module, and return the error if that fails."""
    try:
        compile(source.text, source.path, "exec", dont_inherit=True)
    except SyntaxError as error:
        return error
    return None


def check_lazy_modules(sources: Sources, exempt: Collection[str], allow: Sequence[str]) -> None:
    """Raise the SyntaxError of a module that is not imported yet, but that a job could import.

    Those are the modules that an imported module or a module in `allow` can reach. The modules in `exempt` are not
    checked.
    """
    candidates = sorted(sources.keys() - exempt - sys.modules.keys())
    errors = {name: error for name in candidates if (error := find_syntax_error(sources[name]))}
    if not errors:
        return

    # `sources` has whole packages, so it may include files that nothing imports. Follow the imports to see whether a
    # faulty module can be reached.
    prefixes = tuple(f"{name}." for name in allow)
    pending = [name for name in sources if name in sys.modules or f"{name}.".startswith(prefixes)]
    visited = set()
    while pending:
        name = pending.pop()
        if name in errors:
            raise errors[name]
        if name and name not in visited:
            visited.add(name)
            pending.append(name.rpartition(".")[0])  # Importing a module also imports its package.
            if name in sources:
                pending += _list_imports(name, sources[name])


def _list_imports(name: str, source: Source) -> Iterator[str]:
    """Yield the full names that a module imports anywhere, including literal arguments of `import_module`."""
    package = name if source.is_package else name.rpartition(".")[0]
    try:
        tree = ast.parse(source.text)
    except SyntaxError, ValueError:
        return
    for node in ast.walk(tree):
        match node:
            case ast.Import(aliases):
                yield from (alias.name for alias in aliases)
            case ast.ImportFrom(module, aliases, level):
                with suppress(ImportError):  # The relative import leads out of the package.
                    parent = resolve_name("." * level + (module or ""), package)
                    yield from (f"{parent}.{alias.name}" for alias in aliases)
            case ast.Call(ast.Name("import_module") | ast.Attribute(attr="import_module"), [ast.Constant(str(module))]):
                yield module
