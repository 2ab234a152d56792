"""Renders pools and their ranks as lines for `penstock top` and `penstock pool status`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from rich.text import Text

from ...client.display.lines import DIM, PROGRESS_WIDTH, Column, format_progress, render_parts, render_table
from ...common.units import age_text, count_text, counted, size_text

if TYPE_CHECKING:
    from ...client.types.info import HandlerInfo, PoolInfo, WorkerInfo


class Rank(NamedTuple):
    """The state of one rank at the Unix time `now_s`."""

    worker: WorkerInfo
    now_s: float
    host: str


def _format_job(rank: Rank) -> str:
    worker = rank.worker
    if not worker.jobs:
        return "idle"
    others = f" +{worker.jobs - 1}" if worker.jobs > 1 else ""
    # The job id is hidden if the user may not see its queue.
    return f"{worker.job or 'a job of another queue'}{others}"


def _format_age(rank: Rank) -> str:
    since_ms = rank.worker.since_ms
    # The age can be negative because the clocks of hosts differ.
    return "" if since_ms is None else age_text(max(0.0, rank.now_s - since_ms / 1000))


def _format_cpu(rank: Rank) -> str:
    return "" if rank.worker.cpu_percent is None else f"{rank.worker.cpu_percent} %"


def _format_memory(rank: Rank) -> str:
    return "" if rank.worker.memory_bytes is None else size_text(rank.worker.memory_bytes)


def _dim_if_idle(rank: Rank) -> str:
    return "" if rank.worker.jobs else DIM


HOST: Final[Column[Rank]] = Column("HOST", 8, lambda rank: rank.host, max_width=16, hide_rank=1, is_left=True)
COLUMNS: Final[Sequence[Column[Rank]]] = (
    Column("RANK", 4, lambda rank: str(rank.worker.rank), _dim_if_idle),
    Column("JOB", 14, _format_job, _dim_if_idle, max_width=20, is_left=True),
    Column("TASK", 10, lambda rank: rank.worker.task, max_width=14, hide_rank=3, is_left=True),
    Column(
        "PROGRESS",
        PROGRESS_WIDTH,
        lambda rank: format_progress(rank.worker.progress),
        lambda rank: "green",
        is_left=True,
    ),
    Column("FOR", 7, _format_age),
    Column("CPU", 5, _format_cpu, _dim_if_idle, hide_rank=2),
    Column("MEMORY", 8, _format_memory, _dim_if_idle, hide_rank=4),
    Column("", 1, lambda rank: rank.worker.text, max_width=200, hide_rank=1, is_left=True),
)


def render_pools(pools: Sequence[PoolInfo], now_s: float, width: int, endpoints: Sequence[str] = ()) -> list[Text]:
    """Return a header, then a summary line and the rank lines for each pool. `endpoints` are the pools' brokers."""
    columns = (*COLUMNS[:1], HOST, *COLUMNS[1:]) if any(pool.hosts for pool in pools) else COLUMNS
    lines = render_table(columns, (), width)
    for index, pool in enumerate(pools):
        lines += _render_pool(pool, columns, now_s, width, endpoints[index] if endpoints else "")
    return lines if pools else [*lines, render_parts([("no pool runs", DIM)], width)]


def _render_pool(
    pool: PoolInfo, columns: Sequence[Column[Rank]], now_s: float, width: int, endpoint: str
) -> Iterator[Text]:
    """Yield a pool's summary line, then a line for each rank and each handler."""
    # Each part of the summary is a string, or a pair of a string and its style.
    failed = (f"{count_text(pool.failed)} failed", "red" if pool.failed else DIM)
    restarts = (counted(pool.restarts, "restart"), "yellow" if pool.restarts else DIM)
    phase = (pool.drain or pool.phase, "green" if pool.phase == "ready" and not pool.drain else "yellow")
    busy = f"{pool.busy} of {counted(pool.ranks, 'rank')} busy"
    summary = ((pool.name, "bold"), phase, busy, f"{count_text(pool.done)} done", failed, f"{pool.in_hand} in hand")
    uptime = f"up {age_text(max(0.0, now_s - pool.started_ms / 1000))}"
    yield render_parts((*summary, restarts, uptime, f"{pool.host}:{pool.pid}", " ".join(pool.queues), endpoint), width)

    ranks = [Rank(worker, now_s, pool.host_of(worker.rank)) for worker in pool.workers]
    yield from render_table(columns, ranks, width)[1:]  # The caller has already rendered the header.
    unlisted_count = pool.ranks - len(pool.workers)
    if unlisted_count > 0 and pool.workers:
        yield Text(f"     and {counted(unlisted_count, 'more rank')}", DIM)
    for handler in pool.handlers:
        yield _render_handler(handler, width)


def _render_handler(handler: HandlerInfo, width: int) -> Text:
    source = f"{handler.queue}, group {handler.group}" if handler.group else handler.queue
    phase = (handler.phase, {"running": "green", "failed": "red"}.get(handler.phase, "yellow"))
    failed = (f"{count_text(handler.failed)} failed", "red" if handler.failed else DIM)
    problem = (" ".join(handler.problem.split()), "red")
    return render_parts(
        (f"  handler {handler.name}", phase, problem, f"{count_text(handler.done)} done", failed, source), width
    )
