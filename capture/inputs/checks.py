"""Checks whether the recorded inputs of stored results and checkpoints are still the same.

A "record" lists what a call has used. Each input is a tuple of kind, name and state. The kind says whether it is a file
that was read, an output, a directory listing, a VARIABLE or a LIBRARY. The state is a pair of a file's stamp (its size,
times and inode) and a digest. In the name of a listing, a null character separates the directory from the pattern.
The "setup" is the shell commands that prepare the nodes of a cluster.
"""

import os
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import cache, cached_property, lru_cache
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from ...common.system import system
from ...protocol.reuse import pack_seeds
from ...sources.ambient import read_ambient
from ...sources.distributions import find_distributions, read_version
from ..code.variables import MISSING, SETUP, digest_of_text, digest_of_variable
from . import record as inputs
from .record import LIBRARY, OUTPUTS, TESTED, UPDATED, VARIABLE, WHOLE_OUTPUTS, WRITTEN, Record, State
from .shared_pools import RunningPool, explain_uncompared_variable, find_difference, is_from_environment
from .unchecked import Declarations, explain, find_undeclared
from .updated_file import Version

_REPEATED: Final = "this applies to reused results: "
# A VARIABLE whose name starts like this stands for something that the user may have to be told on reuse.
_NOTICE_PREFIXES: Final = (inputs.JOB_SIZE, inputs.WARNED)
_LABELS: Final = {VARIABLE: "the environment variable ", LIBRARY: "the library "}
_AMBIENT_LABELS: Final = ("the time zone", "the default encoding")


class Viewpoint(NamedTuple):
    """The function whose results a program looks up, and the program's directory.

    `is_local` means that the pool is the program's own, so it has the program's files, variables and libraries. `setup`
    is the digest of the commands that prepare its nodes, if there are any. `remark` gets what the summary should say
    about the results that are reused.
    """

    name: str = ""
    directory: str = ""
    is_local: bool = False
    setup: str = ""
    remark: Callable[[str], object] = str
    overridden: Collection[str] = ()  # the variables that the program has changed since it started its pool
    is_mpi_batch: bool = False  # whether the function is an MPI batch task of a pool
    declarations: Declarations = Declarations()
    sent: Collection[str] = ()  # the variables of the option `env`, on which the ids of results depend
    seeds: Mapping[str, str] = MappingProxyType({})  # the result of `digest_seeds` when the calls are submitted


class _Writer(NamedTuple):
    """A call that has written or updated a file: its position in a lookup, and how it has left the file."""

    position: int
    version: Version
    is_intact: bool


class Verdict(NamedTuple):
    """The label of an input that has changed, or "" if there is none, and the paths of the call's outputs.

    `unchecked` explains why the result cannot be checked, so that it serves only an interrupted run, or is "".
    If the call has drawn random numbers under another seed, `new_seeds` has the present digests of those generators.
    """

    changed: str = ""
    outputs: Sequence[str] = ()
    unchecked: str = ""
    new_seeds: str = ""


def setup_warning(name: str, had_setup: bool) -> str:
    preposition = "with" if had_setup else "without"
    return (
        f"results of {name} are reused from a run {preposition} `setup`: "
        "if that changes the libraries or programs that they use, pass reuse=False once"
    )


def find_present_distributions() -> dict[str, str]:
    """Do what `find_distributions` does, but list the directories of `sys.path` again only if one has changed."""
    stamps = []
    for directory in sys.path:
        with suppress(OSError, TypeError):
            status = os.stat(directory or ".")
            if inputs.time_to_settle_s(status):  # The directory could change again without a new stamp.
                return find_distributions()
            stamps.append((directory, inputs.stamp_in(status)))
    return _find_distributions_once(tuple(stamps))


@lru_cache(maxsize=1)
def _find_distributions_once(stamps: object) -> dict[str, str]:
    """Call `find_distributions`. The argument only makes the cache expire."""
    return find_distributions()


