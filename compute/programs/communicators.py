"""Warns if an MPI call receives an object that holds a communicator.

mpi4py pickles `COMM_WORLD` by its name. So the object gets the world of the call, but keeps whatever it has computed
from the rank and the size of the world in which it was built.
"""

import gc
import sys
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from ...protocol.log_lines import NOTE
from ..tasks.current_job import Running

SEARCHED_MAX: Final = 20_000  # The most objects that are examined on each level of an argument.
LEVELS: Final = 8


def warn_of_communicators(running: Running, comm: Any, function: Any, arguments: list[Any]) -> None:
    """Warn about an unpickled argument or method whose object holds a communicator. A bare communicator is safe."""
    if comm.Get_rank() or comm.Get_size() == 1:  # Only rank 0 warns, and only in a call with several ranks.
        return

    # Unwrap `functools.partial`, whose bound values count as arguments.
    while type(function) is partial:
        arguments = [*arguments, *function.args, *function.keywords.values()]
        function = function.func

    holder_names = set[str]()
    for argument in (function, *arguments):
        value = argument.__self__ if type(argument) is MethodType else argument  # A method stands for its object.
        if _holds_communicator(value):
            holder_names.add(type(value).__name__)

    for name in holder_names:
        running.log([
            f"{NOTE}a call with several ranks has received an instance of {name} that holds an MPI communicator. "
            "If it was built in another process, all ranks have the same copy, and the result may be wrong: create "
            "it inside the function"
        ])  # fmt: skip


def _holds_communicator(value: object) -> bool:
    """Return whether an object refers to a communicator with several ranks, through at most LEVELS references."""
    comm_class = sys.modules["mpi4py.MPI"].Comm
    level = [value]
    for _ in range(LEVELS):
        # Search level by level, without duplicates. Do not look inside classes, modules, functions or communicators.
        objects = {
            id(item): item for item in level if not issubclass(type(item), (type, ModuleType, FunctionType, comm_class))
        }
        level = gc.get_referents(*objects.values())[:SEARCHED_MAX]
        # A null communicator is false, and has no size.
        if any(issubclass(type(item), comm_class) and item and item.Get_size() > 1 for item in level):  # type: ignore[attr-defined]
            return True
    return False
