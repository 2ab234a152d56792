"""Fails a call that caches other random data than another worker, although the program has set a seed.

A function without parameters that keeps its result has one value in a run without workers. But each worker fills its
own cache, from its own state of the global generator. The first one leaves a digest of its value in the pool's
directory, with which the others compare theirs.
"""

import dis
import os
import sys
from collections.abc import Callable, Collection, Iterator
from functools import partial
from hashlib import sha256
from types import FunctionType
from typing import Any, Final, NamedTuple

from ...capture.code.constants import GLOBAL_GENERATORS
from ...capture.code.keys import CACHE
from ...capture.objects.contents import Contents
from ...capture.state.reach import uses_of
from ...common.errors import InvalidArgument
from .copied_generators import ENTRIES_MAX, list_user_globals
from .reseeding import CalledCode


class _RandomCache(NamedTuple):
    """The result of the function `name`, which may draw from the global generator of `package`."""

    name: str
    package: str
    read: Callable[[], object]  # returns None while the cache is empty
    clear: Callable[[], None]


_searches: Final[dict[tuple[str, str], list[_RandomCache]]] = {}  # by program and function


class CachedDraws:
    """Watches the empty caches that the next call of `function` may fill from the generators of `seeded_packages`."""

    def __init__(self, function: Any, program: str, seeded_packages: Collection[str]) -> None:
        if type(function) is partial:
            function = function.func
        key = program, function.__qualname__ if type(function) is FunctionType else ""
        if key not in _searches:
            if len(_searches) >= ENTRIES_MAX:
                _searches.clear()
            _searches[key] = [*_find_caches(function)]

        self._program = program
        self.caches = [cache for cache in _searches[key] if cache.package in seeded_packages and cache.read() is None]

    def check(self, pool_directory: str, drawn: Collection[str]) -> InvalidArgument | None:
        """Return the error if the call has filled a cache differently, given the packages from which it has `drawn`."""
        error = None
        for cache in self.caches:
            if cache.package not in drawn or (value := cache.read()) is None:
                continue
            digest = Contents((), value, {}).result.hex()
            cache_id = sha256(f"{self._program} {cache.name}".encode()).hexdigest()[:16]
            if _agree_on(os.path.join(pool_directory, f"cached-{cache_id}"), digest):
                continue
            cache.clear()  # Later calls must not use the data either.
            error = InvalidArgument(
                f"{cache.name}() keeps random data, and each worker draws other data despite the program's seed",
                f"draw from a generator that {cache.name}() creates, as in `rng = default_rng(42)`, or pass the data "
                "as an argument",
            )
        return error


def _agree_on(path: str, digest: str) -> bool:
    """Store a digest unless another worker has stored one, and return whether it is the stored one."""
    try:
        os.symlink(digest, path)  # Unlike a file, a link appears together with its content.
    except FileExistsError:
        return os.readlink(path) == digest
    return True


def _find_caches(function: Any) -> Iterator[_RandomCache]:
    """Yield the caches of the user's functions that a call of `function` may fill from a global generator."""
    variables, user_modules = list_user_globals()
    called_code = CalledCode(function, variables, user_modules)
    for name, value in variables:
        inner = value.__wrapped__ if type(value) is CACHE else value
        is_called = type(inner) is FunctionType and called_code.may_run(inner)
        if not is_called or inner.__code__.co_argcount or inner.__code__.co_kwonlyargcount:
            continue

        for package in _list_drawn_packages(CalledCode(inner, variables, user_modules)):
            for read, clear in _list_stores(value):
                yield _RandomCache(name, package, read, clear)


def _list_drawn_packages(code: CalledCode) -> Iterator[str]:
    """Yield the packages whose global generators some code uses and does not seed."""
    for module, attribute in GLOBAL_GENERATORS:
        generator = getattr(sys.modules.get(module), attribute, None)
        if generator is not None and code.find_method_name(generator) and not code.may_seed("random"):
            yield module.partition(".")[0]


def _list_stores(function: Any) -> Iterator[tuple[Callable[[], object], Callable[[], None]]]:
    """Yield how to read and to clear each place where a function may keep its result.

    That is its `functools.cache`, or a global that it reads before it assigns to it, as in `if DATA is None`.
    """
    if type(function) is CACHE:
        yield lambda: function() if function.cache_info().currsize else None, function.cache_clear
        return

    namespace = function.__globals__
    for name in uses_of(function.__code__).rebound:
        operations = (step.opname for step in dis.get_instructions(function) if step.argval == name)
        if next(operations, "") == "LOAD_GLOBAL":
            yield partial(namespace.get, name), partial(namespace.__setitem__, name, None)
