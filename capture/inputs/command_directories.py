"""Watches the directories that a command of `job run --resume` names, at a cost that many tiny commands can bear."""

import os
import time
from typing import Final, NamedTuple

from .footprint import Inputs
from .record import DIRECTORY, TESTED, TREE, stamp_in
from .trees import Tree, digest_tree, read_tree

PAUSE_FACTOR: Final = 20  # A shared directory is read again after this many times as long as reading it took.
OUTPUTS_MAX: Final = 200  # Up to this many files, an output directory is read for every command.


class _Finding(NamedTuple):
    """How the record of an earlier command has described a directory, and until when that serves for others."""

    inputs: Inputs
    until_s: float


_findings: dict[str, _Finding] = {}  # by directory


class NamedDirectory:
    """A directory as it is before a command. If it `is_shared`, other commands name it too.

    With `is_new`, the directory has appeared during the command.
    """

    def __init__(self, path: str, is_shared: bool, is_new: bool = False) -> None:
        self.path = path
        self.is_shared = is_shared
        # An old finding is safe. If an input has changed since, the command only runs once more than necessary.
        finding = _findings.get(path)
        self._recent_inputs = finding.inputs if finding and time.monotonic() < finding.until_s else None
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


def _list_changes(before: Tree, after: Tree) -> list[str]:
    changed = [path for path in after if path not in before or stamp_in(before[path]) != stamp_in(after[path])]
    return [*changed, *before.keys() - after.keys()]
