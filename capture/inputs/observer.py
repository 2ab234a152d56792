"""Records audit events, calls of `os.stat` and reads of `os.environ` in the footprints of running calls.

A "footprint" lists the files and variables that one call has used, so that its result is reused only while they stay
the same. An input is "inheritable" if later calls may depend on it without reading it, as after a cached function. A
"named" path is one that C code or a command may have read or written unseen. `frame` is the code that caused an event.
`setup` is the shell commands that prepare the nodes of a cluster.
"""

import functools
import glob
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from threading import get_ident
from types import FrameType
from typing import Any, Final
from urllib.parse import unquote

from ...common.audit_hook import listen
from ...protocol.reuse import REQUEST_EVENT
from ...sources.ambient import VOLATILE
from ...sources.modules import attributes_of, codes_in
from ..code.variables import (
    LIBRARY_PATH,
    LIBRARY_PATH_BEFORE,
    MISSING,
    OF_SETUP,
    PATH_BEFORE,
    SETUP,
    digest_of_text,
    digest_of_variable,
)
from ..state.receiving import is_on_ranks
from .children import Children
from .commands import find_command_inputs
from .connections import PYTHON_DRIVERS, Connections
from .entries import Entries
from .footprint import Footprint, Inputs
from .open_outputs import OpenOutputs
from .origins import Origin, find_client_user, is_data, is_user_namespace, origin_of
from .record import (
    ALLOWED,
    FROM_SETUP,
    IN_LIBRARY_PATH,
    IN_PATH,
    JOB_SIZE,
    LINK,
    LISTED,
    MEASURED,
    READ,
    TESTED,
    VARIABLE,
    digest_of_program,
    digest_of_variables,
    find_library_file,
    size_of,
)
from .unchecked import DATE, IN_LIBRARY, IN_SUBPROCESS, SERVER
from .user_calls import Listeners, UserCalls

_EVENTS: Final = (
    "open", "os.rename", "os.link", "os.symlink", "os.remove", "os.rmdir", "os.mkdir", "shutil.rmtree", "os.listdir",
    "os.scandir", "glob.glob/2", "pathlib.Path.glob", "pathlib.Path.rglob", "tempfile.mkstemp", "tempfile.mkdtemp",
    "sqlite3.connect", "subprocess.Popen", "os.system", "os.posix_spawn", "ctypes.dlopen", "os.putenv", "os.unsetenv",
    "os.fork", "os.forkpty", "_posixsubprocess.fork_exec", "socket.connect", "socket.sendto", REQUEST_EVENT,
)  # fmt: skip
_FILE_SYSTEM: Final = re.compile(r"^(ufs|nfs|lustre|gpfs|xfs|panfs|pvfs2|daos|ime):", re.I)  # prefixes of MPI-IO
_URL: Final = re.compile(r"(?!file:)[\w+.-]+://")
_JOB_SIZE_VARIABLES: Final = re.compile(r"SLURM_(N?TASKS|NPROCS|NNODES|JOB_NUM_NODES)")
_GETTERS: Final = frozenset({"get", "getenv", "getenvb", "__contains__", "setdefault", "pop", "expandvars", "repl"})
_MAPPING_LIBRARIES: Final = ("polars", "pyarrow")  # They map files into memory, and accept directories and patterns.

HDF5_BYTES: Final = 128 << 10
_PACKAGE_PREFIX: Final = __name__.partition(".")[0] + "."
_recording_threads: Final[set[int]] = set()  # the threads that are recording an event


