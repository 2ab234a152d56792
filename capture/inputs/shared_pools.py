"""Checks whether a shared pool still has the variables, libraries, time zone and encoding of a record.

A result holds if one of the pools that could run its call still has all of them, since that pool would give it again.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from ...sources.pool_environment import OF_SESSION, PoolDigests, digest_library
from ..code.variables import SETUP
from .record import IN_LIBRARY_PATH, IN_PATH, LIBRARY, VARIABLE, Record

_PLACES: Final = (IN_PATH, IN_LIBRARY_PATH)


class RunningPool(NamedTuple):
    """The environment that a pool has reported."""

    digests: PoolDigests
    libraries: Collection[str]


def unpack_pools(rows: Iterable[Sequence[str]]) -> list[RunningPool]:
    """Return the pools in the field `environments` of a reply to `job_find`."""
    return [RunningPool(PoolDigests(*digests), frozenset(libraries.split())) for *digests, libraries in rows]


def is_from_environment(kind: int, name: str) -> bool:
    """Return whether an input is a variable of the worker, or a place to which one leads. Marks have spaces instead."""
    return kind == VARIABLE and name != SETUP and (" " not in name or name.startswith(_PLACES))


def list_pool_variables(record: Record, sent: Collection[str]) -> list[str]:
    """Return the variables that a call has got from its pool, because the program has not `sent` them."""
    names = (name.partition(",")[0] for kind, name, _ in record.inputs if is_from_environment(kind, name))
    return [name for name in names if name not in sent]


def find_difference(record: Record, pools: Iterable[RunningPool], sent: Collection[str]) -> str:
    """Return "" if one of the pools has the environment of a record, or else the label of a difference."""
    return min(_compare_pool(record, pool, sent) for pool in pools)


def _compare_pool(record: Record, pool: RunningPool, sent: Collection[str]) -> str:
    for kind, name, (_, digest) in record.inputs:
        if kind == LIBRARY and digest_library(name, digest) not in pool.libraries:
            return f"the library {name}"
        if is_from_environment(kind, name) and not digest:  # The call has seen two values.
            return f"the environment variable {name}"

    if not record.pool:  # Only the libraries can be compared for a result of an earlier release.
        return ""
    recorded = PoolDigests(*record.pool)
    if recorded.time_zone != pool.digests.time_zone and "TZ" not in sent:
        return "the time zone of the pool"
    if recorded.encoding != pool.digests.encoding:
        return "the default encoding of the pool"

    if recorded.variables == pool.digests.variables:
        return ""
    if names := list_pool_variables(record, sent):
        return f"the environment of the pool, from which the calls read {names[0]}"
    return ""


def explain_uncompared_variable(record: Record, has_pools: bool, sent: Collection[str]) -> str:
    """Return why a variable that a call has read from its pool cannot be compared, or "" if all of them can."""
    for name in list_pool_variables(record, sent):
        if not has_pools:
            return f"the calls read the variable {name}, and no running pool reports its environment"
        if not record.pool:
            return f"the calls read the variable {name}, and an earlier release has not recorded the pool's environment"
        if OF_SESSION.match(name):
            return f"the calls read the variable {name}, which differs for each start of a pool"
    return ""
