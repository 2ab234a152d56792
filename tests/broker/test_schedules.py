"""Schedules: each due time makes one job, also after crashes, and `missed` decides about missed ones."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from kit.world import FIRST_QUEUE, START_MS, Client, World

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.node.checkpoint import Writes
from penstock.broker.node.turn_context import Limits
from penstock.broker.requests import schedule_runner
from penstock.broker.requests.cron import Calendar
from penstock.broker.requests.schedule_runs import ScheduleRuns
from penstock.broker.state import schedules
from penstock.broker.state.schedules import Timing
from penstock.common.errors import InvalidArgument
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.protocol import wire

MINUTE_MS = 60_000
JOB = wire.pack_payload([b"report"], [{"penstock-task": "nightly"}])


@pytest.fixture
def world() -> World:
    return World(limits=Limits(session_timeout_ms=10**10))


@pytest.fixture
def ana(world: World) -> Client:
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue")
    return client


def add(client: Client, name: str = "tick", **args: Any) -> dict[str, Any]:
    if "cron" not in args:
        args.setdefault("every_ms", MINUTE_MS)
    return client.do("schedule_add", JOB, name=name, queue="jobs", **args).ok


def show(client: Client, name: str = "tick") -> dict[str, Any]:
    return client.do("schedule", name=name).ok


def dues(client: Client) -> list[int]:
    """Lease all jobs. Returns their due times, counted from the start of the world."""
    found: list[int] = []
    while (delivery := client.pull("jobs", 1_000)).ok["lease"] is not None:
        found += [header["penstock-due"] - START_MS for header in delivery.headers or [] if header is not None]
        ranges = [list(each[:2]) for each in delivery.ok["ranges"]]
        assert client.do("ack", lease=delivery.ok["lease"], ranges=ranges).status == "ok"
    return found


def sleep(world: World, ms: int) -> None:
    """The node is off for a while."""
    world.now_ms += ms


# -- firing ------------------------------------------------------------------------------------------------------------


def test_a_schedule_makes_its_job_at_each_due_time(world: World, ana: Client) -> None:
    info = add(ana)
    assert (info["next_ms"], info["fired"]) == (START_MS + MINUTE_MS, 0)
    world.advance(3 * MINUTE_MS - 1)
    delivery = ana.pull("jobs", 10)
    assert delivery.bodies == [b"report"] * 2
    shared = {"penstock-task": "nightly", "penstock-schedule": "tick", "penstock-zone": "UTC"}
    assert delivery.headers == [
        shared | {"penstock-due": START_MS + MINUTE_MS},
        shared | {"penstock-due": START_MS + 2 * MINUTE_MS},
    ]
    assert [each[3] for each in delivery.ok["ranges"]] == [START_MS + MINUTE_MS, START_MS + 2 * MINUTE_MS]
    info = show(ana)
    assert (info["fired"], info["last_offset"], info["next_ms"]) == (2, 1, START_MS + 3 * MINUTE_MS)


def test_a_parked_pull_gets_the_job_at_its_due_time(world: World, ana: Client) -> None:
    add(ana)
    ana.ask("pull", queue="jobs", messages=1, wait_ms=10 * MINUTE_MS)
    world.advance(MINUTE_MS)
    (reply,) = ana.heard()
    assert reply.bodies == [b"report"]


def test_a_cron_line_falls_due_in_its_time_zone(world: World, ana: Client) -> None:
    """The world begins at 00:16:40 on 1970-01-01, in UTC; Berlin is an hour ahead."""
    assert add(ana, cron="0 2 * * *", tz="Europe/Berlin")["next_ms"] == 3_600_000
    assert add(ana, "utc", cron="@daily")["next_ms"] == 86_400_000


def test_a_schedule_can_be_run_between_its_due_times(world: World, ana: Client) -> None:
    add(ana)
    world.advance(1_000)
    assert ana.do("schedule_run", name="tick").ok == {"queue": "jobs", "offset": 0, "incarnation": FIRST_QUEUE}
    assert show(ana)["next_ms"] == START_MS + MINUTE_MS
    world.advance(MINUTE_MS)
    assert dues(ana) == [1_000, MINUTE_MS]


def test_jobs_stay_when_their_schedule_is_removed(world: World, ana: Client) -> None:
    add(ana)
    world.advance(MINUTE_MS)
    assert ana.do("schedule_remove", name="tick").status == "ok"
    world.restart(clean=True)
    world.restart(clean=True)
    again = Client(world, "bob")
    assert dues(again) == [MINUTE_MS]
    world.restart(clean=True)
    entry_index = 4  # of the schedule: behind the first entry of the term, the session, and the queue
    assert entry_index not in world.disk.log, "nothing lives in the entry any more"


def test_the_log_entry_of_a_schedule_is_kept_when_the_log_around_it_is_deleted(world: World, ana: Client) -> None:
    add(ana)
    for _ in range(3):
        world.restart(clean=True)
    world.advance(MINUTE_MS)
    again = Client(world, "bob")
    assert again.pull("jobs").bodies == [b"report"]
    assert again.do("schedule", name="tick").bodies == [b"report"]


def test_due_times_and_zones_are_kept_when_the_log_around_them_is_deleted(world: World, ana: Client) -> None:
    """There are so many cancelled jobs that thinning examines the entry with their times."""
    add(ana, every_ms=1_000, missed="all", tz="Asia/Tokyo")
    world.advance(120_000)
    ana.do("schedule_remove", name="tick")
    assert ana.do("job_cancel", queue="jobs", offset=1, count=119).ok["cancelled"] == 119
    cancel_index = world.node.raft.log.last
    for _ in range(3):
        world.restart(clean=True)
        world.advance(5_000)
    assert world.node.raft.log.floor >= cancel_index

    again = Client(world, "bob")
    again.do("job_rerun", queue="jobs", offset=119, count=1)
    waiting, retry = again.pull("jobs", 2).headers
    assert waiting["penstock-zone"] == "Asia/Tokyo"
    assert retry["penstock.scheduled"] == f"tick {START_MS + 120_000} Asia/Tokyo"


def test_a_replaced_schedule_begins_anew(world: World, ana: Client) -> None:
    add(ana)
    assert ana.do("schedule_add", JOB, name="tick", queue="jobs", every_ms=1_000).status == "AlreadyExists"
    world.advance(MINUTE_MS)
    info = add(ana, every_ms=1_000, replace=True)
    assert (info["fired"], info["next_ms"]) == (0, START_MS + MINUTE_MS + 1_000)


# -- what was missed ---------------------------------------------------------------------------------------------------


def test_missed_once_makes_one_job_for_the_latest_missed_due_time(world: World, ana: Client) -> None:
    add(ana, missed="once")
    sleep(world, 10 * MINUTE_MS + 5)
    world.restart(clean=False)
    world.advance(MINUTE_MS)
    assert dues(Client(world, "bob")) == [10 * MINUTE_MS, 11 * MINUTE_MS]


def test_missed_all_makes_a_job_for_each_missed_due_time(world: World, ana: Client) -> None:
    add(ana, missed="all")
    sleep(world, 10 * MINUTE_MS + 5)
    world.restart(clean=False)
    world.advance(MINUTE_MS)
    assert dues(Client(world, "bob")) == [n * MINUTE_MS for n in range(1, 12)]


def test_missed_all_makes_a_bounded_number_of_jobs(world: World, ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedule_runner, "ARREARS_MAX", 5)
    monkeypatch.setattr(schedule_runner, "FIRES_MAX", 2)
    add(ana, missed="all")
    sleep(world, 100 * MINUTE_MS + 5)
    world.restart(clean=False)
    world.advance(MINUTE_MS)
    assert dues(Client(world, "bob")) == [*(n * MINUTE_MS for n in range(1, 6)), 101 * MINUTE_MS]


def test_missed_skip_makes_no_job_for_a_due_time_more_than_a_minute_ago(world: World, ana: Client) -> None:
    add(ana, missed="skip", every_ms=10 * MINUTE_MS)
    sleep(world, 12 * MINUTE_MS)
    world.restart(clean=False)
    world.advance(9 * MINUTE_MS)
    bob = Client(world, "bob")
    assert dues(bob) == [20 * MINUTE_MS]
    assert show(bob)["skipped"] == 1


def test_missed_skip_makes_the_job_after_a_short_fail_over(world: World, ana: Client) -> None:
    add(ana, missed="skip")
    sleep(world, MINUTE_MS + 5_000)
    world.restart(clean=False)
    world.advance(1)
    assert dues(Client(world, "bob")) == [MINUTE_MS]


def test_a_paused_schedule_misses_its_due_times(world: World, ana: Client) -> None:
    add(ana)
    assert ana.do("schedule_pause", name="tick").ok["next_ms"] is None
    world.advance(5 * MINUTE_MS)
    assert dues(ana) == []
    assert ana.do("schedule_resume", name="tick").ok["paused"] is False
    world.advance(1)
    assert dues(ana) == [5 * MINUTE_MS]


# -- what its jobs are like -------------------------------------------------------------------------------------------


def test_the_jobs_of_a_schedule_have_its_properties(world: World, ana: Client) -> None:
    info = add(ana, priority=5, ttl_ms=30_000, max_failures=1)
    assert info["properties"] == {"priority": 5, "ttl_ms": 30_000, "max_failures": 1}
    world.restart(clean=True)
    bob = Client(world, "bob")
    world.advance(MINUTE_MS - 1)
    bob.append("jobs", b"plain")
    world.advance(1)
    assert bob.pull("jobs", 1).bodies == [b"report"], "its priority puts it ahead"
    world.advance(MINUTE_MS + 30_000)
    statuses = [it["status"] for it in bob.do("job_status", queue="jobs", offsets=[1, 2]).ok["jobs"]]
    assert statuses[1] == "expired"


def test_dead_and_retried_jobs_keep_the_headers_of_their_schedule(world: World, ana: Client) -> None:
    add(ana, max_failures=1)
    world.advance(MINUTE_MS)
    made = {"penstock-task": "nightly", "penstock-schedule": "tick", "penstock-due": START_MS + MINUTE_MS}
    lease = ana.pull("jobs").ok["lease"]
    assert ana.do("nack", lease=lease, ranges=[[0, 1]]).ok["dead"] == 1
    (dead,) = ana.do("peek", name="jobs.dead").headers or []
    assert dead is not None
    assert {name: dead[name] for name in made} == made
    ana.do("schedule_pause", name="tick")
    assert ana.do("job_retry", queue="jobs", offset=0).status == "ok"
    original = {"penstock-first-job": "jobs/0", "penstock-first-incarnation": FIRST_QUEUE}
    assert ana.pull("jobs").headers == [made | original | {"penstock-zone": "UTC"}]


def test_jobs_of_schedules_obey_the_order_by_key(world: World, ana: Client) -> None:
    ana.do("create", name="keyed", kind="queue", options={"ordered_by": "key"})
    keyed = wire.pack_payload([b"report"], [{"penstock-key": "k"}])
    reply = ana.do("schedule_add", keyed, name="keyed", queue="keyed", every_ms=MINUTE_MS, priority=1)
    assert reply.status == "InvalidArgument"
    assert ana.do("schedule_add", keyed, name="keyed", queue="keyed", every_ms=MINUTE_MS).status == "ok"
    world.restart(clean=True)
    bob = Client(world, "bob")
    world.advance(2 * MINUTE_MS)
    assert len(bob.pull("keyed", 10).bodies) == 1, "one of a key at a time"


@pytest.mark.parametrize("wrong", [{"delay_ms": 5}, {"due_ms": 5}, {"ids": ["x"]}, {"after": [["jobs", 0, 1]]}])
def test_properties_for_single_jobs_are_refused(world: World, ana: Client, wrong: dict[str, Any]) -> None:
    reply = ana.do("schedule_add", JOB, name="tick", queue="jobs", every_ms=1_000, **wrong)
    assert reply.status == "InvalidArgument"
    assert next(iter(wrong)) in reply.body["message"]


# -- what stands in the way --------------------------------------------------------------------------------------------


def test_without_overlap_a_due_time_is_skipped_while_the_last_job_has_not_ended(world: World, ana: Client) -> None:
    add(ana, overlap=False)
    world.advance(3 * MINUTE_MS)
    assert (show(ana)["fired"], show(ana)["skipped"]) == (1, 2)
    assert ana.do("schedule_run", name="tick").status == "InvalidArgument"
    assert dues(ana) == [MINUTE_MS]
    world.advance(MINUTE_MS)
    assert dues(ana) == [4 * MINUTE_MS]


def test_a_due_time_is_skipped_if_the_queue_is_full(world: World, ana: Client) -> None:
    ana.do("configure", name="jobs", options={"max_messages": 1})
    add(ana)
    world.advance(2 * MINUTE_MS)
    (event,) = ana.do("watch", patterns=["schedule.skipped"]).ok["events"]
    assert event["reason"] == "queue jobs holds 1 of at most 1 messages: no room for 1"
    assert ana.do("schedule_run", name="tick").status == "QueueFull"
    assert dues(ana) == [MINUTE_MS]


def test_a_schedule_whose_queue_is_deleted_is_paused_with_a_reason(world: World, ana: Client) -> None:
    add(ana)
    ana.do("delete", name="jobs")
    info = show(ana)
    assert (info["paused"], info["reason"]) == (True, "its queue was deleted")
    assert ana.do("status").ok["stopped_schedules"] == ("tick",)
    assert ana.do("schedule_resume", name="tick").status == "NotFound"
    ana.do("create", name="jobs", kind="queue")
    world.advance(MINUTE_MS)
    assert dues(ana) == []
    assert ana.do("schedule_resume", name="tick").ok["reason"] == ""
    assert ana.do("status").ok["stopped_schedules"] == ()
    world.advance(MINUTE_MS)
    assert dues(ana) == [MINUTE_MS, 2 * MINUTE_MS]


@pytest.mark.parametrize("queue", ["nowhere", "news"])
def test_a_schedule_needs_a_queue(world: World, ana: Client, queue: str) -> None:
    ana.do("create", name="news", kind="topic")
    reply = ana.do("schedule_add", JOB, name="tick", queue=queue, every_ms=1_000)
    assert reply.status == ("NotFound" if queue == "nowhere" else "InvalidArgument")


class NoZones(Calendar):
    """The calendar of a node without time zones."""

    def next_ms(self, timing: Timing, after_ms: int) -> int | None:
        raise InvalidArgument("tz is 'Europe/Berlin', which this node does not know", "")


def test_a_schedule_with_an_unknown_time_zone_is_paused_with_a_reason(world: World, ana: Client) -> None:
    add(ana, cron="* * * * *", tz="Europe/Berlin")
    world.node.housekeeping.schedule_runner.calendar = NoZones()
    world.advance(2 * MINUTE_MS)
    assert show(ana)["reason"] == "tz is 'Europe/Berlin', which this node does not know"


# -- once --------------------------------------------------------------------------------------------------------------


def test_a_command_for_another_due_time_changes_nothing(world: World, ana: Client) -> None:
    """Two primaries may propose the same due time: the second command has no effect."""
    add(ana)
    world.advance(MINUTE_MS)
    assert show(ana)["fired"] == 1
    for due_ms in (START_MS + MINUTE_MS, START_MS + 5 * MINUTE_MS):
        world.node.context.propose(0, 0, cmd.FireSchedule("tick", due_ms, due_ms, due_ms + MINUTE_MS))
    world.turn()
    assert show(ana)["fired"] == 1
    assert show(ana)["next_ms"] == START_MS + 2 * MINUTE_MS


class Recorder(MemoryDisk):
    """A disk that keeps the whole log."""

    def __init__(self) -> None:
        super().__init__()
        self.all: list[Entry] = []

    def commit(self, writes: Writes) -> None:
        self.all += writes.entries
        super().commit(writes)


def test_a_replay_of_the_log_gives_the_same_state() -> None:
    disk = Recorder()
    world = World(disk)
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    add(ana, missed="all")
    add(ana, "alone", overlap=False, every_ms=30_000)
    sleep(world, 30_500)
    world.advance(20_000)
    ana.do("schedule_pause", name="alone")
    dues(ana)
    state_machine = StateMachine(disk)
    for entry in disk.all:
        state_machine.apply(entry)
    assert checkpoint.digest(state_machine) == world.digest()


def test_schedules_emit_events(world: World, ana: Client) -> None:
    add(ana)
    world.advance(MINUTE_MS)
    ana.do("schedule_pause", name="tick")
    ana.do("schedule_resume", name="tick")
    ana.do("schedule_remove", name="tick")
    found = ana.do("watch", patterns=["schedule.*"]).ok["events"]
    assert [it["type"].split(".")[1] for it in found] == ["added", "fired", "paused", "resumed", "removed"]
    assert {it["schedule"] for it in found} == {"tick"}
    assert (found[1]["first"], found[1]["count"], found[1]["due_ms"]) == (0, 1, START_MS + MINUTE_MS)


def test_lists_come_in_pages(world: World, ana: Client) -> None:
    for number in range(5):
        add(ana, f"s{number}")
    page = ana.do("schedules", limit=3).ok
    assert ([it["name"] for it in page["items"]], page["more"]) == (["s0", "s1", "s2"], True)
    page = ana.do("schedules", limit=3, after="s2").ok
    assert ([it["name"] for it in page["items"]], page["more"]) == (["s3", "s4"], False)


class Machine(RuleBasedStateMachine):
    """Schedules on a node that stops, crashes, forgets its log and is late: each due time makes one job, and no other
    time does."""

    @initialize(missed=st.sampled_from(["once", "all", "skip"]), every_s=st.integers(1, 90))
    def begin(self, missed: str, every_s: int) -> None:
        self.world = World(limits=Limits(session_timeout_ms=10**12, checkpoint_entries=20))
        self.client = Client(self.world, "ana")
        self.client.do("create", name="jobs", kind="queue")
        self.missed, self.every_ms = missed, every_s * 1000
        info = add(self.client, every_ms=self.every_ms, missed=missed)
        self.first_ms = info["next_ms"]
        self.seen: Counter[int] = Counter()
        self.was_late = False

    @rule(ms=st.integers(1, 200_000))
    def time_passes(self, ms: int) -> None:
        self.world.advance(ms)

    @rule(clean=st.booleans(), away_ms=st.sampled_from([0, 1, 5_000, 300_000]))
    def the_node_is_away(self, clean: bool, away_ms: int) -> None:
        known = self.world.node.context.state.schedules.pack()
        self.world.restart(clean)
        assert self.world.node.context.state.schedules.pack() == known
        sleep(self.world, away_ms)
        self.was_late |= away_ms > 0
        self.client = Client(self.world, "ana", self.client.session)
        self.world.advance(10)  # as many turns as it takes to make up for what was missed

    @rule()
    def jobs_are_done(self) -> None:
        self.seen.update(dues(self.client))

    @precondition(lambda self: not self.was_late)
    @rule(ms=st.integers(0, 100_000))
    def it_is_paused_for_a_while(self, ms: int) -> None:
        self.client.do("schedule_pause", name="tick")
        self.world.advance(ms + 1)
        self.client.do("schedule_resume", name="tick")
        self.world.advance(10)
        self.was_late = True

    @invariant()
    def each_due_time_has_made_one_job(self) -> None:
        self.seen.update(dues(self.client))
        expected = set(range(self.first_ms - START_MS, self.world.now_ms - START_MS + 1, self.every_ms))
        assert set(self.seen) <= expected
        assert set(self.seen.values()) <= {1}
        if self.missed == "all" or not self.was_late:
            assert set(self.seen) == expected
        info = show(self.client)
        assert info["fired"] == len(self.seen)
        assert info["next_ms"] > self.world.now_ms


TestSchedulesOnANodeThatFails = Machine.TestCase
TestSchedulesOnANodeThatFails.pytestmark = [pytest.mark.slow]
TestSchedulesOnANodeThatFails.settings = settings(max_examples=40, stateful_step_count=15, deadline=None)


def test_due_times_stay_in_order_whatever_changes() -> None:
    book = schedules.Schedules()
    for number in range(3_000):
        timing = Timing(None, "UTC", 1_000, number)
        book.put(
            schedules.Schedule(
                f"s{number % 7}", cmd.AppendMessages("jobs", 1, 9, True), timing, "once", True, number + 1
            )
        )
    first = book.first()
    assert first is not None
    assert first.next_ms == min(it.next_ms for it in book.by_name.values())
    assert len(book._due) <= 2 * len(book.by_name) + schedules.STALE_MAX + 1


def test_a_schedule_submits_no_job_while_the_storage_is_full(world: World, ana: Client) -> None:
    add(ana)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.disk, "spare_bytes", lambda: 0)
        world.advance(MINUTE_MS + 1_000)
        assert world.node.context.state.queue("jobs").next == 0
    world.advance(2_000)
    assert world.node.context.state.queue("jobs").next == 1


def test_cancelling_a_scheduled_job_can_be_repeated_with_its_key(world: World, ana: Client) -> None:
    add(ana)
    world.advance(MINUTE_MS)
    assert ana.do("job_cancel", queue="jobs", offset=0, once="key").ok["cancelled"] == 1
    repeated = ana.do("job_cancel", queue="jobs", offset=0, once="key").ok
    assert repeated["repeated"]
    assert "differs" not in repeated


def test_listing_runs_costs_the_same_beside_many_other_jobs(world: World, ana: Client) -> None:
    def measure() -> int:
        state = world.node.context.state
        before = state.work
        runs = ScheduleRuns(state, world.now_ms, None).describe_recent(state.schedules.by_name["s"])
        assert [run["offset"] for run in runs] == [0]
        return state.work - before

    ana.do("schedule_add", JOB, name="s", queue="jobs", every_ms=MINUTE_MS)
    ana.do("schedule_run", name="s")
    work = measure()
    for client in [ana, Client(world, "ben")] * 50:
        client.do("append", JOB, queue="jobs", count=1)
    world.restart(clean=True)
    assert 0 < measure() <= work
