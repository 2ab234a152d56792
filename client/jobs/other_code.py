"""Warns when a program that has a task's code reads a result that other code has computed.

A reply with outcomes names their tasks and the versions of their pools' code. The digests of a version's modules are
fetched once, and only by a process that has defined a task for the queue.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ...common.errors import PenstockError

if TYPE_CHECKING:
    from ..connection.steps import Steps

log = logging.getLogger("penstock.code")


class Comparison(NamedTuple):
    """How the code of a task in `module` differs from a pool's code.

    `changed` has this process's digest of each module that differs. `imports` has the globals and the spec of each
    compared module, which show whether it has been reloaded since.
    """

    module: str
    changed: dict[str, str]
    imports: list[tuple[Mapping[str, Any], object]]

    def is_current(self) -> bool:
        return all(namespace.get("__spec__") is spec for namespace, spec in self.imports)


Compare = Callable[[str, str], Comparison]  # takes the name of a task and the digests of a pool's modules

_watched: dict[str, tuple[Compare, dict[tuple[str, str], Comparison]]] = {}  # by queue, and then by task and version
_reused: dict[str, set[int | None]] = {}  # the offsets of reused results, by queue
_warned: dict[tuple[str, str], object] = {}


def watch(queue: str, compare: Compare) -> None:
    """Check the results of a queue from now on, and forget earlier comparisons."""
    _watched[queue] = compare, {}


def accept_reused(queue: str, offsets: Iterable[int | None]) -> None:
    """Exempt stored results from the warning, because their fingerprint or `version` matches this program's."""
    if queue in _watched:
        _reused.setdefault(queue, set()).update(offsets)


def mark(queue: str, body: Mapping[str, Any], outcomes: Sequence[Any]) -> Steps[None]:
    """Mark each `JobOutcome` of a reply that other code has computed, so that reading it logs the warning."""
    if queue in _watched:
        for offsets, code in (yield from find(queue, body)):
            for outcome in outcomes:
                if outcome.offset in offsets:
                    outcome._other_code = code


def find(queue: str, body: Mapping[str, Any]) -> Steps[list[tuple[set[int], tuple[str, dict[str, str]]]]]:
    """Return the jobs of a reply that other code has computed, and about whose code no warning was logged yet.

    Each item is (offsets of the jobs, (the task's module, the digests of the changed modules)). The list is empty if
    this process has no task for the queue.
    """
    if queue not in _watched:
        return []

    marks = []
    compare, comparisons = _watched[queue]
    # Each item names a task, the version of its pool's code, and the jobs that it has computed, as (first, end).
    for task, version, ranges in body.get("codes", ()):
        comparison = comparisons.get((task, version))
        # Compare this process's code with the pool's, unless that was done and no module has been reloaded since.
        if comparison is None or not comparison.is_current():
            from ..connection.operations import fetch_pool_code  # Workers import this module, but not the client.

            try:
                code = yield from fetch_pool_code(queue, version)
            except PenstockError as error:  # The caller must still get its results. The next reply tries again.
                log.debug("the code %s of %s cannot be compared: %s", version, queue, error)
                break
            comparison = comparisons[task, version] = compare(task or code["default"], code["modules"])

        # Report the jobs unless all changed modules have been warned about: `_warned` has those (module, digest)
        # pairs. Reused results are exempt.
        if comparison.changed and not comparison.changed.items() <= _warned.keys():
            offsets = {offset for first, end in ranges for offset in range(first, end)} - _reused.get(queue, set())
            marks.append((offsets, (comparison.module, comparison.changed)))
    return marks


def warn(job: str, module: str, changed: Mapping[str, str]) -> None:
    """Warn that other code has computed `job`, unless this process has already warned about all changed modules.

    `module` is the module of the job's task, and `changed` has the digest of each module that differs.
    """
    claim = object()  # `setdefault` is atomic, so only one thread warns.
    owners = [_warned.setdefault(module_version, claim) for module_version in changed.items()]
    if claim in owners:  # This call was the first to see at least one of the versions.
        log.warning(
            "job %s was computed by other code than this program has: its pool had a different version of %s%s. "
            "If the pool is out of date, restart it and submit the jobs again",
            job,
            f"the module{'s' * (len(changed) > 1)} {', '.join(sorted(changed))}",
            "" if module in changed else f", which {module} uses",
        )