class Observer:
    """Watches this process from now on, which cannot be undone.

    `footprints` returns the footprints that an event belongs to. `compiled` collects the paths that `ctypes` loads.
    """

    def __init__(self, footprints: Callable[[bool], Sequence[Footprint]]) -> None:
        """Install the audit hook, and wrap `os.environ`, the functions that examine paths, and `MPI.File`."""
        self.compiled: set[str] = set()
        self.searched: set[str] = set()  # the names that `ctypes` has loaded without a directory
        self.connections = Connections()
        self.open_outputs = OpenOutputs()
        self.children = Children()
        self.has_set_locale = False
        # Importing these libraries does not show their use. SQLite leaves this set when it first opens a database.
        self.idle_libraries = {name for names in PYTHON_DRIVERS.values() for name in names}
        if "sqlite3" not in sys.modules:
            self.idle_libraries.add("sqlite3")
        self._get_footprints = footprints
        # The program's values cover what a module reads on import, but only as the first MPI rank sees it.
        self._origins = [Origin.CALL, Origin.KEPT]
        if is_on_ranks():
            self._origins.append(Origin.IMPORT)
        # For each variable that a call has set, its new value and its original value.
        self._assignments: dict[str, tuple[str | None, str | None]] = {}
        self._copying: tuple[int, int] | None = None  # the frame and instruction that copy the whole environment
        # This reads a variable with the original class of `os.environ`, so that the read is not recorded.
        self._read_variable = functools.partial(type(os.environ).__getitem__, os.environ)

        listen(
            _EVENTS,
            lambda event, event_args: _call_handler(self._on_audit_event, sys._getframe(1).f_back, event, event_args),
        )
        self._watch_variables()
        listeners = Listeners(
            on_date=functools.partial(self._record_mark, mark=DATE),
            on_locale=self._on_locale_set,
            on_database=self._on_driver_connects,
            on_sql=functools.partial(self._record_mark, mark=f"{IN_LIBRARY}the SQL of Polars"),
            on_path=self._on_path_passed,
        )
        self.user_calls = UserCalls(Listeners(*(functools.partial(_call_handler, listener) for listener in listeners)))

        _install_watchers(
            {
                os.stat: self._on_stat,
                os.lstat: self._on_stat,
                os.readlink: self._on_readlink,
                os.access: functools.partial(self._on_stat, kind=ALLOWED),
                os.scandir: self._on_stat,
                # Libraries that open files in C, such as h5py, pyarrow and polars, prepare the name with one of these.
                os.fsencode: self._on_path_prepared,
                os.path.expanduser: self._on_path_prepared,
            }
        )
        if (mpi := sys.modules.get("mpi4py.MPI")) is not None:
            self._watch_mpi_files(mpi)

    def _watch_mpi_files(self, mpi: Any) -> None:
        """Replace `MPI.File` with a subclass, because MPI opens files in C and the class itself cannot be changed."""
        original_class = mpi.File

        def Open(cls: Any, comm: Any, filename: Any, amode: int = mpi.MODE_RDONLY, info: Any = mpi.INFO_NULL) -> Any:
            """Record the file as `open` would, unless it is temporary, and then open it with the original method."""
            if amode & mpi.MODE_WRONLY:
                flags = os.O_WRONLY
            elif amode & mpi.MODE_RDWR:
                flags = os.O_RDWR
            else:
                flags = os.O_RDONLY

            name = _FILE_SYSTEM.sub("", os.fsdecode(filename))
            if not (amode & mpi.MODE_DELETE_ON_CLOSE and amode & mpi.MODE_CREATE):
                _call_handler(self._on_open, sys._getframe(1), name, flags)
            # Bind the original class method to `cls`, so that it returns an instance of the subclass.
            return vars(original_class)["Open"].__get__(None, cls)(comm, filename, amode, info)

        # The subclass gets a metaclass with which `isinstance` also accepts the objects of the original class.
        checks = {"__instancecheck__": lambda _, value: isinstance(value, original_class)}
        methods = {"Open": classmethod(Open), "__module__": original_class.__module__, "__slots__": ()}
        mpi.File = type("type", (type,), checks)(original_class.__name__, (original_class,), methods)

    def _find_footprints(self, frame: FrameType, is_input: bool = True) -> Iterator[tuple[Footprint, bool]]:
        """Yield the footprints for an action of the code in `frame`, and whether later calls inherit the input."""
        if (origin := origin_of(frame)) in self._origins:
            for footprint in self._get_footprints(is_input):
                yield footprint, origin is not Origin.CALL

    def _on_audit_event(self, frame: FrameType, event: str, event_args: tuple[Any, ...]) -> None:
        """Pass an audit event to the method that records it. Python's table of audit events lists `event_args`."""
        if event_args and isinstance(event_args[0], int):  # This is a file descriptor, and not a path.
            return

        if event == "open":
            self._on_open(frame, event_args[0], event_args[2])  # The arguments are the path, the mode and the flags.
        elif event in ("os.fork", "os.forkpty", "_posixsubprocess.fork_exec"):
            self._on_child_started(frame)
        elif event.startswith("socket."):
            self._on_connection(frame, event_args[0])
        elif event == REQUEST_EVENT:
            if (user_frame := find_client_user(frame)) is not None:
                self._record_mark(user_frame, SERVER)
        elif event == "ctypes.dlopen":
            self._on_library_loaded(frame, event_args[0])
        elif event in ("os.putenv", "os.unsetenv"):
            self._on_variable_set(frame, *event_args)
        elif event.startswith("tempfile.") or event == "shutil.rmtree":
            self._ignore_path(event_args[0])
        elif event in ("os.remove", "os.rmdir"):
            # With a directory descriptor, the path is not relative to the working directory.
            has_dir_fd = event_args[1] not in (None, -1)
            if not has_dir_fd:
                self._ignore_path(event_args[0])
        elif "glob" in event or event in ("os.listdir", "os.scandir"):
            is_in_wrapper = frame.f_globals is globals()  # The wrapper of `os.scandir` acts for its caller.
            if is_in_wrapper and frame.f_back is not None:
                frame = frame.f_back
            self._on_listing(frame, event, event_args)
        else:
            self._on_action(frame, event, event_args)

    def _record_mark(self, frame: FrameType, mark: str) -> None:
        """Record that the code in `frame` uses something unchecked."""
        for footprint, is_inheritable in self._find_footprints(frame):
            footprint.inputs[VARIABLE, mark] = None, MISSING
            if is_inheritable:
                footprint.inheritable.add((VARIABLE, mark))

    def _on_child_started(self, frame: FrameType) -> None:
        if origin_of(frame) is not Origin.NOBODY:
            self.children.may_exist = True
            self._record_variables(frame, [IN_SUBPROCESS])  # Unlike `_record_mark`, this also records the `setup`.

    def _on_connection(self, frame: FrameType, connection: Any) -> None:
        if origin_of(frame) is not Origin.NOBODY:
            self.connections.add(connection)
            self._record_mark(frame, SERVER)

    def _on_driver_connects(self, frame: FrameType) -> None:
        if origin_of(frame) is not Origin.NOBODY:
            self.connections.expect()
            self._record_mark(frame, SERVER)

    def _on_path_passed(self, frame: FrameType, name: Any) -> None:
        """Record a string that compiled code may open as a file."""
        for footprint, is_inheritable in self._find_footprints(frame):
            path = resolve_path(footprint, name)
            footprint.add_named(path, is_inheritable)
            footprint.guessed.add(path)
            footprint.may_write = True

    def _on_locale_set(self, frame: FrameType) -> None:
        self.has_set_locale = True

    def _on_library_loaded(self, frame: FrameType, name: Any) -> None:
        """Record a library that `ctypes` loads."""
        if name is None or origin_of(frame) is Origin.NOBODY:
            return

        library = os.fsdecode(name)
        self.compiled.add(os.path.abspath(library))
        if "/" not in library:
            self.searched.add(library)

    def _on_variable_set(self, frame: FrameType, raw_name: bytes, raw_value: bytes | None = None) -> None:
        """Record the new and the original value of a variable. Without `raw_value`, the variable is removed."""
        if origin_of(frame) is Origin.NOBODY:
            return

        name = os.fsdecode(raw_name)
        value = None if raw_value is None else os.fsdecode(raw_value)
        self._assignments[name] = value, self._get_original_value(name)

    def _ignore_path(self, name: Any) -> None:
        """Record that a file or directory is temporary or deleted."""
        for footprint in self._get_footprints(False):
            footprint.ignored.add(resolve_path(footprint, name))

    def _on_open(self, frame: FrameType, name: Any, flags: int) -> None:
        """Record that a file is opened with the `flags` of `os.open`: for appending, as an output or as an input."""
        access = flags & os.O_ACCMODE
        # The old contents matter only if the file can be read, and is neither emptied nor newly created.
        is_input = access != os.O_WRONLY and not flags & (os.O_TRUNC | os.O_EXCL)
        is_appending = access != os.O_RDONLY and flags & (os.O_APPEND | os.O_TRUNC) == os.O_APPEND
        if is_appending or not is_input:
            self._watch_output(frame, os.path.abspath(os.fsdecode(name)), flags)

        for footprint, is_inheritable in self._find_footprints(frame, is_input):
            path = resolve_path(footprint, name)
            if is_appending:
                footprint.append(path, size_of(path))
            elif not is_input:
                footprint.write(path, replaces=bool(flags & (os.O_TRUNC | os.O_EXCL)))
            else:
                footprint.add(READ, path, is_inheritable)
                footprint.opened.add(path)
                if access != os.O_RDONLY:
                    footprint.updated.add(path)

    def _watch_output(self, frame: FrameType, path: str, flags: int) -> None:
        """Note an output in case it stays open, even if an import or a hook opens it."""
        if is_data(path, os.getcwd()) and origin_of(frame) is not Origin.NOBODY:
            self.open_outputs.add(path, is_emptied=bool(flags & os.O_TRUNC))

    def _on_listing(self, frame: FrameType, event: str, event_args: tuple[Any, ...]) -> None:
        """Record that a directory is listed, together with the glob pattern that selects the entries."""
        if event == "glob.glob/2":
            directory, pattern = _parse_glob_event(event_args)
        elif "glob" in event:
            directory, pattern = _parse_path_glob_event(frame, event, event_args)
        elif _is_globbing(frame):  # The pattern that causes this listing has been recorded already.
            return
        else:
            directory = event_args[0]
            pattern = "*"

        for footprint, is_inheritable in self._find_footprints(frame):
            footprint.add(LISTED, _make_listing_name(footprint, directory or ".", pattern), is_inheritable)

    def _on_action(self, frame: FrameType, event: str, event_args: tuple[Any, ...]) -> None:
        """Record a change to a directory, the use of a database, or the start of a command."""
        if event in ("subprocess.Popen", "os.system", "os.posix_spawn"):
            self._on_child_started(frame)
        elif event == "sqlite3.connect":
            self.idle_libraries.discard("sqlite3")

        # `event_args` starts with the path, or with the source and the destination.
        for footprint, is_inheritable in self._find_footprints(frame):
            if event == "os.rename":
                footprint.move(resolve_path(footprint, event_args[0]), resolve_path(footprint, event_args[1]))
            elif event == "os.mkdir":
                footprint.write(resolve_path(footprint, event_args[0]))
            elif event in ("os.link", "os.symlink"):
                _record_link(footprint, event, event_args, is_inheritable)
            elif event == "sqlite3.connect":
                _record_database(footprint, os.fsdecode(event_args[0]), is_inheritable)
            else:
                self._record_command(frame, footprint, event, event_args, is_inheritable)

    def _record_command(
        self, frame: FrameType, footprint: Footprint, event: str, event_args: tuple[Any, ...], is_inheritable: bool
    ) -> None:
        """Record the variables and files that a subprocess may use."""
        # No hook sees what a subprocess reads and writes, so its inputs are guessed from its command line and scripts.
        # `tested_paths` are the places where a new library would take effect.
        footprint.hides_reads = True
        footprint.may_write = True
        names, tested_paths, variables = find_command_inputs(event, event_args)
        self._record_variables(frame, variables)

        for name in tested_paths:
            footprint.add(TESTED, resolve_path(footprint, name), is_inheritable)

        for name in names:
            path = resolve_path(footprint, name)
            footprint.add_named(path, is_inheritable)
            footprint.guessed.add(path)  # A word of a command may not be a path at all.
            if path not in footprint.opened:
                footprint.named_by_command.add(path)

    def _on_stat(self, frame: FrameType, name: Any, kind: int = MEASURED) -> None:
        """Record that a path is examined. Unless the user's code gets the details, only its existence counts."""
        if _is_globbing(frame):
            return

        # These functions of `pathlib` and `os.path` pass the details on to their callers.
        is_passed_on = frame.f_code.co_name in ("stat", "lstat", "getsize", "getmtime")
        caller = frame.f_back if is_passed_on else frame
        if caller is None or not is_user_namespace(caller.f_globals):
            kind = TESTED

        for footprint, is_inheritable in self._find_footprints(frame):
            footprint.add(kind, resolve_path(footprint, name), is_inheritable)

    def _on_readlink(self, frame: FrameType, name: Any) -> None:
        """Record a symbolic link that is resolved. The call then opens its target by another path."""
        while frame.f_back is not None and frame.f_globals.get("__name__") == "posixpath":
            frame = frame.f_back
        for footprint, is_inheritable in self._find_footprints(frame):
            footprint.add(LINK, resolve_path(footprint, name), is_inheritable)

    def _on_path_prepared(self, frame: FrameType, name: Any) -> None:
        """Record a path that a library passes to `os.fsencode` or `os.path.expanduser`, since it may open it in C."""
        library = str(frame.f_globals.get("__name__")).partition(".")[0]
        if library in sys.stdlib_module_names:
            return
        if _URL.match(os.fsdecode(name)):
            self._record_mark(frame, SERVER)
            return

        for footprint, is_inheritable in self._find_footprints(frame):
            name = os.path.expanduser(os.fsdecode(name))
            is_mapping_library = library in _MAPPING_LIBRARIES
            footprint.hides_reads = footprint.hides_reads or is_mapping_library
            footprint.may_write = True
            if library == "h5py" and frame.f_back is not None and frame.f_back.f_locals.get("mode") == "w":
                footprint.write(resolve_path(footprint, name))  # `h5py.File` empties the file.
                continue

            if is_mapping_library and glob.has_magic(name):
                footprint.add(LISTED, _make_listing_name(footprint, ".", name), is_inheritable)

            # Also record the files that match a pattern, and the files to which an HDF5 file links.
            if is_mapping_library:
                related_names = glob.glob(name, recursive=True)
            elif library == "h5py":
                related_names = _find_hdf5_links(name)
            else:
                related_names = []
            for file_name in [name, *related_names]:
                footprint.add_named(resolve_path(footprint, file_name), is_inheritable)

    def _watch_variables(self) -> None:
        """Give `os.environ` and `os.environb` a subclass that reports each read of a variable and each iteration."""
        observer = self
        original_class = type(os.environ)

        def __getitem__(self: Any, name: Any) -> str:
            decoded_name = os.fsdecode(name) if type(name) is bytes else name
            _call_handler(observer._on_variable_read, sys._getframe(1), decoded_name)
            return original_class.__getitem__(self, name)

        def __iter__(self: Any) -> Iterator[str]:
            _call_handler(observer._on_variable_read, sys._getframe(1), None)
            return original_class.__iter__(self)

        methods = {"__getitem__": __getitem__, "__iter__": __iter__, "__module__": original_class.__module__}
        os.environ.__class__ = os.environb.__class__ = type(original_class.__name__, (original_class,), methods)

    def _on_variable_read(self, frame: FrameType, name: str | None) -> None:
        """Record a variable that the user's code reads. `name` is None if the code copies all variables.

        In that case, the uppercase strings in the code are recorded, both as names and as prefixes of names.
        """
        # Go up to the code that uses `os.environ`. Ignore a read for an operation that is not a lookup, such as a copy.
        while frame.f_back is not None and frame.f_globals.get("__name__") in ("os", "collections.abc", "posixpath"):
            if name is not None and frame.f_code.co_name not in _GETTERS:
                return
            frame = frame.f_back
        if not is_user_namespace(frame.f_globals):
            return

        instruction = id(frame), frame.f_lasti
        if name is None:
            self._copying = instruction
            self._record_variables(frame, _guess_variables(frame))
        elif instruction != self._copying:  # The single reads of a copy have been recorded as a whole.
            self._record_variables(frame, [name])

    def _record_variables(self, frame: FrameType, names: Sequence[str | None]) -> None:
        for key, state in self.describe_variables(names).items():
            for footprint, is_inheritable in self._find_footprints(frame):
                footprint.inputs.setdefault(key, state)
                if is_inheritable:
                    footprint.inheritable.add(key)

    def describe_variables(self, names: Sequence[str | None]) -> Inputs:
        """Return the inputs for some variables, as the program would see them.

        Each input maps (VARIABLE, name) to (None, digest). A name with a special prefix stands for the place of a
        program or a library, and a name that ends in "*" for all variables with that prefix. Variables that differ in
        every session are left out.
        """
        stable_names = [name for name in names if isinstance(name, str) and not VOLATILE.match(name)]
        inputs = Inputs()
        # For the size of the batch job, record only that the call has asked for it.
        if any(_JOB_SIZE_VARIABLES.match(str(name)) for name in names):
            inputs[VARIABLE, JOB_SIZE] = None, MISSING

        if not stable_names:
            return inputs

        # SETUP, which holds the `setup` commands, is recorded along with any other variable.
        for name in [SETUP, *stable_names]:
            value_digest = digest_of_variable(name, self._get_original_value(name))
            digests_of_setup = self._get_original_value(OF_SETUP) or ""  # of the variables that `setup` has set
            if value_digest.hex() in digests_of_setup:  # The program lacks this variable, so record no value.
                inputs[VARIABLE, FROM_SETUP + name] = None, MISSING
            elif (special_digest := self._digest_special_variable(name)) is not None:
                inputs[VARIABLE, name] = None, special_digest
            else:
                inputs[VARIABLE, name] = None, value_digest
        return inputs

    def _digest_special_variable(self, name: str) -> bytes | None:
        """Return the digest for a name that stands for a program, a library or a prefix, or None for any other name.

        Programs and libraries are searched in the paths from before `setup`, which the submitting program has too.
        """
        if name.startswith(IN_PATH):
            path = self._get_original_value(PATH_BEFORE) or self._get_original_value("PATH")
            return digest_of_program(name.removeprefix(IN_PATH), path)

        if name.startswith(IN_LIBRARY_PATH):
            path_variable = LIBRARY_PATH_BEFORE if self._get_original_value(SETUP) else LIBRARY_PATH
            path = self._get_original_value(path_variable)
            return digest_of_text(find_library_file(name.removeprefix(IN_LIBRARY_PATH), path or ""))

        if name.endswith("*"):
            values = {variable: self._get_original_value(variable) for variable in {*os.environ, *self._assignments}}
            return digest_of_variables(name.removesuffix("*"), values)
        return None

    def _get_original_value(self, name: str) -> str | None:
        """Return the value that a variable would have if no call had set it."""
        value = None
        with suppress(KeyError):
            value = self._read_variable(name)

        if name in self._assignments:
            assigned_value, original_value = self._assignments[name]
            if assigned_value == value:
                return original_value
        return value


