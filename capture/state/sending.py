"""Keeps the description of a program's state up to date, and stores each version where the workers find it.

The *state* consists of the values in the user's modules, and of the *changes* that the script has made to libraries:
settings, assignments and calls of setters. A *key* is a tuple with the name of a module and the attributes that lead to
a value. The *roots* are the functions, classes, modules and keys that the calls use directly. A *search* finds their
`Reach`, which has the `Contents` of each value that they can reach. `contents.result` is the digest of such a value.

A *private pool* belongs to one executor. A *shared pool* gets only digests, unless the program asks to send its values.
A *plugin* is a module that the script imports for its side effects, and a *demand* lets a pool refuse another value.
"""

import ast
import os
import pickle
import re
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from hashlib import sha256
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

import msgpack

from ...common.warnings import warn_once
from ...protocol.large_values import LARGE_BYTES
from ...sources.modules import find_user_modules, imports_in, sources_of
from ..code.keys import CALLED, MISSING, Key, value_at
from ..code.statements import (
    list_assigned_keys,
    list_called_keys,
    list_executed_keys,
    list_imported_modules,
    seeds_at_top_level,
    setter_calls,
)
from ..code.surroundings import digest_own_variables, select_changed_variables
from ..objects.contents import (
    ABSENT,
    WATCHED_MAX,
    Contents,
    drivers,
    homes_in,
    is_generator,
    is_importable,
    is_own_module,
)
from ..objects.digests import combine_digests
from .comparing import SHORT_DIGEST_BYTES, Demand, format_key, make_demand
from .libraries import CALL, SETTING, VALUE, Change, is_covered, list_changes
from .ranks import find_rank_keys, find_script_changes, is_of_rank, surroundings_of_ranks
from .reach import ANY_ATTRIBUTE, Reach, assignments_in, reach_of, uses_of
from .seeds import digest_of_generators, may_seed_own_generators, seeds_of_program
from .settings import NOT_REPEATED, SETTINGS, current_settings
from .steady_parts import find_steady_parts, is_filled_later, is_replaceable, may_have_changed, varies_between_runs

# A full search is repeated for this many calls after each new function and after each change that only such a search
# has found. Later it is repeated only after `SEARCH_PAUSE_FACTOR` times its own duration.
EAGER_SEARCHES = 8
SEARCH_PAUSE_FACTOR = 50
_COMMAND_LINE: Final = frozenset({"argv", "parse_args", "parse_known_args"})
_PLUGIN: Final = re.compile(rb"^@?[\w.]*regist|^(?!self\.)\w+\.[\w.]+ *= ", re.MULTILINE)
_GLOBAL_STATES: Final = (
    ("numpy", "numpy.random", "get_state", "set_state"), ("torch", "torch", "get_rng_state", "set_rng_state"),
)  # fmt: skip
# These packages start something when they are imported, so an unused import is no reason to import them.
_NOT_IMPORTED: Final = NOT_REPEATED | {"mpi4py", "tkinter", "turtle", "this", "antigravity", "pdb", "readline"}


class _Parts(NamedTuple):
    """A result of `parts_of`, with the fingerprint and the digest of the state for which it is valid."""

    fingerprint: object
    state_digest: str
    digests: dict[str, bytes]
    stateful_names: frozenset[str]


