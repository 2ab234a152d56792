"""Compares the description of a program's state with a worker's own values, and takes those that differ.

The *state* consists of the values in the user's modules, and of the *changes* that the script has made to libraries:
settings, assignments and calls of setters. `sending.py` writes its *description*. To *take* a value is to replace or
update the worker's version with the program's. `Contents(...).result` is the digest of a value.

A *key* is a tuple of a module's name and the attributes that lead to a value. If several keys lead to one object, the
first is its *home*. An *orphan* is an object of the program that its module does not hold in the worker. A *gap* stands
for a part that cannot be pickled, such as a lock. `setup` is the shell commands that prepare the nodes of a cluster,
and the variable OF_SETUP has the digests of the environment variables that they have set.
"""

import ast
import os
import pickle
import re
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from importlib import import_module
from typing import Any, Final, NamedTuple

import msgpack

from ...sources.modules import sources_of
from ..code.keys import MISSING, Key, value_at
from ..code.variables import OF_SETUP, SETUP_WARNINGS, digest_of_variable
from ..objects import unpickling
from ..objects.contents import ABSENT, Contents, holds_data, homes_in, is_own_module
from ..objects.unpickling import Fetch, Namespace
from . import loggers
from .imports import when_imported
from .lost_values import LostValue
from .merging import Filler, Gap, update_in_place
from .seeds import digest_of_generators
from .settings import SETTINGS, current_settings

SEEDED: Final = "seeded"  # The first worker of a private pool creates a file with this name.
_VARIABLE_NAME: Final = re.compile(r"""["'$]\{?([A-Za-z]\w*)""")  # a name in quotation marks or after a dollar sign
_KEEPS_WARNING: Final = (
    "an MPI rank keeps its own {}, as under mpiexec. If the script has changed that value, pass it as an argument."
)
_REPLACES_WARNING: Final = (
    "an MPI rank replaces its own {} with the script's value. If each rank needs a value of its own, compute it "
    "inside the call."
)


class _Value(NamedTuple):
    key: Key
    digest: bytes
    location: Any  # the hash of a list of pickles and an index in it, or the reason why there is no pickle
    references: tuple[Key, ...] = ()  # the keys of the other values that this value refers to
    is_replaced: bool = False  # whether the script assigns to this key
    is_seeded: bool = False  # whether it has a random generator of a package that the script seeds
    is_cache: bool = False  # whether the code of the calls writes to it too


class _Change(NamedTuple):
    kind: str  # "setting", "call" or "value"
    name: str  # a description for users
    key: Key
    digest: bytes
    location: Any  # as in `_Value`


class _Unfilled(Exception):
    """A value has a part that cannot travel, and for which the worker has no counterpart."""


def is_on_ranks() -> bool:
    """Return whether this process is one of several MPI ranks."""
    mpi = sys.modules.get("mpi4py.MPI")
    return mpi is not None and mpi.Is_initialized() and not mpi.Is_finalized() and mpi.COMM_WORLD.Get_size() > 1


def _list_setup_warnings(keys: Iterable[Key]) -> Iterator[str]:
    """Yield the warnings of a cluster's `setup`, and a warning for each value that may lack its effect.

    This node is about to replace the values with these keys with the script's values.
    """
    yield from os.environ.get(SETUP_WARNINGS, "").splitlines()

    setup_variables = {name for name, value in os.environ.items() if _is_of_setup(name, value)}
    for key in keys:
        module = key[0]
        if not is_own_module(module):
            continue
        for source in sources_of({module: sys.modules[module]}).values():
            if used := setup_variables.intersection(_VARIABLE_NAME.findall(os.fsdecode(source.text))):
                yield (
                    f"calls get {'.'.join(key)} from the script, which has not run `setup`. If that value "
                    f"depends on {min(used)}, read the variable inside the call, or set it before the script starts."
                )


