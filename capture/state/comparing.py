"""Compares a shared pool's values with those of a program that has sent only their digests.

A *key* is a tuple of a module's name and the attributes that lead to a value, or else the name of a library's setting.
The program's description has a short digest for each key. A difference fails the call if the key also has a `Demand`,
and neither other versions of libraries nor an earlier call can explain it. Any other difference is only *doubtful*,
such as one in the print options of NumPy. Programs of 0.10.0 send no demands.

A *place* is a directory that each process has for itself, such as its home. Values are equal if their paths are equal
relative to the same places. Values that differ only in order, or in the places of their paths, are doubtful.
"""

import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from itertools import combinations
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from ...sources.frozen import root_of
from ...sources.modules import attributes_of
from ..code.keys import Key, has_identity, value_at
from ..objects.contents import WATCHED_MAX, Contents, homes_in, is_own_module
from ..objects.digests import combine_digests
from .pool_values import find_placeholders, is_pool_value, may_differ_by_chance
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
    relative_digests: tuple[bytes, ...] = ()  # the short digests of the value with its paths relative to places
    loose_digest: bytes = b""  # the short digest of `_LooseContents`
    versions: tuple[tuple[str, str], ...] = ()  # the libraries whose versions may change the digest, and Python


def make_demand(key: Key, contents: Contents, homes: Mapping[int, Key], is_set_by_script: bool) -> Demand:
    """Return the demand for a value in one of the user's modules."""
    packages = set[str]()
    if not contents.is_plain:  # Objects count by their pickled state, and some functions by their bytecode.
        code = [type(contents.value), *contents.code]
        packages = {_PYTHON, *(str(getattr(item, "__module__", "")).partition(".")[0] for item in code)}
    versions = tuple((package, version) for package in sorted(packages) if (version := _find_version(package)))
    return Demand(is_set_by_script, _list_relative_digests(key, homes), _digest_loosely(key, homes), versions)


def format_key(key: Key) -> str:
    return ".".join(key).replace(".[", "[")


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

        name = format_key(key)
        demand = self._demands.get(key)
        if demand is None or demand.is_set_by_script:
            self._record_difference(key, name)
            return

        is_placeholder = any(_has_digest(Contents(key, empty, {}), digest) for empty in find_placeholders(key))
        if is_placeholder or is_pool_value(key):
            return
        has_other_versions = any(_find_version(package) not in ("", version) for package, version in demand.versions)
        may_have_changed = key[0] in _late_modules and has_identity(value_at(key))
        is_incidental = may_differ_by_chance(key) or _digest_loosely(key, homes) == demand.loose_digest
        if has_other_versions or may_have_changed or is_incidental:
            self.doubtful.append(name)
        else:
            self.differing.append(name)

    def _is_equal(self, key: Key, digest: bytes, homes: Mapping[int, Key]) -> bool:
        """Return whether a global of the user's has the program's value, or has had it at an earlier comparison."""
        if (key, digest) in _matched:
            return True
        is_equal = _has_digest(Contents(key, value_at(key), homes), digest)
        if not is_equal and key in self._demands:
            is_equal = not set(_list_relative_digests(key, homes)).isdisjoint(self._demands[key].relative_digests)
        if is_equal:
            _matched.add((key, digest))
        return is_equal

    def _record_difference(self, key: Key | str, name: str) -> None:
        if key in self._demands:
            self.differing.append(name)
        else:
            self.doubtful.append(name)


class _Place(NamedTuple):
    name: str
    directory: str
    label: str  # what stands for the directory in a path


class _RelativeContents(Contents):
    """The digest of a global, in which each path counts relative to the innermost of these places that contains it."""

    def __init__(self, key: Key, homes: Mapping[int, Key], places: list[_Place]) -> None:
        self.matched_places = set[str]()  # the names of all places that contain a path
        self._places = sorted(places, key=lambda place: -len(place.directory))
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
        # A directory may be a part of a longer text, such as the URL of a database.
        matches = [
            (place, match)
            for place in self._places
            if place.directory in text and (match := re.search(re.escape(place.directory) + r"(?![\w.-])", text))
        ]
        if not matches:
            return text
        self.matched_places.update(place.name for place, _ in matches)
        place, match = matches[0]
        return f"{text[: match.start()]}{place.label}{text[match.end() :]}".replace(os.sep, "/")