def _guess_variables(frame: FrameType) -> list[str]:
    """Return the uppercase strings in a frame's code and in the globals that it names, as names and as prefixes."""
    values = [constant for code in codes_in(frame.f_code) for constant in code.co_consts]
    values += map(frame.f_globals.get, frame.f_code.co_names)
    names = [os.fsdecode(value) for value in values if type(value) in (str, bytes) and value.isupper()]
    return names + [f"{name}*" for name in names]


def _parse_glob_event(event_args: tuple[Any, ...]) -> tuple[Any, str]:
    """Return the directory, which may be None, and the pattern of a call of `glob.glob`."""
    pathname, _recursive, directory, descriptor = event_args[:4]
    pattern = os.fsdecode(pathname).rstrip("/")
    if descriptor is not None:
        directory = os.path.join(os.path.realpath(f"/dev/fd/{descriptor}"), os.fsdecode(directory or ""))
    return directory, pattern


def _parse_path_glob_event(frame: FrameType, event: str, event_args: tuple[Any, ...]) -> tuple[Any, str]:
    """Return the directory and the pattern of the call of `Path.glob` or `Path.rglob` that runs in `frame`."""
    directory, pathname = event_args[:2]
    prefix = "**/" if event.endswith("rglob") else ""
    pattern = prefix + os.fspath(pathname).rstrip("/")
    # Patterns are checked with their case later, so widen this pattern to match all names.
    if frame.f_locals.get("case_sensitive") is False:
        pattern = "/".join(part if part in ("**", ".", "..") else "*" for part in pattern.split("/"))
    return directory, pattern


