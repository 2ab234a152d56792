"""Counts the calls that a task makes through mpi4py, so that the pool notices when the ranks disagree.

A rank that skips a collective call leaves a message unread, and a receive that was never completed takes a message from
the next job. MPI offers no way to find either of them.

The methods are wrapped in mpi4py's own classes. A subclass would miss the communicators that libraries create, and
`type(comm) is MPI.Intracomm` would be false.
"""

import ctypes
import gc
import hashlib
from collections.abc import Callable
from functools import lru_cache, partial, wraps
from typing import Any

from ..protocol.shares import CommUse

# The base names of the methods. Each has variants such as bcast, Bcast, Ibcast, Gatherv and Igatherv.
COLLECTIVE = (
    "allgather", "allreduce", "alltoall", "alltoallw", "barrier", "bcast", "exscan", "gather", "reduce",
    "reduce_scatter", "reduce_scatter_block", "scan", "scatter", "neighbor_allgather", "neighbor_alltoall",
)  # fmt: skip
# The position of the argument `root` in the variant for objects, and in the variants for buffers.
ROOTS = {"bcast": (1, 1), "gather": (1, 2), "scatter": (1, 2), "reduce": (2, 3)}
# For point-to-point methods, the positions of the arguments `dest` and `source`.
PEERS = {
    **dict.fromkeys(("send", "bsend", "ssend", "rsend"), (1, None)),
    "recv": (None, 1), "mprobe": (None, 0), "sendrecv": (1, 4), "sendrecv_replace": (1, 3),
}  # fmt: skip
RECEIVES_KEPT = 64  # Completed receives are forgotten when there are this many more than before.

Method = Callable[..., Any]


def replace_attribute(owner: type, name: str, wrap: Callable[[Any], Any]) -> None:
    """Wrap an attribute of a class, even of a compiled class that refuses `setattr`."""
    (attributes,) = gc.get_referents(vars(owner))
    attributes[name] = wrap(attributes[name])
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))


@lru_cache(maxsize=4096)
def _weight(method: str, root: int, rank: int, size: int) -> int:
    """Return a rank's part of a sum that is 0 only if all ranks make this collective call with this root."""
    rank_hash, next_hash = (
        int.from_bytes(hashlib.blake2b(f"{method} {root} {member}".encode(), digest_size=8).digest())
        for member in (rank, (rank + 1) % size)
    )
    return rank_hash - next_hash


