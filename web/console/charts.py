"""Draws charts as SVG paths on the server, so that they need no JavaScript."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from ...client.connection.operations import ask
from ...common.units import rate_text
from .sampler import CHART_S, GAP_S, Sample
from .view import View

# The size of the chart's SVG, which must match templates/parts.html.
WIDTH = 960
HEIGHT = 120
SPARK_WIDTH = 80
SPARK_HEIGHT = 16
SPARK_S = 60.0
# The possible time spans of a chart, in seconds. The span grows as more history is collected.
WIDTHS_S: Final = (60.0, 120.0, CHART_S)
# The possible time spans of the chart of the last day, in minutes.
WIDTHS_MIN: Final = (20, 60, 240, 720, 1440)
STEPS: Final = (1, 2, 5, 10)  # The top of a chart's scale is one of these times a power of ten.


class Chart(NamedTuple):
    """A chart of how many messages per second are published and finished.

    `lines` holds the two SVG paths. `ticks` are the y-axis labels from the top, and `times` are the x-axis labels from
    the left. `text` describes the chart in words.
    """

    lines: tuple[str, ...]
    area: str
    ticks: tuple[str, ...]
    times: tuple[str, ...]
    published: float
    settled: float
    text: str


def chart_of(samples: Sequence[Sample], queue: str | None = None) -> Chart:
    """Return the chart of the last few minutes for `queue`, or for all queues together."""
    now = samples[-1].at
    # Choose the shortest time span that covers all samples.
    width_s = next(span for span in WIDTHS_S if span >= min(now - samples[0].at, CHART_S))
    # A stretch is a series of samples without a gap. Each point is (x, published rate, finished rate).
    stretches = [
        [(WIDTH * (1 - (now - sample.at) / width_s), *_rates_of(sample, queue)) for sample in stretch]
        for stretch in _split_at_gaps(samples)
    ]
    unit, seconds_per_unit = ("s", 1) if width_s < CHART_S else ("min", 60)
    return _draw_chart(stretches, width_s / seconds_per_unit, unit)


def day_chart_of(rates: Mapping[str, Any]) -> Chart:
    """Return the chart of a queue's last 24 hours, with a step for each minute.

    `rates` is the broker's reply to the `rates` request. It lists the message counts of only those minutes in which the
    queue was active, counted since `since_ms`.
    """
    now_ms = rates["now_ms"]
    since_ms = rates["since_ms"]
    # Choose the shortest time span that covers the history.
    width_min = next(span for span in WIDTHS_MIN if span >= min((now_ms - since_ms) / 60_000, WIDTHS_MIN[-1]))
    covered_ms = max(since_ms, now_ms - 60_000 * width_min)  # The time up to which `steps` covers the chart.

    # Each step is (start time, end time, published per second, finished per second). Idle periods get zero rates.
    steps = []
    for start_ms, published, settled in rates["minutes"]:
        end_ms = min(now_ms, start_ms + 60_000)
        if end_ms > covered_ms:
            # The first and the current minute may be incomplete. Their rates are averaged over at least 5 seconds.
            seconds = max(5.0, (end_ms - max(since_ms, start_ms)) / 1000)
            # Fill a gap before this minute with an idle step.
            steps += [(covered_ms, start_ms, 0.0, 0.0)] if start_ms > covered_ms else []
            steps.append((max(covered_ms, start_ms), end_ms, published / seconds, settled / seconds))
            covered_ms = end_ms
    # Fill the rest of the time up to now with an idle step.
    steps += [(covered_ms, now_ms, 0.0, 0.0)] if covered_ms < now_ms or not steps else []

    # Each step becomes two points at the same height: one at its start and one at its end.
    points = [
        (WIDTH * (1 - (now_ms - at_ms) / 60_000 / width_min), published, settled)
        for *times, published, settled in steps
        for at_ms in times
    ]
    # Label the time axis in minutes, or in hours if the chart covers four hours or more.
    return _draw_chart([points], *((width_min, "min") if width_min < 240 else (width_min / 60, "h")))


def _rates_of(sample: Sample, queue: str | None) -> tuple[float, float]:
    return (sample.published, sample.settled) if queue is None else sample.queues.get(queue, (0.0, 0.0))


def _split_at_gaps(samples: Sequence[Sample]) -> Iterator[list[Sample]]:
    """Split the samples at each gap, because nothing is known about the time in between."""
    stretch = [samples[0]]
    for previous, sample in pairwise(samples):
        if sample.at - previous.at > GAP_S:
            yield stretch
            stretch = []
        stretch.append(sample)
    yield stretch


def _draw_chart(stretches: Sequence[Sequence[tuple[float, float, float]]], width: float, unit: str) -> Chart:
    """Draw lines through the points (x, published, settled) of each stretch, which is a series without gaps.

    The chart covers `width` units of time, such as 20 for the `unit` "min".
    """
    # The scale ends at a round number at or above the highest rate of either kind.
    highest = max(max(point[1:]) for points in stretches for point in points)
    scale_top = _round_up(highest)
    visible = [points for points in stretches if len(points) > 1]  # A line needs at least two points.

    # Draw one path per stretch for the published rates (column 1), and one for the finished rates (column 2).
    published_paths, settled_paths = (
        [_draw_path([(point[0], point[column]) for point in points], scale_top, HEIGHT - 1) for points in visible]
        for column in (1, 2)
    )
    # Fill the area below each finished path: go down to the axis (V), back to the first x (H), and close (Z).
    area = "".join(
        f"{path}V{HEIGHT}H{max(0, round(points[0][0]))}Z" for path, points in zip(settled_paths, visible, strict=True)
    )

    _, published, settled = stretches[-1][-1]  # The newest point has the current rates.
    text = (
        f"{rate_text(published)} published and {rate_text(settled)} finished per second now; peak {rate_text(highest)}"
    )
    times = (*(f"{width * fraction:.0f} {unit} ago" for fraction in (1, 0.75, 0.5, 0.25)), "now")
    lines = ("".join(published_paths), "".join(settled_paths)) if visible else ()
    return Chart(lines, area, (rate_text(scale_top), rate_text(scale_top / 2), "0"), times, published, settled, text)


def spark_of(samples: Sequence[Sample], queue: str) -> str:
    """Return the SVG path of a sparkline of the messages that a queue finished per second in the last minute."""
    now = samples[-1].at
    stretches = [
        [(SPARK_WIDTH * (1 - (now - sample.at) / SPARK_S), _rates_of(sample, queue)[1]) for sample in stretch]
        for stretch in _split_at_gaps([sample for sample in samples if now - sample.at <= SPARK_S])
    ]
    highest = max(rate for points in stretches for _, rate in points)
    return "".join(_draw_path(points, highest, SPARK_HEIGHT - 2) for points in stretches if highest and len(points) > 1)


async def day_chart(view: View, name: str) -> Chart:
    """Return the chart of a queue's or topic's last 24 hours."""
    return day_chart_of(
        await view.sampler.fetch_cached(("rates", name), lambda: view.client._run(ask("rates", name=name)))
    )


def _draw_path(points: Iterable[tuple[float, float]], top: float, height: int) -> str:
    return "M" + "L".join(f"{round(max(0, x))} {height + 0.5 - height * rate / top:.1f}" for x, rate in points)


def _round_up(rate: float) -> float:
    size = 1.0
    while size * 10 < rate:
        size *= 10
    return next(size * step for step in STEPS if size * step >= rate)
