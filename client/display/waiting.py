"""The progress display that is shown while a command or a program waits for jobs."""

import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from ...common.errors import PenstockError
from ...common.units import age_text, count_text
from ...protocol.job_status import JobStatus

if TYPE_CHECKING:
    from rich.text import Text

    from .running import Running

RUNNING_MAX: Final = 10  # The most running jobs to show. With more, the first line could scroll off the screen.
POLL_INTERVAL_S: Final = 1.0
BAR_WIDTH: Final = 24  # The width of the progress bar, in terminal cells.
# The longest label of the progress bar, in characters. A longer label would crowd out the job counts.
NAME_MAX: Final = 24
# The seconds to wait before measuring the job rate, so that jobs which had already finished are counted first.
SETTLE_S: Final = 2.0
MIN_MEASURED_S: Final = (
    5.0  # The remaining time is estimated only after the rate has been measured for this many seconds.
)
# Python programs show these in addition to the statuses of jobs.
FAILED = "failed"
REUSED = "reused"
COLORS: Final[Mapping[str, str]] = {JobStatus.DONE: "green", JobStatus.DEAD: "red", FAILED: "red"}
LOG_INTERVAL_S: Final = 30.0  # The seconds between two lines of progress in a log file.
LOG_WIDTH: Final = 120


class Waiting:
    """The progress of the awaited jobs. `ended` counts finished jobs by status, and `running` lists running jobs."""

    def __init__(self, name: str, total: int, now_s: float) -> None:
        self.ended: Counter[str] = Counter()
        self.running: Sequence[Running] = ()
        self._name = name if len(name) <= NAME_MAX else "jobs"
        self.total = total
        self._started_s = now_s
        # The time at which the rate measurement started, and the value of `done` at that time.
        self._rate_start: tuple[float, float] | None = None

    @property
    def done(self) -> float:
        """The number of finished jobs, plus the reported fraction of each running job."""
        return sum([*self.ended.values()]) + sum(job.progress or 0.0 for job in self.running)

    def set_counts(self, reused: int, statuses: Mapping[str, int]) -> None:
        """Take the numbers of an array's finished jobs, of which `reused` were done before they were submitted."""
        ended = Counter(
            {FAILED if status == JobStatus.DEAD else status: job_count for status, job_count in statuses.items()}
        )
        ended[REUSED] = min(reused, ended[JobStatus.DONE])
        ended[JobStatus.DONE] -= ended[REUSED]
        self.ended = ended

    def estimate_remaining_s(self, now_s: float) -> float | None:
        """Estimate the remaining seconds from the rate so far and the running jobs.

        Return None while too little has been measured. The first call after SETTLE_S starts the measurement.
        """
        from ..stats.time_left import MIN_FINISHED_FRACTION, MIN_FINISHED_JOBS, estimate_time_left

        if now_s - self._started_s < SETTLE_S:
            return None
        if self._rate_start is None:
            self._rate_start = now_s, self.done

        # Wait until enough time has passed and enough jobs have finished since the measurement started.
        measured_s = now_s - self._rate_start[0]
        done_since = self.done - self._rate_start[1]
        if measured_s < MIN_MEASURED_S or done_since < min(MIN_FINISHED_JOBS, MIN_FINISHED_FRACTION * self.total):
            return None

        ages_and_progress = [
            (0.0 if job.since_s is None else now_s - job.since_s, job.progress) for job in self.running
        ]
        is_last = self.ended.total() + len(ages_and_progress) >= self.total  # No job is still waiting to start.
        by_rate_s = max(0.0, self.total - self.done) * measured_s / done_since  # Remaining jobs times seconds per job.
        return estimate_time_left(by_rate_s, ages_and_progress, is_last)

    def lines(self, width: int, now_s: float) -> Iterator[Text]:
        """Yield a line with the progress bar, the times and the job counts, and then a line for each running job."""
        from .lines import DIM, format_bar, render_parts
        from .running import running_lines

        ended_count = sum([*self.ended.values()])  # Another thread may add a status.
        # `self.running` may be stale after the last job has finished.
        running_count = 0 if ended_count == self.total else len(self.running)
        queued_count = max(0, self.total - ended_count - running_count)
        remaining_s = self.estimate_remaining_s(now_s) if queued_count or running_count else None

        # Each part of the line is a pair of a text and its style.
        status_parts = [
            (f"{count_text(count)} {status}", COLORS.get(status, DIM))
            for status, count in sorted([*self.ended.items()])
            if count
        ]
        status_parts += [(f"{running_count} running", "cyan")] if running_count else []
        status_parts += [(f"{count_text(queued_count)} queued", DIM)] if queued_count else []

        time_text = age_text(now_s - self._started_s) + (
            "" if remaining_s is None else f", about {age_text(remaining_s)} left"
        )
        progress_bar = (format_bar(self.done / max(1, self.total), BAR_WIDTH), "green")
        yield render_parts(
            [(self._name, "bold"), progress_bar, f"{ended_count:,} of {self.total:,}", time_text, *status_parts], width
        )
        if running_count:
            # The slice [1:] drops the table's header.
            yield from running_lines(self.running[:RUNNING_MAX], width, now_s)[1:]


