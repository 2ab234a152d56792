"""The record of one allocation, and how its state follows the reports of the batch manager and the pools.

An allocation is a job of the batch manager (Slurm or PBS) in which pools run. Setting the `reason` of an allocation
that has not ended yet asks the agent, the process that submits allocations, to cancel it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final, NamedTuple

from ..client.types.info import PoolInfo

# The states of an allocation, in their usual order.
SUBMITTING: Final = "submitting"  # The record is stored, but the batch manager has not answered yet.
WAITING: Final = "waiting"  # The batch job is waiting for nodes.
STARTING: Final = "starting"  # The batch job has its nodes, but no pool is ready yet.
WORKING: Final = "working"
DRAINING: Final = "draining"  # The allocation's pools are no longer taking jobs.
ENDED: Final = "ended"

# The reasons why an allocation has ended or is being cancelled.
IDLE = "idle"
TIME = "time"
CANCELLED = "cancelled"
PREEMPTED = "preempted"
NODE_LOST = "node_lost"
REFUSED: Final = "refused"  # The batch manager refused the job.
FAILED_START: Final = "failed_start"  # No pool became ready.
FAILED: Final = "failed"  # The pools exited with an error after they had been ready.
UNKNOWN: Final = "unknown"

# If sbatch or qsub has not confirmed a submission after this long, it is assumed not to have arrived.
SUBMIT_MS: Final = 300_000
# A cancelled allocation counts as ended once Slurm or PBS has not listed it for this long.
MISSING_MS: Final = 60_000
# An allocation that Slurm or PBS has not listed for this long is cancelled, to make sure that it ends.
LOST_MS: Final = 3_600_000
START_MS: Final = 300_000  # An allocation fails if none of its pools is ready this long after it got its nodes.
# A reason for waiting that is usually final, but may also pass, is believed once the allocation has waited this long.
DOUBT_MS: Final = 300_000
# An allocation that ends with less than this much time left is considered to have run out of time.
TIME_UP_MS: Final = 120_000


class Listed(NamedTuple):
    """An allocation as the batch manager lists it.

    `state` is `WAITING`, `ENDED`, or `STARTING` for any job that has its nodes. `note` is the manager's explanation.
    `is_hopeless` means that the job would wait forever. `end_reason` is set if the manager says why the job ended. If
    it is "", the script exited on its own, and `failed` says whether it failed. `is_forgotten` means that the job
    ended so long ago that the manager has no details.
    """

    job: str
    state: str
    note: str = ""
    is_hopeless: bool = False
    end_reason: str = ""
    failed: bool = False
    is_forgotten: bool = False
    is_doubtful: bool = False  # True if the job would wait forever, unless the reason passes within minutes.


@dataclass(frozen=True)
class Allocation:
    """The stored record of one allocation.

    - `nodes` and `time_ms` are what it requested, and `job` is the batch manager's id for it.
    - `since_ms` is when it entered its current state. `started_ms` is when it got its nodes, or 0 until then.
    - `note` is the batch manager's explanation of its state.
    - `reason` says why it ended. If it has not ended yet, it is being cancelled for that reason.
    - `was_ready` and `was_busy` say whether any of its pools has ever been ready, and has ever had jobs.
    - `missing_ms` is when it disappeared from the batch manager's listing, or 0 while it is listed.
    - `is_lasting` means that its pools keep running without work, to satisfy `min_nodes`.
    - `output` is the path of its output file.
    - `request` is the allocator's `request` at the time of submission, or "" if unknown.
    - `user` is the user that its pools connect as, or None if the broker has no users.
    """

    tag: str
    nodes: int
    time_ms: int
    made_ms: int
    state: str = SUBMITTING
    since_ms: int = 0
    started_ms: int = 0
    job: str = ""
    note: str = ""
    reason: str = ""
    was_ready: bool = False
    was_busy: bool = False
    missing_ms: int = 0
    is_lasting: bool = False
    output: str = ""
    request: str = ""
    user: str | None = None

    @property
    def is_alive(self) -> bool:
        return self.state != ENDED

    @property
    def is_useful(self) -> bool:
        """Whether the allocation takes jobs or is going to.

        An allocation whose pools are stopping without ever having had a job still counts until it ends, because its
        pools may be unable to run the waiting jobs.
        """
        return self.is_alive and not self.reason and not (self.state == DRAINING and self.was_busy)

    def remaining_ms(self, now_ms: int) -> int:
        """Return the allocation's remaining time in milliseconds."""
        return self.time_ms - (now_ms - self.started_ms if self.started_ms else 0)

    def to_row(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> Allocation:
        return cls(**{field.name: row[field.name] for field in fields(cls) if field.name in row})


def update_allocation(
    previous: Allocation, listing: Mapping[str, Listed] | None, pools: Sequence[PoolInfo], now_ms: int
) -> Allocation:
    """Return an allocation's record, updated from the reports of the batch manager and the pools.

    `listing` holds the batch manager's jobs by allocation tag, or is None if it did not answer. `pools` are this
    allocation's pools. If nothing changed, `previous` itself is returned, since there may be thousands of records.
    """
    listed = None if listing is None else listing.get(previous.tag)
    current = previous
    # An ended allocation stays as it is, unless the batch manager or its pools show that it is still alive.
    if previous.state == ENDED:
        if listed is None:
            has_reappeared = bool(pools) and previous.reason == UNKNOWN
        else:
            has_reappeared = listed.state != ENDED
        if not has_reappeared:
            return previous
        if previous.reason == UNKNOWN:
            current = replace(previous, reason="")  # The allocation was presumed lost, but it has reappeared.

    # Remember whether a pool has ever been ready, and has ever had jobs.
    if not previous.was_ready and any(pool.phase == "ready" for pool in pools):
        current = replace(current, was_ready=True)
    if not previous.was_busy and any(pool.busy or pool.done or pool.failed for pool in pools):
        current = replace(current, was_busy=True)

    # Without an answer from the batch manager, only the pools can tell the state.
    if listing is None:
        return _enter_state(current, _infer_state(pools, current), now_ms) if pools else current
    if listed is None:
        return _update_missing(current, pools, now_ms)
    return _update_listed(current, listed, pools, now_ms)


def _update_listed(allocation: Allocation, listed: Listed, pools: Sequence[PoolInfo], now_ms: int) -> Allocation:
    """Return the updated record of an allocation that the batch manager lists.

    The allocation gets a reason to be cancelled if it would wait forever, or if no pool became ready in time.
    """
    note = listed.note or allocation.note
    if allocation.reason and listed.state == ENDED:
        # Keep our reason for cancelling, which is more informative than the manager's "cancelled".
        note = allocation.note
    if allocation.missing_ms or listed.job != allocation.job or note != allocation.note:
        allocation = replace(allocation, job=listed.job, note=note, missing_ms=0)

    if listed.state == ENDED:
        if listed.is_forgotten and not allocation.was_ready:
            return _mark_ended(allocation, UNKNOWN, now_ms)
        reason = listed.end_reason or _infer_end_reason(allocation, listed.failed, now_ms)
        return _mark_ended(allocation, reason, now_ms)

    has_waited = allocation.state == WAITING and now_ms - allocation.since_ms > DOUBT_MS
    would_wait_forever = listed.is_hopeless or (listed.is_doubtful and has_waited)
    if would_wait_forever and not allocation.reason:
        allocation = replace(allocation, reason=REFUSED)

    state = WAITING if listed.state == WAITING else _infer_state(pools, allocation)
    allocation = _enter_state(allocation, state, now_ms)

    is_start_overdue = allocation.state == STARTING and now_ms - allocation.started_ms > START_MS
    if is_start_overdue and not allocation.reason:
        return replace(allocation, reason=FAILED_START, note=f"no pool was ready within {START_MS // 60_000} min")
    return allocation


def _infer_state(pools: Sequence[PoolInfo], allocation: Allocation) -> str:
    """Return the state of an allocation that has its nodes, judging by its pools.

    If no pools are reported, the allocation does not go back to an earlier state, because a newly elected primary node
    does not know the pools yet.
    """
    if pools and all(pool.phase == "stopping" for pool in pools):
        return DRAINING
    if allocation.state == DRAINING and not pools:
        return allocation.state
    if allocation.was_ready:
        return WORKING
    return STARTING


def _update_missing(allocation: Allocation, pools: Sequence[PoolInfo], now_ms: int) -> Allocation:
    """Update an allocation that the batch manager neither lists nor has reported as ended.

    It keeps counting as alive until its end is certain. Otherwise the agent would keep submitting replacements.
    """
    # A pool that is still running shows that the allocation exists.
    if any(pool.phase != "stopping" for pool in pools):
        allocation = replace(allocation, missing_ms=0) if allocation.missing_ms else allocation
        return _enter_state(allocation, _infer_state(pools, allocation), now_ms)
    # A submission that was never confirmed is given up if it is being cancelled or is overdue.
    if allocation.state == SUBMITTING:
        is_lost = bool(allocation.reason) or now_ms - allocation.made_ms > SUBMIT_MS
        return _mark_ended(allocation, UNKNOWN, now_ms) if is_lost else allocation

    # Note when it went missing. After LOST_MS it is cancelled, and once it is cancelled, it ends after MISSING_MS.
    if not allocation.missing_ms:
        return replace(allocation, missing_ms=now_ms)
    lost_ms = now_ms - allocation.missing_ms
    if allocation.reason and lost_ms >= MISSING_MS:
        return _mark_ended(allocation, UNKNOWN, now_ms)
    if not allocation.reason and lost_ms >= LOST_MS:
        return replace(allocation, reason=UNKNOWN, note="it was missing in the list of the manager", missing_ms=now_ms)
    return allocation


def _infer_end_reason(allocation: Allocation, has_failed: bool, now_ms: int) -> str:
    """Infer why an allocation ended when the batch manager gives no reason."""
    if has_failed:
        return FAILED if allocation.was_ready else FAILED_START
    return TIME if allocation.remaining_ms(now_ms) < TIME_UP_MS else IDLE


def _mark_ended(allocation: Allocation, reason: str, now_ms: int) -> Allocation:
    return replace(_enter_state(allocation, ENDED, now_ms), reason=allocation.reason or reason, missing_ms=0)


def _enter_state(allocation: Allocation, state: str, now_ms: int) -> Allocation:
    if allocation.state == state:
        return allocation
    started_ms = allocation.started_ms or (now_ms if state in (STARTING, WORKING, DRAINING) else 0)
    if state == WAITING:  # The batch manager has requeued the job.
        started_ms = 0
    return replace(allocation, state=state, since_ms=now_ms, started_ms=started_ms)
