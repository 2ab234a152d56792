"""Requests that summarize many jobs: their statuses, how many match a filter, and why they died."""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ..connection.steps import Steps
from ..session.request import Request
from ..types.job_ids import Span, array_id

if TYPE_CHECKING:
    from ..types.job_search import JobFilter

BLOCK: Final = 1024  # the broker counts statuses in blocks of this many jobs
CODES_SHOWN: Final = 5
# The most requests that `job_errors` sends for one queue. Each request covers about 2,000 jobs in up to 16 ms.
ERROR_REQUESTS: Final = 25


class Neighbours(NamedTuple):
    """A run of consecutive jobs with the same status. `ms` is the approximate run time of each job, if known."""

    first: int
    count: int  # type: ignore[assignment]
    status: str
    ms: int | None


class Part(NamedTuple):
    """A range of consecutive jobs, with the number of jobs in each status."""

    first: int
    count: int  # type: ignore[assignment]
    counts: dict[str, int]


def job_status_runs(queue: str, span: Span, times: bool) -> Steps[list[Neighbours]]:
    """Return the statuses of the jobs in the range `span`, grouping consecutive jobs that have the same status.

    With `times`, the groups also say how long their jobs ran.
    """
    runs: list[Neighbours] = []
    first = span[0]
    end = sum(span)  # A span is (first offset, count).
    while first < end:
        args = {"queue": queue, "offset": first, "count": end - first, "times": times}
        body = (yield Request("job_courses", args)).body
        runs += map(Neighbours._make, body["courses"])
        first = int(body["next"])
    return runs


def job_parts(queue: str, span: Span, size: int) -> Steps[list[Part]]:
    """Divide the jobs in the range `span` into parts of `size` jobs, and count the statuses in each part.

    The parts are aligned to multiples of `size`, which must be a multiple of BLOCK.
    """
    parts: list[Part] = []
    first: int | None = span[0]  # A span is (first offset, count), so its sum is its end.
    while first is not None:
        args = {"queue": queue, "offset": first, "count": sum(span) - first, "blocks": size // BLOCK}
        body = (yield Request("job_parts", args)).body
        for start, count, counts in body["parts"]:
            if parts and start % size:  # the previous reply ended in the middle of this part
                last = parts.pop()
                start = last.first
                count = last.count + count
                counts = Counter(last.counts) + Counter(counts)
            parts.append(Part(start, count, dict(counts)))
        first = body["next"]
    return parts


def describe_mixed_code(queue: str, spans: Sequence[Span], is_table: bool) -> Steps[str]:
    """Return a warning if more than one version of the code has computed these jobs, and "" otherwise.

    `is_table` says that the user is getting a table of the results, which shows the versions.
    """
    codes: Counter[str] = Counter()
    if sum(count for _, count in spans) > 1:
        for first, count in spans:
            end = first + count
            while first < end:
                body = (yield Request("job_codes", {"queue": queue, "offset": first, "count": end - first})).body
                codes.update(dict(body["codes"]))
                first = int(body["next"])
    if len(codes) < 2:
        return ""

    code_counts = ", ".join(f"{count:,} by {code}" for code, count in codes.most_common(CODES_SHOWN))
    id = array_id(queue, spans)
    source = "the column job.code" if is_table else f"`penstock job result {id} --csv FILE`"
    return (
        f"the jobs of {id} were computed by {len(codes)} versions of the code ({code_counts}): "
        f"{source} shows the version of each job"
    )


def job_errors(queue: str) -> Steps[tuple[Counter[str], bool]]:
    """Count the dead jobs of a queue by error, and return the counts and whether they are complete.

    The number of requests is limited, however many jobs have died.
    """
    error_counts: Counter[str] = Counter()
    after: int | None = 0
    for _ in range(ERROR_REQUESTS):
        body = (yield Request("job_errors", {"queue": queue, "after": after})).body
        error_counts.update(dict(body["errors"]))
        after = body["next"]
        if after is None:
            break
    return error_counts, after is None


def count_matches(queue: str, job_filter: JobFilter, after: int | None) -> Steps[tuple[int, int | None]]:
    """Count matching jobs with one request, going back from `after` (None starts with the newest job).

    Returns the count and the `after` for the next call, which is None at the end.
    """
    from ..types.job_search import filter_args

    args = {"queue": queue, **filter_args(**job_filter), **({} if after is None else {"after": after})}
    body = (yield Request("job_matches", args)).body
    return int(body["count"]), int(body["next"]) if body["more"] else None
