"""An MPI communicator of one rank, for testing tasks with `ranks` without MPI."""

import copy
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np


class LoneComm:
    """A stand-in for an mpi4py communicator with a single rank, for testing MPI tasks without MPI.

    Lower-case methods take any value, and most return a copy, as if it had been sent. Upper-case methods take NumPy
    arrays, or `(array, ...)` as in mpi4py. A send buffer that is not an array, such as `MPI.IN_PLACE`, leaves the
    receive buffer unchanged. `root` and `op` are ignored. Methods that need a second rank, such as `send`, do not
    exist.

    Attributes:
        rank: Always 0.
        size: Always 1.
    """

    rank = 0
    size = 1

    def Get_rank(self) -> int:
        """Return the rank, which is always 0."""
        return 0

    def Get_size(self) -> int:
        """Return the number of ranks, which is always 1."""
        return 1

    # -- values -------------------------------------------------------------------------------------------------------

    def bcast(self, value: Any, root: int = 0) -> Any:
        """Return `value` unchanged."""
        return value

    def scatter(self, values: Sequence[Any], root: int = 0) -> Any:
        """Return a copy of the only item in `values`. Raises `ValueError` unless there is exactly one."""
        if len(values) != 1:
            raise ValueError(f"scatter of {len(values)} values over 1 rank")
        return copy.deepcopy(values[0])

    def gather(self, value: Any, root: int = 0) -> list[Any]:
        """Return a list with a copy of `value`."""
        return [copy.deepcopy(value)]

    def allgather(self, value: Any) -> list[Any]:
        """Return a list with a copy of `value`."""
        return [copy.deepcopy(value)]

    def alltoall(self, values: Sequence[Any]) -> list[Any]:
        """Return a list with a copy of the only item in `values`."""
        return [self.scatter(values)]

    def reduce(self, value: Any, op: Callable[[Any, Any], Any] | None = None, root: int = 0) -> Any:
        """Return a copy of `value`."""
        return copy.deepcopy(value)

    def allreduce(self, value: Any, op: Callable[[Any, Any], Any] | None = None) -> Any:
        """Return a copy of `value`."""
        return copy.deepcopy(value)

    def scan(self, value: Any, op: Callable[[Any, Any], Any] | None = None) -> Any:
        """Return a copy of `value`."""
        return copy.deepcopy(value)

    def barrier(self) -> None:
        """Return at once, since there is no other rank to wait for."""

    # -- buffers ------------------------------------------------------------------------------------------------------

    def Bcast(self, buffer: Any, root: int = 0) -> None:
        """Do nothing, since the only rank already has the buffer."""

    def Scatter(self, send: Any, receive: Any, root: int = 0) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Gather(self, send: Any, receive: Any, root: int = 0) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Allgather(self, send: Any, receive: Any) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Gatherv(self, send: Any, receive: Any, root: int = 0) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Scatterv(self, send: Any, receive: Any, root: int = 0) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Allgatherv(self, send: Any, receive: Any) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Reduce(self, send: Any, receive: Any, op: Any = None, root: int = 0) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Allreduce(self, send: Any, receive: Any, op: Any = None) -> None:
        """Copy the array `send` into the array `receive`."""
        _copy(send, receive)

    def Barrier(self) -> None:
        """Return at once, since there is no other rank to wait for."""

    # -- communicators ------------------------------------------------------------------------------------------------

    def Split(self, color: int = 0, key: int = 0) -> LoneComm:
        """Return a new `LoneComm`."""
        return LoneComm()

    def Dup(self) -> LoneComm:
        """Return a new `LoneComm`."""
        return LoneComm()

    def Free(self) -> None:
        """Do nothing, since this object holds no resources."""


def _copy(send: Any, receive: Any) -> None:
    source = _get_array(send)
    target = _get_array(receive)
    # If a buffer is not an array, such as `MPI.IN_PLACE`, there is nothing to copy.
    if source is not None and target is not None:
        flat = target.reshape(-1)
        flat[: source.size] = source.reshape(-1)


def _get_array(buffer: Any) -> np.ndarray[Any, Any] | None:
    array = buffer[0] if isinstance(buffer, list | tuple) else buffer
    return array if isinstance(array, np.ndarray) else None
