"""Checks whether the recorded inputs of stored results and checkpoints are still the same.

A "record" lists what a call has used. Each input is a tuple of kind, name and state. The kind says whether it is a file
that was read or WRITTEN, a directory listing, a VARIABLE or a LIBRARY. The state is a pair of a file's stamp (its size,
times and inode) and a digest. In the name of a listing, a null character separates the directory from the pattern.
The "setup" is the shell commands that prepare the nodes of a cluster.
"""

import os
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from functools import cache, cached_property
from typing import Any, Final, NamedTuple

from ...common.system import system
from ..code.variables import MISSING, SETUP, digest_of_text, digest_of_variable
from ..state.seeds import NEVER, seed_warning, seeds_of_program
from . import record as inputs
from .record import LIBRARY, TESTED, VARIABLE, WRITTEN, Record, State

_REPEATED: Final = "this applies to reused results: "
# A VARIABLE whose name starts like this stands for something that the user may have to be told on reuse.
_NOTICE_PREFIXES: Final = (inputs.UNWATCHED, inputs.APPENDED, inputs.JOB_SIZE, inputs.WARNED, inputs.DRAWN)
_LABELS: Final = {VARIABLE: "the environment variable ", LIBRARY: "the library "}


class Viewpoint(NamedTuple):
    """The function whose results a program looks up, and the program's directory.

    `is_local` means that the pool is the program's own, so it has the program's files, variables and libraries. `setup`
    is the digest of the commands that prepare its nodes, if there are any. `unwatched` gets the names of the UNWATCHED
    and APPENDED inputs of the records that are reused.
    """

    name: str = ""
    directory: str = ""
    is_local: bool = False
    setup: str = ""
    unwatched: Callable[[str], object] = str
    overridden: Collection[str] = ()  # the variables that the program has changed since it started its pool
    is_mpi_batch: bool = False  # whether the function is an MPI batch task of a pool


class _Writer(NamedTuple):
    """A call that has written a file: its position in a lookup, and whether the file is still as the call left it."""

    position: int
    is_intact: bool


class Verdict(NamedTuple):
    """The label of an input that has changed, or "" if there is none, and the paths of the call's outputs."""

    changed: str = ""
    outputs: Sequence[str] = ()


def setup_warning(name: str, had_setup: bool) -> str:
    preposition = "with" if had_setup else "without"
    return (
        f"results of {name} are reused from a run {preposition} `setup`: "
        "if that changes the libraries or programs that they use, pass reuse=False once"
    )