def _is_of_setup(name: str, value: str) -> bool:
    """Return whether `setup` has given a variable this value."""
    return digest_of_variable(name, value).hex() in os.environ[OF_SETUP]


def _find_variable_conflicts(early: Mapping[str, str], late: Mapping[str, str | None]) -> Iterator[str]:
    """Yield a warning for each variable that both `setup` and the script have set, if one of them loses.

    The script has set `early` before it created the executor, so `setup` overrides these. It has set `late` afterwards,
    so these override `setup`.
    """
    for name, value in {**early, **late}.items():
        node_value = os.environ.get(name)
        if node_value is None or node_value == value or not _is_of_setup(name, node_value):
            continue

        is_path_list = name.endswith("PATH")  # Both sides may have added directories to such a variable.
        if name in late:
            lost_directories = {*node_value.split(os.pathsep)} - {*(value or "").split(os.pathsep)}
            if is_path_list and lost_directories:
                yield f"calls lose what `setup` has added to {name}, because the script changes it: do that in `setup`"
        elif not is_path_list or early[name] not in node_value:
            yield f"`setup` replaces the script's value of {name}: set that variable at the end of `setup` instead"
        elif not node_value.startswith(early[name]):
            yield f"`setup` puts directories before the script's in {name}: add those at the end of `setup` instead"


def read_description(data: Any) -> dict[str, Any]:
    description: dict[str, Any] = msgpack.unpackb(data, use_list=False, unicode_errors="surrogateescape")
    return description


def _split_values(description: Mapping[str, Any]) -> tuple[dict[Key, _Value], list[tuple[_Value, bool]]]:
    """Return the described values this process takes, and the values of which an MPI rank keeps its own version.

    Each value that a rank keeps comes with whether that is certainly right.
    """
    values = {fields[0]: _Value(*fields) for fields in description["values"]}  # The first field is the key.
    rank_values = []
    if is_on_ranks():
        for key, is_certain in description.get("of_ranks", ()):
            if key in values:
                rank_values.append((values.pop(key), is_certain))
    return values, rank_values


