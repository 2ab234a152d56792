"""`penstock top`: the picture as a function of figures, and the command at a real terminal."""

import re
import signal
from dataclasses import replace
from typing import Any

import pytest
from kit.terminal import Window
from rich.cells import cell_len

from penstock.cli.live.figures import CLIENTS, NODES, POOLS, History, Sample
from penstock.cli.live.screen import draw, sort_queues
from penstock.cli.live.terminal import decode_keys
from penstock.cli.live.view import View
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client import ClientInfo, QueueCounts
from penstock.client.display.lines import TICKS, fit, sparkline
from penstock.client.display.running import Running
from penstock.client.types.cluster_info import ClusterInfo, MemberInfo
from penstock.client.types.info import PoolInfo, WorkerInfo


@pytest.fixture
def queue_name(shell: Any, name: str) -> str:
    shell.ok("queue", "create", name)
    return name


HOSTILE = "\x1b[2J\x07evil\n\t\u202e\x9b31m 宽字符 👩‍👩‍👧 e\u0301"
STATUS: dict[str, Any] = {
    "role": "primary", "version": "1.2.3", "node": 1, "uptime_ms": 1_140_000, "sessions": 20,
    "storage": {"room_bytes": 58 << 30, "full": False}, "counters": {"commits": 100},
}  # fmt: skip


def queue(name: str, **figures: Any) -> QueueCounts:
    rates = {"published_rate": 0.0, "settled_rate": 0.0}
    zeros = dict.fromkeys(QueueCounts._fields, 0) | {"kind": "queue", "paused": False, "oldest_s": None} | rates
    return QueueCounts(**zeros | {"name": name} | figures)  # type: ignore[arg-type]


def sample(*queues: QueueCounts, at: float = 1000.0, **more: Any) -> Sample:
    return Sample(at, STATUS, queue(""), {each.name: each for each in queues}, **more)


def shown(figures: Sample, view: View, width: int = 100, height: int = 30, trouble: str = "") -> list[str]:
    history = History(2.0)
    history.add(figures)
    view.order = sort_queues(figures.queues, history, view)
    lines = draw(figures, history, view, width, height, trouble).lines
    assert len(lines) == height
    return [line.plain for line in lines]


def names(lines: list[str]) -> list[str]:
    """The first words of the rows."""
    start = next(place for place, line in enumerate(lines) if line.startswith("QUEUE"))
    return [line.split()[0] for line in lines[start + 1 : -1] if line.strip()]


# -- the picture -------------------------------------------------------------------------------------------------------


def test_queues_are_sorted_and_filtered_by_keys() -> None:
    queues = (
        queue("mail-1", ready=5, settled_rate=2.0),
        queue("mail-2", ready=7, dead=1, settled_rate=9.0),
        queue("render", ready=70_000, oldest_s=1140.0),
    )
    view = View()
    figures = sample(*queues)
    lines = shown(figures, view)
    assert lines[0].split("  ")[:5] == ["penstock", "1.2.3", "node 1", "primary", "free 58 GiB"]
    assert re.split(r" {2,}", lines[-26].strip())[:1] == ["QUEUE"]
    expected = {"n": "mail-1 mail-2 render", "r": "render mail-2 mail-1", "d": "mail-2 mail-1 render"}
    for key, order in expected.items():
        view.press(key)
        assert names(shown(figures, view)) == order.split()
    for key in "/mail":
        view.press(key)
    assert names(shown(figures, view)) == ["mail-2", "mail-1"]
    view.press("enter")
    view.press("q")
    assert view.has_quit


def test_rows_with_about_the_same_rate_keep_their_order() -> None:
    history, view = History(2.0), View(sort="out")
    history.add(sample())
    for first, second, third in ((10.0, 11.0, 500.0), (11.0, 10.0, 500.0), (10.0, 11.0, 500.0), (900.0, 10.0, 500.0)):
        rates = {"a": first, "b": second, "c": third}
        figures = sample(*(queue(name, settled_rate=rate) for name, rate in rates.items()))
        history.add(figures)
        view.order = sort_queues(figures.queues, history, view)
        assert view.order == ["c", "a", "b"]
    for _ in range(5):
        history.add(sample(*figures.queues.values()))
    assert sort_queues(figures.queues, history, view) == ["a", "c", "b"]


def pool() -> PoolInfo:
    workers = (
        WorkerInfo(0, 1, "render", 17, HOSTILE, 990_000, 0.4, HOSTILE, 98, 120 << 20),
        WorkerInfo(1, 100, "pages", 3, "fetch", 999_000),
        WorkerInfo(2, 1),
        WorkerInfo(3),
    )
    return PoolInfo("vm", 7, HOSTILE, "ready", ("render",), 300, 3, 102, 4100, 1, "m", 0, 2, 5, workers)