class InputCheck:
    """Checks the records that one lookup has found. Each input is examined only once.

    `writers` has the futures of the calls that run again, by the paths of their outputs.
    """

    def __init__(self, view: Viewpoint, warn: Callable[[str], None], writers: Mapping[str, Future[Any]]) -> None:
        self._view = view
        self._warn = warn
        self._writers = writers
        self._is_same = cache(self._compare)
        self._refresh = cache(system.refresh_status)
        self._check_setup = cache(self._find_changed_setup_file)

    def check_records(self, packed: Sequence[bytes]) -> list[Verdict]:
        """Return a verdict for each of the packed records of some results.

        If several calls of one lookup have written the same file, only one call's version can be left. So it is enough
        that the file matches one record, and otherwise only the last of these calls runs again.
        """
        # Check what the calls have read. Equal records are checked only once.
        records = {data: Record.unpack(data) for data in {*packed}}
        changes = {data: self._find_changed_read(record) for data, record in records.items()}
        verdicts = [Verdict(changes[data]) for data in packed]

        # List the calls that have written each file.
        writers_by_path = dict[str, list[_Writer]]()
        outputs = {data: _list_outputs(record) for data, record in records.items()}
        for position, data in enumerate(packed):
            if not outputs[data]:
                continue
            record = records[data]
            paths = [self._resolve_output(record, name) for name, _ in outputs[data]]
            verdicts[position] = Verdict(changes[data], paths)
            for path, (name, state) in zip(paths, outputs[data], strict=True):
                is_intact = self._is_unchanged(record, WRITTEN, name, state)
                writers_by_path.setdefault(path, []).append(_Writer(position, is_intact))

        self._outdate_last_writers(writers_by_path, verdicts)
        return verdicts

    def _outdate_last_writers(self, writers_by_path: Mapping[str, list[_Writer]], verdicts: list[Verdict]) -> None:
        """Mark each file's last writer as changed, unless the file matches a record or will be written anyway."""
        for path, writers in writers_by_path.items():
            is_being_written = path in self._writers and not self._writers[path].done()
            if is_being_written or any(writer.is_intact or verdicts[writer.position].changed for writer in writers):
                continue
            last = writers[-1].position
            verdicts[last] = verdicts[last]._replace(changed=self._label(WRITTEN, path))

    def _resolve_output(self, record: Record, name: str) -> str:
        """Return the path that a recorded output has for this program."""
        return self._list_candidate_paths(record, name)[0]

    def check_checkpoint(self, packed: bytes) -> str:
        """Return what has changed since a checkpoint, or "". Outputs only have to exist, since they may have grown."""
        record = Record.unpack(packed)
        if changed := self._find_changed_read(record):
            return changed

        for name, _ in _list_outputs(record):
            path = self._resolve_output(record, name)
            if not os.path.exists(path):
                return f"the file {path}"
        return ""

    def _find_changed_read(self, record: Record) -> str:
        """Return the label of the first changed input, or else "" after giving the warnings that apply to reuse."""
        # Look for a change: in the setup commands, in the files that they use, and then in the call's own inputs.
        if record.setup and self._view.setup not in ("", record.setup):
            return self._label(VARIABLE, SETUP)
        if self._view.setup and record.of_setup and (changed := self._check_setup(record.of_setup, record.directory)):
            return changed
        for kind, name, state in record.inputs:
            if kind != WRITTEN and not self._is_unchanged(record, kind, name, state):
                return self._label(kind, name)

        self._report_unchecked(record)
        return ""

    def _report_unchecked(self, record: Record) -> None:
        """Tell the user what could not be checked for a result that is reused."""
        if record.setup != (self._view.setup or os.environ.get(SETUP, "")):
            self._warn(setup_warning(self._view.name, bool(record.setup)))
        if record.is_incomplete:
            self._view.unwatched(f"{inputs.HIDING}its libraries")

        for kind, name, _ in record.inputs:
            if kind == VARIABLE and name.startswith(_NOTICE_PREFIXES):
                self._give_notice(name)
        if record.of_setup and self._view.setup:
            self._view.unwatched(f"{inputs.UNWATCHED}`setup`")

    def _give_notice(self, name: str) -> None:
        """Report the unwatched input or the warning that the name of a recorded VARIABLE stands for."""
        if name.startswith((inputs.UNWATCHED, inputs.APPENDED)):
            self._view.unwatched(name)
        elif name == inputs.JOB_SIZE and inputs.is_in_batch_job():
            self._warn(_REPEATED + inputs.JOB_SIZE_WARNING)
        elif name.startswith(inputs.WARNED):
            self._warn(_REPEATED + name.removeprefix(inputs.WARNED))
        elif name.startswith(inputs.DRAWN):
            # The call has drawn random numbers from `package`. `when` is when its worker seeded that generator: never,
            # on import or later. Warn if the program seeds it at a later stage, because the call has not seen that.
            package, when = name.removeprefix(inputs.DRAWN).split()
            if seeds_of_program().get(package, NEVER) > int(when):
                self._warn(seed_warning(self._view.name, package))

    def _find_changed_setup_file(self, packed: bytes, directory: str) -> str:
        """Return the label of the first changed file in the packed record of a `setup`, or "" if there is none.

        Unlike the files of calls, these files may exist only on the nodes.
        """
        check = InputCheck(self._view._replace(is_local=False), self._warn, {})
        record = Record.unpack(packed)._replace(directory=directory)  # The project may have been copied from there.
        for kind, name, state in record.inputs:
            if not check._is_unchanged(record, kind, name, state):
                return self._label(kind, name)
        return ""

    def _is_unchanged(self, record: Record, kind: int, name: str, state: State) -> bool:
        """Return whether an input is unchanged. An input that this program cannot see passes with a warning."""
        if kind in (VARIABLE, LIBRARY):
            candidates = [name]
        else:
            candidates = self._list_candidate_paths(record, name)
        if all(self._is_same(kind, candidate, state) for candidate in candidates):
            return True
        # The input differs. That is a change, unless the pool is elsewhere and this program cannot see the input.
        if self._view.is_local or state == inputs.UNKNOWN or not self._is_hidden(record, kind, candidates[0], state):
            return False

        subject = {VARIABLE: f"environment variable {name}", LIBRARY: "libraries"}.get(kind, "files")
        self._warn(
            f"this program cannot see the {subject} with which the pool on {record.host} has computed results of "
            f"{self._view.name}, so the results are reused without that check: after a change, pass reuse=False"
        )
        return True

    def _is_hidden(self, record: Record, kind: int, name: str, state: State) -> bool:
        """Return whether an input that differs from its record may only be invisible to this program.

        This applies to a variable that is not set here, a library of another Python environment, an unreadable file,
        and a file of another host whose directory does not exist here.
        """
        is_other_host = record.host != socket.gethostname()
        if kind == VARIABLE:
            return name not in os.environ
        if kind == LIBRARY:
            return record.prefix != sys.prefix or name not in self._distributions

        # Compare with made-up states, to ask whether the file is unreadable, and whether its directory is missing.
        if self._is_same(kind, name, (None, inputs.UNREADABLE)):
            return True
        if kind == inputs.LISTED:
            directory, _, _ = name.partition("\0")
        else:
            directory = os.path.dirname(name)
        return is_other_host and self._is_same(TESTED, directory, (None, MISSING))

    def _list_candidate_paths(self, record: Record, name: str) -> list[str]:
        """Return the paths that a recorded path may stand for.

        In a copy of a project, an absolute path may have come from `__file__`, or may still lead to the original.
        """
        our_directory = self._view.directory
        recorded_directory = record.directory
        if not os.path.isabs(name):
            return [os.path.join(our_directory, name)]

        has_moved = recorded_directory and recorded_directory != our_directory
        is_in_project = name.startswith((recorded_directory + os.sep, recorded_directory + "\0"))
        if not (has_moved and is_in_project):
            return [name]

        # The project has been copied or moved. Try the path in the copy, and the original if that still exists.
        paths = [our_directory + name.removeprefix(recorded_directory)]
        if os.path.isdir(recorded_directory):
            paths.append(name)
        return paths

    def _compare(self, kind: int, name: str, state: State) -> bool:
        """Return whether an input, as this program sees it now, matches its recorded `state`."""
        _, digest = state
        if kind == VARIABLE and name.startswith(inputs.FROM_SETUP):  # `setup` sets it, unless the program overrides it.
            return name.removeprefix(inputs.FROM_SETUP) not in self._view.overridden
        if kind == VARIABLE:
            return self._digest_variable(name) == digest
        if kind == LIBRARY:
            return name in self._distributions and inputs.read_version(self._distributions[name]) == digest

        # This is a path. Refresh its cached status, and its directory too, since NFS also remembers missing names.
        path, _, _ = name.partition("\0")
        self._refresh(os.path.dirname(path))
        self._refresh(path)
        return inputs.is_unchanged(kind, name, state)

    def _digest_variable(self, name: str) -> bytes:
        """Return the digest of a VARIABLE as this program sees it. Some names stand for something else."""
        if name == SETUP and self._view.setup:
            return digest_of_variable(name, self._view.setup)
        if name.startswith(inputs.IN_PATH):  # Where PATH leads for a program.
            return inputs.digest_of_program(name.removeprefix(inputs.IN_PATH), None)
        if name.startswith(inputs.IN_LIBRARY_PATH):  # Where LD_LIBRARY_PATH leads for a library.
            return digest_of_text(inputs.find_library_file(name.removeprefix(inputs.IN_LIBRARY_PATH)))
        if name.endswith("*"):  # All variables with a prefix.
            return inputs.digest_of_variables(name.removesuffix("*"), os.environ)
        return digest_of_variable(name, os.environ.get(name))

    @cached_property
    def _distributions(self) -> dict[str, str]:
        return inputs.find_distributions()

    def _label(self, kind: int, name: str) -> str:
        """Return the name of an input as users see it."""
        if kind == VARIABLE and name == SETUP:
            return "the setup of the nodes"
        path = os.path.join(*name.split("\0")).removeprefix(self._view.directory + os.sep).removeprefix(f".{os.sep}")
        return _LABELS.get(kind, "") + path


def _list_outputs(record: Record) -> list[tuple[str, State]]:
    return [(name, state) for kind, name, state in record.inputs if kind == WRITTEN]