class InputCheck:
    """Checks the records that one lookup has found. Each input is examined only once.

    `writers` has the futures of the calls that run again, by the paths of their outputs. `pools` are the shared pools
    that could run the calls now.
    """

    def __init__(
        self, view: Viewpoint, warn: Callable[[str], None], writers: Mapping[str, Future[Any]],
        pools: Sequence[RunningPool] = (),
    ) -> None:  # fmt: skip
        self._pools = pools
        self._view = view
        self._warn = warn
        self._writers = writers
        self._is_same = cache(self._compare)
        self._refresh = cache(system.refresh_status)
        self._check_setup = cache(self._find_changed_setup_file)

    def check_records(self, packed: Sequence[bytes], updates: Sequence[Mapping[str, bool]] = ()) -> list[Verdict]:
        """Return a verdict for each of the packed records of some results.

        For each record, `updates` may say whether some files still have the call's update, by the recorded names. These
        files are not compared again.
        """
        # Check what the calls have read and appended. Equal records are checked only once.
        updates = updates or [{}] * len(packed)
        keys = [(data, (*findings.items(),)) for data, findings in zip(packed, updates, strict=True)]
        records = {data: Record.unpack(data) for data in {*packed}}
        verdict_by_key = {(data, items): self._judge(records[data], dict(items)) for data, items in {*keys}}
        verdicts = [verdict_by_key[key] for key in keys]

        # List the calls that have written each of the other files.
        writers_by_path = dict[str, list[_Writer]]()
        for position, data in enumerate(packed):
            if not verdicts[position].outputs:
                continue
            record = records[data]
            for kind, name, state in record.inputs:
                is_open_question = kind in WHOLE_OUTPUTS and name not in updates[position]
                if is_open_question and not self._is_out_of_sight(record, kind, name):
                    writer = _Writer(position, Version(kind, state), self._is_unchanged(record, kind, name, state))
                    writers_by_path.setdefault(self.resolve_output(record, name), []).append(writer)

        for path, writers in writers_by_path.items():
            for position in self._select_outdated_writers(path, writers, verdicts):
                verdicts[position] = verdicts[position]._replace(changed=self._label(WRITTEN, path))
        return verdicts

    def _judge(self, record: Record, updates: Mapping[str, bool] = MappingProxyType({})) -> Verdict:
        """Return the verdict for a record, without looking at the files that the call has written or updated."""
        outputs = [self.resolve_output(record, name) for kind, name, _ in record.inputs if kind in OUTPUTS]
        marks = find_undeclared(record, self._view.declarations)
        unchecked = explain(marks) if marks else self._explain_uncompared(record)
        changed = self._find_changed_read(record, updates)
        for name, is_kept in updates.items():
            if not (changed or is_kept or self._is_out_of_sight(record, UPDATED, name)):
                changed = self._label(UPDATED, self.resolve_output(record, name))

        # Each draw is a pair of a package and the digest of its generator.
        names = (name for kind, name, _ in record.inputs if kind == VARIABLE)
        draws = [name.removeprefix(inputs.DRAWN).split() for name in names if name.startswith(inputs.DRAWN)]
        seeds = {package: self._view.seeds.get(package, inputs.UNSEEDED) for package, _ in draws}
        new_seeds = ""
        if reseeded := [package for package, digest in draws if digest != seeds[package]]:
            changed = changed or f"the seed of {reseeded[0]}"
            new_seeds = pack_seeds(seeds)
        return Verdict(changed, outputs, unchecked, new_seeds)

    def _select_outdated_writers(self, path: str, writers: list[_Writer], verdicts: list[Verdict]) -> list[int]:
        """Return the positions of the calls that have to run again for the sake of a file that they have written.

        Only one call's version of the file can be left. The calls that have updated it after that version run again,
        which are all of them if it matches no record. If the last call has replaced it, only that one runs again.
        """
        if any(writer.is_intact and writer.version.kind == WRITTEN for writer in writers):
            return []

        if writers[-1].version.kind != WRITTEN:
            updaters = [writer for writer in writers if writer.version.kind != WRITTEN]
            version_ns = max((writer.version.time_ns for writer in updaters if writer.is_intact), default=-1)
            later_updaters = [writer for writer in updaters if writer.version.time_ns > version_ns]
            outdated = [writer for writer in later_updaters if not writer.version.is_contained_in(path)]
            return [writer.position for writer in outdated if not verdicts[writer.position].changed]

        is_being_written = path in self._writers and not self._writers[path].done()
        if is_being_written or any(verdicts[writer.position].changed for writer in writers):
            return []
        return [writers[-1].position]

    def resolve_output(self, record: Record, name: str) -> str:
        """Return the path that a recorded output has for this program."""
        return self._list_candidate_paths(record, name)[0]

    def check_checkpoint(self, packed: bytes) -> Verdict:
        """Return the verdict for the record of a checkpoint. Outputs only have to exist, since they may have grown."""
        record = Record.unpack(packed)
        verdict = self._judge(record)
        if record.version < inputs.VERSION:  # No file says whether its run has finished, but the call has not.
            verdict = verdict._replace(unchecked=self._explain_uncompared(record))
        missing = [path for path in verdict.outputs if not os.path.exists(path)]
        if missing and not verdict.changed:
            return verdict._replace(changed=f"the file {missing[0]}")
        return verdict

    def _find_changed_read(self, record: Record, skipped_outputs: Collection[str]) -> str:
        """Return the label of the first changed input or appended range, or "" if there is none."""
        # Look for a change: in the setup commands, in the files that they use, and then in the call's own inputs.
        if record.setup and self._view.setup not in ("", record.setup):
            return self._label(VARIABLE, SETUP)
        if self._view.setup and record.of_setup and (changed := self._check_setup(record.of_setup, record.directory)):
            return changed
        for kind, name, state in record.inputs:
            is_compared_later = kind in WHOLE_OUTPUTS or kind == LIBRARY or is_from_environment(kind, name)
            is_skipped = kind in OUTPUTS and name in skipped_outputs
            if is_compared_later or is_skipped or self._is_unchanged(record, kind, name, state):
                continue
            if not self._is_out_of_sight(record, kind, name):
                return self._label(kind, name)

        if self._view.is_local:
            return self._compare_with_program(record)
        return find_difference(record, self._pools, self._view.sent) if self._pools else ""

    def _compare_with_program(self, record: Record) -> str:
        """Return the label of a variable, a library or a setting in which this program differs from a record, or ""."""
        for kind, name, state in record.inputs:
            # The program's variables say nothing about a shared pool's variables.
            is_compared = kind == LIBRARY or (self._view.is_local and is_from_environment(kind, name))
            if is_compared and not self._is_same(kind, name, state):
                return self._label(kind, name)

        for label, recorded, present in zip(_AMBIENT_LABELS, record.ambient, read_ambient(), strict=False):
            if recorded != present:
                return label
        return ""

    def _explain_uncompared(self, record: Record) -> str:
        """Return why an input of a shared pool's result cannot be compared, or "" if all of them can."""
        if self._view.is_local:
            return ""
        for kind, name, state in record.inputs:
            if self._is_out_of_sight(record, kind, name) and not self._is_unchanged(record, kind, name, state):
                return f"this program cannot see {self._label(kind, name)}, which the calls have used on {record.host}"
        if reason := explain_uncompared_variable(record, bool(self._pools), self._view.sent):
            return reason

        # Without a pool, a result still holds if it comes from the libraries and settings that this program has.
        if not self._pools and (label := self._compare_with_program(record)):
            return f"no running pool reports its environment, and this program differs from the calls in {label}"
        return ""

    def _is_out_of_sight(self, record: Record, kind: int, name: str) -> bool:
        """Return whether an input is a path that a shared pool has used on another host, and that is missing here."""
        if kind in (VARIABLE, LIBRARY) or self._view.is_local or record.host == socket.gethostname():
            return False
        path, _, _ = self._list_candidate_paths(record, name)[0].partition("\0")
        return not os.path.lexists(path)

    def give_notices(self, packed: bytes) -> None:
        """Give the warnings that apply to a result or a checkpoint that is reused."""
        record = Record.unpack(packed)
        if record.setup != (self._view.setup or os.environ.get(SETUP, "")):
            self._warn(setup_warning(self._view.name, bool(record.setup)))

        for kind, name, _ in record.inputs:
            if kind == VARIABLE and name.startswith(_NOTICE_PREFIXES):
                self._give_notice(name)
        if record.of_setup and self._view.setup:
            self._view.remark("Penstock cannot see all inputs of `setup`: if you have changed one, pass reuse=False")

    def _give_notice(self, name: str) -> None:
        """Give the warning that the name of a recorded VARIABLE stands for."""
        if name == inputs.JOB_SIZE and inputs.is_in_batch_job():
            self._warn(_REPEATED + inputs.JOB_SIZE_WARNING)
        elif name.startswith(inputs.WARNED):
            self._warn(_REPEATED + name.removeprefix(inputs.WARNED))

    def _find_changed_setup_file(self, packed: bytes, directory: str) -> str:
        """Return the label of the first changed file in the packed record of a `setup`, or "" if there is none.

        Unlike the files of calls, these files may exist only on the nodes.
        """
        record = Record.unpack(packed)._replace(directory=directory)  # The project may have been copied from there.
        for kind, name, state in record.inputs:
            if not self._is_unchanged(record, kind, name, state) and not self._is_only_on_nodes(record, name):
                return self._label(kind, name)
        return ""

    def _is_only_on_nodes(self, record: Record, name: str) -> bool:
        """Return whether a file of another host is in a directory that does not exist here."""
        directory = os.path.dirname(self._list_candidate_paths(record, name)[0])
        return record.host != socket.gethostname() and self._is_same(TESTED, directory, (None, MISSING))

    def _is_unchanged(self, record: Record, kind: int, name: str, state: State) -> bool:
        """Return whether this program sees an input as it was recorded."""
        if kind in (VARIABLE, LIBRARY):
            return self._is_same(kind, name, state)
        return all(self._is_same(kind, path, state) for path in self._list_candidate_paths(record, name))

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
            return name in self._distributions and read_version(self._distributions[name]) == digest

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
        return find_present_distributions()

    def _label(self, kind: int, name: str) -> str:
        """Return the name of an input as users see it."""
        if kind == VARIABLE and name == SETUP:
            return "the setup of the nodes"
        path = os.path.join(*name.split("\0")).removeprefix(self._view.directory + os.sep).removeprefix(f".{os.sep}")
        return _LABELS.get(kind, "") + path