class StateSender:
    """Describes the state that the calls of one executor can reach. The caller holds a lock.

    `store` stores bytes and returns their hash. With `is_sent`, the description has the values, and otherwise only
    their digests. `inherited` is the environment of a private pool, and None for a shared pool.
    """

    def __init__(self, store: Callable[[Any], str], is_sent: bool, inherited: Mapping[str, str] | None) -> None:
        self.digest = ""  # the hash of the latest description, or "" if there is nothing to describe
        self.modules: list[str] = []
        self.has_code = False  # true if the description has bytecode
        self.search_count = 0  # how often the whole state has been searched
        self.reuses = False  # true if the results of the calls may be reused
        # The variables that the program has ever changed. They stay here, because a node may start with other values.
        self.variables: set[str] = set()
        self._early_variables = select_changed_variables(inherited or {})
        self._has_mpi_calls = False
        self._store = store
        self._is_sent = is_sent
        self._inherited = inherited
        self._roots: dict[object, Any] = {}  # the roots of all calls so far
        self._description: dict[str, Any] = {}  # the latest description
        self._changes: dict[str, tuple[Change, Contents]] = {}  # by the name of the change
        self._pickles: dict[tuple[object, bytes], Any] = {}  # where each version of a value is stored, or an error
        self._demands: dict[tuple[Key, bytes, bool], Demand] = {}  # the cache of `_make_demands`
        self._process_objects: dict[Key, tuple[dict[int, object], int]] = {}  # for `_update_version`
        self._unstored: list[Any] = []  # the new pickles, each with the list that will get its location
        self._watched: list[Any] = []  # small containers in the state, which are compared with `_copies`
        self._copies: list[Any] = []
        self._arrays: list[tuple[Any, bytes]] = []  # small arrays in the state, each with a copy of its bytes
        self._eager_searches = 0  # the number of further calls that each get a full search
        self._next_search_s = 0.0  # when the next full search is due, or 0 before the first search
        self._parts = _Parts(None, "", {}, frozenset())  # the latest result of `parts_of`
        # A module that is still being imported is creating this executor, so workers must not import it.
        drivers.update(
            name for name, module in find_user_modules().items() if getattr(module.__spec__, "_initializing", False)
        )

    def update(self, roots: Mapping[object, Any], is_forced: bool = False) -> None:
        """Add the roots of a call, and search the state again if it may have changed, or if `is_forced` is true.

        A search always follows new roots, and any change that the quick check `_looks_unchanged` finds.
        """
        if not roots.keys() <= self._roots.keys():
            self._roots.update({identity: root for identity, root in roots.items() if identity not in self._roots})
            self._eager_searches = EAGER_SEARCHES
        elif not is_forced and self._next_search_s and self._looks_unchanged():
            # The quick comparison can miss a change, so search now and then anyway, and more often after a miss.
            if not self._eager_searches and time.monotonic() < self._next_search_s:
                return
            old_digest = self.digest
            self._search()
            if self.digest == old_digest:
                self._eager_searches = max(self._eager_searches - 1, 0)
            else:  # The quick comparison has missed this change.
                self._eager_searches = EAGER_SEARCHES * SEARCH_PAUSE_FACTOR
            return
        self._search()

    def expect_ranks(self) -> None:
        """Add what MPI ranks need to know to this description and to all later ones."""
        if not self._has_mpi_calls:
            self._has_mpi_calls = True
            self._search()

    def store_again(self) -> None:
        """Store the whole state again, because the broker has lost a part of it."""
        self._pickles = {}
        self._description = {}
        self._search()

    def parts_of(self, functions: list[Any], fingerprint: object) -> tuple[dict[str, bytes], frozenset[str]]:
        """Return the digests of the state that these functions can reach, by their labels, and a set of names.

        These digests become parts of the fingerprint of a call. The names are those used by the functions that keep
        something from one call to the next. `fingerprint` identifies the functions, so that the result can be cached.
        """
        roots = [code for function in functions for code in _code_in(function)]

        # Refresh the script's changes to libraries. Only settings have a quick check, so list other kinds every time.
        old_digests = [contents.result for _, contents in self._changes.values()]
        if not self._has_same_settings() or any(change.kind != SETTING for change, _ in self._changes.values()):
            self._find_changes()
        have_libraries_changed = old_digests != [contents.result for _, contents in self._changes.values()]

        # Refresh the description. `update` may skip its search, so force one if the libraries or the functions differ.
        needs_search = have_libraries_changed or self._parts.fingerprint != fingerprint
        roots_by_id: dict[object, Any] = {id(getattr(root, "__code__", root)): root for root in roots}
        self.update(roots_by_id, is_forced=needs_search)

        is_cache_stale = needs_search or self._parts.state_digest != self.digest
        if is_cache_stale:
            reach = reach_of(roots, [])
            digests = self._digest_parts(reach)
            stateful_names = frozenset(Reach(reach.stateful_functions, (), is_rough=True).names)
            self._parts = _Parts(fingerprint, self.digest, digests, stateful_names)
        return self._parts.digests, self._parts.stateful_names

    def _digest_parts(self, reach: Reach) -> dict[str, bytes]:
        """Return the digest of each part of the state that can affect the results of the reached code, by its label."""
        libraries = _list_libraries(reach)
        parts = {}
        if self._is_sent:
            for change, contents in self._changes.values():
                if change.counts_for(libraries):
                    parts[_format_label(change, contents)] = contents.result
        for key, contents in reach.values.items():
            label = f"the value of {'.'.join(key[1:])} in {key[0]}"
            if not varies_between_runs(key):
                parts[label] = contents.result
            elif steady_parts := _read_values(_list_steady_parts(key, reach, _find_assigned_keys()), reach):
                parts[label] = combine_digests("steady", [part.result for part in steady_parts.values()])

        # Add the code that can affect a call although no function names it: plugins and subclasses.
        if self._is_sent:
            for name in _find_unseen_modules(reach):
                parts[f"the plugin {name}"] = _digest_of_syntax(sources_of({name: sys.modules[name]})[name].text)
        if script_classes := [cls for cls in reach.subclasses if cls.__module__ == "__main__"]:
            parts["the subclasses in the script"] = Contents((), script_classes, {}).result
        return parts

    def _has_same_settings(self) -> bool:
        """Return whether the settings that affect results still have the values in `_changes`."""
        with suppress(Exception):  # A setting may be new, and comparing values can raise anything.
            for name, value in current_settings(only_relevant=True):
                old_change, _ = self._changes[name]
                is_same = old_change.value == value
                if not is_same:
                    return False
            return True
        return False

    def _looks_unchanged(self) -> bool:
        """Return whether the small containers and arrays in the state equal the copies that `_watch` has made."""
        try:
            return self._watched == self._copies and (
                not self._arrays or all(array.tobytes() == old_bytes for array, old_bytes in self._arrays)
            )
        except Exception:  # Only a new object is compared with `==`, which can raise anything.
            return False

    def _search(self) -> None:
        """Search the whole state, store its description if that has changed, and set the time of the next search."""
        start_s = time.monotonic()
        assigned = _find_assigned_keys()
        # The arguments of setters refer to the objects of the reached modules, so repeat once if these modules change.
        for _ in range(2):
            self._find_changes()
            old_modules = self.modules
            reach = self._compute_reach(assigned)
            self.modules = reach.modules
            if old_modules == self.modules or not any(change.kind == CALL for change, _ in self._changes.values()):
                break

        if self._is_sent:
            description = self._describe_values(reach, assigned)
        else:
            description = self._describe_digests(reach, assigned)
        if self._inherited is None and (unsent_inputs := self._describe_unsent_inputs(reach)):
            description["unsent_inputs"] = unsent_inputs
        self._store_description(description)

        self._watch(reach)
        self.search_count += 1
        now_s = time.monotonic()
        self._next_search_s = now_s + SEARCH_PAUSE_FACTOR * (now_s - start_s)

    def _store_description(self, description: dict[str, Any]) -> None:
        """Store the new pickles together, and then the description if it has changed."""
        if self._unstored:
            digest = self._store(msgpack.packb([packed for _, packed in self._unstored]))
            # The description has an empty list as the location of each pickle. It becomes [hash, index] in place.
            for index, (location, _) in enumerate(self._unstored):
                location += digest, index
            self._unstored = []

        if description != self._description:
            if description:
                self.digest = self._store(msgpack.packb(description, unicode_errors="surrogateescape"))
            else:
                self.digest = ""
            self._description = description

    def _compute_reach(self, assigned: set[Key]) -> Reach:
        """Return what the roots of all calls, and the code in the changes, can reach.

        `assigned` has the keys that the script assigns to.
        """
        roots = []
        for root in self._roots.values():
            if type(root) is not tuple:
                roots.append(root)
            elif not is_covered(global_key := root[:2]):  # The settings already cover some keys of libraries.
                roots.append(global_key)
        if self._is_sent:
            roots += [code for _, contents in self._changes.values() for code in contents.code]
        reach = reach_of(roots, self.modules)

        if self._is_sent and (import_keys := _find_keys_for_imports(reach, assigned)):
            return reach_of([*roots, *import_keys], reach.modules)
        return reach

    def _find_changes(self) -> None:
        """List the script's changes to libraries again, and store each with its `Contents` in `_changes`.

        A setting whose value is unchanged keeps its earlier `Contents`.
        """
        old_changes = self._changes
        self._changes = {}
        for change in list_changes():
            contents = None
            if change.kind == SETTING and change.name in old_changes:
                old_change, old_contents = old_changes[change.name]
                with suppress(Exception):  # Comparing values can raise anything.
                    if old_change.value == change.value:
                        contents = old_contents

            # The arguments of a call may refer to objects of the user's modules, which then count only as references.
            homes = homes_in(self.modules) if change.kind == CALL else {}
            self._changes[change.name] = change, contents or Contents(change.key, change.value, homes)

    def _watch(self, reach: Reach) -> None:
        """Copy the small containers in the state, so that one comparison in `_looks_unchanged` finds most changes."""
        # The candidates are the command line, the warning filters, the environment, the namespaces of the reached
        # modules and classes, and then the containers in the values, from small to large.
        owners = [value_at(key) for key in {key[:-1] for key in reach.values}]
        containers: list[Any] = []
        if self._is_sent:
            containers += [sys.argv, warnings.filters, vars(os.environ)["_data"]]
        containers += [vars(owner) for owner in owners if issubclass(type(owner), type | ModuleType)]
        containers += sorted(
            (container for contents in reach.values.values() for container in contents.containers), key=_size
        )

        # Take candidates until their items add up to the budget. Each container also costs one unit itself.
        self._watched = []
        self._arrays = []
        budget = 2 * WATCHED_MAX
        for container in containers:
            budget -= 1 + _size(container)
            if budget < 0:
                break
            if _is_array(container):
                self._arrays.append((container, container.tobytes()))
            else:
                self._watched.append(container)
        self._copies = [*map(_copy_container, self._watched)]

    def _describe_digests(self, reach: Reach, assigned: set[Key]) -> dict[str, Any]:
        """Return a description with only short digests of the state, or an empty dictionary if there are none.

        This is for a shared pool, which compares the digests with its own values. Warn about the state that it lacks.
        `assigned` has the keys that the script assigns to.
        """
        values = _read_values(_list_compared_parts(_list_unwritten_keys(reach), reach, assigned), reach)
        description = self._describe_comparison(values, reach, assigned)
        change_digests, change_demands = self._digest_changes(reach)
        description["digests"] += change_digests
        description["demands"] += change_demands
        return description if description["digests"] else {}

    def _describe_unsent(self, reach: Reach, assigned: set[Key]) -> dict[str, Any]:
        """Return what a shared pool compares in place of the values that it keeps, although it takes all others.

        The item "needed" names the parts that the calls depend on. The others are compared before the worker replaces
        them with the program's values, because a later call may reach a value that was derived from them.
        """
        reached_keys = [key for key in _list_unwritten_keys(reach) if _stays_in_worker(key, assigned)]
        needed = [
            part
            for key in reached_keys
            for part in _list_compared_parts([key], reach, assigned)
            if part not in _list_sent_parts(key)
        ]

        all_keys = [(module, name) for module in reach.modules for name in sorted(assignments_in(module).of_process)]
        inputs = [part for key in all_keys for part in sorted(find_steady_parts(key)) if part[:2] != key]
        replaced = [part for part in inputs if part[:2] in reach.values and _is_as_imported(part, assigned)]
        if not (compared := _read_values(replaced + needed, reach)):
            return {}
        return self._describe_comparison(compared, reach, assigned) | {"needed": [*map(format_key, needed)]}

    def _describe_comparison(self, values: dict[Key, Contents], reach: Reach, assigned: set[Key]) -> dict[str, Any]:
        """Return the description from which a `Comparison` learns about these values of the user's."""
        # An MPI rank does not compare the values that depend on the rank. Each entry is a pair (key, is_certain).
        rank_keys = [(key, True) for key in values if key not in assigned and (is_of_rank(key) or is_of_rank(key[:2]))]
        return {
            "digests": [[key, contents.result[:SHORT_DIGEST_BYTES]] for key, contents in values.items()],
            "demands": self._make_demands(values, reach, assigned),
            "of_ranks": rank_keys,
            "modules": reach.modules,
            "reuses": self.reuses,
        }

    def _describe_unsent_inputs(self, reach: Reach) -> list[Any]:
        """Return the arguments of a worker's `UnsentInputs`, or an empty list if a shared pool lacks nothing."""
        may_read_arguments = not reach.names.isdisjoint(_COMMAND_LINE) or ("sys", "argv") in self._roots
        has_arguments = may_read_arguments and len(sys.argv) > 1 and not self._is_sent
        variables = digest_own_variables()
        return [has_arguments, variables] if has_arguments or variables else []

    def _digest_changes(self, reach: Reach) -> tuple[list[list[Any]], list[tuple[Key | str, Demand]]]:
        """Return the short digests and the demands of the changes that a shared pool compares, each after its key.

        These are assignments to libraries, and the settings that affect numbers or that the script may have set. Warn
        of the setters of objects, which the pool can neither compare nor repeat.
        """
        digests: list[list[Any]] = []
        demands: list[tuple[Key | str, Demand]] = []
        libraries = _list_libraries(reach)
        script_keys = [*list_assigned_keys(), *(key for key, _ in setter_calls())]
        configured = {key[0].partition(".")[0] for key in script_keys}

        for change, contents in self._changes.values():
            if _is_about_object(change) and change.package in {*libraries, *reach.modules}:
                warn_once(f"a shared pool does not repeat {change.name}: use an initializer, or Executor(state=True)")

            if change.kind == SETTING:
                is_compared = SETTINGS[change.name].affects_numbers or change.package in configured
            else:
                is_compared = change.kind == VALUE and CALLED not in change.key
            if is_compared and change.counts_for(libraries):
                key_or_name = change.key if change.kind == VALUE else change.name
                digests.append([key_or_name, contents.result[:SHORT_DIGEST_BYTES]])
                if _is_demanded(change, libraries, configured):
                    demands.append((key_or_name, Demand()))
        return digests, demands

    def _make_demands(self, values: dict[Key, Contents], reach: Reach, assigned: set[Key]) -> list[tuple[Key, Demand]]:
        """Return the key of each of these values of the user's with its demand, by which a pool judges a difference."""
        script_keys = {*assigned, *(key for key, _ in setter_calls())}
        homes = homes_in(reach.modules)

        # A demand needs a second digest of its value, so keep the demands of unchanged values.
        old_demands = self._demands
        self._demands = {}
        for key, contents in values.items():
            is_set = _has_part_in(key, script_keys)
            if key not in reach.values and not is_set and _may_be_harmless(key, reach):
                continue
            version = key, contents.result, is_set
            self._demands[version] = old_demands.get(version) or make_demand(key, contents, homes, is_set)
        return [(key, demand) for (key, _, _), demand in self._demands.items()]

    def _describe_values(self, reach: Reach, assigned: set[Key]) -> dict[str, Any]:
        """Return a description with the pickled values and changes, from which a worker restores the program's state.

        `assigned` has the keys that the script assigns to.
        """
        seeded_packages = set[str]()
        if not self.reuses:  # Calls that may be reused do not get the script's seeds.
            seeded_packages = seeds_at_top_level()
        description: dict[str, Any] = {
            "values": self._pickle_values(reach, assigned, seeded_packages),
            "changes": [*self._pickle_changes(reach)],
            "modules": reach.modules,
            "plugins": _find_plugins(),
            "subclasses": self._pickle("subclasses", Contents((), reach.subclasses, {})),
            "argv": [*map(str, sys.argv)],
            "reuses": self.reuses,
        }
        # A digest does not show that the script has replaced a connection with another one.
        if opaque_keys := [key for key in assigned if key in reach.values and reach.values[key].process_objects]:
            description["replaced"] = sorted({*list_executed_keys()}.intersection(opaque_keys))

        # A private pool imports the program's own files in the program's environment.
        if self._inherited is None and (unsent := self._describe_unsent(reach, assigned)):
            description["unsent"] = unsent

        # Calls that may be reused, and MPI ranks, do not get the script's seeds, so workers need to know about these.
        # With a seed, the random data in the caches of all workers should be the same, too.
        if self.reuses or self._has_mpi_calls or reach.stateful_functions:
            description["seeded"] = seeds_of_program()
        if self.reuses or self._has_mpi_calls:
            description["generators"] = _digest_own_generators(reach)
        if self._has_mpi_calls:
            description["of_ranks"] = [*find_rank_keys(reach.values).items()]
            description["of_script"] = find_script_changes(reach.values)
            description["around_ranks"] = surroundings_of_ranks()
        if self._inherited is not None:
            description |= self._describe_for_private_pool(self._inherited, seeded_packages)
        return description

    def _pickle_values(self, reach: Reach, assigned: set[Key], seeded_packages: set[str]) -> list[list[Any]]:
        """Pickle the reached values that workers should take, and return the fields of `receiving._Value` for each.

        `assigned` has the keys that the script assigns to, and `seeded_packages` the packages that it has given a seed.
        """
        values: list[list[Any]] = []
        keys: list[Key] = []
        for key in reach.values:
            keys += _list_sent_parts(key) if _stays_in_worker(key, assigned) else [key]

        for key, contents in _read_values(keys, reach).items():
            process_objects = contents.process_objects.values()  # the parts that cannot travel, such as open files
            is_seeded = key[0].partition(".")[0] in seeded_packages and any(map(is_generator, process_objects))
            is_cache = _find_last_name(key) in reach.written  # The calls write to the value too.
            is_replaced = key in assigned and is_own_module(key[0])
            if is_cache and is_replaced and process_objects:  # The calls would open another connection than the script.
                is_cache = key not in list_executed_keys()
            version = b""  # A new version makes the worker take the value again, even if its digest is the same.
            if _has_part_in(key, assigned) and not is_cache:
                version = self._update_version(key, contents)
            location = self._pickle((key, version), contents)
            references = [*contents.references.values()]
            values.append([key, contents.result + version, location, references, is_replaced, is_seeded, is_cache])
        return values

    def _describe_for_private_pool(self, inherited: Mapping[str, str], seeded_packages: set[str]) -> dict[str, Any]:
        """Return the changed variables, the seeded global generators and the key of `multiprocessing`, by name.

        `inherited` is the environment with which the pool has started.
        """
        environment = dict(os.environ)
        self.variables.update(
            name for name in {*environment, *inherited} if environment.get(name) != inherited.get(name)
        )
        description: dict[str, Any] = {
            "variables": {name: environment.get(name) for name in sorted(self.variables)},
            "early_variables": self._early_variables,
            "seeds": self._description.get("seeds") or _dump_global_seeds(seeded_packages),
        }
        if (process := sys.modules.get("multiprocessing.process")) is not None:
            description["authkey"] = bytes(process.current_process().authkey)
        return description

    def _update_version(self, key: Key, contents: Contents) -> bytes:
        """Return bytes that change when the script replaces a generator or a connection, which no digest shows."""
        old_objects, count = self._process_objects.get(key, (contents.process_objects, 0))
        if old_objects.keys() != contents.process_objects.keys():  # The keys are the ids of the objects.
            count += 1
        self._process_objects[key] = contents.process_objects, count
        return b"%d" % count if count else b""

    def _pickle_changes(self, reach: Reach) -> Iterable[list[Any]]:
        """Yield the fields of each change that workers can repeat. The others are calls with unknown arguments."""
        for name, (change, contents) in self._changes.items():
            if change.kind != CALL or change.value is not MISSING:
                yield [change.kind, name, change.key, contents.result, self._pickle(name, contents)]
            # `unrepeated.py` deals with the setters of libraries. Here, the setter is a method of some object.
            elif change.key[0] in reach.modules or (CALLED in change.key and change.package in _list_libraries(reach)):
                warn_once(f"the workers do not repeat {name}: if the calls need it, move it into an initializer")

    def _pickle(self, name: object, contents: Contents) -> Any:
        """Pickle a value unless that was done before, and return its location, or the name of the error if it fails.

        The location is a list, which `_store_description` fills later. It stays empty for an absent value.
        """
        if (name, contents.result) not in self._pickles:
            self._pickles[name, contents.result] = self._pickle_new(contents)
        return self._pickles[name, contents.result]

    def _pickle_new(self, contents: Contents) -> Any:
        """Pickle a value, add it to `_unstored`, and return what `_pickle` returns."""
        from ..objects.pickling import Findings  # imported here because cloudpickle is slow to import
        from .packing import pickled

        location: list[Any] = []
        if contents.result == ABSENT:
            return location

        # Mapped arrays are sent with their contents only to a shared pool.
        findings = Findings(sends_mapped=self._inherited is None, writes_mapped=True, sends_state=True)
        try:
            data, buffers, _ = pickled(contents, findings)
        except Exception as error:  # Pickling runs user code, which can raise anything.
            return type(error).__name__

        # A large pickle and all buffers are stored apart, and are given by their hashes. There are no separate parts.
        data_or_hash = data if len(data) < LARGE_BYTES else self._store(data)
        self._unstored.append((location, [data_or_hash, [*map(self._store, buffers)], []]))
        self.has_code |= findings.has_code
        return location


