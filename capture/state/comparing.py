"""Compares a shared pool's values with those of a program that has sent only their digests.

A *key* is a tuple of a module's name and the attributes that lead to a value, or else the name of a library's setting.
The program's description has a short digest for each key. A difference fails the call if the key also has a `Demand`,
and neither other versions of libraries nor an earlier call can explain it. Any other difference is only *doubtful*,
such as one in the print options of NumPy. Programs of 0.10.0 send no demands.
"""

import os
import re
import sys
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from ...sources.frozen import root_of
from ...sources.modules import attributes_of
from ..code.keys import Key, has_identity, value_at
from ..objects.contents import Contents, homes_in, is_own_module
from .pool_values import find_placeholders, list_pool_names
from .receiving import is_on_ranks
from .settings import SETTINGS

# A shared pool gets only this many bytes of each digest, because a value may be a password.
SHORT_DIGEST_BYTES: Final = 3
_PYTHON: Final = "python"

# Each key and digest that a global of this process has matched. What calls do to it afterwards is the pool's own state.
_matched: Final[set[tuple[Key, bytes]]] = set()
# The modules that were imported while a call or an initializer ran, which may have changed their objects unseen.
_late_modules: Final[set[str]] = set()


class Demand(NamedTuple):
    """What a pool needs to know before it may refuse calls because of a value."""

    is_set_by_script: bool = True
    relative_digest: bytes = b""  # the short digest of the value with its paths relative to its module
    versions: tuple[tuple[str, str], ...] = ()  # the libraries whose versions may change the digest, and Python


def make_demand(key: Key, contents: Contents, homes: Mapping[int, Key], is_set_by_script: bool) -> Demand:
    """Return the demand for a value in one of the user's modules."""
    packages = set[str]()
    if not contents.is_plain:  # Objects count by their pickled state, and some functions by their bytecode.
        code = [type(contents.value), *contents.code]
        packages = {_PYTHON, *(str(getattr(item, "__module__", "")).partition(".")[0] for item in code)}
    versions = tuple((package, version) for package in sorted(packages) if (version := _find_version(package)))
    return Demand(is_set_by_script, _digest_relative(key, homes), versions)


