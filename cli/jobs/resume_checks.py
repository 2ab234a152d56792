"""Finds out which commands of `job run --resume` have to run again, because a file has changed since they succeeded.

The worker saves a record with each command (`capture/inputs/command_files.py`). The files of --files are the same for
all commands of a run, and may be many, so their digests are stored only once.
"""

import json
import os
from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from itertools import batched
from pathlib import Path
from typing import Final

from ...capture.code.surroundings import matching_files
from ...capture.inputs.checks import InputCheck, Viewpoint
from ...capture.inputs.declared_files import FileDigests
from ...capture.inputs.record import OUTPUTS, READ, UPDATED, Record, is_unchanged
from ...capture.objects.digests import Doubt
from ...client.connection.steps import AllOf, Steps
from ...client.jobs.commands import COMMANDS_QUEUE
from ...client.large.stubs import read_inline
from ...client.reuse.update_history import UpdateHistory
from ...client.session.request import Request
from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument
from ...common.warnings import warn
from ...protocol import values, wire
from ...protocol.large_values import is_stub
from ...protocol.reuse import INPUTS

FETCHED_MAX: Final = 100  # This many results are in memory at once. Those of earlier releases may be long.
DECLARED_FILE: Final = "declared-files.json"


def find_declared_files(patterns: Iterable[str]) -> list[str]:
    """Return the absolute paths for the patterns of --files. Raises InvalidArgument if one matches no file."""
    paths = set()
    for pattern in patterns:
        try:
            paths.update(matching_files([pattern], os.getcwd()))
        except InvalidArgument:
            hint = "give a path, a directory or a pattern, as in --files 'data/*.csv'"
            raise InvalidArgument(f"--files has {pattern!r}, which matches no file in {os.getcwd()}", hint) from None
    return sorted(paths)


class DeclaredFiles:
    """The files of --files at `paths`, and the versions of them that the earlier commands of a study have seen."""

    def __init__(self, study: Path, paths: Sequence[str]) -> None:
        self._path = study / DECLARED_FILE
        self._digests = _digest_files(study, paths)
        # Each version has the offset of the first job that has seen it, and the digests by path.
        self._versions: list[tuple[int, dict[str, str]]] = [(0, {})]
        if self._path.exists():
            self._versions = json.loads(self._path.read_bytes())
        self._list_changes = cache(self._compare)

    def list_changes(self, offset: int) -> list[str]:
        """Return the paths of the files that differ from what the job with this offset has seen."""
        return self._list_changes(bisect_right(self._versions, offset, key=lambda version: version[0]) - 1)

    def _compare(self, index: int) -> list[str]:
        _, old_digests = self._versions[index]
        changed = [path for path, digest in self._digests.items() if digest != old_digests.get(path)]
        return changed + [path for path in old_digests if not os.path.exists(path)]

    def save(self, next_offset: int) -> None:
        """Record that the jobs from this offset on see the present files."""
        _, latest_digests = self._versions[-1]
        if self._digests != latest_digests:
            write_durably(self._path, json.dumps([*self._versions, (next_offset, self._digests)]).encode())


def _digest_files(study: Path, paths: Sequence[str]) -> dict[str, str]:
    try:
        digests = FileDigests(study).parts(paths, os.getcwd()).values()
    except Doubt as doubt:
        raise InvalidArgument(f"--files cannot be compared, because {doubt}", "give files that you can read") from None
    return {path: digest.hex() for path, digest in zip(paths, digests, strict=True)}


def fetch_records(offsets: Iterable[int]) -> Steps[dict[int, bytes]]:
    """Return the packed records of these commands, by offset. Up to 0.10.0, commands had none."""
    records = {}
    for chunk in batched(offsets, FETCHED_MAX, strict=False):
        saved = yield from _fetch_values("job_saved", chunk, name=INPUTS)
        results = yield from _fetch_values("job_result", [offset for offset in chunk if offset not in saved])
        for offset in chunk:
            if offset in saved:
                records[offset] = values.unpack((yield from read_inline(COMMANDS_QUEUE, offset, saved[offset])))
            elif offset in results and not is_stub(results[offset]):
                records[offset] = values.unpack(results[offset]).get(INPUTS)
    return {offset: record for offset, record in records.items() if record is not None}


def _fetch_values(operation: str, offsets: Sequence[int], **arguments: str) -> Steps[dict[int, bytes]]:
    """Return the packed value with which the broker replies for each of these commands, if there is one."""
    requests = {
        offset: Request(operation, {"queue": COMMANDS_QUEUE, "offset": offset, **arguments}) for offset in offsets
    }
    if requests:
        yield AllOf([*requests.values()])
    return {offset: wire.unpack_payload(request.data)[0][0] for offset, request in requests.items() if request.data}


def find_changes(
    offsets: Iterable[int],
    packed_records: Mapping[int, bytes],
    declared: DeclaredFiles,
    updates: Sequence[Mapping[str, bool]] = (),
) -> dict[int, str]:
    """Return the name of a changed file for each of these succeeded commands that has to run again, by offset.

    `updates` is the result of `UpdateHistory.find_updates` for the records.
    """
    check = InputCheck(Viewpoint(directory=os.getcwd(), is_local=True), warn, {})
    records = {offset: Record.unpack(packed) for offset, packed in packed_records.items()}
    verdicts = check.check_records([*packed_records.values()], updates)
    changes = {offset: verdict.changed for offset, verdict in zip(records, verdicts, strict=True) if verdict.changed}
    changes = _find_overtaken(records) | changes

    outputs = {path for record in records.values() for kind, path, _ in record.inputs if kind in OUTPUTS}
    for offset in offsets:
        if changed_path := next((path for path in declared.list_changes(offset) if path not in outputs), None):
            changes.setdefault(offset, _shorten(changed_path))
    return changes


def settle_doubts(history: UpdateHistory, skipped_offsets: Collection[int], keeps_changes: bool) -> None:
    """Raise InvalidArgument if a file may have lost the updates of these commands, unless the user `keeps_changes`.

    Repeating the commands could add their rows twice, and skipping them could leave the rows out.
    """
    paths = history.list_doubted(skipped_offsets)
    if paths and not keeps_changes:
        names = [*map(_shorten, paths)]
        raise InvalidArgument(
            f"{', '.join(names)} changed after earlier commands had updated it, so their updates may be gone",
            "add --keep-changes to keep it and skip these commands, or delete it to run them again",
        )
    history.accept(paths)


def _find_overtaken(records: Mapping[int, Record]) -> dict[int, str]:
    """Return the commands during which somebody has edited a shared input, with its name.

    Such a command has taken the file for its output. But other commands have only read an older version of it.
    """
    entries = [(offset, *entry) for offset, record in records.items() for entry in record.inputs]
    updated = {path for _, kind, path, _ in entries if kind == UPDATED}
    read_versions = {(path, state) for _, kind, path, state in entries if kind == READ and path in updated}
    edited = {path for path, state in read_versions if not is_unchanged(READ, path, state)}
    return {offset: _shorten(path) for offset, kind, path, _ in entries if kind == UPDATED and path in edited}


def _shorten(path: str) -> str:
    return path.removeprefix(os.getcwd() + os.sep)
