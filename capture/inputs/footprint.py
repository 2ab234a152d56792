"""Collects the files and variables that one call uses.

An input has a kind, such as READ, a name, and a *state*: a pair of a stamp (size, times and inode) and a digest. In
place of a digest, a state may have MISSING or DIRECTORY. The name of a listing is a directory, a null character and a
glob pattern. A path is *named* if C code or a command may use it, where no hook can see what happens.
"""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice

from ...sources.own_files import is_of_study
from ..code.variables import MISSING
from .origins import is_data
from .record import (
    APPENDED,
    DIRECTORY,
    EDITED,
    LINK,
    LISTED,
    MEASURED,
    READ,
    TESTED,
    UNKNOWN,
    UPDATED,
    VARIABLE,
    WRITTEN,
    State,
    is_unchanged,
    size_of,
    state_of,
    state_of_output,
    state_of_range,
    status_of,
)
from .trees import TREE_MAX

Inputs = dict[tuple[int, str], State]  # by kind and name; all paths are absolute


class Footprint:
    """What one call has used so far. `directory` is its working directory, and `hashes` is as for `state_of`."""

    def __init__(self, directory: str, hashes: bool = True) -> None:
        self.directory = directory
        self._hashes = hashes
        self.started_ns = time.time_ns()
        self.inputs: Inputs = {}  # each with its state when the call first used it
        # the inputs of cached functions, late imports and the initializer
        self.inheritable: set[tuple[int, str]] = set()
        self.named: set[str] = set()  # the paths that C code or a command may have read or written
        self.guessed: set[str] = set()  # the named paths that may be mere strings, such as the words of a command
        self.named_by_command: set[str] = set()  # the paths that a command has named before Python code opened them
        self.arguments: set[str] = set()  # the guessed paths that come from the call's arguments
        self.absolute: set[str] = set()  # the paths that the call did not give relative to its directory
        self.opened: set[str] = set()  # the paths that Python code has opened for reading
        self.updated: set[str] = set()  # the opened paths that it may have written too
        self.written: set[str] = set()
        self.replaced: set[str] = set()  # the written paths that keep nothing of their old contents
        self.appended: dict[str, int] = {}  # the size of each such file before the call has added to it
        self.links: dict[str, str] = {}  # the target of each link that the call has made
        self.ignored: set[str] = set()  # temporary or deleted files and directories
        self.hides_reads = False  # true if the call runs a command or a library that reads whole directories
        self.may_write = False  # true if C code or a command may write the named files
        self.has_database = False  # true if the call has opened a file of SQLite
        self.on_creation: Callable[[], object] = object  # is called before the call creates a path that it has missed
        self.user_state: int | None = None  # a hash of the user's objects from before the first input

    def add(self, kind: int, path: str, is_inheritable: bool = False) -> None:
        """Record that the call is about to read, test or list a path, with the state that the path has now.

        The call's own outputs and the files of libraries are skipped. `is_inheritable` says that later calls of this
        process may depend on the input without opening it.
        """
        if self.links:
            path = self._follow_link(path)
        if path in self.written or not is_data(path, self.directory):
            return

        if (kind, path) not in self.inputs:
            self.inputs[kind, path] = state_of(kind, path, self._hashes)
        if is_inheritable:
            self.inheritable.add((kind, path))

    def add_declared(self, kind: int, path: str) -> None:
        """Record an input that the user has declared, even if it belongs to the system or to a library."""
        self.inputs[kind, path] = state_of(kind, path, self._hashes)

    def _follow_link(self, path: str) -> str:
        """Return a path with the target in place of a link that the call has made, since the link may be temporary."""
        links = self.links.keys() & {*_with_parents(path)}
        if not links:
            return path

        link = next(iter(links))
        target = self.links[link]
        path = target + path.removeprefix(link)
        if target in self.absolute:
            self.absolute.add(path.partition("\0")[0])
        return path

    def add_named(self, path: str, is_inheritable: bool = False) -> None:
        """Record a path that code outside Python may use in any way."""
        self.named.add(path)
        self.add(READ, path, is_inheritable)

    def write(self, path: str, replaces: bool = True) -> None:
        """Record an output. Call `on_creation` if the call has looked for this path in vain before."""
        if is_data(path, self.directory):
            was_missed = self._has_missed(path)
            is_new = path not in self.written
            self.written.add(path)
            self.ignored.discard(path)
            self.appended.pop(path, None)
            # A call that has asked for the file first may leave an existing one to other calls.
            if replaces and not was_missed:
                self.replaced.add(path)
            if was_missed and is_new:
                self.on_creation()

    def _has_missed(self, path: str) -> bool:
        return (None, MISSING) in (self.inputs.get((TESTED, path)), self.inputs.get((READ, path)))

    def append(self, path: str, start: int) -> None:
        """Record that the call adds to a file from the position `start` on. Other calls may add to it too."""
        if not is_data(path, self.directory):
            return
        if path in self.written:
            start = 0
        is_new = path not in self.appended
        self.appended[path] = min(start, self.appended.get(path, start))
        self.ignored.discard(path)
        if is_new and self._has_missed(path):
            self.on_creation()

    def move(self, source: str, target: str) -> None:
        """Record that a path is renamed, together with the outputs below it."""
        for path in [source, *(path for path in self.written if path.startswith(source + os.sep))]:
            self.write(target + path.removeprefix(source))
        self.ignored.add(source)

    def add_directories(self, only_unused: bool = False) -> bool:
        """Record the files in the named directories as inputs, or as outputs if they were written during the call.

        Return False if a directory has too many files to record. With `only_unused`, skip a directory if the call is
        known to use a certain file in it.
        """
        directories = [path for path in self.named if self.inputs.get((READ, path)) == (None, DIRECTORY)]
        for directory in directories:
            # A string such as "." or "/" does not mean that the call reads the whole project.
            contains_project = f"{self.directory}/".startswith(os.path.realpath(directory).rstrip("/") + "/")
            if contains_project or (only_unused and self._uses_path_in(directory)):
                continue

            paths = [*islice(_walk_files(directory), TREE_MAX + 1)]
            if len(paths) > TREE_MAX:
                return False
            self._add_directory(directory, paths)
        return True

    def _uses_path_in(self, directory: str) -> bool:
        return any(path.startswith(directory + os.sep) for path in self.opened | self.written | self.named)

    def _add_directory(self, directory: str, paths: list[str]) -> None:
        """Record the new files among the `paths` below a directory as outputs. If there are none, all are inputs."""
        since_ns = self.started_ns - 10**7  # The times of files are coarse, so allow for 10 ms.
        new_paths = {path for path in paths if (status := status_of(path)) and status.st_mtime_ns > since_ns}
        for path in new_paths - self.appended.keys():
            self.write(path, replaces=False)
        if directory in self.absolute:
            self.absolute.update(paths)

        # If files have appeared during the call, the directory is for outputs, and other calls write there too.
        if not new_paths:
            self.add(LISTED, f"{directory}\0**")
            for path in paths:
                self.add_named(path)

    def collect_inputs(self, may_have_written: bool, is_final: bool = True) -> Inputs:
        """Return the inputs and outputs, with their states. Inputs that turn out to be outputs are added to `written`.

        `may_have_written` says whether C code or a command may have written files. Unless `is_final` is true, the call
        is not over, and the states of its outputs are unknown.
        """
        inputs: Inputs = {}
        # Sort out the recorded paths: keep the true inputs, and move the files that the call has changed to `written`.
        for (kind, path), state in [*self.inputs.items()]:
            if kind in (VARIABLE, LISTED, LINK):
                inputs[kind, path] = state
            elif path in self.written or path in self.appended:
                continue
            elif kind in (TESTED, MEASURED) and (READ, path) in self.inputs:
                continue  # The READ entry says more.
            elif kind != READ or is_unchanged(kind, path, state):
                if not self._is_wrong_guess(path, state):
                    inputs[kind, path] = state
            elif self._may_be_output(path, state, may_have_written):
                self.written.add(path)
            else:  # The file has changed during the call, so nobody knows which version the call has seen.
                inputs[kind, path] = UNKNOWN

        inputs |= self._collect_outputs(is_final)

        # Leave out temporary or deleted paths.
        relevant_paths = {*self._drop_ignored(path for _, path in inputs)}
        return {(kind, path): state for (kind, path), state in inputs.items() if path in relevant_paths}

    def _collect_outputs(self, is_final: bool) -> Inputs:
        """Return the outputs that still exist, with their states."""
        outputs: Inputs = {}
        for path in filter(os.path.exists, self._drop_ignored([*self.written - self.appended.keys()])):
            kind = self._classify_output(path)
            outputs[kind, path] = state_of_output(kind, path) if is_final else UNKNOWN

        for path in filter(os.path.isfile, self._drop_ignored([*self.appended])):
            start = 0 if path in self.opened else self.appended[path]  # What the call has read must stay too.
            outputs[APPENDED, path] = state_of_range(path, start, size_of(path))
        return outputs

    def _classify_output(self, path: str) -> int:
        has_read_old_contents = path in self.opened and (READ, path) in self.inputs and not self._has_missed(path)
        if has_read_old_contents:
            return EDITED
        if path not in self.replaced:
            return UPDATED
        return EDITED if self._has_missed(path) else WRITTEN  # The call might have kept the contents of an old file.

    def _is_wrong_guess(self, path: str, state: State) -> bool:
        """Return whether a string has only looked like a path, and has not named a file."""
        _, digest = state
        is_guess = path in self.guessed and path not in self.opened and (TESTED, path) not in self.inputs
        return is_guess and digest in (MISSING, DIRECTORY)

    def _may_be_output(self, path: str, first_state: State, may_have_written: bool) -> bool:
        """Return whether the call itself may have written a file that has changed since the call first used it."""
        if path in self.updated or path in self.named_by_command:
            return True
        if path not in self.named:
            return False

        # C code may have created the file, or may have written to it.
        _, first_digest = first_state
        return first_digest == MISSING or (may_have_written and path not in self.opened)

    def _drop_ignored(self, paths: Iterable[str]) -> list[str]:
        return [path for path in paths if not self.ignored or self.ignored.isdisjoint(_with_parents(path))]


def _walk_files(directory: str) -> Iterator[str]:
    """Yield the paths of all files below a directory, except Penstock's own files in a study."""
    for parent, _, names in os.walk(directory):
        if not is_of_study(parent):
            for name in names:
                yield os.path.join(parent, name)


def _with_parents(name: str) -> Iterable[str]:
    path = name.partition("\0")[0]
    return chain([path], (path[:index] for index, character in enumerate(path) if character == os.sep))
