"""Keeps a job away from `MPI.COMM_WORLD` if that also contains the ranks of other jobs.

This is needed only if the pool's launcher cannot start smaller worlds. Calls from compiled code are not seen.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import GetSetDescriptorType, ModuleType
from typing import Any

from ..process.process_state import is_importing
from .counted_calls import replace_attribute


class WorldGuard:
    """Watches the uses of `MPI.COMM_WORLD`. `reason` says why the world is shared.

    `first_use` is the first line that has used it in the latest call, or "".
    """

    def __init__(self, mpi: Any, reason: str) -> None:
        """Wrap every way in which the module `mpi` can use COMM_WORLD, so that each use is recorded."""
        self.first_use = ""
        self._world = mpi.COMM_WORLD
        self._size = mpi.COMM_WORLD.Get_size()
        self._reason = reason
        self._use_at_import = ""  # The first line that has used the world while the tasks were imported, or "".
        self._job_size: int | None = None  # The ranks of the running job, or None while no code of the user is running.

        # Wrap the public properties and methods of communicators.
        for owner in (mpi.Comm, mpi.Intracomm):
            for name, value in [*vars(owner).items()]:
                if name.startswith("_") or name == "Abort":
                    continue
                if isinstance(value, GetSetDescriptorType):
                    replace_attribute(
                        owner, name, lambda field: property(self._wrap_method(field.__get__), field.__set__)
                    )
                elif callable(value) and getattr(owner, name) is value:  # This leaves out class methods.
                    replace_attribute(owner, name, self._wrap_method)

        # Wrap the class methods that create a window or a file from a communicator.
        creators = [(mpi.Win, name) for name in ("Create", "Create_dynamic", "Allocate", "Allocate_shared")]
        for owner, name in (*creators, (mpi.File, "Open")):
            replace_attribute(owner, name, self._wrap_creator)

        # A job may pass COMM_WORLD to a compiled library without calling any of its methods.
        mpi.__class__ = type("module", (ModuleType,), {"COMM_WORLD": property(self._look_up, self._rebind)})

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Watch the import of the tasks. A rank that a module reads then would be wrong in every smaller job."""
        with self.calling(self._size):
            yield
        self._use_at_import = self.first_use

    @contextmanager
    def calling(self, size: int) -> Iterator[None]:
        """Watch a call on `size` ranks. It fails even if a library catches the exception and continues."""
        # These blocks can be nested, because the hooks of a task are watched around its call. An inner block keeps the
        # use that the outer block has seen.
        outer_size = self._job_size
        self._job_size = size
        self.first_use = self.first_use if outer_size else self._use_at_import
        try:
            self._check()
            yield
            self._check()
        finally:
            self._job_size = outer_size

    def _look_up(self, module: ModuleType) -> Any:
        comm = vars(module)["COMM_WORLD"]
        # A module may keep the object, for example as a default argument, and never use it.
        if comm is self._world and not is_importing():
            self._record_use()
        return comm

    def _rebind(self, module: ModuleType, comm: Any) -> None:
        vars(module)["COMM_WORLD"] = comm

    def _wrap_method(self, method: Any) -> Any:
        def call(comm: Any, /, *args: Any, **kwargs: Any) -> Any:
            # A job on all ranks gets COMM_WORLD as its `comm`, so only the uses during an import count for it.
            if self._job_size and comm == self._world and (self._job_size < self._size or is_importing()):
                self._record_use()
            return method(comm, *args, **kwargs)

        return call

    def _wrap_creator(self, creator: Any) -> Any:
        def call(owner: type, /, *args: Any, **kwargs: Any) -> Any:
            if self._job_size != self._size and any(argument is self._world for argument in (*args, *kwargs.values())):
                self._record_use()
            return creator.__get__(None, owner)(*args, **kwargs)

        return classmethod(call)

    def _record_use(self) -> None:
        if self._job_size:
            caller = sys._getframe(2)
            self.first_use = self.first_use or f"{caller.f_code.co_filename}, line {caller.f_lineno}"
            self._check()

    def _check(self) -> None:
        if self.first_use and self._job_size != self._size:
            raise RuntimeError(
                f"{self.first_use} uses MPI.COMM_WORLD, which has all {self._size} ranks of the pool instead of the "
                "job's "
                f"{self._job_size}, because {self._reason}. Use the task's `comm`, a pool of the job's size, or a "
                "launcher such as 'mpiexec -n {ranks}'"
            )