CLUSTER = ClusterInfo(
    1, "primary", 3, 1, 9, 9, 0,
    (
        MemberInfo(1, True, "tcp://a:7470", 9, 0, 0, 0, True, None, 1 << 30),
        MemberInfo(2, True, "tcp://b:7470", 9, 0, 0, 100, True, None, 1 << 30),
        MemberInfo(3, True, "tcp://c:7470", None, None, None, 40_000, False, HOSTILE),
    ),
)  # fmt: skip
CLIENT = ClientInfo(4, HOSTILE, HOSTILE, "login", None, "10.0.0.1:99", 0, 12, 1)


def test_each_rank_shows_its_job_with_progress() -> None:
    lines = shown(sample(pools=[pool()]), View(tab=POOLS), width=120)
    rows = {line.split()[0]: line for line in lines[6:10]}
    assert re.search(r"render/17 .* ███░░░░░  40%     10 s   98 %   120 MiB", rows["0"])
    assert re.search(r"pages/3 \+99 +fetch", rows["1"])
    assert "a job of anot" in rows["2"]
    assert "idle" in rows["3"]
    assert "and 296 more ranks" in lines[10]


def test_ranks_on_several_hosts_show_theirs() -> None:
    wide = pool()._replace(hosts=("n1", "n1", "n2", HOSTILE))
    lines = shown(sample(pools=[wide]), View(tab=POOLS), width=120)
    assert [line.split()[1] for line in (lines[4], *lines[6:9])] == ["HOST", "n1", "n1", "n2"]
    assert "HOST" not in shown(sample(pools=[pool()]), View(tab=POOLS), width=120)[4]


def test_the_nodes_say_how_many_may_still_fail() -> None:
    lines = shown(sample(cluster=CLUSTER), View(tab=NODES))
    assert [line.split()[1] for line in lines[5:8]] == ["primary", "replica", "DOWN"]
    assert "2 of 3 voters answer. If one more fails, nothing can be written." in lines[9]


def test_the_first_line_names_a_node_that_is_down_whatever_is_shown() -> None:
    down = next(member.node for member in CLUSTER.members if not member.connected and member.node != CLUSTER.node)
    assert f"node {down} DOWN" in shown(sample(queue("a"), cluster=CLUSTER), View())[0]


def test_the_room_is_that_of_the_fullest_node() -> None:
    members = [replace(member, room_bytes=member.node << 20) for member in CLUSTER.members]
    assert "free 1 MiB" in shown(sample(cluster=replace(CLUSTER, members=members)), View())[0]


def test_a_key_that_shows_another_page_does_not_count_as_a_refresh() -> None:
    history, first = History(2.0), sample(queue("a"))
    history.add(first)
    history.add(sample(queue("a", settled_rate=5.0), at=1002.0))
    latest = sample(queue("a", settled_rate=7.0), at=1004.0)
    for figures in (latest, replace(latest, at=1004.1)):
        history.add(figures)
    assert [rates.settled for rates in history.rates_of["a"]] == [5.0, 7.0]


@pytest.mark.parametrize("size", [(80, 24), (200, 60), (40, 10), (20, 5), (3, 2), (1, 1)])
def test_no_name_and_no_small_window_breaks_the_screen(size: tuple[int, int]) -> None:
    figures = sample(
        *(queue(f"q{number}", ready=number) for number in range(100)), pools=[pool()], cluster=CLUSTER, clients=[CLIENT]
    )
    for tab in ("queues", POOLS, NODES, CLIENTS):
        for trouble in ("", HOSTILE):
            for line in shown(figures, View(tab=tab, filter="", is_typing=tab == POOLS), *size, trouble):
                assert cell_len(line.rstrip()) <= size[0]
                assert line.isprintable() or "\u200d" in line


def test_the_selected_row_stays_selected_and_in_sight() -> None:
    view = View(sort="name")
    figures = sample(*(queue(f"q{number:02}") for number in range(50)))
    shown(figures, view)
    for _ in range(41):
        view.press("down")
    assert view.selected == "q40"
    assert names(shown(figures, view, height=15))[-1] == "q40"
    view.press("end")
    assert names(shown(figures, view, height=15))[-1] == "q49"
    view.press("enter")
    assert "loading" in "".join(shown(figures, view))
    found = sample(queue("q49"), running=[Running("q49/7", "rank 1 on vm", 990.0, 0.5, HOSTILE)], opened="q49")
    assert re.search(r"q49/7 +████░░░░  50% +10 s +rank 1 on vm", "".join(shown(found, view)))
    view.press("escape")
    assert names(shown(figures, view, height=15))[-1] == "q49"


