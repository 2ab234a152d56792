"""Watches the directories and patterns of a command of `job run --resume`, at a cost that tiny commands can bear."""

import glob
import os
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from .footprint import Inputs
from .record import DIRECTORY, LISTED, READ, TESTED, TREE, stamp_in, state_of
from .trees import Tree, digest_tree, read_tree

PAUSE_FACTOR: Final = 20  # A shared directory is read again after this many times as long as reading it took.
OUTPUTS_MAX: Final = 200  # Up to this many files, an output directory is read for every command.
MATCHES_MAX: Final = 200  # Up to this many matches, a pattern is expanded for every command.


class _Finding(NamedTuple):
    """How an earlier command's record has described a directory or a pattern, and until when that serves others."""

    inputs: Inputs
    until_s: float


_findings: dict[str, _Finding] = {}  # by directory, or by the name of a listing


def _recall(name: str) -> Inputs | None:
    # An old finding is safe. If an input has changed since, the command only runs once more than necessary.
    finding = _findings.get(name)
    return finding.inputs if finding and time.monotonic() < finding.until_s else None


class NamedDirectory:
    """A directory as it is before a command. If it `is_shared`, other commands name it too.

    With `is_new`, the directory has appeared during the command.
    """

    def __init__(self, path: str, is_shared: bool, is_new: bool = False) -> None:
        self.path = path
        self.is_shared = is_shared
        self._recent_inputs = _recall(path)
        self.before: Tree = {}
        if self._recent_inputs is None and not is_new:
            self.before = read_tree(path) or {}

    def compare(self) -> tuple[Inputs, list[str]]:
        """Return what to record about the directory itself, and the files that have changed in it.

        A directory in which nothing has changed is an input. Any other directory only has to exist.
        """
        if self._recent_inputs is not None:
            return self._recent_inputs, []

        started_s = time.monotonic()
        after = read_tree(self.path)
        changed = [] if after is None else _list_changes(self.before, after)
        inputs: Inputs = {}
        if os.path.isdir(self.path):
            inputs[TESTED, self.path] = None, DIRECTORY
        if after and not changed:
            inputs[TREE, self.path] = None, digest_tree(after)

        may_pause = after is None or len(after) > (OUTPUTS_MAX if changed else 0)
        if self.is_shared and may_pause:
            now_s = time.monotonic()
            _findings[self.path] = _Finding(inputs, now_s + PAUSE_FACTOR * (now_s - started_s))
        return inputs, changed


class NamedPattern:
    """A glob pattern as it is before a command. It has no `matches` if a recent finding stands for them."""

    def __init__(self, pattern: str, directory: str) -> None:
        self._name = f"{directory}\0{pattern}"
        self._recent_inputs = _recall(self._name)
        self.matches = glob.glob(pattern, root_dir=directory) if self._recent_inputs is None else []
        self._listing = state_of(LISTED, self._name) if self.matches else None

    def compare(self, paths: Sequence[str], file_inputs: Inputs, seconds: float) -> Inputs:
        """Return what to record about the pattern.

        `paths` are its matches, `file_inputs` are the entries for the command's files, and `seconds` is the time that
        examining them has taken.
        """
        if self._recent_inputs is not None:
            return self._recent_inputs
        # A pattern whose matches have changed meanwhile stands for outputs.
        if self._listing is None or state_of(LISTED, self._name) != self._listing:
            return {}

        inputs: Inputs = {(LISTED, self._name): self._listing}
        if len(paths) > MATCHES_MAX and all((READ, path) in file_inputs for path in paths):
            inputs |= {(READ, path): file_inputs[READ, path] for path in paths}
            _findings[self._name] = _Finding(inputs, time.monotonic() + PAUSE_FACTOR * seconds)
        return inputs


def _list_changes(before: Tree, after: Tree) -> list[str]:
    changed = [path for path in after if path not in before or stamp_in(before[path]) != stamp_in(after[path])]
    return [*changed, *before.keys() - after.keys()]