def _code_in(function: Any) -> list[Any]:
    """Return a plain function itself, or else the functions, classes and modules that a callable object holds."""
    if type(function) is FunctionType:
        return [function]
    return Contents((), function, {}, is_rough=True).code


def _find_keys_for_imports(reach: Reach, assigned: set[Key]) -> list[Key]:
    """Return the further simple globals that the script assigns in modules which the reached modules import.

    A reached module may need these values while it is imported.
    """
    unreached_keys = assigned - reach.values.keys()
    if not unreached_keys:
        return []
    imported = _list_imports(reach)
    global_keys = [key for key in unreached_keys if len(key) == 2 and key[0].split(".")[0] in imported]
    return sorted(key for key in global_keys if isinstance(value_at(key), str | int | float | os.PathLike | dict))


def _copy_container(container: Any) -> Any:
    """Return a shallow copy of a list, a set or a mapping."""
    if isinstance(container, list):
        return [*container]
    if isinstance(container, set):
        return {*container}
    return {**container}


def _is_array(container: Any) -> bool:
    return type(container).__module__ == "numpy"  # A dictionary of the user's may claim to have any attribute.


def _size(container: Any) -> int:
    return int(container.size if _is_array(container) else len(container))


def _is_about_object(change: Change) -> bool:
    """Return whether a change calls a method of a cached result, or of an object in one of the user's modules."""
    return change.kind == CALL and (CALLED in change.key or is_own_module(change.key[0]))


