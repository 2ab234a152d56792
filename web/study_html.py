"""Renders the statistics and the timeline of a study as HTML, for the console and for `penstock job timeline`.

A study is a set of jobs, such as a job array, and `Summary` has its statistics.

The command has to work without the extra `web`, so this module uses no templates. `static/timeline.js` draws the
timeline from the JSON that is embedded here.
"""

import json
from collections.abc import Iterable, Iterator
from html import escape
from math import ceil, floor, log10
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from ..client.stats import report
from ..client.stats.summary import Distribution, Summary
from ..common.errors import visible
from ..common.suggestions import adapt_suggested_commands
from ..common.units import age_text, size_text
from ..protocol.job_status import JobStatus
from .paths import escape_path

STATIC: Final = Path(__file__).parent / "static"
NONE: Final = "\N{EN DASH}"
BINS_MAX: Final = 40
SHORTEST_S: Final = 1e-4  # Shorter jobs are counted in the histogram's first bar.


def study_file(study: Summary, timeline: dict[str, Any] | None) -> str:
    """Return a complete HTML document that needs no other file."""
    style, script = ((STATIC / name).read_text(encoding="utf-8") for name in ("console.css", "timeline.js"))
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width">\n'
        f"<title>{_escape_text(study.id[:100])} · Penstock</title>\n<style>{style}</style>\n</head>\n<body>\n<main>\n"
        "<div "
        f'class="bar"><h1>{_escape_text(study.id[:100])}</h1></div>\n{study_panels(study, timeline, None)}\n</main>\n'
        f"<script>{script}</script>\n</body>\n</html>\n"
    )


def study_panels(study: Summary, timeline: dict[str, Any] | None, root: str | None) -> str:
    """Return the HTML panels about a study. `root` is the console's path, or None if job ids should not be links.

    A panel without content is left out.
    """
    # Full-width panels: the key statistics, the advice, the timeline, and the run times by function.
    panels = [_render_figures(study)]
    if advice := [*report.advice_of(study)]:
        items = "".join(f"<li>{_escape_text(sentence)}</li>" for sentence in advice)
        panels.append(_render_panel("advice", "What to know", f'<ul class="list">{items}</ul>'))
    if timeline is not None:
        panels.append(_render_timeline(timeline, root))
    if functions := report.functions_of(study):
        panels.append(_render_functions(study.queue, functions, root))

    # Two columns follow: the durations and the errors on the left, and the slowest jobs on the right.
    left_column = right_column = ""
    if study.seconds.total:  # The number of jobs whose duration is known.
        left_column += _render_durations(study)
    if errors := report.errors_of(study):
        left_column += _render_errors(errors, root)
    if slowest := report.rows_of(study, study.slowest.jobs()):
        right_column += _render_slowest(slowest, root)

    if left_column or right_column:
        columns = f"<div>{left_column}</div><div>{right_column}</div>"
        panels.append(f'<div class="columns even" data-key="details">{columns}</div>')
    return "\n".join(panels)


def _render_functions(queue: str, functions: list[dict[str, str]], root: str | None) -> str:
    """Return the panel with each function's number of calls and their run times."""
    rows = (
        f"<td>{_render_function(queue, row['function'], root)}</td><td>{row['jobs']}</td>"
        + "".join(f'<td class="n">{row[name]}</td>' for name in ("median", "longest", "total"))
        for row in functions
    )
    titles = "Function", "Calls", "#Median", "#Longest", "#Total"
    return _render_panel("functions", "Functions", _render_table(titles, rows))


def _render_durations(study: Summary) -> str:
    """Return the panel with the histogram of run times, and with a line each about duration, memory and CPU."""
    lines = report.headline(study)
    facts = "".join(
        f"<dt>{name[0].upper()}{name[1:]}</dt><dd>{_escape_text(lines[name])}</dd>"
        for name in ("duration", "memory", "CPU")
        if name in lines
    )
    return _render_panel("durations", "Durations", f'{_render_histogram(study.seconds)}<dl class="facts">{facts}</dl>')


def _render_errors(errors: list[dict[str, Any]], root: str | None) -> str:
    """Return the panel with each kind of error, its number of jobs, and one of these jobs as an example."""
    rows = (
        f'<td class="n">{row["jobs"]:,}</td><td class="text bad">{_escape_text(row["error"])}</td>'
        f'<td class="nowrap">{_render_job(row["example"], root)}{_render_call(row)}</td>'
        for row in errors
    )
    return _render_panel("errors", "Errors by kind", _render_table(("#Jobs", "Error", "Example"), rows))


def _render_slowest(jobs: list[dict[str, Any]], root: str | None) -> str:
    """Return the panel with the status, run time, memory and host of each of the slowest jobs."""
    rows = (
        f'<td class="nowrap">{_render_job(row["id"], root)}{_render_call(row)}</td>'
        f'<td><span class="status {row["status"]}">{row["status"]}</span></td>'
        f'<td class="n">{age_text(row["seconds"])}</td>'
        f'<td class="n">{size_text(row["memory_bytes"]) if row["memory_bytes"] else NONE}</td>'
        f'<td class="short">{_escape_text(row["host"] or NONE)}</td>'
        for row in jobs
    )
    return _render_panel("slowest", "Slowest jobs", _render_table(("Job", "Status", "#Ran", "#Memory", "Host"), rows))


def _escape_text(text: str) -> str:
    return escape(visible(text))


def _render_job(id: str, root: str | None) -> str:
    link = escape(f"{root}/jobs/{escape_path(id)}")
    return _escape_text(id) if root is None else f'<a href="{link}">{_escape_text(id)}</a>'