class _LooseContents(_RelativeContents):
    """A relative digest in which the order of lists, tuples and dictionaries does not count."""

    def digest(self, value: Any) -> bytes:
        is_sequence = type(value) in (list, tuple)
        if is_sequence and {*map(type, value)} == {str}:
            return super().digest(sorted(map(self._make_relative, value)))
        if type(value) is dict and {*map(type, value)} == {str} and len(value) > WATCHED_MAX:
            return super().digest({name: value[name] for name in sorted(value)})
        return super().digest(value)

    def _of_object(self, value: Any) -> bytes:
        is_reference = self._homes.get(id(value), self.key) != self.key
        if type(value) not in (list, tuple, dict) or is_reference or len(value) > WATCHED_MAX:
            return super()._of_object(value)
        if type(value) is dict:
            return combine_digests("dict", sorted(self.of_all("item", *item) for item in [*value.items()]))
        return combine_digests("sequence", sorted(map(self.digest, value)))


def _list_places(module: str) -> list[_Place]:
    """Return the home and the temporary directory, and the root from which a module was imported."""
    # `tempfile.gettempdir` would write a file, and fix the directory for the rest of the program.
    temporary = attributes_of(sys.modules.get("tempfile")).get("tempdir") or os.environ.get("TMPDIR") or "/tmp"
    root = root_of(module, str(sys.modules[module].__file__))
    places = [
        *_spell_place("root", root, "<root>"),
        *_spell_place("home", os.path.expanduser("~"), "<home>"),
        *_spell_place("temporary", str(temporary), "<temporary>"),
    ]
    # A project that keeps its packages in `src/` has its data one level above them.
    for spelling in root, os.path.realpath(root):
        places += _spell_place("root", os.path.dirname(spelling), "<root>/..")
    return places


def _spell_place(name: str, directory: str, label: str) -> list[_Place]:
    """Return a place with and without its symbolic links. The top of the file system is no place."""
    if not os.path.isabs(directory):
        return []
    spellings = {os.path.normpath(directory), os.path.realpath(directory)} - {os.sep}
    return [_Place(name, spelling, label) for spelling in spellings]


def _list_relative_digests(key: Key, homes: Mapping[int, Key]) -> tuple[bytes, ...]:
    """Return the short digest of a global for each choice among the places that contain its paths.

    A path does not show its origin: `~/project/data` may come from the home directory or from `__file__`, or be fixed.
    """
    places = _list_places(key[0])
    with_all = _RelativeContents(key, homes, places)
    digests = {with_all.result}
    for count in range(1, len(with_all.matched_places)):
        for names in combinations(with_all.matched_places, count):
            digests.add(_RelativeContents(key, homes, [place for place in places if place.name in names]).result)
    return tuple(sorted(digest[:SHORT_DIGEST_BYTES] for digest in digests))


def _digest_loosely(key: Key, homes: Mapping[int, Key]) -> bytes:
    """Return the short digest of a global without its order, and with all places and the working directory alike."""
    places = _list_places(key[0])
    with suppress(FileNotFoundError):  # The working directory has been deleted.
        for directory in os.getcwd(), os.path.dirname(os.getcwd()):
            places += _spell_place("working", directory, "")
    alike = [place._replace(label="<place>") for place in places]
    return _LooseContents(key, homes, alike).result[:SHORT_DIGEST_BYTES]


def _has_digest(contents: Contents, short_digest: bytes) -> bool:
    return contents.result[:SHORT_DIGEST_BYTES] == short_digest


def _find_version(package: str) -> str:
    """Return the version of Python or of an imported library, or "" if it is unknown."""
    if package == _PYTHON:
        return "{}.{}".format(*sys.version_info)
    version = attributes_of(sys.modules.get(package)).get("__version__")
    return version if type(version) is str else ""
