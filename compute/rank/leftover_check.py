"""Finds what a call has left in MPI that `counted_calls.py` cannot see."""

import ctypes
import gc
import os
import sys
from contextlib import suppress
from functools import cache, partial
from typing import Any

from ...common.system import system
from .counted_calls import replace_attribute
from .mpi_waiting import exchange, wait

# MPICH has 2,048 communicators. A world is replaced once a job could not create this many.
COMMUNICATORS_NEEDED = 1_000
LEAKS_UNCHECKED = 32
_NOTHING = bytearray()


def has_unread_messages(mpi: Any, comm: Any, carrier: Any) -> bool:
    """Return whether any rank has an unread message on `comm`. All ranks call this, after all have left the task.

    A probe alone would miss a message that is still on its way, even after a barrier. But messages between two ranks
    never overtake each other. So every rank sends an empty marker to every rank, and probes when all markers are there.
    A marker that is delivered but does not arrive was taken by a receive that the task has left open.

    `carrier` is a second communicator of the same ranks, over which they exchange their findings.
    """
    tag = _marker_tag(mpi)
    ranks = range(comm.Get_size())
    receives = [comm.Irecv(_NOTHING, rank, tag) for rank in ranks]
    for send in [comm.Issend(_NOTHING, rank, tag) for rank in ranks]:
        wait(send)
    # Only after the first exchange is it certain that the markers of the other ranks have been delivered, so a finding
    # counts only if a second exchange repeats it. `exchange` returns the flag of every rank.
    for _ in range(2):
        (unread_flags,) = exchange(carrier, not mpi.Request.Testall(receives) or comm.Iprobe())
        if not any(unread_flags):
            return False
    return True


@cache
def _marker_tag(mpi: Any) -> int:
    return int(mpi.COMM_WORLD.Get_attr(mpi.TAG_UB)) - 7470


class CommunicatorSupply:
    """Notices when jobs use up MPI's communicators by not freeing them, which is harmless under mpiexec."""

    def __init__(self, mpi: Any) -> None:
        self._mpi = mpi
        self._self = mpi.COMM_SELF.Dup()
        self._self.Set_errhandler(mpi.ERRORS_RETURN)
        self._handles: set[int] = set()

    def is_low(self) -> bool:
        # MPI reuses the handles of freed communicators, so a new handle is a cheap sign that one was not freed.
        old_count = len(self._handles)
        if not (handles := self._create_and_free(1)):
            return True
        self._handles.update(handles)
        is_due = len(self._handles) > old_count > 0 and (old_count.bit_count() == 1 or old_count % LEAKS_UNCHECKED == 0)
        return is_due and len(self._create_and_free(COMMUNICATORS_NEEDED)) < COMMUNICATORS_NEEDED

    def _create_and_free(self, count: int) -> list[int]:
        """Create and free up to `count` communicators, and return the handles that they had."""
        comms: list[Any] = []
        with suppress(self._mpi.Exception):  # MPI has no more, which the length of the result shows.
            while len(comms) < count:
                comms.append(self._self.Dup())
        handles = [comm.py2f() for comm in comms]
        for comm in reversed(comms):
            comm.Free()
        return handles


class Windows:
    """Notices when job after job leaves windows unfreed, whose memory would fill the host."""

    def __init__(self, mpi: Any) -> None:
        self._new: list[Any] = []
        self._old: list[Any] = []
        for name in ("Allocate", "Allocate_shared"):
            replace_attribute(mpi.Win, name, self._wrap_creator)

    def is_piling_up(self) -> bool:
        # A freed window is false. The windows of a single job may be a table that is shared with later jobs.
        old = [*filter(None, self._old)]
        new = [*filter(None, self._new)]
        self._old = old + new
        self._new = []
        return bool(old and new)

    def _wrap_creator(self, creator: Any) -> Any:
        def create(owner: type, /, *args: Any, **kwargs: Any) -> Any:
            self._new.append(window := creator.__get__(None, owner)(*args, **kwargs))
            return window

        return classmethod(create)


class MpiSettings:
    """Reads the settings of MPI that would outlast a job. Create only one in a process."""

    def __init__(self, mpi: Any) -> None:
        self._mpi = mpi
        self._lasting = (mpi.COMM_WORLD, mpi.COMM_SELF)
        self._calls = {"buffers": 0, "hints": 0}  # These settings cannot be read cheaply, so their changes are counted.
        mpi.Attach_buffer = self._wrap_counter("buffers", 1, mpi.Attach_buffer)
        mpi.Detach_buffer = self._wrap_counter("buffers", -1, mpi.Detach_buffer)
        replace_attribute(mpi.Comm, "Set_info", partial(self._wrap_counter, "hints", 1))

    def read(self, comm: Any) -> list[Any]:
        """Return a snapshot of MPI's settings. Two snapshots differ if a setting has changed between them."""
        mpi = self._mpi
        # The snapshot starts with the counted changes, the pickle settings, and the identity of COMM_WORLD.
        # The referents of `MPI.pickle` are its functions, its protocol and its threshold.
        settings = [*self._calls.values(), *gc.get_referents(mpi.pickle), mpi.pickle.PROTOCOL, id(mpi.COMM_WORLD)]
        # Add the error handler and the name of each communicator. A freed communicator is false.
        for communicator in filter(None, (*self._lasting, comm)):
            handler = communicator.Get_errhandler()
            settings += handler.py2f(), communicator.Get_name()
            handler.Free()
        return settings

    def _wrap_counter(self, name: str, change: int, function: Any) -> Any:
        def call(*args: Any, **kwargs: Any) -> Any:
            self._calls[name] += change
            return function(*args, **kwargs)

        return call


class CompiledCode:
    """Tells whether this process can call MPI without mpi4py. Create it before the tasks are imported."""

    def __init__(self, mpi: Any) -> None:
        self._seen = system.open_paths(os.getpid())
        # Some systems do not list the libraries of a process.
        self._calls_mpi = os.path.realpath(mpi.__file__) not in self._seen
        sys.addaudithook(self._on_audit_event)

    def may_call_mpi(self) -> bool:
        if not self._calls_mpi:
            new_libraries = {path for path in system.open_paths(os.getpid()) - self._seen if ".so" in path}
            self._seen |= new_libraries
            self._calls_mpi = any(map(_links_to_mpi, new_libraries))
        return self._calls_mpi

    def _on_audit_event(self, event: str, event_args: tuple[Any, ...]) -> None:
        if event == "ctypes.dlsym" and str(event_args[1]).startswith("MPI_"):
            self._calls_mpi = True


def _links_to_mpi(path: str) -> bool:
    try:
        return hasattr(ctypes.CDLL(path, os.RTLD_NOLOAD), "PMPI_Init")
    except OSError:  # It is another kind of file, or a library that has been replaced since it was loaded.
        return not os.path.exists(path)
