"""Runs a block of an executor's calls, which is one job. `executor/blocks.py` is the program's side.

The job's result is `(values, packed, errors)`. `values` has an item for each call that has run. It is the call's result
if that is a number. Otherwise the result is serialized at once, and is in the dictionary `packed` under the call's
number. `errors` has the packed exceptions in the same way.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from ...common.errors import Interrupted, JobCancelled
from ...protocol.headers import FROM, TASK
from ..process.garbage import garbage
from ..tasks import forks
from ..tasks.current_job import Running, running_call
from ..tasks.ending import Killed
from ..tasks.retry_later import RetryLater
from .results import Encoder

NUMBERS: Final = frozenset({type(None), bool, int, float})
BYTES_MAX: Final = 64 << 20  # A block ends once its results have this size, so that they need not all fit into memory.

Outcomes = tuple[list[Any], dict[int, bytes], dict[int, bytes]]
Call = tuple[Callable[..., Any], Iterable[Any], Mapping[str, Any]]


def run_block(
    items: Iterable[Any],
    function: Callable[..., Any] | None,
    load: Callable[[Any], Call],
    encoder: Encoder,
) -> Outcomes:
    """Run a call for each item, and return `(values, packed, errors)`.

    An item is a tuple of immutable arguments for `function`, or else something that `load` turns into a call. The block
    can end before the last item: if a call has to run again or has saved values, if the job is killed, or if the
    results are too large. The program then submits the remaining calls as single jobs.
    """
    running = running_call()  # the state of the job that this process is running
    generation = forks.generation()  # This number changes in a child process that a call has forked.
    assert running is not None
    assert running.origin.pack_error is not None

    values: list[Any] = []
    packed = dict[int, bytes]()
    errors = dict[int, bytes]()
    size = 0

    # The loop stores each call's number in `running.call`.
    for running.call, item in enumerate(items):
        try:
            if function is not None and type(item) is tuple:
                callee = function
                value = callee(*item)
            else:
                callee, args, kwargs = load(item)
                value = callee(*args, **kwargs)

            # Serialize any result that is not a number.
            if type(value) not in NUMBERS:
                packed[running.call] = data = encoder.pack_item(value, FROM not in running.headers)
                value = None
                size += len(data)
        except BaseException as error:
            if _must_propagate(error, running, generation, is_first_call=not values):
                raise
            if isinstance(error, Interrupted | RetryLater):  # The call has to run again, and needs a job for that.
                break

            # Record the exception as this call's outcome, and go on with the next call.
            encoder.attach_details(error)
            value = None
            job = running.metadata[0]
            errors[running.call] = running.origin.pack_error(error, job, running.headers[TASK])
            garbage.clear_frames()  # This frees the variables of the failed call.

        values.append(value)
        # Stop if the job was killed, if the results are too large, or if this is a forked child process.
        if running.is_killed or size > BYTES_MAX or generation != forks.generation():
            break

        # `_saved[0]` has the job's saved values. `_saved` is None unless the call has accessed them.
        if running._saved is None:
            continue

        # A job can save only so many values, so a call that has saved some is the last one of its block.
        if running._saved[0].is_used:
            break
        running._saved = None
    return values, packed, errors


def _must_propagate(error: BaseException, running: Running, generation: int, is_first_call: bool) -> bool:
    """Return whether a call's exception ends the whole job. `generation` is the fork in which the block began."""
    if isinstance(error, Killed | JobCancelled) or generation != forks.generation():
        return True
    if isinstance(error, Interrupted | RetryLater):
        return is_first_call or bool(running._saved and running._saved[0].is_used)
    return False