class CountedCalls:
    """The account of a task's MPI calls on this rank. Create only one in a process.

    If every message was received, and all ranks of each communicator made the same collective calls, then the sum of
    `balance` over all ranks is 0.
    """

    def __init__(self, mpi: Any) -> None:
        """Wrap the communication methods of the module `mpi`, so that their calls are counted."""
        self.balance = 0
        self._mpi = mpi
        self._use: CommUse | None = None  # The counts of the running task, or None between tasks.
        self._comm: Any = None  # The communicator that the running task has got.
        self._receives: list[Any] = []  # The requests of the nonblocking receives that tasks have started.
        self._receives_max = RECEIVES_KEPT  # Above this length, completed requests are removed from `_receives`.

        wrappers: dict[str, Callable[[Method], Method]] = {
            **{name: partial(self._wrap_collective, name) for name in COLLECTIVE},
            **{name: partial(self._wrap_point_to_point, *positions) for name, positions in PEERS.items()},
        }

        for owner in (mpi.Comm, mpi.Intracomm, mpi.Topocomm):
            for name, wrap in wrappers.items():
                # Wrap each variant that the class has, such as gather, Gather, Igather and Gatherv.
                starts = name, name.capitalize(), f"i{name}", f"I{name}"
                for spelling in {start + end for start in starts for end in ("", "v")} & vars(owner).keys():
                    replace_attribute(owner, spelling, wrap)
        # `Recv_init` only creates a request, so it has no peer that would change the balance.
        replace_attribute(mpi.Comm, "Recv_init", partial(self._wrap_point_to_point, None, None))
        for spelling in {"Cancel", "cancel"} & vars(mpi.Request).keys():
            replace_attribute(mpi.Request, spelling, self._wrap_cancel)

    def start(self, comm: Any) -> CommUse:
        """Start counting the calls of a task that gets `comm`."""
        self.balance = 0
        self._comm = comm
        self._use = CommUse()
        return self._use

    def stop(self) -> None:
        self._use = None

    def has_open_receives(self) -> bool:
        """Return whether a task has started a receive without waiting for it."""
        self._forget_completed()
        return any(
            not isinstance(request, self._mpi.Prequest) or not request.Get_status() for request in self._receives
        )

    def _forget_completed(self) -> None:
        self._receives = [*filter(None, self._receives)]  # A request becomes false when it is completed or freed.
        self._receives_max = 2 * len(self._receives) + RECEIVES_KEPT

    def _wrap_collective(self, name: str, method: Method) -> Method:
        """Return a wrapper that counts the calls of a collective method.

        `name` is the method's base name in COLLECTIVE.
        """
        intracomm = self._mpi.Intracomm
        spelling = method.__name__
        # The variants for buffers are spelled differently from the base name, and use the second entry of ROOTS (True
        # is 1).
        root_position = ROOTS[name][spelling != name] if name in ROOTS else None

        @wraps(method)
        def call(comm: Any, /, *args: Any, **kwargs: Any) -> Any:
            """Count the call, add its weight to the balance, and make it."""
            if (use := self._use) is None or not comm:  # A freed or null communicator is false.
                return method(comm, *args, **kwargs)
            # Only the calls on the task's own communicator count as `collectives`.
            use.collectives += comm is self._comm
            # The weights of all ranks cancel out if they all make the same call with the same root.
            if isinstance(comm, intracomm):
                root = (
                    args[root_position]
                    if root_position is not None and root_position < len(args)
                    else kwargs.get("root", 0)
                )
                self.balance += _weight(spelling, int(root), comm.Get_rank(), comm.Get_size())
            use.calls += 1
            use.is_inside = True
            try:
                return method(comm, *args, **kwargs)
            finally:
                use.is_inside = False

        return call

    def _wrap_point_to_point(self, dest: int | None, source: int | None, method: Method) -> Method:
        """Return a wrapper that counts the calls of a method that sends or receives.

        `dest` and `source` are the positions of these arguments, or None if the method lacks them.
        """
        null_rank = self._mpi.PROC_NULL
        request_class = self._mpi.Request
        may_find_nothing = method.__name__.lower() == "improbe"
        only_sends = dest is not None and source is None

        @wraps(method)
        def call(comm: Any, /, *args: Any, **kwargs: Any) -> Any:
            """Make the call.

            Add 1 to the balance for a message that is sent, and subtract 1 for one that is received.
            """
            if (use := self._use) is None:
                return method(comm, *args, **kwargs)

            # The peer may be passed by position or by name. PROC_NULL as the peer means that no message is transferred.
            if dest is not None and (args[dest] if dest < len(args) else kwargs.get("dest")) != null_rank:
                self.balance += 1
            if source is not None and (args[source] if source < len(args) else kwargs.get("source")) != null_rank:
                self.balance -= 1

            use.calls += 1
            use.is_inside = True
            try:
                result = method(comm, *args, **kwargs)
            finally:
                use.is_inside = False

            if result is None:
                # If `improbe` has found no message, undo the subtraction above.
                self.balance += may_find_nothing
            elif not only_sends and isinstance(result, request_class):
                # Remember the nonblocking receive, so that `has_open_receives` can check it.
                self._receives.append(result)
                if len(self._receives) > self._receives_max:
                    self._forget_completed()
            return result

        return call

    def _wrap_cancel(self, method: Method) -> Method:
        @wraps(method)
        def call(request: Any) -> None:
            method(request)
            self.balance += type(request) is self._mpi.Request  # The receive was counted, but takes no message.

        return call