def _format_label(change: Change, contents: Contents) -> str:
    """Return a name for a change that does not depend on the line of its statement."""
    suffix = f" ({contents.result[:2].hex()})" if change.kind == CALL else ""
    return change.name.partition(" in line ")[0] + suffix


def _find_assigned_keys() -> set[Key]:
    """Return the keys that the script assigns to, directly or through a function of one of the user's modules."""
    keys = {key for key in list_assigned_keys() if is_importable(key[0])}
    for key in list_called_keys():
        if is_importable(key[0]) and type(function := value_at(key)) is FunctionType:
            keys.update((function.__globals__["__name__"], name) for name in uses_of(function.__code__).rebound)
    return keys


def _list_steady_parts(key: Key, reach: Reach, assigned: set[Key]) -> list[Key]:
    """Return the key of a reached value, or the keys of its steady parts if it varies between processes.

    Whatever the script has `assigned` is steady. A further global that the calls write is left out.
    """
    steady_keys = find_steady_parts(key)
    if key in assigned or key in steady_keys:
        return [key]
    unwritten = sorted(part for part in steady_keys if part[:2] == key or part[1] not in reach.written)
    return unwritten + sorted(part for part in assigned if part[:2] == key and CALLED not in part)


def _list_compared_parts(keys: list[Key], reach: Reach, assigned: set[Key]) -> list[Key]:
    """Return the steady parts of these values, without the inputs that may have changed since the import."""
    return [
        part
        for key in keys
        for part in _list_steady_parts(key, reach, assigned)
        if part[:2] == key[:2] or _is_as_imported(part, assigned)
    ]


