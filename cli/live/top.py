"""The `penstock top` command, a live view of a broker's statistics."""

import sys
import threading
import time
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

import click

from ...common.errors import InvalidArgument, PenstockError
from ..common import output
from ..common.exit_codes import OK, SIGNALLED, stop_by_signal
from ..common.options import Options, ReadCommand, duration
from .figures import QUEUES, TABS, History, Sample, take_sample
from .sampler import Sampler
from .view import SORTS, View

if TYPE_CHECKING:
    from ...client import Client

COLUMNS: Final = (
    "name", "kind", "paused", "ready", "leased", "delayed", "waiting", "dead", "published_rate", "settled_rate",
    "oldest_s", "bytes",
)  # fmt: skip
INTERVAL_MIN_S: Final = 0.05
REDRAW_S: Final = 1.0  # Redraw at least this often, in seconds, because an unresponsive broker never triggers a redraw.


@click.command(cls=ReadCommand)
@click.option("--interval", default="2s", show_default=True, type=duration, help="Time between refreshes.")
@click.option(
    "--sort",
    default="out",
    show_default=True,
    type=click.Choice([*SORTS.values()]),
    help="Column to sort the queues by.",
)
@click.option(
    "--filter",
    "pattern",
    default="",
    metavar="GLOB",
    help="Show only names that match this pattern, such as 'mail-*', or that contain this text.",
)
@click.option("--tab", default=QUEUES, show_default=True, type=click.Choice(TABS), help="Tab to show at startup.")
@click.option(
    "--once",
    is_flag=True,
    help="Measure for one interval, print the result, and exit. This is the default in a pipe without --json.",
)
@click.pass_obj
def top(options: Options, interval: float, sort: str, pattern: str, tab: str, once: bool) -> int:
    """Watch queues, pools, nodes and clients live.

    Press 1 to 4 to switch tabs. Enter shows a queue's running jobs, and the space bar freezes the display. The bottom
    line lists the other keys. The view is read-only. If the broker becomes unreachable, the last statistics stay on the
    screen until it is back. With --local, pools and clients are not shown.

    In a pipe, prints the queues once. With --json, prints one object per refresh until Ctrl-C, or a single object with
    --once. Columns: name, kind, paused, ready, leased, delayed, waiting, dead (dead letters), published_rate and
    settled_rate (per second), oldest_s (seconds), bytes.

    \b
    Examples:
      penstock top --sort dead --filter 'mail-*'
      penstock top --json --interval 10s
    """
    if interval < INTERVAL_MIN_S:
        raise InvalidArgument(f"--interval is {interval:g} s", f"give at least {INTERVAL_MIN_S:g} s")
    view = View(tab=tab, sort=sort, filter=pattern)
    with options.connect(read_only=options.local) as client:
        if options.json:
            return _print_json_samples(client, view, interval, once)
        if once or not _has_screen():
            _print_once(client, view, interval)
            return OK
        return _run_screen(client, view, interval)


def _has_screen() -> bool:
    from ...client.display.console import make_console

    has_keys = find_spec("termios") is not None  # Windows has no termios.
    return has_keys and sys.stdout.isatty() and not make_console().is_dumb_terminal


# -- without a screen --------------------------------------------------------------------------------------------------


def _print_once(client: Client, view: View, interval_s: float) -> None:
    """Print the statistics once. This takes two samples, because rates need an interval."""
    from .screen import draw, sort_queues

    overview = client.overview()
    history = History(interval_s)
    history.add(take_sample(client, overview, ()))
    time.sleep(interval_s)
    overview.refresh()
    sample = take_sample(client, overview, (view.tab,))

    history.add(sample)
    view.order = sort_queues(sample.queues, history, view)
    if not sys.stdout.isatty():
        output.print_rows((sample.queues[name]._asdict() for name in view.order), COLUMNS, as_json=False)
        return

    from ...client.display.console import make_console

    console = make_console()
    # Choose a height at which all rows fit. The last line, which lists the keys, is not printed.
    pool_lines = sum(2 + pool.ranks + len(pool.handlers) for pool in sample.pools or ())
    height = 20 + len(view.order) + len(sample.clients or ()) + pool_lines
    for line in draw(sample, history, view, console.width, height).lines[:-1]:
        if line.plain.strip():
            console.print(line, crop=True, no_wrap=True)


def _print_json_samples(client: Client, view: View, interval_s: float, once: bool) -> int:
    """Print a sample as JSON after each interval, and return the exit code.

    Stop after one sample with `once`, and otherwise when a signal arrives. While the broker is unreachable, keep
    trying, and say so only once.
    """
    from .screen import sort_queues

    stop_event = threading.Event()
    signals = stop_by_signal(stop_event.set)
    overview = client.overview()
    history = History(interval_s)
    is_unreachable = False

    while not stop_event.wait(interval_s):
        try:
            overview.refresh()
            sample = take_sample(client, overview, TABS)
        except PenstockError as error:
            if not is_unreachable and not stop_event.is_set():
                output.print_note(f"{error.message}; waiting until a broker answers")
            is_unreachable = True
            continue

        is_unreachable = False
        history.add(sample)
        view.order = sort_queues(sample.queues, history, view)
        output.print_json(_sample_to_json(sample, view))
        sys.stdout.flush()
        if once:
            return OK
    return SIGNALLED + signals[0]


def _sample_to_json(sample: Sample, view: View) -> dict[str, Any]:
    names = ("at", "status", "totals", "pools", "cluster", "clients", "refused", "done")
    return {name: getattr(sample, name) for name in names} | {"queues": [sample.queues[name] for name in view.order]}


# -- on a screen -------------------------------------------------------------------------------------------------------


def _run_screen(client: Client, view: View, interval_s: float) -> int:
    """Refresh the screen until the user quits or a signal arrives, and return the exit code."""
    from ...client.display.lines import render_parts
    from .screen import draw, sort_queues
    from .terminal import Terminal

    history = History(interval_s)
    sample = None
    with Terminal() as terminal, Sampler(client, interval_s, terminal.wake) as sampler:
        while not view.has_quit and terminal.exit_signal is None:
            sampler.select_page(view.page, view.selected if view.is_opened else "")
            latest = sampler.latest
            # Take over a new sample, unless the display is frozen and already has one.
            if latest is not None and latest is not sample and not (view.is_frozen and sample is not None):
                sample = latest
                history.add(sample)

            width, height = terminal.size
            if sample is None:
                terminal.show([render_parts([sampler.stale_reason or "loading ..."], width)])
            else:
                view.order = sort_queues(sample.queues, history, view)
                picture = draw(sample, history, view, width, height, sampler.stale_reason)
                view.scroll = picture.scroll
                terminal.show(picture.lines)

            for key in terminal.wait(REDRAW_S):
                view.press(key)
    return OK if terminal.exit_signal is None else SIGNALLED + terminal.exit_signal
