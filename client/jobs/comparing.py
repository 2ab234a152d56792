"""Compares the modules of a task, as this process has imported them, with the modules of a pool.

The digests cover source text, so they are the same in every directory and on every Python. They leave out comments,
blank lines and the block under `if __name__ == "__main__":`, which no pool runs.
"""

import os
import re
import sys
from binascii import b2a_base64
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from hashlib import sha256
from typing import Any, Final

from ...protocol.pythons import SCRIPT_NAMES
from ...sources import modules
from ...sources.modules import Source, Sources
from .other_code import Comparison

_DIGEST_LENGTH: Final = 6  # The length of the digest of a module's name, and of the digest of its text.
# Most programs never compare, so these patterns are compiled on first use.
_STRING: Final = "|".join(rf"{q}{q}{q}(?:[^\\{q}]++|\\.|{q})*?{q}{q}{q}|{q}(?:[^\\\n{q}]++|\\.)*+{q}" for q in "'\"")
_COMMENTS: Final = rf"(?s)({_STRING})|#[^\n]*"
_MAIN: Final = r"""\nif __name__ ?== ?["']__main__["']:[^\n]*(?:\n[ \t][^\n]*|\n(?=\n))*"""
_IGNORED: Final = rf"(?s)({_STRING})|{_MAIN}|(?<![ \t])[ \t]++(?=\n)|\n[ \t]*+(?=\n)"
_IMPORTS: Final = r"(?m)(?:^|[;:])[ \t]*(?:from[ \t]+(\.*)([\w.]*)[ \t]*)?import\b[ \t]*(\([^)]*|(?:[\w.,* \t]|\\\n)+)"
_IMPORT_CALLS: Final = r"""import(?:_module|__)\(\s*['"]([\w.]+)"""

_seen: set[str] = set()  # The modules that `remember_sources` has looked at.
_imported: dict[str, tuple[object, Source | None]] = {}  # The spec and source of each imported file, by path.


def import_name(namespace: Mapping[str, Any]) -> str:
    """Return the name by which a pool imports the module with these globals, which may be a script."""
    name = str(getattr(namespace.get("__spec__"), "name", None) or namespace.get("__name__"))
    path = namespace.get("__file__") if name in SCRIPT_NAMES else None
    return os.path.basename(path).removesuffix(".py") if path else name


def remember_sources(namespace: Mapping[str, Any]) -> None:
    """Read the file of a task's module and the user's other imported files now, because they may be edited later."""
    _read_source(namespace)
    for name in sys.modules.copy().keys() - _seen:
        _seen.add(name)
        if name.partition(".")[0] not in sys.stdlib_module_names:
            path = (module_globals := modules.attributes_of(sys.modules.get(name))).get("__file__")
            if isinstance(path, str) and "site-packages" not in path and modules.is_own(name, path, ""):
                _read_source(module_globals)


def digests_of(sources: Sources) -> str:
    """Return the digests of a pool's modules, for `compare`."""
    return "".join(_digest(name) + _digest(_strip_source(source)) for name, source in sorted(sources.items()))


def parse_digests(digests: str) -> dict[str, str]:
    """Return the digest of each module's text by the digest of its name, given the result of `digests_of`."""
    parts = (digests[start : start + _DIGEST_LENGTH] for start in range(0, len(digests), _DIGEST_LENGTH))
    return dict(zip(parts, parts, strict=False))


def compare(namespaces: Sequence[Mapping[str, Any]], digests: str) -> Comparison:
    """Compare this process's modules with a pool's `digests`, and return which modules differ.

    The search starts at the modules whose globals are `namespaces`, and follows their imports. A module that one side
    lacks is skipped.
    """
    pool_digests = parse_digests(digests)
    roots = {import_name(root_globals): root_globals for root_globals in namespaces}
    # For modules that are not imported: the paths of the files in a top-level package, by module name.
    list_files = cache(lambda top: dict(modules.files_of(top, top)))
    first_root = next(iter(roots), "")
    comparison = Comparison(first_root, {}, [])  # The loop fills in its `changed` and `imports`.

    # Visit each module that the pool has too. The pool's digests are keyed by the digest of a module's name.
    pending_names = [*roots]
    seen = set()
    while pending_names:
        name = pending_names.pop()
        if name in seen or _digest(name) not in pool_digests:
            continue
        seen.add(name)

        # Use the source as it was imported. If the module is not imported, read its file now.
        namespace = roots.get(name) or modules.attributes_of(sys.modules.get(name))
        if namespace:
            comparison.imports.append((namespace, namespace.get("__spec__")))
            source = _read_source(namespace)
        else:
            source = modules.read_source(name, list_files(name.partition(".")[0]).get(name, ""))

        if source is not None:
            text = _strip_source(source)
            digest = _digest(text)
            if digest != pool_digests[_digest(name)]:
                comparison.changed[name] = digest
            # Follow the module's imports. Relative ones start from the module's package.
            pending_names += _find_imports(text, name if source.is_package else name.rpartition(".")[0], pool_digests)
    return comparison


def _read_source(namespace: Mapping[str, Any]) -> Source | None:
    """Return the source of the module with these globals, or None if it has no Python file.

    The source is cached in `_imported`, and is read again only if the module has been reloaded, which gives it a new
    spec.
    """
    path = namespace.get("__file__")
    spec = namespace.get("__spec__")
    if not isinstance(path, str) or not path.endswith(".py"):
        return None

    # IPython's `%run` and autoreload replace code without a new spec, so the cache cannot be trusted then.
    is_replaced = "IPython" in sys.modules and (spec is None or "IPython.extensions.autoreload" in sys.modules)
    # Each entry of the cache is a pair (spec, source).
    if path not in _imported or _imported[path][0] is not spec or is_replaced:
        _imported[path] = spec, modules.read_source(import_name(namespace), path)
    return _imported[path][1]


def _find_imports(text: str, package: str, pool_digests: Mapping[str, str]) -> Iterator[str]:
    yield from re.findall(_IMPORT_CALLS, text)
    for dots, module, imported_names in re.findall(_IMPORTS, re.sub(_COMMENTS, "", text)):
        base = ".".join(filter(None, [dots and package.rsplit(".", len(dots) - 1)[0], module]))
        for name in re.findall(r"([\w.*]+)(?:\s+as\s+\w+)?", imported_names):
            if base:
                yield f"{base}.{name}" if _digest(f"{base}.{name}") in pool_digests else base
            else:
                yield from (name, name.partition(".")[0])


def _strip_source(source: Source) -> str:
    text = source.text.decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n")
    for pattern in (_COMMENTS, _IGNORED):
        text = "".join(filter(None, re.split(pattern, f"\n{text}\n")))  # Splitting keeps the captured strings.
    return text.strip()


def _digest(text: str) -> str:
    return b2a_base64(sha256(text.encode(errors="surrogateescape")).digest())[:_DIGEST_LENGTH].decode()