@contextmanager
def shown(client: Any, arrays: Sequence[Any], name: str) -> Iterator[Waiting]:
    """Show the jobs' progress on stderr, if it is a terminal. The caller updates `ended` on the yielded object."""
    waiting = Waiting(name, sum(map(len, arrays)), time.time())
    if not sys.stderr.isatty():
        yield waiting
        return
    from rich.console import Group
    from rich.live import Live

    from ..types.job_ids import parse_array_id, parse_id
    from .console import make_console
    from .running import list_running_jobs

    console = make_console(stderr=True)
    stopping = threading.Event()

    # Collect the offsets of the awaited jobs for each queue, to recognize them among all running jobs.
    first_offsets: dict[str, int] = {}
    ranges_by_queue: dict[str, list[range]] = {}
    for queue, spans in [parse_array_id(array.id) for array in arrays if array]:
        ranges_by_queue.setdefault(queue, []).extend(range(start, start + count) for start, count in spans)
        first_offsets[queue] = min(offsets.start for offsets in ranges_by_queue[queue])

    def is_awaited(job: Running) -> bool:
        queue, offset = parse_id(job.id)
        return any(offset in offsets for offsets in ranges_by_queue[queue])

    def poll_running_jobs() -> None:
        while not stopping.is_set():
            with suppress(PenstockError):  # The thread that waits for the jobs gets the same error and reports it.
                waiting.running = [*filter(is_awaited, list_running_jobs(client, first_offsets))]
            stopping.wait(POLL_INTERVAL_S)

    def render() -> Group:
        return Group(*waiting.lines(console.width, time.time()))

    # One thread fetches the running jobs, and rich redraws the display in another.
    thread = threading.Thread(target=poll_running_jobs, name="penstock-running-jobs", daemon=True)
    with Live(console=console, get_renderable=render, refresh_per_second=2):
        thread.start()
        try:
            yield waiting
        finally:
            stopping.set()


@contextmanager
def show_progress_in_python(name: str, total: int) -> Iterator[Waiting]:
    """Show the progress that the caller records in the yielded object: in a notebook, a terminal or a log file.

    In a terminal, rich redraws the display. Otherwise a thread calls `show` at intervals, and it is called once more at
    the end.
    """
    waiting = Waiting(name, total, time.time())
    stopping = threading.Event()

    def format_line() -> str:
        return next(waiting.lines(LOG_WIDTH, time.time())).plain.rstrip()

    def repeat(show: Callable[[], object], pause_s: float) -> None:
        while not stopping.wait(pause_s):
            show()

    # Choose how to show the progress, and the pause between two updates.
    show: Callable[[], object]
    if getattr(sys.modules.get("IPython") and sys.modules["IPython"].get_ipython(), "kernel", None) is not None:
        # In a notebook, which has an IPython kernel, update one output of the cell.
        cell = sys.modules["IPython"].display.display({"text/plain": format_line()}, raw=True, display_id=True)
        show, pause_s = lambda: cell.update({"text/plain": format_line()}, raw=True), POLL_INTERVAL_S / 2
    elif sys.stderr is not None and sys.stderr.isatty():
        from rich.console import Group
        from rich.live import Live

        from .console import make_console

        console = make_console(stderr=True)
        with Live(
            console=console,
            get_renderable=lambda: Group(*waiting.lines(console.width, time.time())),
            refresh_per_second=2,
            redirect_stdout=sys.stdout is not None and sys.stdout.isatty(),  # Output to a file must stay in the file.
        ):
            yield waiting
        return
    else:
        # For a log file, write a new line each time.
        show, pause_s = lambda: sys.stderr is not None and sys.stderr.write(f"{format_line()}\n"), LOG_INTERVAL_S

    thread = threading.Thread(target=repeat, args=(show, pause_s), name="penstock-progress", daemon=True)
    thread.start()
    try:
        yield waiting
    finally:
        stopping.set()
        thread.join()
        show()
