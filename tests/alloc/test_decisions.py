"""What the agent decides, with the simulated cluster of `make bench-allocations` and with single turns."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from allocations import Cluster, Work, mixed_work, play
from hypothesis import given, settings
from hypothesis import strategies as st
from kit.random_steps import SEARCH

from penstock.alloc.allocation import (
    CANCELLED,
    DRAINING,
    ENDED,
    FAILED,
    FAILED_START,
    IDLE,
    LOST_MS,
    MISSING_MS,
    PREEMPTED,
    REFUSED,
    START_MS,
    STARTING,
    SUBMIT_MS,
    SUBMITTING,
    TIME,
    UNKNOWN,
    WAITING,
    WORKING,
    Allocation,
    Listed,
    update_allocation,
)
from penstock.alloc.allocator import ENDING, PAUSED, REMOVED, Allocator
from penstock.alloc.decisions import SPARE_MS, Decision, decide
from penstock.alloc.learned import (
    IDLE_POOL_MS,
    IGNORE_MS,
    PAUSE_MAX_MS,
    PAUSE_MS,
    AllocatorRecords,
    Learned,
    Observation,
)
from penstock.alloc.reasons import list_reasons
from penstock.alloc.records import pools_of
from penstock.client.types.demand import KindDemand
from penstock.client.types.info import PoolInfo
from penstock.executor.cluster.decisions import (
    Pool,
    plan_allocations,
    plan_pools,
    select_fitting_kinds,
    select_releasable,
)
from penstock.executor.cluster_settings import Nodes
from penstock.protocol.job_needs import Room

HOUR_MS = 3_600_000
NOW_MS = 10 * HOUR_MS
SETTINGS = Allocator(manager="slurm", queues=("q",), time_ms=HOUR_MS, cpus=4)


def demand(ready: int, **fields: Any) -> KindDemand:
    return KindDemand("q", None, 0, 0, 0, 0, 0.0, ready, 0, None)._replace(**fields)


def pool(phase: str = "ready", busy: int = 0, done: int = 0) -> PoolInfo:
    return PoolInfo("n1", 7, "a/t", phase, ("q",), 4, busy, busy, done, 0, "", 0)


def allocation(tag: str = "t", state: str = WORKING, **fields: Any) -> Allocation:
    started_ms = 0 if state in (SUBMITTING, WAITING) else NOW_MS
    made = Allocation(tag, 1, HOUR_MS, NOW_MS, state=state, since_ms=NOW_MS, started_ms=started_ms, job=f"job {tag}")
    return replace(made, was_ready=state == WORKING, **fields)


def listed(allocations: Sequence[Allocation]) -> dict[str, Listed]:
    states = {SUBMITTING: WAITING, WAITING: WAITING, ENDED: ENDED}
    return {each.tag: Listed(f"job {each.tag}", states.get(each.state, STARTING)) for each in allocations}


def turn(
    *kinds: KindDemand,
    allocations: Sequence[Allocation] = (),
    allocator: Allocator = SETTINGS,
    learned: Learned = Learned(),  # noqa: B008 (it cannot change)
    now_ms: int = NOW_MS,
    **seen: Any,
) -> Decision:
    what = {"listing": listed(allocations), "pools": {}} | seen
    records = AllocatorRecords("a", allocator, learned, tuple(allocations))
    return decide(records, Observation(now_ms, demand=kinds, **what))


# -- whole clusters ----------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.slow
@given(
    nodes=st.integers(1, 12),
    allowed=st.integers(1, 12),
    waiting=st.integers(1, 12),
    work=st.lists(
        st.builds(
            Work,
            task=st.just(""),
            ready=st.integers(1, 30),
            seconds=st.sampled_from([1.0, 40.0, 600.0]),
            width=st.integers(1, 4),
            limit_s=st.sampled_from([0.0, 1800.0]),
        ),
        min_size=1,
        max_size=3,
    ),
    faults=st.sampled_from([0.0, 0.2]),
    seed=st.integers(0, 99),
)
@settings(max_examples=3000 if SEARCH else 30)
def test_all_jobs_are_done_with_no_more_nodes_than_allowed(
    nodes: int, allowed: int, waiting: int, work: list[Work], faults: float, seed: int
) -> None:
    allocator = replace(SETTINGS, max_nodes=allowed, waiting=waiting)
    for number, each in enumerate(work):
        each.task = str(number)
    play(Cluster(nodes, 4, work, allocator, seed, faults))  # fails if there are more nodes
    assert all(each.ready == each.leased == 0 for each in work)


@pytest.mark.slow
def test_many_nodes_are_nearly_as_good_as_nodes_that_were_always_there() -> None:
    result = play(Cluster(50, 8, mixed_work(5_000), replace(SETTINGS, cpus=8, time_ms=2 * HOUR_MS, max_nodes=20)))
    assert result.took_s < 2 * result.ideal_s
    assert result.most == 20


# -- how many ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "nodes"),
    [
        (demand(0), 0),
        (demand(1), 1),
        (demand(1000), 1),  # nobody knows how long they take
        (demand(1000, seconds_each=0.01), 1),
        (demand(1000, seconds_each=12.0), 5),  # 4 ranks do 200 in 10 min
        (demand(6, seconds_each=3000.0), 2),  # more could not be filled
        (demand(6, seconds_each=3000.0, ranks=4), 6),
        (demand(100, seconds_each=3000.0), 10),
    ],
)
def test_as_many_nodes_are_wanted_as_do_the_jobs_in_ten_minutes(kind: KindDemand, nodes: int) -> None:
    accepted = allocation("w", WAITING)
    first = turn(kind)
    assert len(first.submit) == min(1, nodes), "one shows whether the manager accepts them"
    assert len(turn(kind, allocations=[accepted]).submit) == max(0, nodes - 1)
    assert turn(kind, allocator=replace(SETTINGS, state=PAUSED)).submit == ()
    assert turn(kind, listing=None).submit == ()


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"time_s": 7200.0}, "may take 2h, and an allocation of 1h has 58m for them"),
        ({"time_s": 3600.0}, "may take 1h, and"),
        ({"ranks": 5}, "need 5 ranks, and a pool has 4"),
        ({"ranks": 5}, "if their task is for a single rank, submit them without --ranks"),
        ({"cores": 5}, "need 5 cores for a rank, and a node has 4"),
        ({"ranks": 3, "cores": 2}, "need 6 ranks"),
        ({"gpus": 1}, "need 1 GPUs for a rank, and the ranks of a node have 0"),
        ({"memory_bytes": 2**31}, "need 2 GiB for a rank, and a node has 1 GiB"),
    ],
)
def test_jobs_that_fit_in_no_allocation_are_no_reason_for_one(fields: dict[str, Any], text: str) -> None:
    kind, allocator = demand(3, **fields), replace(SETTINGS, memory_bytes=2**30)
    decision = turn(kind, allocator=allocator)
    assert decision.submit == ()
    records = AllocatorRecords("a", allocator, decision.learned, ())
    (reason,) = list_reasons(records, Observation(NOW_MS, None, {}, [kind]), {"host": "head"}, True)
    assert reason.code == "no_fit"
    assert text in reason.text


def test_nodes_of_whose_pools_nothing_is_heard_are_not_said_to_be_enough() -> None:
    records = AllocatorRecords("a", SETTINGS, Learned(), (allocation(),))
    for pools, code in (({"t": [pool()]}, "enough"), ({}, "not_reached")):
        (reason,) = list_reasons(records, Observation(NOW_MS, None, pools, [demand(1)]), {"host": "head"}, True)
        assert reason.code == code
    assert "cancel its job job t" in reason.text


def test_a_job_that_can_no_longer_end_in_the_nodes_there_are_gets_a_new_one() -> None:
    old = allocation()
    later_ms = NOW_MS + HOUR_MS // 2
    assert len(turn(demand(1, time_s=1000.0), allocations=[old], now_ms=later_ms).submit) == 0
    assert len(turn(demand(1, time_s=2000.0), allocations=[old], now_ms=later_ms).submit) == 1
    assert len(turn(demand(0, time_s=2000.0, leased=1), allocations=[old], now_ms=later_ms).submit) == 0


def test_what_waits_in_vain_is_cancelled_after_a_while_the_youngest_first() -> None:
    queued = [allocation(f"w{age}", WAITING, made_ms=NOW_MS - age) for age in range(3)]
    kind = demand(8, seconds_each=600.0)
    first = turn(kind, allocations=queued)
    assert first.cancel == ()
    later_ms = NOW_MS + SPARE_MS
    second = turn(kind, allocations=first.allocations, learned=first.learned, now_ms=later_ms)
    assert [each.tag for each in second.cancel] == ["w0"]
    again = turn(demand(12, seconds_each=600.0), allocations=queued, learned=first.learned, now_ms=later_ms)
    assert again.learned.spare_ms == 0
    running = [allocation(str(number)) for number in range(3)]
    assert turn(allocations=running, learned=first.learned, now_ms=later_ms).cancel == ()


def test_nodes_that_always_stay_are_asked_for_without_jobs() -> None:
    allocator = replace(SETTINGS, min_nodes=2)
    assert turn(allocator=allocator).submit == (True,)
    accepted = allocation(is_lasting=True)
    assert turn(allocator=allocator, allocations=[accepted]).submit == (True,)
    assert turn(demand(12, seconds_each=600.0), allocator=allocator, allocations=[accepted]).submit == (True, False)


def test_what_waits_with_replaced_settings_is_cancelled_since_it_may_wait_for_ever() -> None:
    waiting = [allocation("w", WAITING, request=SETTINGS.request), allocation("r", request=SETTINGS.request)]
    for same in (SETTINGS, replace(SETTINGS, max_nodes=50, resumed_ms=7)):
        assert turn(demand(9), allocations=waiting, allocator=same).cancel == ()
    other = replace(SETTINGS, options=("--partition=main",))
    assert [each.tag for each in turn(demand(9), allocations=waiting, allocator=other).cancel] == ["w"]


def test_a_removed_allocator_cancels_what_waits_and_if_it_shall_end_now_also_what_runs() -> None:
    both = [allocation("w", WAITING), allocation("r")]
    for state, tags in ((REMOVED, ["w"]), (ENDING, ["w", "r"])):
        decision = turn(demand(99), allocations=both, allocator=replace(SETTINGS, state=state))
        assert [each.tag for each in decision.cancel] == tags
        assert decision.submit == ()


# -- failures ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("reason", [REFUSED, FAILED_START, FAILED])
def test_failures_are_followed_by_ever_longer_pauses_until_a_pool_has_a_job(reason: str) -> None:
    learned, now_ms, pauses_ms = Learned(), NOW_MS, []
    for _ in range(9):
        ended = Listed("job t", ENDED, end_reason=reason)
        decision = turn(demand(9), allocations=[allocation()], learned=learned, now_ms=now_ms, listing={"t": ended})
        learned = decision.learned
        assert decision.submit == ()
        pauses_ms.append(learned.next_ms - now_ms)
        now_ms = learned.next_ms
    assert pauses_ms[:3] == [PAUSE_MS, 2 * PAUSE_MS, 4 * PAUSE_MS]
    assert pauses_ms[-1] == PAUSE_MAX_MS
    kind, waits = demand(999, seconds_each=60.0), allocation("w", WAITING)
    assert turn(kind, learned=learned, now_ms=now_ms).submit == (False,)
    assert turn(kind, learned=learned, now_ms=now_ms, allocations=[waits]).submit == (), "one shows whether it is over"
    works = turn(learned=learned, allocations=[allocation()], now_ms=now_ms, pools={"t": [pool(busy=1)]})
    assert works.learned.failures == 0


@pytest.mark.parametrize("reason", [PREEMPTED, CANCELLED, TIME, "node_lost"])
def test_what_the_cluster_does_is_no_failure(reason: str) -> None:
    ended = {"t": Listed("job t", ENDED, end_reason=reason)}
    decision = turn(demand(1), allocations=[allocation()], listing=ended)
    assert decision.learned.failures == 0
    assert len(decision.submit) == 1


def test_jobs_that_no_pool_takes_are_ignored_for_ever_longer_times() -> None:
    stray, free = demand(1, task="other"), {"t": [pool()]}
    learned, now_ms = Learned(), NOW_MS
    for times in (1, 2, 4):
        works = allocation(started_ms=now_ms)
        for _ in range(2):
            without = turn(stray, learned=learned, now_ms=now_ms)
            assert len(without.submit) == 1, "the pool may not know them yet"
            learned = turn(stray, allocations=[works], learned=learned, now_ms=now_ms, pools=free).learned
            now_ms += IDLE_POOL_MS
        now_ms -= IDLE_POOL_MS
        assert turn(stray, learned=learned, now_ms=now_ms).submit == ()
        assert len(turn(stray, demand(1), learned=learned, now_ms=now_ms).submit) == 1, "others are not affected"
        records, seen = AllocatorRecords("a", SETTINGS, learned, ()), Observation(now_ms, None, {}, [stray])
        assert [each.code for each in list_reasons(records, seen, {}, True)] == ["no_taker"]
        now_ms += times * IGNORE_MS
        learned = turn(stray, learned=learned, now_ms=now_ms).learned
    busy = turn(stray, allocations=[works], pools={"t": [pool(busy=1)]}, now_ms=now_ms).learned
    assert busy.untaken == busy.ignored == {}


def test_a_pool_that_ends_unused_before_anybody_sees_it_free_has_not_taken_the_jobs() -> None:
    stray, gone = demand(1, task="other"), {"t": Listed("job t", ENDED)}
    first, later_ms = turn(stray), NOW_MS + IDLE_POOL_MS
    assert len(first.submit) == 1
    waits = [allocation(state=WAITING)]
    second = turn(stray, allocations=waits, learned=first.learned, listing=gone, now_ms=later_ms)
    assert second.submit == ()
    (reason,) = list_reasons(
        AllocatorRecords("a", SETTINGS, second.learned, ()),
        Observation(later_ms, None, {}, [stray]),
        {"host": "head"},
        True,
    )
    assert reason.code == "no_taker"
    assert "the next try is at 1970-01-01 10:10:10 UTC" in reason.text
    done_ms = later_ms + IGNORE_MS
    assert len(turn(stray, learned=second.learned, now_ms=done_ms).submit) == 1
    drains = turn(stray, allocations=[allocation()], pools={"t": [pool("stopping")]})
    assert drains.submit == (), "its end will show why it stops"


@pytest.mark.parametrize(
    ("now", "how"),
    [
        (demand(1, settled=5), ""),  # the pool has done those that waited then
        (demand(1, leased=1), ""),
        (demand(1), PREEMPTED),
    ],
)
def test_an_allocation_that_ends_says_nothing_about_jobs_that_it_may_have_taken(now: KindDemand, how: str) -> None:
    first, gone = turn(demand(1)), {"t": Listed("job t", ENDED, end_reason=how)}
    waits = [allocation(state=WAITING)]
    second = turn(now, allocations=waits, learned=first.learned, listing=gone, now_ms=NOW_MS + IDLE_POOL_MS)
    assert len(second.submit) == 1


def test_pools_of_other_users_do_not_count() -> None:
    records = AllocatorRecords("a", SETTINGS, Learned(), (allocation(user="ana"),))
    own = pool()._replace(user="ana")
    strangers = [own._replace(user="eve", busy=4), own._replace(user=None), own._replace(name="b/t")]
    assert pools_of(records, [*strangers, own]) == {"t": [own]}


def test_jobs_that_other_pools_run_are_no_reason_for_an_allocation() -> None:
    long = demand(0, leased=8, seconds_each=3000.0)
    assert turn(long).submit == ()
    assert turn(long, allocations=[allocation()], pools={"t": [pool()]}).submit == ()
    full = {"pools": {"t": [pool(busy=4)]}, "allocations": [allocation()]}
    assert turn(long._replace(leased=4), **full).submit == ()
    assert len(turn(long._replace(leased=4, ready=4), **full).submit) == 1


# -- one allocation ----------------------------------------------------------------------------------------------------

FORGOTTEN = Listed("5", ENDED, is_forgotten=True)
RUNS, WAITS = Listed("5", STARTING), Listed("5", WAITING, "others are before it")


@pytest.mark.parametrize(
    ("was", "listing", "pools", "after_ms", "state", "reason"),
    [
        (allocation(state=SUBMITTING, job=""), {"t": WAITS}, [], 0, WAITING, ""),  # its agent has died
        (allocation(state=SUBMITTING, job=""), {}, [], SUBMIT_MS, SUBMITTING, ""),  # it may still arrive
        (allocation(state=SUBMITTING, job=""), {}, [], SUBMIT_MS + 1, ENDED, UNKNOWN),
        (allocation(state=SUBMITTING, job="", reason=REFUSED), {}, [], 0, ENDED, REFUSED),
        (allocation(state=SUBMITTING, job="", reason=REFUSED), {"t": WAITS}, [], 0, WAITING, REFUSED),  # it was not
        (allocation(state=WAITING), {"t": RUNS}, [], 0, STARTING, ""),
        (allocation(state=WAITING), {"t": RUNS}, [pool("starting")], 0, STARTING, ""),
        (allocation(state=WAITING), {"t": RUNS}, [pool()], 0, WORKING, ""),
        (allocation(state=WAITING), {"t": WAITS._replace(is_hopeless=True)}, [], 0, WAITING, REFUSED),
        (allocation(state=STARTING), {"t": RUNS}, [], START_MS + 1, STARTING, FAILED_START),
        (allocation(), {"t": RUNS}, [], 0, WORKING, ""),  # a new primary does not know the pools yet
        (allocation(), {"t": RUNS}, [pool("stopping")], 0, DRAINING, ""),
        (allocation(), None, [pool("stopping")], 0, DRAINING, ""),
        (allocation(), None, [], HOUR_MS, WORKING, ""),
        (allocation(), {"t": Listed("5", ENDED)}, [], 0, ENDED, IDLE),
        (allocation(), {"t": Listed("5", ENDED)}, [], HOUR_MS - 60_000, ENDED, TIME),
        (allocation(), {"t": Listed("5", ENDED, failed=True)}, [], 0, ENDED, FAILED),
        (allocation(state=STARTING), {"t": Listed("5", ENDED, failed=True)}, [], 0, ENDED, FAILED_START),
        (allocation(state=WAITING), {"t": Listed("5", ENDED)}, [], 0, ENDED, IDLE),  # while no agent ran
        (allocation(), {}, [pool()], HOUR_MS, WORKING, ""),
        (allocation(missing_ms=NOW_MS), {}, [], LOST_MS - 1, WORKING, ""),  # a list may leave out what lives
        (allocation(missing_ms=NOW_MS), {}, [], LOST_MS, WORKING, UNKNOWN),  # is cancelled, and so it ends
        (allocation(missing_ms=NOW_MS, reason=CANCELLED), {}, [], MISSING_MS - 1, WORKING, CANCELLED),
        (allocation(missing_ms=NOW_MS, reason=CANCELLED), {}, [], MISSING_MS, ENDED, CANCELLED),
        (allocation(missing_ms=NOW_MS), {"t": FORGOTTEN}, [], 0, ENDED, IDLE),
        (allocation(state=WAITING), {"t": FORGOTTEN}, [], 0, ENDED, UNKNOWN),
        (allocation(state=ENDED, reason=UNKNOWN), {"t": WAITS}, [], 0, WAITING, ""),  # it was there all the time
        (allocation(state=ENDED, reason=UNKNOWN), {}, [pool()], 0, WORKING, ""),
        (allocation(state=ENDED, reason=IDLE), {}, [pool("stopping")], 0, ENDED, IDLE),
        (allocation(state=ENDED, reason=CANCELLED), {"t": WAITS}, [], 0, WAITING, CANCELLED),  # is cancelled again
    ],
)
def test_a_record_follows_the_manager_and_the_pools(
    was: Allocation, listing: dict[str, Listed] | None, pools: list[PoolInfo], after_ms: int, state: str, reason: str
) -> None:
    now = update_allocation(was, listing, pools, NOW_MS + after_ms)
    assert (now.state, now.reason) == (state, reason)
    assert update_allocation(now, listing, pools, NOW_MS + after_ms) is now or listing == {}


@pytest.mark.parametrize(("reason", "note"), [("", "the manager's"), (CANCELLED, "ours")])
def test_the_last_note_of_the_manager_counts_unless_we_have_cancelled(reason: str, note: str) -> None:
    listing = {"t": Listed("job t", ENDED, "the manager's")}
    assert update_allocation(allocation(reason=reason, note="ours"), listing, [], NOW_MS).note == note


def test_an_allocation_that_is_listed_again_is_no_longer_missing() -> None:
    listing = {"t": Listed("job t", STARTING)}
    assert update_allocation(allocation(missing_ms=NOW_MS), listing, [], NOW_MS) == allocation()


# -- before the first job has finished, and the allocations of Executor.cluster ----------------------------------------

NODES = Nodes(Room(4, 4, 0), 3)
PROGRAM = replace(SETTINGS, max_nodes=3)


def test_the_agent_asks_for_more_nodes_by_the_time_limit_or_by_the_age_of_running_jobs():
    busy = {"allocations": [allocation()], "pools": {"t": [pool(busy=4)]}}
    assert len(turn(demand(96, leased=4, time_s=1800.0), **busy).submit) == 9
    first = turn(demand(96, leased=4), **busy)
    assert not first.submit
    assert len(turn(demand(96, leased=4), **busy, learned=first.learned, now_ms=NOW_MS + 60_000).submit) == 4
    quick = demand(96, leased=4, settled=50, seconds_each=1.0, time_s=1800.0)
    assert not turn(quick, **busy, learned=first.learned, now_ms=NOW_MS + 60_000).submit


def wish(*kinds, alive=()):
    return plan_allocations(PROGRAM, NODES, Learned(), alive, Observation(NOW_MS, None, {}, kinds))


def test_a_program_gets_the_nodes_that_its_calls_fill_and_wide_calls_come_first():
    assert wish(demand(5)).submit == [1, 1]
    assert wish(demand(500)).submit == [1, 1, 1]
    assert wish(demand(500, seconds_each=0.01)).submit == [1]
    assert wish(demand(500), demand(1, ranks=5)).submit == [2, 1]
    assert wish(demand(1, ranks=3, cores=3)).submit == [3]
    assert wish(demand(1, ranks=13)).submit == []
    assert wish(demand(1, ranks=8), alive=[replace(allocation(), nodes=2)]).submit == []
    running, pending = allocation("a"), allocation("b", WAITING)
    assert wish(demand(500), demand(1, ranks=8), alive=[running, pending]) == ([], [pending], [])
    assert wish(alive=[running, pending]).spare == [pending]


def test_an_idle_allocation_is_given_back_when_it_is_in_the_way_or_its_time_is_over():
    def is_released(idle_ms, *kinds, min_nodes=0):
        return bool(
            select_releasable(
                replace(PROGRAM, min_nodes=min_nodes), NODES, [allocation()], {"t": idle_ms}, idle_ms, kinds
            )
        )

    assert [is_released(10_000), is_released(HOUR_MS), is_released(HOUR_MS, min_nodes=1)] == [False, True, False]
    assert [is_released(0, demand(1, ranks=8)), is_released(0, demand(1)), is_released(9_000, demand(1))] == [1, 0, 1]


def test_an_allocation_joins_only_the_nodes_that_a_wide_call_needs_and_splits_them_again():
    def plan(pools, *kinds):
        return plan_pools([0, 1, 2], pools, select_fitting_kinds(kinds, NODES))

    busy, *idle = singles = [Pool((0,), is_busy=True), Pool((1,)), Pool((2,))]
    wide, joined = demand(1, ranks=8), Pool((1, 2))
    assert plan([]) == ([(0,), (1,), (2,)], [])
    assert plan(singles, wide, demand(9)) == ([], idle[::-1])
    assert plan([busy, Pool((1,), is_leaving=True)], wide, demand(9)) == ([], []), "the free node waits for the other"
    assert plan([busy], wide, demand(9)) == ([(1, 2)], [])
    assert plan([busy, joined], demand(0, ranks=8, leased=1), demand(9)) == ([], [])
    assert plan([busy, joined]) == ([], []), "the next call may be wide too"
    assert plan([busy, joined], demand(9)) == ([], [joined])
    assert {*plan([busy, joined], demand(1, ranks=12))[1]} == {busy, joined}