def _is_as_imported(input_key: Key, assigned: set[Key]) -> bool:
    """Return whether nothing visibly changes a global from which a module has derived a varying value."""
    script_keys = {*assigned, *(key[:2] for key, _ in setter_calls())}
    is_set = any(key[: len(input_key)] == input_key[: len(key)] for key in script_keys)
    return not is_set and not may_have_changed(input_key)


def _may_be_harmless(part: Key, reach: Reach) -> bool:
    """Return whether a steady part only collects items, or is an attribute beside those that the calls name."""
    if len(part) <= 2:
        return False
    attributes = getattr(value_at(part[:-1]), "__dict__", {})
    is_unnamed = part[-1] in attributes and part[-1] not in reach.names and not reach.names.isdisjoint(attributes)
    return (is_unnamed and not reach.names & ANY_ATTRIBUTE) or is_filled_later(part)


def _list_sent_parts(key: Key) -> list[Key]:
    """Return the parts that a worker takes from the program, although it keeps its own version of this global."""
    parts = sorted(part for part in find_steady_parts(key) if part[:2] == key and is_replaceable(part))
    return [] if parts and find_rank_keys([key]) else parts


def _find_last_name(key: Key) -> str:
    """Return the last step of a key that is not an item."""
    return [step for step in key if not step.startswith("[")][-1]


