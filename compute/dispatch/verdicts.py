"""Decides what happens to the jobs of a call that has ended. It has no clock and changes nothing."""

from collections.abc import Sequence
from enum import Enum, auto
from math import log2
from typing import NamedTuple

from ..protocol.frames import Fault
from .batch_sizes import CALL_S


class EndKind(Enum):
    """The ways in which a call ends."""

    RETURNED = auto()  # Each job has a result or an error of its own.
    RAISED = auto()  # The call as a whole has an error, and its processes are alive.
    CRASHED = auto()  # The call has made a process die, or was killed at its time limit.
    CANCELLED = auto()  # The call was killed because of a cancelled job.
    SUSPECTED = auto()  # A process has died, and this call is one of several possible causes.
    STOPPED = auto()  # A process has died for a reason that has nothing to do with this call.


class Verdict(Enum):
    """What happens to the jobs of a call. Only ACCEPT and FAIL can use up an attempt."""

    ACCEPT = auto()  # Each job gets its own outcome.
    FAIL = auto()  # Each job gets the error of the call.
    REPEAT = auto()  # The jobs run again as they are.
    HALVE = auto()  # The jobs run again in two halves.
    RUN_SINGLY = auto()  # Each job runs again in a call of its own.
    SHRINK = auto()  # The jobs run again, and the task's calls stay smaller for a while.
    STOP_GROWING = auto()  # The jobs run again, and the task's calls return to their basic size.


class Sizing(NamedTuple):
    """What the pool knows about the size of a batch task's call. The defaults apply to all other tasks."""

    is_grown: bool = False  # Whether the call is larger than the task's calls were before they began to grow.
    is_proven: bool = True  # Whether a call of this size has succeeded.
    single_s: float = 0.0  # The most that a call with one job should take, or 0 if that is unknown.
    is_on_mpi: bool = False


def decide(end_kind: EndKind, jobs: int, faults: Sequence[Fault], seconds: float, sizing: Sizing) -> Verdict:
    """Return the verdict on a call of `jobs` jobs. `faults` has the errors of its jobs, or the error of the call."""
    if end_kind is EndKind.STOPPED:
        return Verdict.REPEAT
    if end_kind is EndKind.SUSPECTED:
        return Verdict.HALVE
    if end_kind is EndKind.RETURNED:
        # If all jobs have failed at a new size, the task may have caught an error that the size has caused.
        if sizing.is_grown and not sizing.is_proven and have_all_failed(faults, jobs):
            return Verdict.SHRINK
        return Verdict.ACCEPT

    # The call has failed as a whole. `has_returned` means that the task returned a value that cannot be stored.
    (fault,) = faults
    # A task that returns an unusable value for a grown call may not cope with that size.
    if fault.has_returned and sizing.is_grown:
        return Verdict.STOP_GROWING
    if jobs == 1 or fault.interrupted or fault.has_returned:
        return Verdict.FAIL
    # One of several jobs is to blame, so choose how to search for it.
    if end_kind is EndKind.RAISED or sizing.is_on_mpi:
        return Verdict.HALVE
    # The call has crashed a worker process. Take the cheaper search: halving repeats the crash about log2(jobs) times,
    # and single calls pay the fixed cost for every job. Single calls are also chosen if they take at most CALL_S in
    # all.
    if jobs * sizing.single_s > max(CALL_S, log2(jobs) * seconds):
        return Verdict.HALVE
    return Verdict.RUN_SINGLY


def have_all_failed(faults: Sequence[Fault], jobs: int) -> bool:
    """Return whether a task has failed all of its several jobs, so that it has singled out none of them."""
    uncancelled = [fault for fault in faults if not fault.is_cancelled]
    return len(faults) == jobs and len(uncancelled) > 1 and all(fault.is_of_task for fault in uncancelled)
