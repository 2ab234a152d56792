"""Lists the jobs that are currently running, in pools or with other consumers."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rich.text import Text

from ...common.units import age_text, count_text
from .lines import DIM, PROGRESS_WIDTH, Column, format_progress, render_parts, render_table

if TYPE_CHECKING:
    from ..types.queues import QueueInfo, TenantInfo

FETCHED_MAX: Final = 100  # The most running jobs to fetch from each queue.
TENANTS_SHOWN: Final = 10  # The most users or tenants to list above the running jobs.


class Running(NamedTuple):
    """A running job. `where` names its rank or consumer, and `since_s` is its start as a Unix timestamp."""

    id: str
    where: str
    since_s: float | None
    progress: float | None
    text: str


def list_running_jobs(client: Any, first_offsets: Mapping[str, int]) -> Iterator[Running]:
    """Yield the running jobs, oldest first. `first_offsets` maps each queue to the lowest offset to include."""
    ranks = {worker.job: f"rank {worker.rank} on {pool.host}" for pool in client.pools() for worker in pool.workers}
    for queue, offset in first_offsets.items():
        page = client.search_jobs(queue, status="running", newest=False, limit=FETCHED_MAX, after=offset - 1)
        for job in page.jobs:
            where = ranks.get(job.id) or job.owner or ""
            yield Running(job.id, where, job.started_at, job.progress, job.text or "")


def running_lines(jobs: Iterable[Running], width: int, now_s: float) -> list[Text]:
    """Return a header line followed by one line for each job."""

    def age(job: Running) -> str:
        return "" if job.since_s is None else age_text(max(0.0, now_s - job.since_s))

    # Each column has a title, a minimum width, a function for its text, and optionally a function for its style.
    columns: Sequence[Column[Running]] = (
        Column("  JOB", 14, lambda job: f"  {job.id}", max_width=24, is_left=True),
        Column(
            "PROGRESS", PROGRESS_WIDTH, lambda job: format_progress(job.progress), lambda job: "green", is_left=True
        ),
        Column("FOR", 7, age),
        Column("WHERE", 10, lambda job: job.where, lambda job: DIM, max_width=24, hide_rank=2, is_left=True),
        Column("", 16, lambda job: job.text, max_width=200, hide_rank=1, is_left=True),
    )
    return render_table(columns, jobs, width)


def tenant_lines(info: QueueInfo, width: int) -> Iterator[Text]:
    """Yield a table of the users or tenants that have the most jobs in a fair queue. Other queues get no lines."""
    if not info.tenants:
        return
    columns: Sequence[Column[TenantInfo]] = (
        Column(f"  {info.fair_by}".upper(), 14, lambda tenant: f"  {tenant.name or '-'}", max_width=40, is_left=True),
        Column("WAITING", 7, lambda tenant: count_text(tenant.waiting)),
        Column("LEASED", 7, lambda tenant: count_text(tenant.leased)),
    )

    yield from render_table(columns, info.tenants[:TENANTS_SHOWN], width)
    hidden_count = (info.tenant_count or 0) - TENANTS_SHOWN
    if hidden_count > 0:
        yield render_parts([(f"  and {hidden_count:,} more", DIM)], width)
    yield Text()  # An empty line ends the table.
