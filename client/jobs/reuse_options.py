"""Checks the options `reuse`, `version` and `files`."""

import os
from collections.abc import Iterable, Sequence
from typing import Any, Final

from ...common.errors import InvalidArgument, shown
from ...common.library_values import to_built_in
from ...common.units import Duration, duration_ms
from ...protocol.queue_options import Options
from ...protocol.reuse import ANY_AGE_MS
from ..types.checks import check_list

_DEFAULTS: Final = Options()


class _NoReuse(int):
    """The default of `reuse`. It equals False, but only an explicit False overrides another `reuse`."""

    def __repr__(self) -> str:
        return "False"


NO_REUSE: Any = _NoReuse()


def reuse_ms_of(reuse: bool | Duration | None) -> int | None:
    """Return the greatest age of a result that the option `reuse` allows, or None for no reuse."""
    reuse = to_built_in(reuse)
    if reuse is None or isinstance(reuse, bool | _NoReuse):
        return ANY_AGE_MS if reuse else None
    if not (age_ms := duration_ms(reuse, "reuse")):
        raise InvalidArgument(f"reuse is {shown(reuse)}", 'give True, or a duration such as "30d"')
    return min(age_ms, ANY_AGE_MS - 1)  # Even the greatest age is a declaration, which `True` is not.


def check_version(version: object, has_reuse: bool) -> None:
    """Raise InvalidArgument unless `version` is None, or a string that is combined with `reuse`."""
    if version is not None and not (isinstance(version, str) and version and has_reuse):
        raise InvalidArgument(
            f"version={shown(version)} cannot be used", 'give a string, as in reuse="30d", version="2"'
        )


def read_patterns(files: Iterable[Any] | None) -> list[str] | None:
    """Return the patterns in the option `files` as strings, or None without that option. Raises InvalidArgument."""
    if files is None:
        return None
    patterns = check_list(files, "files", 'paths or patterns, such as ["data/*.csv"]')
    if invalid := [pattern for pattern in patterns if not isinstance(pattern, str | os.PathLike)]:
        raise InvalidArgument(f"files has {shown(invalid[0])}", 'give paths or patterns, such as ["data/*.csv"]')
    return [*map(os.fspath, patterns)]


def retention_options(ages_ms: Sequence[int | None]) -> dict[str, Any]:
    """Return the options with which a new queue keeps results and fingerprints for as long as they may be reused."""
    retention_ms = max((age_ms for age_ms in ages_ms if age_ms is not None and age_ms < ANY_AGE_MS), default=0)
    if retention_ms <= _DEFAULTS.result_ttl_ms:
        return {}
    # On its own, `result_ttl` would delete the results at that age.
    return {"result_ttl": retention_ms / 1000, "keep_results": _DEFAULTS.keep_results, "unique": retention_ms / 1000}