def _render_call(row: dict[str, Any]) -> str:
    return f' <code class="call">{_escape_text(row["call"])}</code>' if "call" in row else ""


def _render_function(queue: str, name: str, root: str | None) -> str:
    link = escape(f"{root}/jobs?{urlencode({'queue': queue, 'task': name})}")
    return _escape_text(name) if root is None else f'<a href="{link}">{_escape_text(name)}</a>'


def _render_panel(key: str, title: str, content: str) -> str:
    return f'<section class="panel" data-key="{key}" id="{key}"><h2>{title}</h2>{content}</section>'


def _render_table(titles: Iterable[str], rows: Iterable[str]) -> str:
    """Return a table. The title of a column of numbers starts with #."""
    head = "".join(
        f'<th scope="col" class="{"n" * title.startswith("#")}">{title.lstrip("#")}</th>' for title in titles
    )
    body = "".join(f"<tr>{row}</tr>" for row in rows)
    return f'<div class="scroll" tabindex="0"><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>'


def _render_figures(study: Summary) -> str:
    """Return the HTML row of a study's key statistics, such as its progress and elapsed time.

    Statistics that are unknown or do not apply are left out.
    """
    done = study.counts[JobStatus.DONE]
    dead = study.counts[JobStatus.DEAD]
    # Each item is (label, value as HTML, CSS class).
    figures = [("Done", f"{100 * done // max(1, study.total)} % <small>{done:,} of {study.total:,}</small>", "")]
    figures += [("Dead", f"{dead:,}", "bad")] if dead else []
    if (elapsed_s := study.elapsed_s) is not None:
        figures.append(("Elapsed", age_text(elapsed_s), ""))
    if study.unfinished:
        remaining_s = study.remaining_s
        time_left = "unknown" if remaining_s is None else f"about {age_text(remaining_s)}"
        figures.append(("Time left", time_left, ""))
    if (busy := study.busy) is not None:
        figures.append(("Ranks busy", f"{100 * busy:.0f} %", ""))
    # `total` is the number of jobs for which the value was measured.
    if study.seconds.total:
        figures.append(("Median job", age_text(study.seconds.percentile(50)), ""))
    if study.memory.total:
        figures.append(("Most memory", size_text(int(study.memory.maximum)), ""))

    cells = "".join(f'<div><dt>{name}</dt><dd class="{style}">{value}</dd></div>' for name, value, style in figures)
    return f'<dl class="figures" data-key="figures">{cells}</dl>'


def _render_timeline(timeline: dict[str, Any], root: str | None) -> str:
    """Return the timeline panel, with the data embedded as JSON for `static/timeline.js` to draw."""
    # Escape "<", so that the name of a pool or host cannot end the script element.
    data = json.dumps(
        timeline | {"root": root, "show": adapt_suggested_commands("penstock job show")}, separators=(",", ":")
    ).replace("<", "\\u003c")
    # Multiplying by the boolean gives "" if the timeline is complete.
    cut_notice = '<p class="quiet">The study ran on too many ranks to show all of them.</p>' * timeline["is_cut"]
    content = (
        f'<script type="application/json" id="timeline-data">{data}</script><div class="timeline" data-own>'
        f'<noscript><p class="empty">The timeline needs JavaScript.</p></noscript></div>{cut_notice}'
    )
    return _render_panel("timeline", "Timeline", content)


def _render_histogram(seconds: Distribution) -> str:
    """Draw how many jobs had each duration. The time axis is logarithmic, so that a few slow jobs stay visible."""
    bounds, counts = _count_bins(seconds)
    # Each bar is one unit wide, less a small gap. Its height is a percentage of the tallest bar, and at least 2.
    bars = "".join(
        f'<rect x="{index + 0.06}" y="{100 - height:.1f}" width=".88" height="{height:.1f}">'
        f"<title>{count:,} from {age_text(bounds[index])} to {age_text(bounds[index + 1])}</title></rect>"
        for index, count in enumerate(counts)
        if count and (height := max(2.0, 100 * count / max(counts)))
    )
    # Label the time axis at its ends and at each quarter.
    times = "".join(f"<span>{_bound_text(bound)}</span>" for bound in _quarters(bounds[0], bounds[-1]))
    return (
        f'<div class="plot histogram"><div class="y" aria-hidden="true"><span>{max(counts):,}</span><span>0</span>'
        f'</div><svg viewBox="0 0 {len(counts)} 100" preserveAspectRatio="none" role="img" '
        f'aria-label="The number of jobs by duration">{bars}</svg><div class="x" aria-hidden="true">{times}</div></div>'
    )


def _bound_text(seconds: float) -> str:
    return f"{1000 * seconds:.2g} ms" if seconds < 0.01 else age_text(seconds)


def _quarters(low: float, high: float) -> Iterator[float]:
    return (low * (high / low) ** (quarter / 4) for quarter in range(5))


def _count_bins(seconds: Distribution) -> tuple[list[float], list[int]]:
    """Return the bounds of the histogram's bars in seconds, and the number of jobs in each bar.

    The bars have equal widths on a logarithmic scale. `seconds.counts` maps each duration to its number of jobs.
    """
    logs = {value: log10(max(value, SHORTEST_S)) for value in seconds.counts}
    # Round the range outwards to tenths of a power of ten, with a margin so that it is never empty.
    low = floor(10 * min(logs.values()) - 0.5) / 10
    high = ceil(10 * max(logs.values()) + 0.5) / 10
    width = (high - low) / BINS_MAX

    counts = [0] * BINS_MAX
    for value, count in seconds.counts.items():
        counts[min(BINS_MAX - 1, int((logs[value] - low) / width))] += count
    return [10 ** (low + index * width) for index in range(BINS_MAX + 1)], counts