class Comparison:
    """Compares one description with this process. It neither imports nor unpickles anything.

    `differing` and `doubtful` collect the names of the values that differ, and fail the call or do not.
    """

    def __init__(self, description: Mapping[str, Any], may_see_libraries: bool) -> None:
        self.differing: list[str] = []
        self.doubtful: list[str] = []
        self._pending: dict[Any, bytes] = dict(description.get("digests", ()))  # the digests yet to be compared, by key
        self._demands = {key: Demand(*fields) for key, fields in description.get("demands", ())}
        self._modules = description.get("modules", ())
        self._may_see_libraries = may_see_libraries
        self._module_count = 0  # the size of `sys.modules` at the last comparison

        if is_on_ranks():  # Each rank has its own version of these values.
            for key, _ in description.get("of_ranks", ()):
                del self._pending[key]
        self._early_modules = sys.modules.keys() & self._modules
        self._drop_equal_globals()

    def _drop_equal_globals(self) -> None:
        """Stop comparing the user's globals that have the program's values now, before an initializer changes them."""
        homes = homes_in(self._modules)
        for key, digest in [*self._pending.items()]:
            if key not in SETTINGS and is_own_module(key[0]) and self._is_equal(key, digest, homes):
                del self._pending[key]

    def advance(self) -> None:
        """Compare the values whose modules have been imported since the last comparison."""
        if not self._pending or self._module_count == len(sys.modules):
            return

        self._module_count = len(sys.modules)
        homes = homes_in(self._modules)
        for key, digest in [*self._pending.items()]:
            is_setting = key in SETTINGS
            module = SETTINGS[key].module if is_setting else key[0]
            if module not in sys.modules:
                continue

            del self._pending[key]
            if is_setting:
                if not _has_digest(Contents((module,), SETTINGS[key].read(sys.modules[module]), {}), digest):
                    self._record_difference(key, key)
            elif is_own_module(module):
                self._compare_global(key, digest, homes)
            elif self._may_see_libraries and not _has_digest(Contents(key, value_at(key), {}), digest):
                self._record_difference(key, ".".join(key))

    def _compare_global(self, key: Key, digest: bytes, homes: Mapping[int, Key]) -> None:
        """Record a difference in a global of the user's, unless the value is meant to be the pool's own."""
        if key[0] not in self._early_modules:
            _late_modules.add(key[0])
        if self._is_equal(key, digest, homes):
            return

        name = ".".join(key)
        demand = self._demands.get(key)
        if demand is None or demand.is_set_by_script:
            self._record_difference(key, name)
            return

        is_placeholder = any(_has_digest(Contents(key, empty, {}), digest) for empty in find_placeholders(key))
        if is_placeholder or key[1] in list_pool_names():
            return
        has_other_versions = any(_find_version(package) not in ("", version) for package, version in demand.versions)
        may_have_changed = key[0] in _late_modules and has_identity(value_at(key))
        if has_other_versions or may_have_changed:
            self.doubtful.append(name)
        else:
            self.differing.append(name)

    def _is_equal(self, key: Key, digest: bytes, homes: Mapping[int, Key]) -> bool:
        """Return whether a global of the user's has the program's value, or has had it at an earlier comparison."""
        if (key, digest) in _matched:
            return True
        is_equal = _has_digest(Contents(key, value_at(key), homes), digest)
        if not is_equal and key in self._demands:
            is_equal = _digest_relative(key, homes) == self._demands[key].relative_digest
        if is_equal:
            _matched.add((key, digest))
        return is_equal

    def _record_difference(self, key: Key | str, name: str) -> None:
        if key in self._demands:
            self.differing.append(name)
        else:
            self.doubtful.append(name)


class _RelativeContents(Contents):
    """The digest of a global, in which the paths around its module count by their place relative to that module."""

    def __init__(self, key: Key, homes: Mapping[int, Key]) -> None:
        root = root_of(key[0], str(sys.modules[key[0]].__file__))
        self._roots = os.path.realpath(root), root
        super().__init__(key, value_at(key), homes)

    def digest(self, value: Any) -> bytes:
        if type(value) is str:
            return super().digest(self._make_relative(value))
        if issubclass(type(value), PurePath):
            return self.of_all("path", str(value))
        # The base class would digest a list of strings in one step.
        if type(value) in (list, tuple) and any(type(item) is str and os.sep in item for item in value):
            return self.of_all(type(value).__name__, *value)
        return super().digest(value)

    def _make_relative(self, text: str) -> str:
        for root in self._roots:
            # The directory may be a part of a longer text, such as the URL of a database.
            if root in text and (match := re.search(re.escape(root) + r"(?![\w.-])", text)):
                return f"{text[: match.start()]}<root>{text[match.end() :]}".replace(os.sep, "/")
            # A project that keeps its packages in `src/` has its data one level above them.
            parent = os.path.dirname(root)
            if (text + os.sep).startswith(parent + os.sep):
                return f"<root>/..{text.removeprefix(parent)}".replace(os.sep, "/")
        return text


def _digest_relative(key: Key, homes: Mapping[int, Key]) -> bytes:
    return _RelativeContents(key, homes).result[:SHORT_DIGEST_BYTES]


def _has_digest(contents: Contents, short_digest: bytes) -> bool:
    return contents.result[:SHORT_DIGEST_BYTES] == short_digest


def _find_version(package: str) -> str:
    """Return the version of Python or of an imported library, or "" if it is unknown."""
    if package == _PYTHON:
        return "{}.{}".format(*sys.version_info)
    version = attributes_of(sys.modules.get(package)).get("__version__")
    return version if type(version) is str else ""