def _read_values(keys: list[Key], reach: Reach) -> dict[Key, Contents]:
    homes = homes_in(reach.modules) if any(key not in reach.values for key in keys) else {}
    return {key: reach.values.get(key) or Contents(key, value_at(key), homes) for key in keys}


def _list_unwritten_keys(reach: Reach) -> list[Key]:
    """Return the keys of the user's values that the reached code only reads."""
    return [key for key in reach.values if is_own_module(key[0]) and key[-1] not in reach.written]


def _stays_in_worker(key: Key, assigned: set[Key]) -> bool:
    """Return whether a module derives a value from its process, and the script assigns neither it nor a part of it."""
    return key[1] in assignments_in(key[0]).of_process and not _has_part_in(key, assigned)


def _has_part_in(key: Key, keys: Iterable[Key]) -> bool:
    """Return whether one of `keys` is this key, or leads to a part of its value."""
    return any(other_key[: len(key)] == key for other_key in keys)


def _is_demanded(change: Change, libraries: set[str], configured: set[str]) -> bool:
    """Return whether a shared pool that lacks a change must refuse the calls, instead of warning.

    The calls use `libraries`, and the script has visibly changed the `configured` packages.
    """
    if change.kind == VALUE:
        return change.package in libraries or is_own_module(change.key[0])
    setting = SETTINGS[change.name]
    # Without a known default, a difference may come from another version of the library.
    is_set_by_program = setting.default is not None or change.package in configured
    return setting.affects_numbers and is_set_by_program