def _call_handler(handler: Callable[..., None], frame: FrameType | None, *args: Any) -> None:
    """Call `handler` for an action of the code in `frame`, unless another handler has caused the action."""
    if frame is not None and (thread := get_ident()) not in _recording_threads:
        _recording_threads.add(thread)
        try:
            # The action itself is about to fail with such an error, for example because a name has a null character.
            with suppress(OSError, ValueError, TypeError):
                handler(frame, *args)
        finally:
            _recording_threads.discard(thread)


def resolve_path(footprint: Footprint, name: Any) -> str:
    """Return the absolute path for a name that a call uses. Parts with ".." stay, because of symbolic links."""
    name = os.fsdecode(name)
    is_absolute = os.path.isabs(name)
    path = name if is_absolute else os.path.join(os.getcwd(), name)
    if ".." not in path:
        path = os.path.normpath(path)

    if is_absolute:
        footprint.absolute.add(path)
    return path


def _record_link(footprint: Footprint, event: str, event_args: tuple[Any, ...], is_inheritable: bool) -> None:
    """Record a new hard or symbolic link as an output, and its target as an input."""
    target_name, link_name = event_args[:2]
    link = resolve_path(footprint, link_name)
    footprint.write(link)

    # The target of a symbolic link is relative to the link's directory.
    start = os.path.dirname(link) if event == "os.symlink" else ""
    target = resolve_path(footprint, os.path.join(start, os.fsdecode(target_name)))
    footprint.add_named(target, is_inheritable)  # A subprocess may read it through the link.
    footprint.links[link] = target


