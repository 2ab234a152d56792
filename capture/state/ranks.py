"""Finds the globals that differ between MPI ranks, because a module or the script derives them from a communicator.

The program is a world of one rank, so its values would be wrong in an MPI call. A rank imports a module and keeps its
own values. No rank runs the script, so a call that reads such a global of the script is refused.

`rank_analysis.py` proves that only for the common cases. So everything else that a module touches on import is a
*suspect* if the module uses a communicator then. If the rank and the program disagree about a suspect, the user gets a
warning. The same holds for any other value that a rank replaces although the script does not visibly change it.

A *key* is a tuple of a module's name and the attributes that lead to a value, and `value_at` returns that value. The
*roots* of a call are the functions, classes, modules and keys that it uses directly, and their `Reach` is everything
that they can reach. A value *has identity* if a copy cannot replace it.
"""

import os
import re
from collections.abc import Collection, Iterable
from types import FunctionType
from typing import Any

from ...common.errors import InvalidArgument
from ...common.warnings import warn_once
from ...sources.modules import collect_reachable, find_user_modules, imports_in
from ..code.keys import MISSING, Key, has_identity, value_at
from ..code.script import script_texts
from ..code.statements import list_assigned_keys, list_called_keys, setter_calls
from ..objects.contents import has_chosen_seed, is_generator, is_importable, is_own_module
from .rank_analysis import analyze_module, is_communicator, may_know_rank
from .reach import Reach, uses_of
from .seeds import ON_IMPORT, digest_of_generators, may_seed_own_generators, repetition_warning, seeds_of_program

_DYNAMIC = re.compile(r"\b(setattr|vars|__dict__|exec)\b")  # With these, a script can change any global unseen.
_SETS_LOGGING = frozenset({"basicConfig", "addHandler", "setLevel", "dictConfig", "fileConfig"})


def is_of_rank(key: Key) -> bool:
    """Return whether a global or a class attribute would have another value on another MPI rank."""
    return may_know_rank() and key[1:] in analyze_module(key[0]).values


def find_rank_keys(keys: Iterable[Key]) -> dict[Key, bool]:
    """Return the keys whose values a rank does not take from the program, each with whether that is certainly right.

    These are the values that depend on the rank, and the suspects that the script does not visibly change. The choice
    is certainly right if the value provably depends on the rank, and the script has no way to change it.
    """
    if not may_know_rank():
        return {}

    suspects = _find_suspects()
    changed = _find_changed_objects()
    assigned = list_assigned_keys()
    # If the script assigns a plain value, such as a number, the ranks take it from the program.
    user_keys = (key for key in keys if is_own_module(key[0]) and (has_identity(value_at(key)) or key not in assigned))

    # Collect the names that the script may touch: its words other than calls, and the names in the code that it calls.
    text = "\n".join(map(os.fsdecode, script_texts()))
    callees = [callee for callee in map(value_at, list_called_keys()) if isinstance(callee, type | FunctionType)]
    called = Reach(callees, homes=(), is_rough=True)
    script_names = {*re.findall(r"\w+\b(?!\()", text), *called.names}

    def may_be_changed(key: Key) -> bool:
        """Return whether the script may change a value: dynamically, by naming a mutable one, or through a call."""
        value = value_at(key)
        is_mutable = has_identity(value) and not is_communicator(value)
        changed_names = script_names if is_mutable else called.written
        return bool(_DYNAMIC.search(text)) or key[-1] in changed_names

    rank_keys = (key for key in user_keys if is_of_rank(key) or (key[-1] in suspects and key[:2] not in changed))
    return {key: is_of_rank(key) and not may_be_changed(key) for key in rank_keys}


def find_script_changes(keys: Iterable[Key]) -> list[Key]:
    """Return the keys whose values the script visibly changes."""
    changed = _find_changed_objects() | {key[:2] for key in list_assigned_keys()}
    return [key for key in keys if key[:2] in changed]


def surroundings_of_ranks() -> dict[str, Any]:
    """Describe which environment variables and settings of libraries a rank may set for itself on import.

    The result is empty if no module uses a communicator on import. "variables" are derived from the rank. "has_logging"
    and "script_has_logging" say whether such a module and the script configure logging. "configured" has the packages
    whose settings the script visibly changes.
    """
    if not (suspects := _find_suspects()):
        return {}
    return {
        "variables": sorted(
            name for module in filter(is_importable, find_user_modules()) for name in analyze_module(module).variables
        ),
        "has_logging": bool(suspects & _SETS_LOGGING),
        "script_has_logging": any(setter in os.fsdecode(text) for setter in _SETS_LOGGING for text in script_texts()),
        "configured": sorted({key[0].partition(".")[0] for key in (*list_assigned_keys(), *dict(setter_calls()))}),
    }


