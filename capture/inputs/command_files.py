"""Builds the record of a command of `job run --resume`, by looking at the files that it names before and after it.

A file that has stayed the same is an input, and a file that has changed is an output. Commands that run at the same
time see each other's changes. So a path counts as a command's *own* only if it has a *term*, a run of letters or of
digits, that the command has and some other command of the run lacks, as `out/feb.csv` has for `convert feb.txt out`.
"""

import json
import os
import re
import socket
import stat
import sys
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple, TypeGuard

from ..code.variables import digest_of_text
from .command_directories import NamedDirectory
from .command_search import NamedPaths
from .footprint import Inputs
from .origins import is_data
from .record import (
    APPENDED,
    IN_LIBRARY_PATH,
    IN_PATH,
    READ,
    UNKNOWN,
    UPDATED,
    VARIABLE,
    VERSION,
    WRITTEN,
    Record,
    State,
    digest_of_program,
    find_library_file,
    stamp_in,
    state_of,
    state_of_output,
    state_of_range,
    status_of,
)

TAIL_BYTES: Final = 4096  # A file counts as appended to if it has grown, and this much of its old end has stayed.
_TERM: Final = re.compile(r"[^\W\d_]+|\d+")


def list_terms(texts: Iterable[str]) -> set[str]:
    return {*_TERM.findall(" ".join(texts))}


class RunSettings(NamedTuple):
    """What a worker needs to know about the whole run."""

    project: str  # the directory in which the run was started
    common_terms: list[str]  # the terms that all commands have
    declared_paths: list[str]  # the files of --files, which a command may change

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(self))

    @classmethod
    def load(cls, path: str) -> RunSettings:
        return cls(*json.loads(Path(path).read_bytes()))