def _record_database(footprint: Footprint, name: str, is_inheritable: bool) -> None:
    """Record the files of an SQLite database, if it has any. `name` is a path or a URI."""
    if name.startswith("file:"):
        name = unquote(re.sub(r"^file:(//(?=/))?|\?.*", "", name))  # Remove the scheme and the query.
    if name in ("", ":memory:"):
        return

    for file_name in (name, f"{name}-wal"):
        footprint.add_named(resolve_path(footprint, file_name), is_inheritable)
    footprint.has_database = True


def _find_hdf5_links(name: str) -> list[str]:
    """Return the files behind the external links and virtual datasets near the start of an HDF5 file."""
    with suppress(OSError), open(name, "rb", buffering=0) as file:
        # Instead of parsing the format, look for null-terminated strings that name existing files next to this file.
        strings = file.read(HDF5_BYTES).split(b"\0")
        names = [os.fsdecode(string) for string in strings if string.endswith((b".h5", b".hdf5", b".hdf", b".nxs"))]
        paths = (os.path.join(os.path.dirname(name), linked_name) for linked_name in names)
        return [*filter(os.path.isfile, paths)]
    return []


def _make_listing_name(footprint: Footprint, directory: Any, pattern: str) -> str:
    """Return the name under which a listing is recorded: a directory, a null character and a glob pattern.

    The leading directories of `pattern` that have no wildcards are moved into the directory.
    """
    before_wildcard = re.split(r"[*?[]", pattern)[0]
    parents, slash, _ = before_wildcard.rpartition("/")
    fixed_prefix = parents + slash

    start = os.path.join(os.fsdecode(directory), fixed_prefix)
    return f"{resolve_path(footprint, start)}\0{pattern.removeprefix(fixed_prefix)}"