class Receiver:
    """Keeps this process in step with the descriptions of one program's state.

    A value is taken only when its digest in the description changes. So what the initializer and the calls have done
    to it lasts until the program changes it. `failures` has the values that could not be taken, with the reasons.
    """

    def __init__(self, namespace: Namespace, fetch: Fetch, directory: str) -> None:
        self.failures: dict[str, str] = {}
        self.warnings: list[str] = []  # The caller passes these on to the program, which shows each of them once.
        self._namespace = namespace
        self._fetch = fetch
        self._directory = directory
        # What this process has last received for each key, change or other part of a description.
        self._versions: dict[object, Any] = {}
        # This returns the list of pickles that is stored under a hash.
        self._pickles = lru_cache(maxsize=16)(lambda digest: msgpack.unpackb(fetch(digest)))
        self._homes: dict[int, Key] = {}  # the home of each object, by its id
        self._pending: dict[Key, _Value] = {}  # the values that have yet to be taken
        self._replaced: dict[Key, Any] = {}  # the earlier objects of the keys that have a new one
        self._is_first: bool | None = None  # the result of `_may_seed`, once it is known
        self._values: dict[Key, _Value] = {}  # the latest description of each value
        self._subclasses: Any = None  # `__subclasses__()` finds a class only while something refers to it.
        self._original_variables: dict[str, str | None] = {}  # this process's values, before the program's arrived
        self._initialized: set[object] = set()  # the keys and settings that the initializer has changed, which stay

    def take(self, description: Mapping[str, Any], on_imported: Callable[[], object]) -> None:
        """Bring this process into the state that the program has described.

        `on_imported` is called when the modules have been imported, and still have their own values.
        """
        # Take `sys.argv` and the environment first. An MPI rank keeps the variables that it derives from its rank:
        # their value is set to None in a copy of the description.
        rank_surroundings = description.get("around_ranks") if is_on_ranks() else None
        if rank_surroundings:
            variables = {**description.get("variables", {}), **dict.fromkeys(rank_surroundings["variables"])}
            description = {**description, "variables": variables}
        self._take_surroundings(description)

        values, rank_values = _split_values(description)
        new_values = {key: value for key, value in values.items() if self._versions.get(key) != value.digest}
        changes = [_Change(*fields) for fields in description["changes"]]

        # Import the modules, which may need Django. On an MPI rank, also protect or report what they have configured.
        self._take_changes([change for change in changes if _is_call_of_django(change)])
        self._import_modules(description, new_values)
        on_imported()
        if rank_surroundings:
            self._warn_of_settings(changes, rank_surroundings["configured"])
            if rank_surroundings["has_logging"]:
                loggers.keep_rank_loggers(warns=rank_surroundings["script_has_logging"])

        # The settings come before the values, because a constant such as `mpmath.pi` follows them.
        self._take_changes([change for change in changes if change.kind == "setting"])
        self._select_pending_values(description, new_values, rank_values)
        self._take_pending_values(values)
        for value in new_values.values():
            self._mark_if_lost(value, description.get("replaced", ()))
        self._values |= values

        # Load the subclasses, repeat the remaining changes to libraries, and restore the random generators.
        if self._record_version("subclasses", description["subclasses"]):
            self._try_action("the subclasses", partial(self._load_subclasses, description["subclasses"]))
        self._take_changes(changes)

        self._take_seeds(description.get("seeds", ()))
        if description.get("reuses") or is_on_ranks():
            generators = description.get("generators", ())
            self._warn_of_generators((key, digest) for key, digest in generators if key in values)

    def _mark_if_lost(self, value: _Value, replaced_keys: Collection[Key]) -> None:
        """Make each use of a value fail if the script has certainly replaced it, and this process could not take it.

        `replaced_keys` are the keys with parts that cannot travel, and whose assignments the script has run.
        """
        key = value.key
        name = ".".join(key)
        is_set_by_worker = value.is_cache or key in self._initialized
        owner = value_at(key[:-1])
        if name not in self.failures or not value.is_replaced or is_set_by_worker or owner is MISSING:
            return
        if key in replaced_keys or Contents(key, value_at(key), self._homes).result != value.digest:
            _assign(owner, key[-1], LostValue(name, self.failures[name]))

    def _load_subclasses(self, location: Any) -> None:
        self._subclasses = self._load(location)

    def _select_pending_values(
        self, description: Mapping[str, Any], new_values: Mapping[Key, _Value], rank_values: list[tuple[_Value, bool]]
    ) -> None:
        """Set `_pending` to the new values that differ from this process's own, unless the initializer has set them.

        Also record that these versions have arrived, and warn if an MPI rank or `setup` may need another value.
        """
        self._homes = homes_in(description["modules"])
        self._versions |= {key: value.digest for key, value in new_values.items()}
        self._pending = {
            key: value for key, value in new_values.items() if key not in self._initialized and self._differs(value)
        }

        if is_on_ranks():
            self._warn_on_rank(rank_values, description.get("of_script", ()))
        if OF_SETUP in os.environ:
            # Only the values that arrive for the first time, and that the script does not assign, get this warning.
            self.warnings += _list_setup_warnings(
                [key for key in self._pending if key not in self._values and not new_values[key].is_replaced]
            )

    def _import_modules(self, description: Mapping[str, Any], new_values: Mapping[Key, _Value]) -> None:
        """Import the program's modules and plugins that this process lacks."""
        for name in (*description["modules"], *description["plugins"]):
            if name not in sys.modules:
                early_values = [value for value in new_values.values() if value.is_replaced and value.key[0] == name]
                self._import(name, early_values)

    def _take_pending_values(self, values: Mapping[Key, _Value]) -> None:
        """Take the pending values, and then take again each value in `values` that refers to a replaced object."""
        # Taking a value again can replace further objects, so there are several rounds.
        for _ in range(3):
            self._replaced = {}
            while self._pending:
                self._take_value(next(iter(self._pending)))

            # Make the script's globals refer to the new objects instead of the replaced ones.
            aliases = unpickling.replacements_for((old, value_at(key)) for key, old in self._replaced.items())
            unpickling.replace_inside([vars(self._namespace.module)] if aliases else [], aliases)
            self._pending = {key: value for key, value in values.items() if self._replaced.keys() & value.references}

    def _take_seeds(self, seeds: Iterable[tuple[str, str, bytes]]) -> None:
        """Restore each global random generator once, if this worker continues the program's random numbers."""
        for module, restore, state in seeds:
            if self._record_version((module, restore), True) and self._may_seed():
                getattr(import_module(module), restore)(pickle.loads(state))

    def _warn_of_generators(self, digests: Iterable[tuple[Key, bytes]]) -> None:
        """Warn of the values whose random generators have another state than in the program, given its `digests`."""
        for key, digest in digests:
            if not self._record_version(("generators", key), digest):
                continue
            if digest != digest_of_generators(Contents(key, value_at(key), self._homes).process_objects.values()):
                self.warnings.append(
                    f"calls do not get the script's state of the random generator in {'.'.join(key)}: if they rely on "
                    "its seed, pass the seed as an argument, and set it inside the function"
                )

    def _warn_of_settings(self, changes: Iterable[_Change], configured: Collection[str]) -> None:
        """Name the settings of libraries that this MPI rank replaces although the script has not visibly set them."""
        local_settings = dict(current_settings())
        for kind, name, key, digest, _ in changes:
            # A setting is hidden if it belongs to a third-party package that the script does not visibly configure.
            is_hidden = kind == "setting" and key[0].partition(".")[0] not in (*configured, *sys.stdlib_module_names)
            is_first_version = name in local_settings and name not in self._versions
            if is_hidden and is_first_version and Contents(key, local_settings[name], {}).result != digest:
                self.warnings.append(_REPLACES_WARNING.format(name.removeprefix("the ")))

    def _warn_on_rank(self, rank_values: list[tuple[_Value, bool]], script_keys: Collection[Key]) -> None:
        """Warn of the values about which this MPI rank and the program disagree, unless the reason is known.

        `rank_values` has the values that the rank keeps, each with whether that is certainly right. `script_keys` are
        the keys that the script visibly changes.
        """
        retained_keys = []
        for value, is_certain in rank_values:
            is_doubtful = not is_certain or value.key in self._versions  # A second version is a change by the program.
            is_new = self._record_version(value.key, value.digest)
            if is_new and is_doubtful and self._differs(value):
                retained_keys.append(value.key)

        # These are the user's values that the rank replaces for the first time, without a visible change by the script.
        replaced_keys = [
            pending_key
            for pending_key in self._pending
            if pending_key not in self._values and pending_key not in script_keys and is_own_module(pending_key[0])
        ]
        for keys, text in (retained_keys, _KEEPS_WARNING), (replaced_keys, _REPLACES_WARNING):
            if keys:
                self.warnings.append(text.format(", ".join(".".join(key) for key in keys)))

    @contextmanager
    def initializing(self) -> Iterator[None]:
        """Record the values that the initializer changes in this block. They override the program's values for good."""
        old_digests = self._compute_digests()
        old_globals = vars(self._namespace.module).copy()
        yield
        self._initialized = {
            key for key, digest in self._compute_digests().items() if digest != old_digests.get(key, digest)
        }
        new_globals = vars(self._namespace.module).items()
        self._namespace.initialized = {
            name for name, value in new_globals if old_globals.get(name, MISSING) is not value
        }

    def _compute_digests(self) -> dict[object, bytes]:
        """Return this process's digest of each described value by its key, and of each setting by its name."""
        values = {key: value_at(key) for key in self._values}
        settings = dict(current_settings())
        digests: dict[object, bytes] = {}
        for key, value in values.items():
            digests[key] = Contents(key, value, self._homes, is_rough=True).result
        for name, value in settings.items():
            digests[name] = Contents((), value, self._homes, is_rough=True).result
        return digests

    def _take_changes(self, changes: Iterable[_Change]) -> None:
        """Repeat the script's new changes to libraries, each as soon as its module is imported.

        Changes to what the initializer has set are skipped. Errors are recorded in `failures`.
        """
        for change in changes:
            is_new = self._record_version(change.name, change.digest)
            if not is_new or change.name in self._initialized:
                continue

            module = change.key[0]
            # Django must be set up before models are imported, and other code uses Python's modules unseen.
            if change.kind != "setting" and module.partition(".")[0] in ("django", *sys.stdlib_module_names):
                self._import(module, [])
            when_imported(module, partial(self._try_action, change.name, partial(self._repeat_change, *change)))

    def _record_version(self, name: object, version: object) -> bool:
        """Record the version of a part of the description, and return whether it differs from the previous version."""
        is_new = self._versions.get(name) != version
        self._versions[name] = version
        return is_new

    def _take_surroundings(self, description: Mapping[str, Any]) -> None:
        """Take the program's `sys.argv`, its environment variables and its authentication key for `multiprocessing`."""
        if self._record_version("argv", description["argv"]):
            sys.argv[:] = description["argv"]

        variables = description.get("variables", {})
        if OF_SETUP in os.environ:
            self.warnings += _find_variable_conflicts(description.get("early_variables", {}), variables)
        self._take_variables(variables)

        if "authkey" in description and self._record_version("authkey", description["authkey"]):
            when_imported("multiprocessing", partial(_set_authkey, description["authkey"]))

    def _take_variables(self, variables: Mapping[str, str | None]) -> None:
        """Set the program's variables, and restore those that it no longer lists. None removes a variable."""
        for name in variables.keys() - self._original_variables.keys():
            self._original_variables[name] = os.environ.get(name)

        for name, value in {**self._original_variables, **variables}.items():
            if self._record_version(("variable", name), [value]):  # The list tells None from "never received".
                os.environ.pop(name, None)
                if value is not None:
                    os.environ[name] = value
                time.tzset()  # The variable may be TZ.

    def _import(self, name: str, early_values: list[_Value]) -> None:
        """Import a module, and set the values that later modules may need on import."""
        with suppress(Exception, SystemExit):  # A call that needs the module imports it again, and gets the error.
            import_module(name)
            for value in early_values:
                is_global = len(value.key) == 2
                if is_global and not value.references and value.digest != ABSENT:
                    setattr(sys.modules[name], value.key[1], self._load(value.location))

    def _may_seed(self) -> bool:
        """Return whether this is the one worker that continues the program's random numbers. Others would repeat it."""
        if self._is_first is None:
            self._is_first = False
            with suppress(FileExistsError):
                if self._directory:
                    os.close(os.open(os.path.join(self._directory, SEEDED), os.O_CREAT | os.O_EXCL))
                    self._is_first = True
        return self._is_first

    def _differs(self, value: _Value) -> bool:
        """Return whether this process's version of a value differs from the program's, or may do so unseen."""
        contents = Contents(value.key, value_at(value.key), self._homes)
        # A digest shows only the types of objects such as generators, which the script may have replaced or seeded.
        may_differ = bool(contents.process_objects) and (value.is_replaced or (value.is_seeded and self._may_seed()))
        return contents.result != value.digest or (may_differ and not value.is_cache)

    def _take_value(self, key: Key) -> None:
        """Take a value if it is still pending, after the values that it refers to."""
        if (value := self._pending.pop(key, None)) is not None:
            for reference in value.references:
                self._take_value(reference)
            self._try_action(".".join(key), partial(self._set_value, value), is_quiet=value.is_cache)

    def _try_action(self, name: str, action: Callable[[], object], is_quiet: bool = False) -> None:
        """Run an action, and record its exception in `failures`. With `is_quiet`, an unfilled gap is no failure."""
        self.failures.pop(name, None)
        try:
            action()
        except _Unfilled as error:
            if not is_quiet:  # Code that fills a cache can fill it again.
                self.failures[name] = str(error)
        except Exception as error:  # Unpickling and setters can raise anything.
            self.failures[name] = f"{type(error).__name__} in the worker"

    def _load(self, location: Any, persistent_objects: Any = None) -> Any:
        """Unpickle the value at a location. Raise _Unfilled if the location is the program's reason for lacking one."""
        if isinstance(location, str):
            raise _Unfilled(f"{location} from pickle")
        packed = self._pickles(location[0])[location[1]]  # The location is the hash of a list, and an index in it.
        return unpickling.load(packed, self._namespace, self._fetch, persistent_objects)

    def _load_copy(self, value: _Value, local: Any) -> Any:
        """Return the program's version of a value, with the worker's objects where parts of it could not travel.

        `local` is the worker's version. Raise _Unfilled if it has no counterpart for one of these gaps.
        """
        resolver = _IdResolver(self._namespace)
        copy = self._load(value.location, resolver)
        if resolver.gaps:
            takes_seed = value.is_seeded and self._may_seed()
            copy = Filler(resolver.shared_ids, value.is_replaced, takes_seed).fill(local, copy)
        if unfilled := [gap.kind for gap in resolver.gaps.values() if gap.filling is MISSING]:
            raise _Unfilled(f"its {unfilled[0]} cannot be pickled")
        return copy

    def _set_value(self, value: _Value, is_assigned: bool = False) -> None:
        """Give this process the program's version of a value, or delete the value if the program has none.

        A library's value is assigned only if `is_assigned` says that the script has assigned it too.
        """
        key = value.key
        owner = value_at(key[:-1], fills_caches=True)  # the object that has the value as an attribute
        local = value_at(key, fills_caches=True)  # this process's version of the value

        if key[0] not in sys.modules:  # The module could not be imported.
            with suppress(Exception):  # The call gets the error of the import if it needs this value.
                self._namespace.orphans[key] = self._load_copy(value, local)
        elif value.digest == ABSENT:  # The program has no such value.
            if local is not MISSING:
                delattr(owner, key[-1])
        else:
            self._apply_copy(value, owner, local, is_assigned)

    def _apply_copy(self, value: _Value, owner: Any, local: Any, is_assigned: bool) -> None:
        """Load the program's copy of a value, and update `local` from it, or else put the copy in its place in `owner`.

        `is_assigned` is as for `_set_value`.
        """
        key = value.key
        copy = self._load_copy(value, local)
        is_library = not is_own_module(key[0])
        # `is_cache` means that the calls write to the value too, so try to keep what they have written.
        if value.is_cache and key in self._values and self._merge_cache(value, local, copy):
            return

        # Update the existing object in place if it has its home at this key, unless the script has assigned a new
        # object or the copy is a NumPy view of another value.
        is_home = self._homes.get(id(local), key) == key and not any(
            copy is value_at(reference) for reference in value.references
        )
        is_view = bool(value.references) and type(copy).__name__ == "ndarray"
        may_update = is_home and not is_view and not value.is_replaced
        if copy is local or (may_update and update_in_place(local, copy, is_library, holds_data(type(local)))):
            return

        if is_library and not is_assigned:
            self._keep_as_orphan(key, local, copy)
            return
        _assign(owner, key[-1], copy)
        if is_home:
            self._replaced[key] = local  # `_take_pending_values` redirects the references to this old object.

    def _keep_as_orphan(self, key: Key, local: Any, copy: Any) -> None:
        """Make only the script's globals refer to the copy of a library's object, and leave `local` in the library.

        The library's own code would still use `local` in some places, even if it were replaced.
        """
        previous = self._namespace.orphans.get(key, local)
        self._namespace.orphans[key] = copy
        unpickling.replace_inside([vars(self._namespace.module)], unpickling.replacements_for([(previous, copy)]))

    def _merge_cache(self, value: _Value, local: Any, copy: Any) -> bool:
        """Merge the program's `copy` into `local`, which the calls change too, and return whether that is enough.

        A dictionary takes only the items that the program has changed. A list or a set stays as the calls have left it.
        The result is False for any other value, or if the script assigns a new object. The caller must then take the
        whole value.
        """
        if value.is_replaced:
            return False
        if not (isinstance(local, dict) and isinstance(copy, dict)):
            return isinstance(local, list | set)

        previous = self._values[value.key]
        previous_copy = {} if previous.digest == ABSENT else self._load_copy(previous, local)
        if not isinstance(previous_copy, dict):
            return False

        # Apply only the differences between the program's previous dictionary and its new one.
        for name in {**previous_copy, **copy}:
            old_digest = Contents((), previous_copy.get(name, MISSING), {}).result
            new_digest = Contents((), copy.get(name, MISSING), {}).result
            if old_digest == new_digest:
                continue
            if name in copy:
                local.update({name: copy[name]})
            else:
                local.pop(name, None)
        return True

    def _repeat_change(self, kind: str, name: str, key: Key, digest: bytes, location: Any) -> None:
        """Repeat one change that the script has made to a library: a setting, a call of a setter, or an assignment."""
        if kind == "setting":
            SETTINGS[name].restore(sys.modules[key[0]], self._load(location))
        elif kind == "call":
            # If the script has used the call as a decorator, `decorated` has the functions to which it was applied.
            args, kwargs, decorated = self._load_copy(_Value(key, digest, location), MISSING)
            result = getattr(value_at(key[:-1], fills_caches=True), key[-1])(*args, **kwargs)
            self._versions[key, digest] = args, kwargs, decorated  # A library may hold only weak references to them.
            for function in decorated:
                result(function)
        elif Contents(key, value_at(key, fills_caches=True), {}).result != digest:  # The script assigns another value.
            self._set_value(_Value(key, digest, location), is_assigned=True)


