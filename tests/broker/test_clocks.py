"""Due times that are moments follow the wall clock, everything else follows elapsed time, and a clock that was wrong
leaves nothing wrong behind."""

import sys
import time
from pathlib import Path

import pytest
from kit.waiting import wait_until
from kit.world import START_MS, Client, World

from penstock import connect
from penstock.broker.daemon.clock import Clock, ClockLog
from penstock.broker.node.checkpoint import Writes
from penstock.broker.node.log_time import DOWNTIME_MAX_MS
from penstock.broker.node.turn_context import Limits
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import AppendEntries, RequestVoteResponse
from penstock.protocol.wire import pack_payload

from .test_replica import Replica

SECOND_MS, HOUR_MS, DAY_MS = 1_000, 3_600_000, 86_400_000
YEAR_MS = 365 * DAY_MS


def made(now_ms: int = START_MS) -> tuple[World, Client]:
    """A node whose wall clock shows `now_ms`, with a queue."""
    world = World(limits=Limits(session_timeout_ms=YEAR_MS))
    world.now_ms = now_ms
    world.restart(clean=True)
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue")
    return world, client


def set_clock(world: World, by_ms: int) -> None:
    """The wall clock is set while the node runs."""
    world.node.wall_ahead_ms += by_ms
    world.turn()


def restart(world: World, by_ms: int) -> Client:
    """The node starts again, and the wall clock shows another time."""
    world.now_ms += by_ms
    world.restart(clean=True)
    return Client(world, "ana")


def push(client: Client, **properties: int) -> int:
    offset: int = client.do("append", pack_payload([b"x"]), queue="jobs", count=1, **properties).ok["offset"]
    return offset


def delivered(client: Client) -> list[int]:
    """What a consumer gets now; it acks all of it."""
    reply = client.pull("jobs", 10)
    if reply.offsets:
        client.do("ack", lease=reply.body["lease"], ranges=[[offset, 1] for offset in reply.offsets])
    return reply.offsets


@pytest.mark.slow
def test_rule_33_a_due_time_follows_a_wall_clock_that_is_set_and_a_delay_does_not() -> None:
    world, client = made()
    at_six = push(client, due_ms=world.now_ms + 6 * HOUR_MS)
    in_six_hours = push(client, delay_ms=6 * HOUR_MS)
    set_clock(world, 6 * HOUR_MS + 1)
    assert delivered(client) == [at_six]
    set_clock(world, -6 * HOUR_MS)
    at_seven = push(client, due_ms=world.now_ms + 7 * HOUR_MS)
    set_clock(world, -2 * HOUR_MS)
    world.advance(7 * HOUR_MS)
    assert delivered(client) == [in_six_hours]
    world.advance(2 * HOUR_MS)
    assert delivered(client) == [at_seven]


def test_a_parked_pull_is_answered_as_soon_as_the_wall_clock_shows_the_due_time() -> None:
    world, client = made()
    push(client, due_ms=world.now_ms + HOUR_MS)
    client.ask("pull", queue="jobs", messages=1, wait_ms=30 * SECOND_MS)
    assert client.heard() == []
    set_clock(world, HOUR_MS)
    (reply,) = client.heard()
    assert reply.offsets == [0]