def _list_imports(reach: Reach) -> set[str]:
    """Return the top-level names that the reached modules of the user import."""
    sources = sources_of({name: sys.modules[name] for name in reach.modules if is_own_module(name)})
    return {name for source in sources.values() for name in imports_in(source.text)}


def _list_libraries(reach: Reach) -> set[str]:
    """Return the libraries that the reached code uses, with those that these libraries are known to use for it."""
    libraries = reach.libraries | _list_imports(reach)
    has_plots = "seaborn" in reach.libraries or not reach.names.isdisjoint({"plot", "hist", "savefig"})
    if has_plots:
        libraries.add("matplotlib")
    return libraries


def _find_plugins() -> list[str]:
    """Return the modules that the script imports for what they register or patch.

    These are the modules whose names it never uses, and the user's modules whose source matches _PLUGIN.
    """
    imported, unused = list_imported_modules()
    sources = sources_of({name: sys.modules[name] for name in imported if is_importable(name)})
    plugins = []
    for name in imported:
        may_import = name not in drivers and name.partition(".")[0] not in _NOT_IMPORTED | sys.stdlib_module_names
        if may_import and (name in unused or (name in sources and _PLUGIN.search(sources[name].text))):
            plugins.append(name)
    return plugins


def _find_unseen_modules(reach: Reach) -> list[str]:
    """Return the user's modules that can affect a call although no code names them."""
    names = {cls.__module__ for cls in reach.subclasses}
    _, unused = list_imported_modules()
    names.update(unused.intersection(_find_plugins()))
    return [*sources_of({name: sys.modules[name] for name in sorted(names) if is_importable(name)})]