def _is_globbing(frame: FrameType | None) -> bool:
    """Return whether the code in a frame expands a pattern, which has been recorded as a whole."""
    # Go outward through the frames of the standard modules that take part in globbing.
    is_in_glob = False
    while frame is not None:
        module = str(frame.f_globals.get("__name__")).partition(".")[0]
        if module not in ("glob", "pathlib", "genericpath", "posixpath"):
            break

        function = frame.f_code.co_name
        if module in ("glob", "pathlib") and function in ("glob", "rglob", "glob0", "glob1"):
            return function in ("glob", "rglob")  # The other two raise no event of their own.
        if module == "glob":
            is_in_glob = True
        frame = frame.f_back
    return is_in_glob


def _install_watchers(watchers: dict[Any, Callable[[FrameType, Any], None]]) -> None:
    """Replace functions that take a path, wherever a module has imported them, so that they call their watchers."""
    wrappers = {id(function): _wrap_function(function, watcher) for function, watcher in watchers.items()}

    # Code such as `shutil` looks a function up in these sets to learn which arguments it supports.
    for supported in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        supported.update([wrappers[id(function)] for function in supported if id(function) in wrappers])

    # Replace the functions in all modules, except in `posix`, which keeps the originals.
    for module_name, module in sys.modules.copy().items():
        namespace = attributes_of(module)
        if module_name != "posix":
            for name in [function.__name__ for function in watchers]:
                if id(namespace.get(name)) in wrappers:
                    namespace[name] = wrappers[id(namespace[name])]


def _wrap_function(function: Callable[..., Any], watcher: Callable[[FrameType, Any], None]) -> Callable[..., Any]:
    """Return a wrapper of `function` that calls `watcher` with the caller's frame and the path.

    For `os.scandir`, the watcher is instead called when the user's code calls `stat` on one of the entries.
    """
    is_scandir = function.__name__ == "scandir"

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        """Report the path, unless it depends on a file descriptor or Penstock is the caller, and call the function."""
        frame = sys._getframe(0).f_back
        if is_scandir:  # The listing itself raises an event.
            is_descriptor = args and isinstance(args[0], int)
            is_user_call = frame is not None and is_user_namespace(frame.f_globals)
            entries = function(*args, **kwargs)
            if is_user_call and not is_descriptor:
                return Entries(entries, functools.partial(_call_handler, watcher))
            return entries

        is_path = args and isinstance(args[0], str | bytes | os.PathLike) and kwargs.get("dir_fd") is None
        if is_path and frame is not None and not str(frame.f_globals.get("__name__")).startswith(_PACKAGE_PREFIX):
            _call_handler(watcher, frame, args[0])
        return function(*args, **kwargs)

    wrapper.__module__ = "os" if function.__module__ == "posix" else function.__module__  # for pickle
    return wrapper
