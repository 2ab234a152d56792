"""Draws one square for each job of an array, as SVG paths with one segment per run of identical squares.

Each status has its own shape (see `templates/squares.html`), so the display does not rely on colour. In a very large
array, one square represents several consecutive jobs and shows the worst status among them.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from markupsafe import Markup

from ...client.jobs.summaries import Neighbours, Part
from ...common.units import age_text
from ...protocol.job_status import RETRIED, JobStatus

# Pairs of (maximum number of squares, squares per line). Larger arrays use COLUMNS_MAX.
COLUMNS: Final = ((200, 25), (2_000, 50))
COLUMNS_MAX: Final = 100
# Jobs are shaded in five levels by run time. These are the bounds between the levels, as multiples of the median.
LEVELS: Final = (0.35, 0.7, 1.4, 2.8)
STATUSES: Final = (  # The job statuses, ordered from worst to best.
    JobStatus.DEAD, JobStatus.FAILED, JobStatus.RUNNING, JobStatus.LEASED, JobStatus.QUEUED, JobStatus.DELAYED,
    JobStatus.WAITING, JobStatus.CANCELLED, JobStatus.EXPIRED, RETRIED, JobStatus.DONE,
)  # fmt: skip

Run = tuple[str, int]  # A run of identical squares in the job grid: the name of their shape, and how many there are.


class Marks(NamedTuple):
    """All squares of the job grid that have one shape, such as the squares of dead jobs.

    `count` is the number of jobs, and `path` is the SVG path that draws the squares.
    """

    shape: str
    label: str
    count: int  # type: ignore[assignment]
    path: Markup


class Squares(NamedTuple):
    """The grid of squares that represents a job array. It is `columns` wide and `rows` high."""

    columns: int
    rows: int
    marks: Sequence[Marks]


def draw_by_status(jobs: Iterable[Neighbours]) -> Squares:
    runs = [(run.status, run.count) for run in jobs]
    return _draw_squares(runs, {status: status for status in STATUSES}, _count_shapes(runs))


def draw_by_duration(jobs: Sequence[Neighbours]) -> Squares:
    """Draw the jobs by run time, in levels relative to the median, so that unusually slow jobs stand out.

    Each item of `jobs` is a run of `count` consecutive jobs that took about `ms` milliseconds each.
    """
    # Find the median over all jobs: the duration of the run at which the running total reaches half of the jobs.
    durations = sorted((run.ms, run.count) for run in jobs if run.ms is not None)
    running_totals = [*accumulate(count for _, count in durations)]
    median_ms = durations[bisect_left(running_totals, running_totals[-1] / 2)][0] if durations else 0

    # Each run gets the shape "level1" to "level5" from its duration, or "none" if its duration is unknown.
    bounds = [factor * median_ms for factor in LEVELS]
    runs = [("none" if run.ms is None else f"level{1 + bisect_left(bounds, run.ms)}", run.count) for run in jobs]
    labels = {f"level{level}": f"up to {age_text(bound / 1000)}" for level, bound in enumerate(bounds, 1)}
    return _draw_squares(
        runs, {**labels, f"level{1 + len(bounds)}": "longer", "none": "no duration"}, _count_shapes(runs)
    )


def draw_by_worst(parts: Iterable[Part]) -> Squares:
    """Draw one square for each block of jobs, showing the worst status in the block. An empty block stays blank."""
    counts: Counter[str] = Counter()
    runs = []
    for part in parts:
        counts.update(part.counts)
        runs.append((next((status for status in STATUSES if part.counts.get(status)), RETRIED), 1))
    return _draw_squares(runs, {status: status for status in STATUSES}, counts)


def _count_shapes(runs: Iterable[Run]) -> Counter[str]:
    sizes: Counter[str] = Counter()
    for shape, count in runs:
        sizes[shape] += count
    return sizes


def _draw_squares(runs: Sequence[Run], labels: Mapping[str, str], counts: Mapping[str, int]) -> Squares:
    """Lay out runs of identical squares in a grid, line by line.

    `labels` names the shapes in legend order, and `counts` gives the number of jobs for each shape.
    """
    size = sum(count for _, count in runs)
    columns = next((columns for size_max, columns in COLUMNS if size <= size_max), COLUMNS_MAX)

    # Draw each run as a horizontal SVG line through the middle of its row, and wrap it at the right edge.
    paths: dict[str, list[str]] = {shape: [] for shape in labels}
    index = 0
    for shape, count in runs:
        end = index + count
        while index < end:
            row, column = divmod(index, columns)
            length = min(end - index, columns - column)
            paths[shape].append(f"M{column} {row}.5h{length}")
            index += length

    marks = [Marks(shape, label, counts[shape], Markup("".join(paths[shape]))) for shape, label in labels.items()]
    row_count = -(-size // columns)  # Divide and round up.
    return Squares(columns, row_count, [mark for mark in marks if mark.count])