def _digest_of_syntax(text: bytes) -> bytes:
    with suppress(SyntaxError, ValueError):
        text = ast.dump(ast.parse(text)).encode(errors="backslashreplace")
    return sha256(text).digest()


def _has_seed_call(module: str, package: str) -> bool:
    """Return whether one of the user's modules has a function that seeds the global generator of a package."""
    if not is_own_module(module):
        return False
    source = sources_of({module: sys.modules[module]}).get(module)
    call = rb"n(p|umpy)\.random\.seed\(\w" if package == "numpy" else rb"torch\.manual_seed\("
    return source is not None and re.search(call, source.text) is not None


def _digest_own_generators(reach: Reach) -> list[tuple[Key, bytes]]:
    """Return each reached key that has random generators, with a digest of their states, if the user may seed them."""
    digests = ((key, digest_of_generators(contents.process_objects.values())) for key, contents in reach.values.items())
    return [(key, digest) for key, digest in digests if digest and may_seed_own_generators()]


def _dump_global_seeds(seeded: set[str]) -> list[list[Any]]:
    """Return the module, the restoring function and the state of each global generator that the script has seeded.

    `seeded` has the packages and the user's modules to which the script has passed a seed.
    """
    states = []
    for package, module, read, restore in _GLOBAL_STATES:
        if module not in sys.modules:
            continue
        if package in seeded or any(_has_seed_call(seeded_module, package) for seeded_module in seeded):
            state = getattr(sys.modules[module], read)()
            states.append([module, restore, pickle.dumps(state)])
    return states
