"""Builds the record of each call that may be reused, and keeps the inputs that later calls inherit.

A call can use a file without opening it, if an earlier call has left the contents in a cache. So a call's inputs are
inherited by all later calls of the process if the call has changed the user's objects.

A *footprint* collects what one call uses, and its *record* is the packed list of these inputs. Each input has a key,
which is its kind and its name, and a state, which is a file stamp and a digest. The name of a listing is a directory, a
null character and a glob pattern. *Unwatched* code, such as a C library, can read files without any hook seeing it.
"""

import os
import socket
import sys
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple

from ...protocol.reuse import unpack_record_options
from ...sources.ambient import LOCALE_VARIABLES, has_locale, read_ambient
from ...sources.modules import own_path
from ...sources.pool_environment import read_pool_digests
from ..code.surroundings import matching_files
from ..code.variables import MISSING, SETUP, SETUP_FILES
from .footprint import Footprint, Inputs
from .libraries import SERVER_CLIENTS, find_compiled_files, find_unwatched_libraries, libraries_of
from .objects import NUMBERS, Findings, hash_user_state
from .observer import Observer, resolve_path
from .origins import is_data
from .record import (
    APPENDED,
    IN_LIBRARY_PATH,
    LIBRARY,
    LISTED,
    MEASURED,
    OUTPUTS,
    READ,
    UNKNOWN,
    VARIABLE,
    VERSION,
    WRITTEN,
    Record,
    State,
    find_library_file,
    is_unchanged,
    state_of,
    state_of_mapped,
    status_of,
)
from .shared_pools import is_from_environment
from .unchecked import CHILDREN, DATE, EARLIER_RELEASE, IN_COMPILED, IN_LIBRARY, IN_SUBPROCESS, SERVER

BETWEEN_MAX: Final = 1_000  # the most inputs that are recorded between two recorded calls
CACHED_MAX: Final = 1_000
FILLS_MAX: Final = 200  # A worker is renewed after this many calls have added inherited inputs, to keep records small.
# The constants of a function are looked up again after this many times as long as that took.
LOOKUP_PAUSE_FACTOR: Final = 100
PATH_MAX: Final = 1024


class Recording:
    """The recording of one call. `key` is the header that identifies the function and its options.

    Until `begin` is called, the call is being loaded, and all inputs belong to the executor's initializer.
    """

    footprint: Footprint | None = None  # It is created when the call first uses something.
    earlier_inputs: Inputs | None = None  # the inputs of earlier attempts, whose checkpoint the call may continue from
    marks: tuple[str, ...] = ()  # the names of further missing variables for the record
    is_incomplete = False
    started_s = 0.0
    modules: frozenset[str] = frozenset()
    strings: Iterable[str] = ()  # the strings in the function's constants and globals
    unwatched_code: frozenset[str] = frozenset()  # the names of the code that may read files unseen
    mapped: frozenset[str] = frozenset()  # the files to which the call can write through a global
    has_connection = False  # whether a connection of the user's code was open at the start
    output_sizes: Mapping[str, int] = {}  # the sizes of the outputs that were open at the start

    def __init__(self, key: str) -> None:
        self.key = key
        self.options = unpack_record_options(key)


class _FunctionFindings(NamedTuple):
    """The modules, the strings and the memory-mapped files that the functions of a call refer to."""

    modules: frozenset[str]
    strings: set[str]
    mapped: frozenset[str]


_current: ContextVar[Recording | None] = ContextVar("penstock-recording", default=None)