def test_a_lease_lasts_as_long_as_it_was_granted_whatever_the_wall_clock_shows() -> None:
    world, client = made()
    push(client)
    lease = client.pull("jobs", lease_ms=20 * SECOND_MS).ok["lease"]
    for by_ms in (YEAR_MS, -2 * YEAR_MS // 365):
        set_clock(world, by_ms)
        world.advance(5 * SECOND_MS)
        assert lease in world.node.context.state.leases
    world.advance(15 * SECOND_MS)
    assert lease not in world.node.context.state.leases


def test_one_start_with_a_clock_a_year_ahead_does_no_lasting_harm() -> None:
    """The clock is put right by a restart or under the running node: afterwards everything is as if it had never been
    wrong."""
    for by_restart in (True, False):
        world, client = made(YEAR_MS)
        client.do("create", name="news", kind="topic", options={"retention_ms": 7 * DAY_MS})
        client.append("news", b"old")
        client = restart(world, YEAR_MS)  # a day of it counts
        world.advance(20 * SECOND_MS)
        push(client, due_ms=world.now_ms - HOUR_MS)
        if by_restart:
            client = restart(world, -YEAR_MS)
        else:
            set_clock(world, -YEAR_MS)
        wall_ms = client.do("ping").ok["now_ms"]
        assert wall_ms == YEAR_MS + 20 * SECOND_MS
        assert delivered(client) == [0]
        tonight = push(client, due_ms=wall_ms + 20 * SECOND_MS)
        assert client.do("job_info", queue="jobs", offset=tonight).ok["submitted_ms"] == wall_ms
        assert client.do("job_info", queue="jobs", offset=tonight).ok["due_ms"] == wall_ms + 20 * SECOND_MS
        assert delivered(client) == []
        world.advance(20 * SECOND_MS)
        assert delivered(client) == [tonight]
        assert client.do("describe", name="news").ok["first"] == 0, "it is kept for a week"
        assert abs(world.node.context.clock_ahead_ms) <= 100


def test_a_start_in_1970_harms_nothing() -> None:
    """A machine without a battery for its clock starts there, and gets the time from the network later."""
    world, client = made(50 * YEAR_MS)
    tonight = push(client, due_ms=50 * YEAR_MS + HOUR_MS)
    add_schedule(client, cron="0 * * * *")
    client = restart(world, -50 * YEAR_MS)
    world.advance(SECOND_MS)
    (reason, *_) = client.do("job_explain", queue="jobs", offset=tonight).ok["reasons"]
    assert reason["text"].startswith("it is delayed until 2019-12-20 01:00:00 UTC")
    assert client.do("schedule", name="tick").ok["next_ms"] == HOUR_MS
    set_clock(world, 50 * YEAR_MS + HOUR_MS)
    world.advance(SECOND_MS)
    assert delivered(client) == [tonight, tonight + 1], "and the job of the schedule"


def test_times_of_an_earlier_version_whose_log_is_a_year_ahead_are_shown_right() -> None:
    """Before version 0.2 there was no `SetClock`: the log simply went on from its latest timestamp."""
    world = World()
    world.disk.commit(world.node.close(world.now_ms).writes)
    ahead = Entry(world.node.raft.log.last + 1, 1, world.now_ms + YEAR_MS, 0, 0, cmd.Create("jobs", "queue", {}), b"")
    world.disk.commit(Writes(None, [ahead], None, None))
    client = restart(world, 0)
    wall_ms = world.now_ms
    assert client.do("describe", name="jobs").ok["created_ms"] == wall_ms
    push(client, due_ms=wall_ms + SECOND_MS)
    assert delivered(client) == []
    world.advance(SECOND_MS)
    assert delivered(client) == [0]


@pytest.mark.slow
def test_at_most_a_day_counts_as_elapsed_while_no_node_ran() -> None:
    world, client = made()
    soon, late = push(client, delay_ms=DOWNTIME_MAX_MS - HOUR_MS), push(client, delay_ms=DOWNTIME_MAX_MS + HOUR_MS)
    client = restart(world, 30 * DAY_MS)
    assert delivered(client) == [soon]
    world.advance(HOUR_MS + SECOND_MS)
    assert delivered(client) == [late]


# -- schedules ---------------------------------------------------------------------------------------------------------


def add_schedule(client: Client, **timing: object) -> None:
    client.do("schedule_add", pack_payload([b"x"]), name="tick", queue="jobs", **timing)


def due_times(client: Client) -> list[int]:
    """For which times the schedule has made jobs."""
    headers = client.pull("jobs", 100).headers or []
    return [header["penstock-due"] for header in headers if header is not None]


def test_a_cron_line_does_not_wait_a_year_for_a_time_that_was_wrong() -> None:
    world, client = made(YEAR_MS)
    add_schedule(client, cron="0 * * * *")
    set_clock(world, YEAR_MS)
    world.advance(SECOND_MS)
    assert due_times(client) == [2 * YEAR_MS]
    set_clock(world, -YEAR_MS)
    assert client.do("schedule", name="tick").ok["next_ms"] == YEAR_MS + HOUR_MS


def test_a_cron_line_runs_once_for_a_time_that_comes_twice() -> None:
    world, client = made(YEAR_MS + HOUR_MS - SECOND_MS)
    add_schedule(client, cron="0 * * * *")
    world.advance(2 * SECOND_MS)
    assert due_times(client) == [YEAR_MS + HOUR_MS]
    set_clock(world, -10 * SECOND_MS)
    world.advance(20 * SECOND_MS)
    assert due_times(client) == []


def test_an_interval_does_not_follow_the_wall_clock() -> None:
    world, client = made(YEAR_MS)
    add_schedule(client, every_ms=10 * SECOND_MS)
    for by_ms in (0, HOUR_MS, -YEAR_MS // 2):
        set_clock(world, by_ms)
        world.advance(10 * SECOND_MS + (by_ms < 0))  # a due time that could come again is 1 ms later
        (due_ms,) = due_times(client)
        assert due_ms == client.do("ping").ok["now_ms"]


@pytest.mark.parametrize("steps_ms", [(-4_300, -701), (-5_000, -4_999), (-6_500, 500), (-3_000, 1_999, -2_000, -1)])
@pytest.mark.parametrize("restarts", [False, True])
def test_two_jobs_of_an_interval_never_have_one_due_time(steps_ms: tuple[int, ...], restarts: bool) -> None:
    world, client = made(YEAR_MS)
    add_schedule(client, every_ms=SECOND_MS, missed="all")
    world.advance(8 * SECOND_MS)
    for by_ms in steps_ms:
        set_clock(world, by_ms)
        world.advance(2 * SECOND_MS)
        if restarts:
            world.disk.commit(world.node.close(world.now_ms).writes)
            client = restart(world, 0)
    world.advance(8 * SECOND_MS)
    found = due_times(client)
    assert len({*found}) == len(found) >= 15 + 2 * len(steps_ms)


# -- a cluster ---------------------------------------------------------------------------------------------------------


def test_rule_33_log_time_goes_on_at_a_new_primary_whose_wall_clock_is_a_year_ahead() -> None:
    replica = Replica()
    replica.node.wall_ahead_ms = YEAR_MS
    entry = Entry(1, 1, 50 * SECOND_MS, 0, 0, cmd.Create("jobs", "queue", {}), b"")
    replica.turn(AppendEntries(1, 2, 0, 0, (entry,), 1, 1, 1, False, entry.stamp_ms))
    replica.now_ms, stamp_ms = 10 * SECOND_MS, 60 * SECOND_MS
    replica.turn(AppendEntries(1, 2, 1, 1, (), 1, 2, 1, False, stamp_ms))
    assert replica.node.context.clock_ahead_ms == YEAR_MS + 10 * SECOND_MS - stamp_ms
    replica.now_ms += 5 * SECOND_MS
    replica.turn()
    for pre in (True, False):
        replica.turn(RequestVoteResponse(2, 2, True, pre))
    assert replica.node.raft.is_primary
    context = replica.node.context
    assert context.now_ms == stamp_ms + 5 * SECOND_MS
    assert context.state.clock.at(context.now_ms) == replica.now_ms + YEAR_MS


def test_a_replica_warns_of_a_clock_that_differs_from_that_of_the_primary(caplog: pytest.LogCaptureFixture) -> None:
    replica = Replica()
    log = ClockLog(replica.node.context, 0)
    for now_ms in range(SECOND_MS, 30 * SECOND_MS, SECOND_MS):
        replica.now_ms, replica.node.wall_ahead_ms = now_ms, 90 * SECOND_MS
        replica.turn(AppendEntries(1, 2, 0, 0, (), 0, now_ms, 0, False, now_ms))
        log.check(now_ms, replica.node.context)
    (line,) = caplog.messages
    assert "this node is 1m30s ahead of the primary's" in line


# -- a broker ----------------------------------------------------------------------------------------------------------

# The broker's process, with a wall clock that is wrong by as many ms as a file says.
WRONG_CLOCK = """
import sys, time
from pathlib import Path
from penstock.cli.main import main

right_ns, ahead = time.time_ns, Path(sys.argv.pop(1))
time.time_ns = lambda: right_ns() + int(ahead.read_text() or 0) * 1_000_000
main()
"""


def test_the_clock_tells_for_how_long_the_machine_was_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks_ns = {time.CLOCK_BOOTTIME: 5 * 10**9, time.CLOCK_MONOTONIC: 2 * 10**9}
    monkeypatch.setattr(time, "clock_gettime_ns", clocks_ns.__getitem__)
    clock = Clock()
    for awake_ms, asleep_ms, slept_ms in ((500, 0, 0), (500, 600_000, 600_000), (60_000, 0, 0), (0, 2, 0)):
        for which, passed_ms in ((time.CLOCK_BOOTTIME, awake_ms + asleep_ms), (time.CLOCK_MONOTONIC, awake_ms)):
            clocks_ns[which] += passed_ms * 1_000_000
        clock.check(clock.now_ms())
        assert clock.slept_ms == slept_ms


@pytest.mark.long
@pytest.mark.slow
def test_a_daemon_follows_its_wall_clock_and_warns_of_its_steps(tmp_path: Path) -> None:
    ahead = tmp_path / "ahead"
    ahead.write_text(str(YEAR_MS))
    daemon = PrivateDaemon(folder=tmp_path)
    daemon.program = [sys.executable, "-c", WRONG_CLOCK, str(ahead)]
    with daemon, connect(daemon.endpoint) as client:
        client.create_queue("jobs")
        due = client.submit("jobs", b"tonight", due=time.time() + HOUR_MS / 1000)
        assert due.status() == "queued", "by the clock of the broker its time is long over"
        ahead.write_text("0")
        wait_until(lambda: abs(client.status()["now_ms"] - time.time() * 1000) < HOUR_MS, "the broker sees the clock")
        later = client.submit("jobs", b"later", due=time.time() + HOUR_MS / 1000)
        assert later.status() == "delayed"
        assert client.status()["clock"]["offset_ms"] == pytest.approx(-YEAR_MS, abs=SECOND_MS)
        ahead.write_text(str(HOUR_MS))
        wait_until(lambda: later.status() == "queued", "its time has come")
        wait_until(lambda: "shows 1h more" in daemon.log.read_text(), "the log says so")
    assert "shows 365d less" in daemon.log.read_text()


def test_a_clock_before_1970_delays_no_message_without_a_due_time() -> None:
    world, client = made()
    set_clock(world, -START_MS - DAY_MS)
    assert client.do("append", pack_payload([b"x"]), queue="jobs", count=1, priority=5).status == "ok"
    assert client.pull("jobs").offsets == [0]


@pytest.mark.long
@pytest.mark.slow
def test_no_two_jobs_of_an_interval_have_the_same_due_time() -> None:
    """The clock is set back by a multiple of the interval."""
    world, client = made()
    add_schedule(client, every_ms=HOUR_MS)
    dues = []
    for _ in range(3):
        world.advance(3 * HOUR_MS)
        delivery = client.pull("jobs", 10)
        dues += [header["penstock-due"] for header in delivery.headers]
        client.do("ack", lease=delivery.body["lease"], ranges=[[offset, 1] for offset in delivery.offsets])
        set_clock(world, -2 * HOUR_MS)
    assert len(dues) == len(set(dues)) > 6
