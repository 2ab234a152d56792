"""The table of what each destination of a job supports. A test compares it with the reference."""

from collections.abc import Iterable
from typing import Final

from ...common.errors import InvalidArgument
from ...common.warnings import warn_once

JOB = "submit"
ARRAY = "submit_many"
CALL = "call"
EXECUTOR = "a Penstock executor"
LOCAL = "Executor.local"
TRANSACTION = "a transaction"
SCHEDULE = "a schedule"
OUTBOX = "the outbox of a Django transaction"
_DEFERRED = (TRANSACTION, SCHEDULE, OUTBOX)
_FUTURES = (EXECUTOR, LOCAL)

# Each row has some options, the destinations that warn and continue without them, the destinations that refuse them,
# and a hint. All other combinations work. Calls that a release has accepted get a warning instead of a refusal.
_TABLE: Final = (
    (
        "reuse",
        (CALL, *_DEFERRED),
        (),
        "the job runs even if a result is stored, because only submit and executors look for one",
    ),
    ("bundle", (), _DEFERRED, "leave out bundle=True, or submit the job directly (in Django: transaction.on_commit)"),
    ("backend", (), (LOCAL,), "start a pool with `penstock up --tasks MODULE`, and use Executor() or submit"),
    (
        "concurrency rate hooks",
        (LOCAL,),
        (),
        "that needs a pool: start `penstock up --tasks MODULE`, and use Executor()",
    ),
    ("id", (), (ARRAY, *_FUTURES, SCHEDULE), "each job needs an id of its own: use submit, or submit_many with ids"),
    ("if_exists", (), (CALL, *_FUTURES, TRANSACTION, SCHEDULE), "leave it out, or use submit"),
    ("once", (CALL, *_FUTURES, TRANSACTION), (SCHEDULE,), "pass it to submit, or to client.transaction"),
    ("delay due after on_failure", (), (SCHEDULE,), "leave it out"),
    ("ids delays dues", (), (*_FUTURES, SCHEDULE), "use submit_many"),
    ("afters needs labels", (), (CALL, *_FUTURES, *_DEFERRED), "use submit_many"),
)
# For each pair of a destination and an option that does not work there: whether it is refused, and the hint.
GAPS: Final = {
    (destination, name): (destination in refusing, hint)
    for names, warning, refusing, hint in _TABLE
    for destination in (*warning, *refusing)
    for name in names.split()
}


def check_support(destination: str, options: Iterable[str], subject: str) -> None:
    """Raise InvalidArgument or warn if `destination` lacks one of these options. `subject` names the task or queue."""
    for name in options:
        if (gap := GAPS.get((destination, name))) is not None:
            if gap[0]:
                raise InvalidArgument(f"{destination} has no {name}, which is set for {subject}", gap[1])
            warn_once(f"{destination} ignores the {name} of {subject}: {gap[1]}")
