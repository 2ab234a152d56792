"""Renders the screen of `penstock top` as a pure function of the statistics, without a terminal or a clock."""

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from rich.text import Text

from ...client.alerts import LATE_S, LOW_DISK_BYTES
from ...client.display.lines import DIM, HEADER, Column, Part, one_line, render_parts, render_table, sparkline
from ...client.display.running import running_lines, tenant_lines
from ...client.overview import make_name_filter
from ...common.units import age_text, count_text, rate_text, size_text
from ...protocol.queue_options import QUEUE
from . import ranks
from .figures import CLIENTS, JOBS, NODES, POOLS, QUEUES, TABS, History, Sample
from .view import View

if TYPE_CHECKING:
    from ...client import ClientInfo, QueueCounts
    from ...client.types.cluster_info import ClusterInfo, MemberInfo

# On a terminal with fewer lines than this, the message rates and the keyboard help are hidden to make room for the
# table.
FULL_LAYOUT_HEIGHT: Final = 12
SPARKLINE_WIDTH: Final = 24  # The width of a sparkline, in cells.
KEY_HELP: Final = {
    QUEUES: "sort: [r]eady [l]eased [d]ead [i]n [o]ut [n]ame [a]ge   / filter   Enter jobs   Space freeze   q quit",
    POOLS: "/ filter   Space freeze   q quit",
    NODES: "Space freeze   q quit",
    CLIENTS: "/ filter   Space freeze   q quit",
    JOBS: "Esc back   Space freeze   q quit",
}


class Picture(NamedTuple):
    """A rendered screen. `scroll` is the view's scroll position, clamped to the last line."""

    lines: list[Text]
    scroll: int


def draw(sample: Sample, history: History, view: View, width: int, height: int, trouble: str = "") -> Picture:
    """Render the whole screen. `trouble` is the reason why the statistics are stale, if they are."""
    header = [_render_title(sample, width)]
    if height >= FULL_LAYOUT_HEIGHT:
        header += _render_rates(sample, history, width)
    header.append(_render_tabs(sample, view, width, trouble))
    footer = [_render_footer(view, width)] if height >= FULL_LAYOUT_HEIGHT or view.is_typing else []

    body_height = max(0, height - len(header) - len(footer))
    if view.page in sample.refused:
        body = [_truncate(Text(one_line(sample.refused[view.page]), "yellow"), width)]
        scroll = 0
    else:
        body, scroll = _render_body(sample, history, view, width, body_height)
    # Dim stale rows, but not the header of the table.
    if trouble:
        for line in body[1:]:
            line.stylize(DIM)

    body = body[:body_height]
    lines = [*header, *body, *[Text()] * (body_height - len(body)), *footer]  # Empty lines fill the body.
    return Picture(lines[:height], scroll)


def _render_title(sample: Sample, width: int) -> Text:
    """Return the title line, with the broker's version and role, the nodes that are down, free space and counts."""
    status = sample.status
    role = (status["role"], "green" if status["role"] == "primary" else "yellow")
    members = sample.cluster.members if sample.cluster is not None else ()
    down_members = [member for member in members if sample.cluster is not None and not sample.cluster.answers(member)]
    free_on_nodes = [member.room_bytes for member in members if member.room_bytes is not None]
    # Show the least free space of any node, because the primary refuses messages that do not fit on every node.
    free_bytes = min([status["storage"]["room_bytes"], *free_on_nodes])

    return render_parts(
        [
            ("penstock", "bold"),
            status["version"],
            f"node {status['node']}",
            role,
            *((f"node {member.node} DOWN", "bold red") for member in down_members),
            ("storage full", "bold red")
            if status["storage"]["full"] or not free_bytes
            else (f"free {size_text(free_bytes)}", "bold red" if free_bytes < LOW_DISK_BYTES else ""),
            f"up {age_text(status['uptime_ms'] / 1000)}",
            f"{sum(row.kind == QUEUE for row in sample.queues.values()):,} queues",
            f"{status['sessions']:,} sessions",
        ],
        width,
    )


