"""Fails the calls that would repeat another worker's random numbers, because both have a copy of a global generator.

The first worker that draws from its copy for a program *owns* the generator, and leaves a file in the pool's directory.
"""

import sys
import time
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.log_lines import NOTE
from ...sources import modules
from ..tasks.current_job import Running

PAUSE_FACTOR: Final = 200  # The globals are searched again after this many times the duration of a search.
ENTRIES_MAX: Final = 1_000
PROBLEM: Final = "several workers draw the same numbers from copies of the generator {}"
REMEDY: Final = "pass a seed to each call, and create the generator there, as in `rng = default_rng([42, index])`"
# The attribute that leads to the wrapped function, by the name of the wrapper's class.
_INNER_ATTRIBUTES: Final = {
    **dict.fromkeys(("function", "staticmethod", "classmethod", "_lru_cache_wrapper", "Task"), "__wrapped__"),
    **dict.fromkeys(("partial", "cached_property"), "func"),
}


class Copy(NamedTuple):
    """This worker's copy of a generator. `first_digest` stands for the state in which the worker has found it.

    If `fills_cache` is true, each worker may be meant to draw the same numbers once, for data that all calls share.
    """

    name: str
    generator: Any
    first_digest: bytes
    fills_cache: bool


class _Function(NamedTuple):
    code: CodeType
    is_cached: bool


type Watched = list[tuple[Copy, bytes]]  # Each copy has the digest of its state before a call.


class CopiedGenerators:
    """The generators in the globals of this process. `program` is any name that tells programs apart."""

    def __init__(self) -> None:
        # The time of the next search and the result of the latest one, by program and function.
        self._searches: dict[tuple[str, object], tuple[float, list[Copy]]] = {}
        self._copies: dict[int, Copy] = {}  # by the id of the generator
        self._owned: set[tuple[str, int]] = set()  # each program with the id of a generator

    def watch(self, function: Any, program: str) -> Watched:
        """Return the generators from which the next call may draw, except those that this worker owns."""
        key = program, function.__qualname__ if type(function) is FunctionType else None
        next_s, copies = self._searches.get(key, (0.0, []))
        if (start_s := time.monotonic()) >= next_s:
            if len(self._searches) >= ENTRIES_MAX:
                self._searches.clear()
            copies = self._search(function)
            self._searches[key] = start_s + PAUSE_FACTOR * (time.monotonic() - start_s), copies
        if not copies:
            return []
        return [(copy, _digest(copy.generator)) for copy in copies if (program, id(copy.generator)) not in self._owned]

    def _search(self, function: Any) -> list[Copy]:
        """Return the generators in the user's globals, except those that some function may seed again."""
        from ...capture.objects.contents import is_generator  # Many pools never need these modules.
        from ...capture.objects.generators import STATE_SETTERS
        from ...capture.state.reach import uses_of

        user_modules = {"__main__", *modules.frozen}
        variables = [
            item for module in sorted(user_modules) for item in _list_variables(module, user_modules, is_generator)
        ]
        generators = [(name, value) for name, value in variables if is_generator(value)]
        if not generators:
            return []

        functions = [*_list_functions([function, *(value for _, value in variables)], user_modules)]
        copies = {}
        for name, generator in generators:
            short_name = name.rpartition(".")[2]
            users = [user for user in functions if short_name in uses_of(user.code).names]
            if any(STATE_SETTERS & uses_of(user.code).names for user in users):
                continue
            fills_cache = bool(users) and all(
                user.is_cached or uses_of(user.code).written - {short_name} for user in users
            )
            known = self._copies.get(id(generator))
            first_digest = _digest(generator) if known is None else known.first_digest
            copies[id(generator)] = Copy(name, generator, first_digest, fills_cache)

        if len(self._copies) >= ENTRIES_MAX:
            self._copies.clear()
        self._copies |= copies
        return [*copies.values()]

    def check(self, running: Running, watched: Watched, program: str) -> InvalidArgument | None:
        """Return the error for a call that has drawn from a `watched` generator which another worker owns."""
        error = None
        for copy, old_digest in watched:
            if _digest(copy.generator) == old_digest or self._claim(running, copy, program):
                continue
            problem = PROBLEM.format(copy.name)
            if copy.fills_cache:
                warning = f"{problem}: unless that is intended, {REMEDY}"
                running.log([NOTE + warning])
                running.doubts += (warning,)
                self._owned.add((program, id(copy.generator)))
            else:
                error = InvalidArgument(problem, REMEDY)
        return error

    def _claim(self, running: Running, copy: Copy, program: str) -> bool:
        """Try to become the owner of a generator, and return whether that has succeeded."""
        digest = sha256(f"{program} {copy.name}".encode() + copy.first_digest).hexdigest()[:16]
        try:
            Path(running.origin.pool_directory, f"drawn-{digest}").touch(exist_ok=False)
        except FileExistsError:
            return False
        self._owned.add((program, id(copy.generator)))
        return True


copied_generators: Final = CopiedGenerators()


def _digest(generator: Any) -> bytes:
    from ...capture.state.seeds import digest_of_generators

    return digest_of_generators([generator])


def _list_variables(module: str, user_modules: set[str], is_generator: Callable[[Any], bool]) -> list[tuple[str, Any]]:
    """Return the globals of a module, and as "name.attribute" the generators in instances of the user's classes."""
    variables = [*modules.attributes_of(sys.modules.get(module)).items()]
    for name, value in [*variables]:
        cls = type(value)
        if cls.__module__ in user_modules and cls.__dictoffset__:  # The offset is nonzero if there is a `__dict__`.
            variables += [(f"{name}.{key}", part) for key, part in vars(value).items() if is_generator(part)]
    return variables


def _list_functions(values: list[Any], user_modules: set[str]) -> Iterator[_Function]:
    """Yield the functions among these values and the methods of the user's classes, without their decorators.

    `__init__` is left out, because it has run before the calls.
    """
    classes = {cls for value in values for cls in (value, type(value)) if issubclass(type(cls), type)}
    methods = [method for cls in classes if cls.__module__ in user_modules for method in vars(cls).values()]
    for value in *values, *methods:
        kind = type(value).__name__
        inner = getattr(value, _INNER_ATTRIBUTES[kind], None) if kind in _INNER_ATTRIBUTES else None
        for function in value, inner:
            if type(function) is FunctionType and function.__name__ != "__init__":
                yield _Function(function.__code__, kind in ("_lru_cache_wrapper", "cached_property"))
