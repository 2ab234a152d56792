"""Warns about arrays that lose their Fortran order on the way to MPI ranks.

Arrays always arrive in C order, and released programs rely on that. NumPy hides the difference, but MPI's buffers and
compiled code see only the memory, and would read such an array transposed.
"""

import gc
import sys
from collections.abc import Sequence
from typing import Any, Final

from ...common.warnings import warn_once

LEVELS_MAX: Final = 32  # This ends the search in a list that contains itself.


def warn_of_fortran_order(task: str, arguments: Sequence[Any]) -> None:
    """Warn once for each task if the arguments of its jobs contain an array that is in Fortran order only."""
    array_type = getattr(sys.modules.get("numpy"), "ndarray", None)
    if array_type is not None and _has_fortran_order(arguments, array_type):
        warn_once(
            f"{task}: an array in Fortran order arrives in C order, so MPI calls such as Bcast and compiled code "
            "may read it transposed: call numpy.asfortranarray(array) in the task if it needs that order, and submit "
            "numpy.ascontiguousarray(array) to avoid this warning"
        )


def _has_fortran_order(level: Sequence[Any], array_type: Any) -> bool:
    """Return whether the values in `level` contain, at any depth, an array that is in Fortran order only.

    `array_type` is NumPy's `ndarray`. The search takes a whole level of nesting at a time, because there may be a
    million jobs.
    """
    for depth in range(LEVELS_MAX):
        types = {*map(type, level)}
        array_types = {kind for kind in types if issubclass(kind, array_type)}
        # NumPy's flag `fnc` means contiguous in Fortran order, and not in C order.
        if array_types and any(value.flags.fnc for value in level if type(value) in array_types):
            return True

        container_types = {kind for kind in types if issubclass(kind, list | tuple | dict)}
        if not container_types:
            break

        # Keep only the containers, and each only once, because inner containers are often shared between jobs. The
        # top level needs no such pass if it has nothing but containers.
        if depth or types != container_types:
            level = [*{id(value): value for value in level if type(value) in container_types}.values()]
        level = gc.get_referents(*level)  # This returns the items of all the containers in one call.
    return False
