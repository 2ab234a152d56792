"""Filters, sorts and paginates lists of queues and topics.

This works on the web server's own copy of the counts, so long lists cost the broker nothing.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

from ...client.alerts import is_late
from ...client.overview import QueueCounts, sum_counts
from .view import View

PAGE_SIZE: Final = 50  # The number of rows per page.
STATES: Final[Mapping[str, tuple[str, Callable[[QueueCounts], bool]]]] = {
    "": ("all", lambda row: True),
    "dead": ("with dead jobs", lambda row: row.dead > 0),
    "late": ("late", lambda row: is_late(row)),
    "paused": ("paused", lambda row: row.paused),
    "busy": ("busy", lambda row: row.leased > 0 or row.settled_rate > 0),
}
_SEPARATOR = re.compile(r"[-._]")


class Part[T](NamedTuple):
    """One page of a list. `rows` starts at index `start`, and `found` is the length of the whole list."""

    rows: Sequence[T]
    start: int
    found: int
    size: int = PAGE_SIZE

    @property
    def end(self) -> int:
        return self.start + len(self.rows)

    @property
    def before(self) -> int:
        return max(0, self.start - self.size)


def follow_rows[T](
    view: View,
    rows: Sequence[QueueCounts],
    matches: Iterable[QueueCounts],
    arrange: Callable[[list[QueueCounts]], dict[str, T]],
) -> dict[str, T]:
    """Return the lines of an open list by their names. `arrange` turns queues or topics into sorted lines.

    `rows` has all that exist now, and `matches` those that belong in the list. A new match is inserted where it ranks,
    and a deleted row disappears. All other lines stay, and keep their order, so that they can be read and selected.
    """
    old_names, lines = view.state.get("rows", (set(), {}))
    names = {row.name for row in rows if row.name in old_names} | {row.name for row in matches}
    if names != old_names:
        ranked = arrange([row for row in rows if row.name in names])
        order = [name for name in lines if name in ranked]
        for index, name in enumerate(ranked):
            if name not in lines:
                order.insert(index, name)
        lines = {name: ranked[name] for name in order}
        view.state["rows"] = names, lines
    return cast("dict[str, T]", lines)


def follow_names(
    view: View,
    rows: Sequence[QueueCounts],
    matches: Iterable[QueueCounts],
    sort: Callable[[list[QueueCounts]], list[QueueCounts]],
) -> list[str]:
    """Return the names for an open list that has one line for each row, as `follow_rows` does."""
    return [*follow_rows(view, rows, matches, lambda listed: {row.name: None for row in sort(listed)})]


def part_of[T](rows: Sequence[T], start: int) -> Part[T]:
    start = start if start < len(rows) else 0
    return Part(rows[start : start + PAGE_SIZE], start, len(rows))


def parse_order(view: View, default: str, columns: Iterable[str]) -> tuple[str, bool]:
    """Return the sort column and whether the order is descending.

    Names sort ascending and numbers descending by default. A leading "-" reverses the order.
    """
    text = view.arg("sort", default)
    column = text.removeprefix("-")
    if column not in columns:
        text = column = default
    # `!=` on two booleans is an exclusive or: the "-" flips the default direction.
    return column, (column != "name") != text.startswith("-")


def sort_rows(rows: Iterable[QueueCounts], column: str, is_descending: bool) -> list[QueueCounts]:
    """Sort the rows by `column`, breaking ties by name."""
    ordered = sorted(rows, key=lambda row: row.name)
    if column != "name" or is_descending:
        ordered.sort(key=lambda row: _sort_key(getattr(row, column)), reverse=is_descending)
    return ordered


def _sort_key(value: Any) -> Any:
    return -1.0 if value is None else value


def group_by_prefix(rows: Iterable[QueueCounts], common_prefix: str) -> dict[str, list[QueueCounts]]:
    """Group rows by name prefix, such as "tenant-*". A prefix ends at the first "-", "." or "_" after `common_prefix`.

    A group with only one row is keyed by that row's name.
    """
    groups: dict[str, list[QueueCounts]] = {}
    for row in rows:
        separator = _SEPARATOR.search(row.name, len(common_prefix)) if row.name.startswith(common_prefix) else None
        groups.setdefault(row.name if separator is None else f"{row.name[: separator.end()]}*", []).append(row)
    return {name if len(group) > 1 else group[0].name: group for name, group in groups.items()}


def total_of(name: str, rows: Sequence[QueueCounts]) -> QueueCounts:
    """Return a row named `name` with the summed counts of `rows`."""
    return sum_counts(rows)._replace(name=name, kind=rows[0].kind, paused=all(row.paused for row in rows))