class CommandFiles:
    """The files of a command that is about to start. `program` is its executable, and `variables` its environment."""

    def __init__(
        self, settings: RunSettings, argv: list[str], program: str, directory: str, variables: Mapping[str, str]
    ) -> None:
        started_s = time.monotonic()
        self._project = settings.project
        self._directory = directory
        self._own_terms = list_terms([*argv, directory]).difference(settings.common_terms)
        self._named = NamedPaths(argv, program, directory, variables)

        paths = [path for path in self._named.paths if is_data(path, directory)]
        if self._is_own(directory):
            paths.append(directory)
        self._before = {path: status_of(path) for path in [*paths, *settings.declared_paths]}
        # A guess without the command's own terms may name the file of another command.
        guesses = (path for path in self._named.guesses if self._is_own(path) or not self._own_terms)
        self._guessed = {path: status_of(path) for path in guesses if path not in self._before}
        self._tails: dict[str, State] = {}
        self._directories: dict[str, NamedDirectory] = {}
        for path, status in self._before.items():
            if _is_file(status) and not self._is_own(path):
                self._tails[path] = _read_tail(path, status)
            elif _is_directory(status) and not self._is_too_general(path):
                self._directories[path] = NamedDirectory(path, self._is_shared(path))
        self._seconds = time.monotonic() - started_s

    def make_record(self) -> bytes:
        """Return the packed record, once the command has succeeded."""
        inputs: Inputs = {}
        for path, before in self._before.items():
            after = status_of(path)
            if _is_file(before) or _is_file(after):
                inputs |= self._describe_file(path, before, after)
            elif before is None and _is_directory(after):
                self._directories[path] = NamedDirectory(path, self._is_shared(path), is_new=True)
        for directory in self._directories.values():
            inputs |= self._describe_directory(directory)
        inputs |= self._describe_guessed_outputs()
        inputs |= self._describe_patterns(inputs)
        inputs |= {(VARIABLE, name): (None, _digest_place(name)) for name in self._named.places}

        entries = [(kind, name, state) for (kind, name), state in inputs.items()]
        # The record has no directory, because a command's paths stay the same wherever the user repeats the run.
        return Record((*entries,), "", socket.gethostname(), sys.prefix, False, version=VERSION).pack()

    def _describe_file(self, path: str, before: os.stat_result | None, after: os.stat_result | None) -> Inputs:
        """Return the entry of the record for a file, given its status before and after the command."""
        redirection = self._named.redirections.get(path)
        old_size = 0 if before is None else before.st_size
        is_same = before is not None and after is not None and stamp_in(before) == stamp_in(after)

        if path in self._named.code:
            return {(READ, path): state_of(READ, path) if is_same else UNKNOWN}
        if after is None or redirection == ">":
            return {(WRITTEN, path): state_of(WRITTEN, path)}
        if redirection == ">>" or self._has_only_grown(path, before, after):
            return {(APPENDED, path): state_of_range(path, min(old_size, after.st_size), after.st_size)}
        if is_same:
            return {(READ, path): state_of(READ, path)}

        # Others may add to an UPDATED file. A new file of the only command may be the log of the next steps too.
        is_exclusive = self._is_own(path) or (before is not None and not self._own_terms)
        kind = WRITTEN if is_exclusive else UPDATED
        return {(kind, path): state_of_output(kind, path)}

    def _describe_guessed_outputs(self) -> Inputs:
        """Return the entries of the record for the guessed names under which a file has been written."""
        inputs: Inputs = {}
        for path, before in self._guessed.items():
            after = status_of(path)
            is_written = _is_file(after) and (before is None or stamp_in(before) != stamp_in(after))
            if is_written and is_data(path, self._directory):
                inputs |= self._describe_file(path, before, after)
        return inputs

    def _describe_patterns(self, file_inputs: Inputs) -> Inputs:
        """Return the entries of the record for the glob patterns, given those for the files that were examined."""
        inputs: Inputs = {}
        for pattern, paths in self._named.patterns.items():
            inputs |= pattern.compare(paths, file_inputs, self._seconds)
        for _, path in file_inputs:  # The command may have changed a file that an earlier one has only read.
            inputs.pop((READ, path), None)
        return inputs

    def _has_only_grown(self, path: str, before: os.stat_result | None, after: os.stat_result) -> bool:
        if before is None or path not in self._tails:
            return False
        has_grown = after.st_ino == before.st_ino and after.st_size > before.st_size
        return has_grown and _read_tail(path, before) == self._tails[path]

    def _describe_directory(self, directory: NamedDirectory) -> Inputs:
        """Return the entries of the record for a directory, and for the command's files in it."""
        directory_inputs, changed = directory.compare()
        if directory.is_shared:
            paths = [*filter(self._is_own, changed)]
        else:  # The command may read some files of its directory, and write others.
            paths = [*{*changed, *directory.before}] if changed else []

        inputs = dict(directory_inputs)
        for path in paths:
            if path not in self._before:
                inputs |= self._describe_file(path, directory.before.get(path), status_of(path))
        return inputs

    def _is_own(self, path: str) -> bool:
        return not self._own_terms.isdisjoint(_TERM.findall(path))

    def _is_shared(self, directory: str) -> bool:
        return bool(self._own_terms) and not self._is_own(directory)

    def _is_too_general(self, directory: str) -> bool:
        """Return whether a directory is one such as "." or "/tmp", which says nothing about the command's files."""
        prefix = os.path.join(os.path.realpath(directory), "")
        general_directories = self._project, os.path.realpath(tempfile.gettempdir())
        return any(os.path.join(path, "").startswith(prefix) for path in general_directories)


def _is_file(status: os.stat_result | None) -> TypeGuard[os.stat_result]:
    return status is not None and stat.S_ISREG(status.st_mode)


def _is_directory(status: os.stat_result | None) -> bool:
    return status is not None and stat.S_ISDIR(status.st_mode)


def _read_tail(path: str, status: os.stat_result) -> State:
    return state_of_range(path, max(0, status.st_size - TAIL_BYTES), status.st_size)


def _digest_place(name: str) -> bytes:
    """Return the digest of the place where the pool's search path has a program or a library."""
    if name.startswith(IN_PATH):
        return digest_of_program(name.removeprefix(IN_PATH), None)
    return digest_of_text(find_library_file(name.removeprefix(IN_LIBRARY_PATH)))
