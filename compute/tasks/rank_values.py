"""Notices that the ranks of a collective job each expect to save their own value, although only the first rank does."""

import sys
import threading
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from hashlib import sha256
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...protocol.values import pack

PARTS_MAX: Final = 100
WARN_AFTER_S: Final = 20.0  # A longer wait suggests that the call is under `if comm.rank == 0`.
SAVE_WARNING: Final = (
    "the ranks pass different values to `save`, but only the first rank's is stored, and all ranks continue from it. "
    "Save `comm.gather(state)` on all ranks, and let each rank take its part of `saved`."
)
STEP_WARNING: Final = (
    "{} differs between the ranks, but it runs only on the first rank, and all ranks get that result. "
    "Compute each rank's share outside of `step`."
)


def ranks_differ(comm: Any, step: str, value: Any) -> bool:
    """Return whether any rank has another value than the first rank. All ranks must call this together.

    For a step, `step` describes it, and `value` is its `partial`. For `save`, `step` is empty, and `value`
    is the state. The value is compared in parts, and parts that are None or cannot be packed are skipped.
    """
    parts = _list_step_inputs(value, comm) if step else _split_state(value)
    local_digests = [_digest(part) for part in parts]

    # The first rank prints a hint if the other ranks do not arrive.
    text = "penstock: the first rank is waiting for the others: all ranks must call `save` and `step` together\n"
    timer = threading.Timer(WARN_AFTER_S, copy_context().run, (sys.stderr.write, text))
    timer.daemon = True
    if comm.Get_rank() == 0:
        timer.start()

    try:
        digests = comm.allgather(local_digests)
    finally:
        timer.cancel()
    # `digests[0]` has the first rank's digests. Compare the parts of each rank with them, by position.
    return any(
        digest not in (None, first_digest)
        for rank_digests in digests
        for digest, first_digest in zip(rank_digests, digests[0], strict=False)
    )


def _split_state(state: Any) -> list[Any]:
    """Split a state, because a gathered part of it is None on all ranks but the first."""
    if type(state) is dict and len(state) < PARTS_MAX:
        return [[*state], *state.values()]
    if type(state) in (tuple, list) and len(state) < PARTS_MAX:
        return [len(state), *state]
    return [state]


def _list_step_inputs(call: partial[Any], comm: Any) -> list[Any]:
    """Return the arguments and the enclosed variables of a step, and the rank if the step's code asks for it."""
    inputs = [*call.args, *call.keywords.values()]
    for cell in getattr(call.func, "__closure__", None) or ():
        with suppress(ValueError):  # The variable has no value yet.
            inputs.append(cell.cell_contents)
    names = getattr(getattr(call.func, "__code__", None), "co_names", ())
    asks_for_rank = "rank" in names or "Get_rank" in names
    return [comm.Get_rank() if asks_for_rank else None, *inputs]


def _digest(value: Any) -> bytes | None:
    try:
        return None if value is None else sha256(pack(value)).digest()
    except InvalidArgument:  # Such a value cannot be compared. If it is the state, `save` reports that.
        return None