def _assign(owner: Any, step: str, value: Any) -> None:
    """Set the attribute or the item that the last step of a key names."""
    if step.startswith("["):
        owner[ast.literal_eval(step)[0]] = value
    else:
        setattr(owner, step, value)


def _is_call_of_django(change: _Change) -> bool:
    return change.kind == "call" and change.key[0].startswith("django")


def _set_authkey(authkey: bytes) -> None:
    sys.modules["multiprocessing"].current_process().authkey = authkey


class _IdResolver:
    """Maps the persistent ids that `packing.pickled` has written to the worker's objects, or to gaps."""

    def __init__(self, namespace: Namespace) -> None:
        self.shared_ids: set[int] = set()
        self.gaps: dict[int, Gap] = {}
        self._namespace = namespace

    def __getitem__(self, pid: Any) -> Any:
        """Return the object for a persistent id. Raise _Unfilled if the worker lacks it."""
        # A list describes a gap: the object's id in the program, its type name and a substitute. Any other id is a key.
        if type(pid) is list:
            object_id, *gap_fields = pid
            return self.gaps.setdefault(object_id, Gap(*gap_fields))

        # The first item of a key is the name of its module.
        if pid not in self._namespace.orphans:
            import_module(pid[0])
        if (value := self._namespace.orphans.get(pid, value_at(pid))) is MISSING:
            raise _Unfilled(f"the worker lacks {'.'.join(pid)}")
        self.shared_ids.add(id(value))
        return value