class Recorder:
    """Records the calls of this process. Thread-safe.

    `project` is the directory of the submitting program, if calls run there. With `is_portable`, they would also follow
    the program to another directory. Paths that start with `private` belong to the pool.
    """

    def __init__(self, private: str) -> None:
        self.project = ""
        self.is_portable = False
        self._private_prefix = private
        self._pool = read_pool_digests()
        self._recordings: list[Recording] = []  # the calls that are running
        self._between: Footprint | None = None  # what start hooks and calls without reuse have used
        self._inherited: Inputs = {}
        self._argument_inputs: Inputs = {}  # the files that arguments have named, and that may have stayed in memory
        self._absolute: set[str] = set()  # the inherited paths that were not given relative to the project
        self._fills = 0  # how often the inherited inputs have changed
        self._is_spoiled = False  # true once a file in `_argument_inputs` was seen in two different states
        self._compiled: Inputs = {}  # the user's loaded code that no fingerprint covers, such as shared libraries
        self._scanned_counts = 0, 0  # the numbers of modules and of loaded libraries at the last `_scan_compiled`
        self._functions: dict[str, _FunctionFindings] = {}  # by the key of a recording
        self._cached_records: dict[object, bytes] = {}  # the records of calls that use nothing new
        self._constants: dict[str, tuple[float, list[str]]] = {}  # until when these strings name files, by key
        self._mapped: dict[str, object] = {}  # the first state of each file that a global maps for writing
        self._lock = threading.RLock()
        self._observer = Observer(self._select_footprints)

    def open(self, key: str) -> Recording:
        """Start recording in this thread or coroutine."""
        recording = Recording(key)
        _current.set(recording)
        self._recordings.append(recording)
        if len(self._recordings) > 1:
            self._observer.user_calls.may_pause = False
        return recording

    def close(self, recording: Recording) -> None:
        """Stop recording. A call that has failed may have filled a cache too."""
        if recording.footprint is not None:
            self._inherit(recording.footprint)
        self._recordings.remove(recording)

    def begin(self, recording: Recording, functions: Sequence[Any], arguments: Sequence[Any]) -> None:
        """Record what a call uses before it starts: the inputs of the initializer, its functions and its arguments.

        The functions and arguments are searched for modules, and for strings that name files.
        """
        # What was used while the call was loaded belongs to the initializer, so all later calls inherit it.
        if recording.footprint is not None:
            recording.footprint.inheritable.update(recording.footprint.inputs)
            self._inherit(recording.footprint)
            recording.footprint = None

        # Later calls also inherit what was used since the last recorded call, such as by start hooks.
        if (between := self._between) is not None:
            self._between = None
            self._inherit(between)

        cached = self._functions.get(recording.key) or self._search_functions(recording.key, functions)
        modules, recording.strings, recording.mapped = cached

        # Unless all arguments are numbers, add their modules, and the files that their strings name.
        if not NUMBERS.issuperset(map(type, arguments)):
            argument_findings = Findings(arguments, follows_code=False)
            code_findings = Findings(argument_findings.code, follows_code=True)
            modules = modules.union(argument_findings.modules, code_findings.modules)
            self._add_named_files(recording, argument_findings.strings, are_arguments=True)

        recording.started_s = time.perf_counter()
        recording.modules = modules
        self._observer.user_calls.resume()
        recording.has_connection = self._observer.connections.is_any_open()
        recording.output_sizes = self._observer.open_outputs.measure()

        # Note the first state of each memory-mapped file, so that a write through the map can be noticed.
        if recording.mapped:
            for path in recording.mapped - self._mapped.keys():
                self._mapped[path] = state_of_mapped(path)
        # Compiled code can open files unseen, so record the files that the function's constants name.
        if self._compiled or find_unwatched_libraries(modules, len(sys.modules)):
            self._add_constant_files(recording)

    def add_declared(self, recording: Recording, patterns: Sequence[str]) -> None:
        """Record the files that a task declares, and the listings that would show a new one. Raises InvalidArgument."""
        footprint = self._ensure_footprint(recording)
        directory = os.getcwd()
        for path in matching_files(patterns, directory):
            footprint.add_declared(READ, path)

        for pattern in map(os.path.expanduser, patterns):
            footprint.add_declared(LISTED, f"{directory}\0{pattern}")
            footprint.add_declared(LISTED, f"{directory}\0{os.path.join(pattern, '**')}")

    def _search_functions(self, key: str, functions: Sequence[Any]) -> _FunctionFindings:
        """Search the functions of a call, and cache the result for the other calls with the same key."""
        if len(self._functions) >= CACHED_MAX:
            self._functions = {}
            self._constants = {}

        findings = Findings(functions, follows_code=True)
        result = _FunctionFindings(frozenset(findings.modules), findings.strings, frozenset(findings.mapped))
        self._functions[key] = result
        return result

    def record(self, recording: Recording, is_final: bool = True) -> bytes:
        """Return the packed record of what a call has used so far.

        `is_final` is false if the call is not over, so that its outputs may still change.
        """
        # Calls that run at the same time may have left their inputs in memory for this call.
        if len(self._recordings) > 1:
            for other_recording in [*self._recordings]:
                if other_recording is not recording and other_recording.footprint is not None:
                    self._inherit(other_recording.footprint)

        # Look for compiled code again if more modules or libraries have been loaded.
        counts = len(sys.modules), len(self._observer.compiled)
        if counts != self._scanned_counts:
            self._scanned_counts = counts
            self._scan_compiled()

        self._add_unseen_inputs(recording)
        self._add_open_outputs(recording, is_final)
        marks = self._list_marks(recording) + recording.marks
        if self._observer.has_set_locale or has_locale():
            variables = self._observer.describe_variables(LOCALE_VARIABLES)
            recording.earlier_inputs = variables | (recording.earlier_inputs or {})

        # A call that has used nothing of its own has the same record as the earlier calls of its kind.
        if recording.footprint is None and recording.earlier_inputs is None and not recording.is_incomplete:
            key = (recording.key, recording.modules, marks, counts)
            if (packed := self._cached_records.get(key)) is None:
                with self._lock:
                    if len(self._cached_records) >= CACHED_MAX:
                        self._cached_records = {}
                    packed = self._pack_record(recording, {}, marks)
                    self._cached_records[key] = packed
            return packed

        footprint = self._ensure_footprint(recording)
        call_inputs = footprint.collect_inputs(footprint.may_write, is_final)
        with self._lock:
            return self._pack_record(recording, call_inputs, marks)

    def resume(self, recording: Recording, packed: bytes) -> None:
        """Add the inputs and outputs in the packed record of an earlier attempt, or of another rank of the same job."""
        record = Record.unpack(packed)
        footprint = self._ensure_footprint(recording)
        earlier_inputs = recording.earlier_inputs or {}

        for kind, name, state in record.inputs:
            if kind not in (VARIABLE, LIBRARY):
                # The name is a path. Note whether it was absolute, and resolve it in the project's directory.
                if os.path.isabs(name):
                    footprint.absolute.add(name.partition("\0")[0])
                # A listing of "." becomes a listing of the project's directory itself.
                name = os.path.join(self.project, name).replace("/.\0", "\0")
            stamp, _ = state
            if kind == APPENDED and stamp is not None:
                footprint.append(name, start=stamp[0])
            elif kind in OUTPUTS:
                footprint.write(name, replaces=kind == WRITTEN)
            elif record.pool != self._pool and is_from_environment(kind, name):
                # The new record names only this pool, so it must not vouch for another pool's value.
                is_same = self._observer.describe_variables([name]).get((kind, name)) == state
                earlier_inputs[kind, name] = state if is_same else UNKNOWN
            else:
                earlier_inputs[kind, name] = state

        if record.version < VERSION:
            earlier_inputs[VARIABLE, EARLIER_RELEASE] = None, MISSING
        recording.earlier_inputs = earlier_inputs
        recording.is_incomplete = recording.is_incomplete or record.is_incomplete

    def is_stale(self) -> bool:
        """Return whether this process should be replaced, because it may hold the old contents of a file.

        Call this before each frame of jobs.
        """
        if not (self._inherited or self._compiled or self._argument_inputs):
            return False
        # These inputs may still be in memory. Of the files that arguments have named, only the newest are checked.
        retained = [
            *self._inherited.items(),
            *self._compiled.items(),
            *islice(reversed(self._argument_inputs.items()), CACHED_MAX),
        ]
        files = ((kind, name, state) for (kind, name), state in retained if kind != VARIABLE)
        # The process is also replaced if it has seen two versions of a file, or has inherited too many inputs.
        return self._is_spoiled or self._fills > FILLS_MAX or not all(is_unchanged(*file) for file in files)

    def _select_footprints(self, is_input: bool) -> list[Footprint]:
        """Return the footprints that an observed event belongs to. `is_input` is true if the event reads something.

        That is the footprint of the current call. A thread that a call has started does not know its call, so its
        events belong to all running calls.
        """
        current = _current.get()
        recordings = [current] if current in self._recordings else [*self._recordings]
        footprints = [self._ensure_footprint(recording) for recording in recordings if recording is not None]

        # If no call is running, the event belongs to the footprint between calls, until that is full.
        if not footprints and (is_input or self._between is not None):
            between = self._between or Footprint(os.getcwd(), hashes=False)
            self._between = between
            if len(between.inputs) + len(between.written) + len(between.ignored) < BETWEEN_MAX:
                footprints = [between]

        # Hash the user's objects before the first input, so that `_inherit` can tell whether they have changed since.
        if is_input:
            for footprint in footprints:
                if footprint.user_state is None:
                    footprint.user_state = hash_user_state()
        return footprints

    def _ensure_footprint(self, recording: Recording) -> Footprint:
        if recording.footprint is None:
            recording.footprint = Footprint(self.project or os.getcwd())
            if recording.started_s:
                recording.footprint.started_ns -= int(1e9 * (time.perf_counter() - recording.started_s))
        return recording.footprint

    def _add_named_files(self, recording: Recording, strings: Iterable[str], are_arguments: bool = False) -> None:
        """Record the strings that name files. Arguments may also name outputs that do not exist yet."""
        for string in strings:
            name = os.path.expanduser(string) if string.startswith("~") else string
            is_possible = 0 < len(name) < PATH_MAX and "\0" not in name and "\n" not in name
            may_be_output = are_arguments and ("." in name or "/" in name)
            if is_possible and (may_be_output or os.path.exists(name)):
                footprint = self._ensure_footprint(recording)
                path = resolve_path(footprint, name)
                footprint.add_named(path)
                footprint.guessed.add(path)
                if are_arguments:
                    footprint.arguments.add(path)

    def _add_constant_files(self, recording: Recording) -> None:
        """Record the files that the function's constants and globals name, if its code may read them unseen."""
        if libraries := find_unwatched_libraries(recording.modules, len(sys.modules)):
            recording.unwatched_code |= {*libraries} - self._observer.idle_libraries
        if not recording.strings:
            return
        may_read_unseen = recording.unwatched_code or (self._compiled and self._has_compiled())
        if not may_read_unseen:
            return

        # Find the strings that name existing files. The result is cached for much longer than the search took.
        until_s, names = self._constants.get(recording.key, (0.0, []))
        now_s = time.perf_counter()
        if now_s > until_s:
            names = _filter_existing_paths(recording.strings)
            duration_s = time.perf_counter() - now_s
            self._constants[recording.key] = now_s + LOOKUP_PAUSE_FACTOR * duration_s, names

        recording.strings = ()  # This keeps them from being added twice.
        self._add_named_files(recording, names)
        # As before any first input, hash the user's objects, so that `_inherit` can tell whether the call changes them.
        if names and recording.footprint is not None and recording.footprint.user_state is None:
            recording.footprint.user_state = hash_user_state()

    def _has_compiled(self) -> bool:
        """Return whether this process has loaded a shared library or an extension module of the user."""
        return any(kind == READ and not name.endswith(".py") for kind, name in [*self._compiled])

    def _add_unseen_inputs(self, recording: Recording) -> None:
        """Record what a call may have used without a hook seeing it.

        That is what child processes, SQLite and compiled code may have read, and the memory-mapped files that have
        changed.
        """
        footprint = recording.footprint
        has_seen_subprocess = footprint is not None and (VARIABLE, IN_SUBPROCESS) in footprint.inputs
        if not has_seen_subprocess and self._observer.children.is_any_running():
            recording.unwatched_code |= {CHILDREN}
        if footprint is not None and footprint.has_database:
            recording.unwatched_code |= {"sqlite3"}
        # The call may have read whole directories. If these are too large to record, the record is incomplete.
        if footprint is not None and footprint.hides_reads and not footprint.add_directories():
            recording.is_incomplete = True

        self._add_constant_files(recording)
        # Unwatched or compiled code may have written the files that the call has named, or read the directories.
        footprint = recording.footprint  # Adding the files of constants may have created it.
        if footprint is not None and (recording.unwatched_code or self._has_compiled()):
            footprint.may_write = True
            footprint.add_directories(only_unused=True)

        for path in recording.mapped:  # Nobody knows which part a call has written, so each call must run again.
            if self._mapped[path] is None or self._mapped[path] != state_of_mapped(path):
                self._mapped[path] = None  # None marks a file that has changed.
                # No file matches the state UNKNOWN, so a result with this input is never reused.
                recording.earlier_inputs = {**(recording.earlier_inputs or {}), (MEASURED, path): UNKNOWN}

    def _add_open_outputs(self, recording: Recording, is_final: bool) -> None:
        """Record the open files that have grown during a call."""
        open_outputs = self._observer.open_outputs
        for path, size in open_outputs.measure().items():
            start = recording.output_sizes.get(path, open_outputs.first_sizes.get(path, 0))
            if size <= start or self._is_written_by_other_call(recording, path):
                continue

            self._ensure_footprint(recording).append(path, start)
            # If any call of a later run has to be computed, its worker would delete what the reused calls have written.
            if is_final and open_outputs.is_emptied_by_each_worker(path):
                reason = f'{os.path.basename(path)}, which stays open with the mode "w" instead of "a"'
                recording.earlier_inputs = {**(recording.earlier_inputs or {}), (READ, reason): UNKNOWN}

    def _is_written_by_other_call(self, recording: Recording, path: str) -> bool:
        footprints = [other.footprint for other in [*self._recordings] if other is not recording]
        return any(footprint is not None and path in footprint.written for footprint in footprints)

    def _list_marks(self, recording: Recording) -> tuple[str, ...]:
        """Return the marks for the unchecked things that a call may have used without an event."""
        marks = [SERVER if name in SERVER_CLIENTS else IN_LIBRARY + name for name in recording.unwatched_code]
        if recording.has_connection or self._observer.connections.is_any_open():
            marks.append(SERVER)
        if self._compiled and self._has_compiled():
            marks.append(IN_COMPILED)
        if not self._observer.user_calls.is_active:
            marks.append(DATE)
        return tuple(marks)

    def _inherit(self, footprint: Footprint) -> None:
        """Let later calls inherit the inputs that a call may have left in memory.

        These are all its inputs if the call has changed the user's objects, and otherwise only the `inheritable` ones.
        A file that the call has written is no longer inherited.
        """
        has_changed_objects = footprint.user_state is not None and footprint.user_state != hash_user_state()
        if not has_changed_objects and not footprint.inheritable and not footprint.written:
            return

        with self._lock:
            overwritten_keys = [(kind, path) for kind, path in self._inherited if path in footprint.written]
            new_inputs = self._select_new_inputs(footprint, has_changed_objects)
            # A file from the arguments is kept apart, because the other calls that use it will name it too.
            for kind, path in [*new_inputs]:
                if path in footprint.arguments:
                    self._argument_inputs.setdefault((kind, path), new_inputs.pop((kind, path)))

            if new_inputs or overwritten_keys:
                self._inherited = {
                    key: state for key, state in (self._inherited | new_inputs).items() if key not in overwritten_keys
                }
                self._absolute |= footprint.absolute
                self._fills += 1
                self._cached_records = {}

    def _select_new_inputs(self, footprint: Footprint, has_changed_objects: bool) -> Inputs:
        """Return the inputs that later calls have yet to inherit from a footprint, except the pool's own files."""
        if not has_changed_objects and not footprint.inheritable:
            return {}

        new_inputs: Inputs = {}
        for key, state in footprint.collect_inputs(may_have_written=True, is_final=False).items():
            kind, name = key
            if kind in OUTPUTS or key in self._inherited or name.startswith(self._private_prefix):
                continue
            if has_changed_objects or key in footprint.inheritable:
                new_inputs[key] = state
        return new_inputs

    def _scan_compiled(self) -> None:
        """Add the user's loaded libraries and extension modules to `_compiled`, which clears the cached records.

        A file that was replaced after it had been loaded gets an unknown state.
        """
        directory = self.project or os.getcwd()
        is_replaced_by_path = dict.fromkeys(self._observer.compiled.copy(), False)
        is_replaced_by_path |= find_compiled_files([directory, *own_path()], has_sources=bool(self.project))

        # For a library that was loaded by its bare name, its place in the search path is an input too.
        for name in self._observer.searched.copy():
            if (path := find_library_file(name)) and is_data(path, directory):
                is_replaced_by_path.setdefault(path, False)
                with self._lock:
                    self._compiled = self._observer.describe_variables([IN_LIBRARY_PATH + name]) | self._compiled
                    self._cached_records = {}

        with self._lock:
            for path, is_replaced in is_replaced_by_path.items():
                if (READ, path) not in self._compiled and is_data(path, directory) and os.path.isfile(path):
                    self._compiled[READ, path] = UNKNOWN if is_replaced else state_of(READ, path)
                    self._cached_records = {}

    def _pack_record(self, recording: Recording, call_inputs: Inputs, marks: Iterable[str]) -> bytes:
        """Return the packed record of a call's own inputs and marks, and of the inputs that it inherits."""
        absolute = {*self._absolute}
        if recording.footprint is not None:
            absolute |= recording.footprint.absolute

        older_inputs = [
            self._inherited,
            recording.earlier_inputs or {},
            {key: self._argument_inputs[key] for key in call_inputs if key in self._argument_inputs},
        ]
        if not recording.options.is_versioned:  # With the option `version`, libraries and compiled code do not count.
            older_inputs += [libraries_of(recording.modules, len(sys.modules)), self._compiled]

        all_inputs = call_inputs | {(VARIABLE, mark): (None, MISSING) for mark in marks}
        self._merge_older_inputs(all_inputs, older_inputs)

        # Make the paths relative unless they were given as absolute, and leave out the pool's own files.
        inputs = []
        for (kind, name), state in all_inputs.items():
            if not name.startswith(self._private_prefix):
                was_absolute = name.partition("\0")[0] in absolute
                inputs.append((kind, name if was_absolute else self._make_relative(name), state))

        setup = os.environ.get(SETUP, "")
        of_setup = bytes.fromhex(os.environ.get(SETUP_FILES, ""))
        ambient = recording.options.ambient or read_ambient()
        fields = self.project, _host(), sys.prefix, recording.is_incomplete, setup, of_setup, VERSION, ambient
        return Record((*inputs,), *fields, self._pool).pack()

    def _merge_older_inputs(self, all_inputs: Inputs, older_inputs: Iterable[Inputs]) -> None:
        """Add the older inputs to `all_inputs`, except the files that the call has written.

        An input that was seen in two versions gets an unknown state, so that the result is not reused.
        """
        outputs = {name for kind, name in all_inputs if kind in OUTPUTS}
        for inputs in older_inputs:
            for (kind, name), older_state in inputs.items():
                if name in outputs:
                    continue
                state = all_inputs.setdefault((kind, name), older_state)
                if state != older_state and not _is_same_version(state, older_state):
                    all_inputs[kind, name] = UNKNOWN
                    if (kind, name) in self._argument_inputs:
                        self._is_spoiled = True

    def _make_relative(self, name: str) -> str:
        """Return a path or the name of a listing relative to the project, if calls would follow the project."""
        if not self.is_portable:
            return name
        if name.startswith(f"{self.project}\0"):  # a listing of the project's directory itself
            return "." + name.removeprefix(self.project)
        return name.removeprefix(self.project + os.sep)


def _is_same_version(state: State, other_state: State) -> bool:
    """Return whether two states have the same digest or the same stamp. A missing part proves nothing."""
    stamp, digest = state
    other_stamp, other_digest = other_state
    return bool((digest and digest == other_digest) or (stamp and stamp == other_stamp))


def _filter_existing_paths(strings: Iterable[str]) -> list[str]:
    """Return the strings that name existing files or directories, except those that have only dots and slashes."""
    names = [name for name in strings if name.strip("./") and "\0" not in name and len(name) < PATH_MAX]
    return [name for name in names if status_of(os.path.expanduser(name))]


@lru_cache(maxsize=1)
def _host() -> str:
    return socket.gethostname()