def _render_rates(sample: Sample, history: History, width: int) -> Iterator[Text]:
    """Yield the two header lines for incoming and outgoing messages, each with a rate, a sparkline and counts."""
    totals = sample.totals
    # The sparkline gets the width that is left after reserving 56 columns for the text.
    sparkline_width = max(0, min(SPARKLINE_WIDTH, width - 56))
    published, settled = zip(*history.totals, strict=True) if history.totals else ((), ())
    counts = [("ready", totals.ready), ("leased", totals.leased), ("delayed", totals.delayed)]
    counts += [("waiting", totals.waiting)] if totals.waiting else []
    in_parts: list[Part] = [f"{name} {count_text(count)}" for name, count in counts]
    dead = (f"dead {count_text(totals.dead)}", "bold red" if totals.dead else "")
    done = f"done {count_text(sum(sample.done.values()))}"
    out_parts: list[Part] = [
        dead,
        done,
        f"commits {rate_text(history.commits)}/s",
        f"oldest {_format_age(totals.oldest_s)}",
    ]

    for name, style, rate, past_rates, parts in (
        ("in", "cyan", totals.published_rate, published, in_parts),
        ("out", "green", totals.settled_rate, settled, out_parts),
    ):
        line = Text.assemble((f"{name:<4}", style), (f"{rate_text(rate):>6}/s", "bold"), "  ")
        line.append(sparkline(past_rates, sparkline_width), style).append("  " * bool(sparkline_width))
        yield line.append_text(render_parts(parts, width - line.cell_len))


def _render_tabs(sample: Sample, view: View, width: int, stale_reason: str) -> Text:
    """Return the line with the tabs, followed by the time of the sample and the filter, or by `stale_reason`."""
    parts = [(f" {number} {tab} ", HEADER if tab == view.tab else "") for number, tab in enumerate(TABS, 1)]
    timestamp = time.strftime("%H:%M:%S", time.localtime(sample.at))
    if stale_reason:
        parts.append((f"no data since {timestamp}: {stale_reason}", "bold red"))
        # Render without a width limit, so that a long reason is shortened instead of left out.
        return _truncate(render_parts(parts, 10**6), width)
    state = (f"frozen at {timestamp}", "yellow") if view.is_frozen else (timestamp, DIM)
    return render_parts(
        [*parts, state, *([(f"only {view.filter}", "cyan")] if view.filter and not view.is_typing else [])], width
    )


def _render_footer(view: View, width: int) -> Text:
    if view.is_typing:
        return _truncate(
            Text.assemble(("filter: ", "bold"), view.filter, ("█", "blink"), ("   Enter: done", DIM)), width
        )
    keys = KEY_HELP[view.page]
    return render_parts([(part, DIM) for part in keys.split("   ")], width)


def _truncate(line: Text, width: int) -> Text:
    line.truncate(width, overflow="ellipsis")
    return line


def _render_body(sample: Sample, history: History, view: View, width: int, body_height: int) -> tuple[list[Text], int]:
    """Return the header and the visible rows of the current page, and the clamped scroll position."""
    if view.page == QUEUES:
        rows = [sample.queues[name] for name in view.order if name in sample.queues]
        selected_index = view.order.index(view.selected) if view.selected in view.order else 0
        # Scroll just far enough that the selected row is the last visible row. The header takes one line.
        first_row = max(0, selected_index - body_height + 2)
        selected_row = sample.queues.get(view.selected)
        visible_lines = render_table(
            queue_columns(history, sample.done), rows[first_row : first_row + body_height], width, selected_row
        )
        return visible_lines or [Text()], 0

    # The other pages have no selection. They keep their title line and scroll the rest, at most to the last line.
    title, *lines = [*_render_other_page(sample, view, width)]
    scroll = max(0, min(view.scroll, len(lines) - body_height + 1))
    return [title, *lines[scroll : scroll + body_height]], scroll


