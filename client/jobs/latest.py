"""Follows jobs to their latest retries, so that a job and its retries count once.

A *link* leads from the offset of a retried job to the offset of its retry in the same queue.
"""

from collections.abc import Iterable, Iterator, Mapping

from ..connection.steps import Steps
from ..types.info import JobInfo
from ..types.job_ids import parse_id
from .completions import fetch_statuses


def follow_retries(queue: str, offsets: Iterable[int]) -> Steps[dict[int, JobInfo]]:
    """Return the statuses of these jobs and of all their retries in the same queue, by offset."""
    infos: dict[int, JobInfo] = {}
    unread = set(offsets)
    while unread:  # A retry can die and be retried, too.
        new_infos = yield from fetch_statuses(queue, sorted(unread))
        infos |= {info.offset: info for info in new_infos}
        unread = {retry for retry in find_links(queue, new_infos).values() if retry not in infos}
    return infos


def find_links(queue: str, infos: Iterable[JobInfo]) -> dict[int, int]:
    """Return the links of these jobs. A job that was moved to another queue has no link."""
    retries = {info.offset: parse_id(info.retried_as) for info in infos if info.retried_as}
    return {offset: retry for offset, (retry_queue, retry) in retries.items() if retry_queue == queue}


def replace_retried(offsets: Iterable[int], links: Mapping[int, int]) -> Iterator[int]:
    """Yield the latest retry of each job, or the job itself if it has none.

    Skip the jobs that a link leads to, because they take the place of their originals.
    """
    retries = set(links.values())
    for offset in offsets:
        if offset in retries:
            continue
        while offset in links:
            offset = links[offset]
        yield offset
