"""Reads many jobs of a queue in the form that the broker sends them, which is much cheaper than a `JobRow` for each."""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from ...protocol.limits import ITEMS_MAX
from ...protocol.operations import OLDEST
from ..connection.steps import Steps
from ..session.request import Request

if TYPE_CHECKING:
    from ..connection.connection import Connection

GAP_MAX: Final = 32  # Reading this many unwanted jobs costs less than another request.

JobFields = Mapping[str, Any]  # one job in the broker's reply to `jobs`


def read_page(queue: str, after: int, has_bodies: bool, limit: int = ITEMS_MAX) -> Steps[Mapping[str, Any]]:
    """Return the broker's reply with the jobs that follow the offset `after`."""
    arguments = {"queue": queue, "order": OLDEST, "limit": limit, "bodies": has_bodies, "after": after}
    request = yield Request("jobs", arguments)
    page: Mapping[str, Any] = request.body
    return page


def iterate_jobs(connection: Connection, queue: str, has_bodies: bool) -> Iterator[JobFields]:
    """Yield all jobs that a queue still has, starting with the oldest."""
    page: Mapping[str, Any] = {"more": True, "next": -1}
    while page["more"]:
        page = connection.run(read_page(queue, page["next"], has_bodies))
        yield from page["jobs"]


def iterate_selected_jobs(
    connection: Connection, queue: str, offsets: Iterable[int], has_bodies: bool
) -> Iterator[JobFields]:
    """Yield the jobs with these offsets in ascending order. A job that the queue no longer has is left out."""
    selected = set(offsets)
    for first, last in _group_neighbours(selected):
        position = first - 1
        while position < last:
            page = connection.run(read_page(queue, position, has_bodies, min(ITEMS_MAX, last - position)))
            yield from (job for job in page["jobs"] if job["offset"] in selected and job["offset"] <= last)
            position = page["next"] if page["more"] else last


def _group_neighbours(offsets: Iterable[int]) -> list[list[int]]:
    """Return the first and the last offset of each group of offsets that are close to each other."""
    groups: list[list[int]] = []
    for offset in sorted(offsets):
        if groups and offset - groups[-1][1] <= GAP_MAX:
            groups[-1][1] = offset
        else:
            groups.append([offset, offset])
    return groups