def _render_other_page(sample: Sample, view: View, width: int) -> Iterator[Text]:
    """Yield all lines of the jobs, pools, nodes or clients page, or "loading ..." if the sample lacks its data."""
    is_match = make_name_filter(view.filter)
    if view.page == JOBS and sample.opened == view.selected and sample.running is not None:
        if sample.described is not None and sample.described.kind == QUEUE:
            yield from tenant_lines(sample.described, width)
        yield from running_lines(sample.running, width, sample.at)
        if not sample.running:
            yield render_parts([(f"no job of {view.selected} is running", DIM)], width)
    elif view.page == POOLS and sample.pools is not None:
        pools = [pool for pool in sample.pools if any(map(is_match, (pool.name, pool.host, *pool.queues)))]
        yield from ranks.render_pools(pools, sample.at, width)
    elif view.page == NODES and sample.cluster is not None:
        yield from render_table(node_columns(sample.cluster), sample.cluster.members, width)
        yield Text()
        yield _truncate(render_majority(sample.cluster), width)
    elif view.page == CLIENTS and sample.clients is not None:
        clients = [client for client in sample.clients if is_match(client.name) or is_match(client.user or "")]
        yield from render_table(client_columns(sample.at), clients, width)
    else:
        yield render_parts([("loading ...", DIM)], width)


# -- queues ------------------------------------------------------------------------------------------------------------


def queue_columns(history: History, done: Mapping[str, int]) -> Sequence[Column[QueueCounts]]:
    """Return the columns of the table of queues. `done` maps each queue to its number of finished messages.

    A `Column` takes a title, a width, and functions that return a row's text and style. On a narrow screen, columns
    with a `hide_rank` are left out.
    """

    def format_rates(row: QueueCounts) -> str:
        return sparkline([past_rates.settled for past_rates in history.rates_of.get(row.name, ())], SPARKLINE_WIDTH)

    return (
        Column(
            "QUEUE",
            12,
            lambda row: f"{row.name} (paused)" if row.paused else row.name,
            lambda row: "yellow" if row.paused else "",
            max_width=40,
            is_left=True,
        ),
        Column("READY", 7, lambda row: count_text(row.ready), _dim_zero("ready")),
        Column("LEASED", 6, lambda row: count_text(row.leased), _dim_zero("leased"), hide_rank=1),
        Column("DELAYED", 7, lambda row: count_text(row.delayed), _dim_zero("delayed"), hide_rank=4),
        Column("WAITING", 7, lambda row: count_text(row.waiting), _dim_zero("waiting"), hide_rank=4),
        Column("DONE", 6, lambda row: count_text(done.get(row.name, 0)), hide_rank=4),
        Column("DEAD", 6, lambda row: count_text(row.dead), lambda row: "bold red" if row.dead else DIM),
        Column("IN/s", 5, lambda row: rate_text(row.published_rate), _dim_zero("published_rate"), hide_rank=3),
        Column("OUT/s", 5, lambda row: rate_text(row.settled_rate), _dim_zero("settled_rate"), hide_rank=2),
        Column(
            "OLDEST",
            7,
            lambda row: _format_age(row.oldest_s),
            lambda row: "yellow" if (row.oldest_s or 0) > LATE_S else "",
        ),
        Column(
            f"OUT, last {age_text(SPARKLINE_WIDTH * history.interval_s)}",
            SPARKLINE_WIDTH,
            format_rates,
            lambda row: "green",
            hide_rank=5,
        ),
    )


def _dim_zero(name: str) -> Callable[[QueueCounts], str]:
    return lambda row: "" if getattr(row, name) else DIM


def _format_age(age_s: float | None) -> str:
    return "-" if age_s is None else age_text(age_s)