def _find_suspects() -> set[str]:
    """Return the suspects of all the user's modules."""
    if not may_know_rank():
        return set()
    modules = filter(is_importable, find_user_modules())
    return {name for module in modules for name in analyze_module(module).suspects}


def _find_changed_objects() -> set[Key]:
    """Return the objects that the script visibly changes, and the globals that its calls of functions change."""
    changed = {key[:2] for key in (*list_assigned_keys(), *list_called_keys()) if has_identity(value_at(key[:2]))}
    for function in (callee for callee in map(value_at, list_called_keys()) if type(callee) is FunctionType):
        changed |= {(function.__module__, name) for name in uses_of(function.__code__).written}
    return changed


def check_mpi_call(roots: Collection[Any], are_draws_watched: bool) -> None:
    """Raise InvalidArgument or warn if a call would see other values on its ranks than under `mpiexec`.

    `are_draws_watched` means that the workers themselves notice draws of random numbers without a seed.
    """
    # A root that is a tuple is a key, which is cut down to its module and the name of its global.
    reach = Reach([root[:2] if type(root) is tuple else root for root in roots], homes=(), is_rough=True)
    _refuse_rank_globals(reach)

    # Everything else is only a warning.
    if may_know_rank() and (example := analyze_module("__main__").example):
        warn_once(
            f"the script uses MPI as a single rank, and the ranks of a call do not repeat that: if {example} "
            "depends on the rank or on the number of ranks, move it into the call"
        )

    _warn_of_script_changes()

    # Warn if one of the user's modules that the call reaches imports `atexit`.
    if any("atexit" in imports_in(source.text) for source in collect_reachable({}, reach.modules).values()):
        warn_once(
            "exit handlers get only a few seconds on MPI ranks, and those from an import run again in the script as "
            "rank 0 of 1: write the output at the end of the call instead"
        )

    _check_generators(reach, are_draws_watched)


def _refuse_rank_globals(reach: Reach) -> None:
    """Raise InvalidArgument if a call reads a global of the script, or its attribute, that depends on the rank."""
    global_keys: set[Key] = {("__main__", name) for name in reach.script_globals}
    attribute_keys = {(*key, name) for key in global_keys for name in reach.names}
    for key in sorted(filter(is_of_rank, global_keys | attribute_keys)):
        # A global that has no value yet is set by the initializer or the call, which do run on each rank.
        if (value := value_at(key)) is not MISSING and not is_communicator(value):
            raise InvalidArgument(
                f"the script computes {'.'.join(key[1:])} with MPI, but the ranks of a call do not run the script",
                "compute it inside the function, as in `rank = MPI.COMM_WORLD.rank`, or move both into a module",
            )


def _warn_of_script_changes() -> None:
    """Warn if the script changes values that the ranks keep for themselves or use on import."""
    suspects = _find_suspects()
    changed = {key for key in _find_changed_objects() if not is_communicator(value_at(key))}
    # `key[:2]` is the module and the name of the global.
    for key in changed | {key[:2] for key in list_assigned_keys()}:
        name = ".".join(key)
        if key in changed and is_of_rank(key):
            warn_once(f"each MPI rank has its own {name}, without the script's changes: make them in the call")
        elif key[-1] in suspects and is_own_module(key[0]):
            warn_once(
                f"the script changes {name}, which a module uses together with MPI on import, so the ranks may get "
                "other values than under mpiexec: change it and import that module inside the call"
            )


def _check_generators(reach: Reach, are_draws_watched: bool) -> None:
    """Warn if the ranks would all draw the same random numbers, or would miss a seed that the script has set."""
    # Look for generators in the user's modules that may have been seeded on import, and so equally on each rank.
    for key, contents in reach.values.items():
        generators = (
            value
            for value in contents.process_objects.values()
            if is_generator(value) and has_chosen_seed(value) is not False
        )
        if digest_of_generators(generators) and may_seed_own_generators(ON_IMPORT):
            warn_once(repetition_warning(f"the random generator in {'.'.join(key)}"))

    # Unless the workers watch the draws, guess from the names in the code whether the call draws without seeding.
    may_draw = not are_draws_watched and reach.names & {"random", "torch"} and not reach.names & {"seed", "manual_seed"}
    if may_draw and seeds_of_program():
        warn_once("MPI ranks do not repeat how the script seeds its random numbers: seed them inside the function")
