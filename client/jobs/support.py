"""The table of the options that each destination of a job refuses. A test compares it with the reference."""

from collections.abc import Iterable
from typing import Final

from ...common.errors import InvalidArgument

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

# Each row has some options, the destinations that refuse them, and a hint. All other combinations work, except that
# some destinations do without `reuse`, `version` and `concurrency`, which only save time.
_TABLE: Final = (
    ("bundle", _DEFERRED, "leave out bundle=True, or submit the job directly (in Django: transaction.on_commit)"),
    ("backend", (LOCAL,), "start a pool with `penstock up --tasks MODULE`, and use Executor() or submit"),
    ("id", (ARRAY, *_FUTURES, SCHEDULE), "each job needs an id of its own: use submit, or submit_many with ids"),
    ("if_exists", (CALL, *_FUTURES, TRANSACTION, SCHEDULE), "leave it out, or use submit"),
    ("once", (CALL, *_FUTURES, SCHEDULE), 'use submit or submit_many, as in submit(..., once="nightly-31").result()'),
    ("once", (TRANSACTION,), 'give the key to the whole transaction, as in client.transaction(once="order-42")'),
    ("delay due after on_failure", (SCHEDULE,), "leave it out"),
    ("ids delays dues", (*_FUTURES, SCHEDULE), "use submit_many"),
    ("afters needs labels", (CALL, *_FUTURES, *_DEFERRED), "use submit_many"),
)
# The hint for each pair of a destination and an option that it refuses.
REFUSALS: Final = {
    (destination, name): hint for names, refusing, hint in _TABLE for destination in refusing for name in names.split()
}


def check_support(destination: str, options: Iterable[str], subject: str) -> None:
    """Raise InvalidArgument if `destination` refuses one of these options. `subject` names the task or the queue."""
    for name in options:
        if (hint := REFUSALS.get((destination, name))) is not None:
            raise InvalidArgument(f"{destination} has no {name}, which is set for {subject}", hint)