def sort_queues(queues: Mapping[str, QueueCounts], history: History, view: View) -> list[str]:
    """Return the names of the queues to show, in display order.

    Queues with similar rates keep their previous order. Otherwise rows would swap places at every refresh and be
    unreadable.
    """
    is_match = make_name_filter(view.filter)
    names = [name for name in queues if is_match(name)]
    if view.sort == "name":
        return sorted(names)

    if view.sort in ("in", "out"):
        old_positions = {name: index for index, name in enumerate(view.order)}
        index = 0 if view.sort == "in" else 1  # The position of `published` or `settled` in `Rates`.
        buckets = {name: _rate_bucket(history.average_rates(name)[index]) for name in history.rates_of}
        # Sort the fastest queues first. Within a bucket of similar rates, keep the old order and put new queues last.
        return sorted(
            names, key=lambda name: (-buckets.get(name, 0), old_positions.get(name, len(old_positions)), name)
        )

    attribute = {"ready": "ready", "leased": "leased", "dead": "dead", "age": "oldest_s"}[view.sort]
    return sorted(names, key=lambda name: (-(getattr(queues[name], attribute) or 0), name))


def _rate_bucket(rate: float) -> int:
    """Return a logarithmic bucket for `rate`, so that rates within about a third of each other sort as equal."""
    return round(2.5 * math.log2(1 + 10 * rate))


# -- nodes and clients -------------------------------------------------------------------------------------------------


def node_columns(cluster: ClusterInfo) -> Sequence[Column[MemberInfo]]:
    """Return the columns of the table of nodes. A `Column` takes a title, a width, and functions for text and style."""

    def role(member: MemberInfo) -> str:
        if member.node == cluster.primary:
            return "primary"
        if not cluster.answers(member):
            return "DOWN"
        if member.voter:
            return "replica"
        return "learner"

    styles = {"primary": "green", "DOWN": "bold red", "learner": "yellow"}
    return (
        Column("NODE", 4, lambda member: str(member.node)),
        Column("ROLE", 8, role, lambda member: styles.get(role(member), ""), is_left=True),
        Column("ADDRESS", 16, lambda member: member.endpoint or "-", max_width=40, is_left=True),
        Column("HEARD", 7, lambda member: _format_age(None if member.heard_ms is None else member.heard_ms / 1000)),
        Column(
            "BEHIND", 13, lambda member: "-" if member.lag is None else f"{count_text(member.lag)} entries", hide_rank=2
        ),
        Column("FREE", 8, lambda member: "-" if member.room_bytes is None else size_text(member.room_bytes)),
        Column(
            "", 1, lambda member: member.refusal or "", lambda member: "red", max_width=200, hide_rank=1, is_left=True
        ),
    )


def render_majority(cluster: ClusterInfo) -> Text:
    """Return a line that says how many more nodes can fail."""
    if len(cluster.members) == 1:
        return Text("This is a single node: nothing works while it is down.")
    voters, answering, spare = cluster.majority
    text = f"{answering} of {voters} voters answer. "
    if spare < 0:
        return Text(text + "That is not a majority: nothing can be written.", "bold red")
    if not spare:
        return Text(text + "If one more fails, nothing can be written.", "yellow")
    return Text(text + f"{spare} more may fail.")


def client_columns(now_s: float) -> Sequence[Column[ClientInfo]]:
    """Return the columns of the table of clients. A `Column` takes a title, a width, and a function for the text.

    `now_s` is the current Unix time. On a narrow screen, columns with a `hide_rank` are left out.
    """
    return (
        Column("ID", 7, lambda client: str(client.id), hide_rank=2),
        Column("NAME", 16, lambda client: client.name, max_width=60, is_left=True),
        Column("USER", 8, lambda client: client.user or "-", max_width=16, hide_rank=3, is_left=True),
        Column("ADDRESS", 16, lambda client: client.address or "-", max_width=30, hide_rank=1, is_left=True),
        Column("SINCE", 7, lambda client: age_text(max(0.0, now_s - client.since_ms / 1000))),
        Column("LEASED", 7, lambda client: count_text(client.leased)),
        Column("WAITING", 7, lambda client: count_text(client.waiting)),
    )
