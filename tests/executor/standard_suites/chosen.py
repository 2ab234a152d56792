"""Which tests of another project run with an executor of Penstock."""

from collections.abc import Iterable, Mapping

import pytest


def leave_out(items: list[pytest.Item], excluded: Mapping[str, Iterable[str]]) -> None:
    """Remove the tests that are named under a reason: by themselves, or by their class. Fails if one does not exist."""
    names = {name for group in excluded.values() for name in group}
    found = {name for item in items for name in _names(item)}
    repeats = bool(items) and items[0].config.getoption("lf")  # then pytest has found only those that failed
    if not repeats and (missing := names - found):
        raise pytest.UsageError(f"excluded, but no test has this name: {', '.join(sorted(missing))}")
    items[:] = [item for item in items if not names & _names(item)]


def _names(item: pytest.Item) -> set[str]:
    owner = item.getparent(pytest.Class)
    name = item.name.split("[")[0]
    return {name} if owner is None else {name, owner.name, f"{owner.name}.{name}"}