def test_old_figures_are_marked() -> None:
    lines = shown(sample(queue("q")), View(), trouble="no broker answers")
    assert re.search(r"no data since \d\d:\d\d:\d\d: no broker answers", "".join(lines))
    lines = shown(sample(refused={CLIENTS: "only admins may"}), View(tab=CLIENTS))
    assert "only admins may" in "".join(lines)


def test_texts_take_exactly_their_cells() -> None:
    assert fit("宽字符", 4) == "宽 …"
    assert fit("ab", 4, is_left=False) == "  ab"
    assert fit("abcdef", 4) == "abc…"
    assert fit("a\x1b\nb", 9) == r"a\u001b b"
    assert sparkline([0, 1, 2, 4, 8], 6) == "  " + "".join(TICKS[place] for place in (1, 2, 4, 7))


def test_keys() -> None:
    pressed = b"a\x1b[A\x1bOB\x1b[5~\x1b[99~\r\x7f" + "é".encode() + b"\x1b"
    assert decode_keys(pressed) == ["a", "up", "down", "page up", "enter", "backspace", "é", "escape"]


# -- the command -------------------------------------------------------------------------------------------------------

ON, OFF = "\x1b[?1049h", "\x1b[?1049l"  # the screen beside the one of the shell
SHOW_CURSOR, WRAP = "\x1b[?25h", "\x1b[?7h"


@pytest.mark.long
@pytest.mark.slow
def test_keys_work_at_a_terminal_which_is_restored(shell: Any, queue_name: str) -> None:
    with Window([*PENSTOCK, "top"], {"PENSTOCK_ENDPOINT": shell.endpoint}) as window:
        window.await_text(ON)
        window.await_text(queue_name)
        assert window.modes != window.modes_before
        window.press("3")
        window.await_text("a single node")
        window.resize(60, 10)
        window.await_text("NODE")
        window.press("q")
        assert window.await_end() == 0
        assert all(each in window.seen for each in (OFF, SHOW_CURSOR, WRAP))
        assert window.modes == window.modes_before


@pytest.mark.long_except("15")
@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_restores_the_terminal(shell: Any, number: int) -> None:
    with Window([*PENSTOCK, "top"], {"PENSTOCK_ENDPOINT": shell.endpoint}) as window:
        window.await_text("QUEUE")
        window.process.send_signal(number)
        assert window.await_end() == 128 + number
        assert OFF in window.seen
        assert window.modes == window.modes_before


@pytest.mark.slow
def test_ctrl_z_gives_the_terminal_back_until_fg(shell: Any) -> None:
    script = f"set -m; {' '.join(PENSTOCK)} top; echo it stopped; read line; fg; echo it ended"
    with Window(["bash", "-c", script], {"PENSTOCK_ENDPOINT": shell.endpoint}) as window:
        window.await_text("QUEUE")
        window.press("\x1a")
        window.await_text(OFF)
        window.await_text("it stopped")
        assert window.modes == window.modes_before
        window.press("\n")
        window.await_text(ON)
        window.await_text("QUEUE")
        window.press("q")
        window.await_text("it ended")
        assert window.modes == window.modes_before


@pytest.mark.long
@pytest.mark.slow
def test_top_goes_on_when_the_daemon_is_away() -> None:
    with PrivateDaemon() as daemon:
        listen = daemon.endpoint
        with Window([*PENSTOCK, "top", "--interval", "100ms"], {"PENSTOCK_ENDPOINT": listen}) as window:
            window.await_text("QUEUE")
            window.process.poll()
            daemon.close()
            window.await_text("no data since")
            window.press("4")
            window.await_text("loading ...")
            window.press("q")
            assert window.await_end() == 0


@pytest.mark.slow
def test_an_interval_that_would_keep_the_daemon_busy_is_refused(shell: Any) -> None:
    done = shell("top", "--interval", "0")
    assert (done.returncode, done.stderr.splitlines()[0]) == (2, "error: --interval is 0 s")


@pytest.mark.slow
def test_in_a_pipe_top_prints_queues_once_and_objects_with_json(shell: Any, queue_name: str) -> None:
    shell.ok("push", queue_name, "x")
    line = shell.ok("top", "--filter", queue_name, "--interval", "50ms")
    assert line.split("\t")[:5] == [queue_name, "queue", "no", "1", "0"]
    (figures,) = shell.json("top", "--filter", queue_name, "--interval", "50ms", "--once")
    assert [(each["name"], each["ready"]) for each in figures["queues"]] == [(queue_name, 1)]
    assert (figures["status"]["role"], figures["cluster"]["primary"], figures["pools"]) == ("primary", 1, [])
