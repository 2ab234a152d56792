"""Fails a call that caches other random data than another worker, although the program has set a seed.

A function without parameters that keeps its result has one value in a run without workers. But each worker fills its
own cache, from its own state of the global generator. The first one leaves a digest of that state in the pool's
directory, with which the others compare theirs.
"""

import os
import sys
from collections.abc import Callable, Collection, Iterator
from functools import partial
from hashlib import sha256
from types import FunctionType
from typing import Any, Final, NamedTuple

from ...capture.code.constants import GLOBAL_GENERATORS
from ...capture.code.keys import CACHE
from ...capture.state.reach import uses_of
from ...capture.state.seeds import dump_state
from ...common.errors import InvalidArgument
from .copied_generators import ENTRIES_MAX, list_user_globals
from .reseeding import CalledCode


class _RandomCache(NamedTuple):
    """The result of the function `name`, which may draw from the global `generator` of `package`."""

    name: str
    package: str
    generator: Any
    is_empty: Callable[[], bool]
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
        # Each cache has the digest of its generator's state before the call.
        self.caches = [
            (cache, sha256(dump_state(cache.generator)).hexdigest())
            for cache in _searches[key]
            if cache.package in seeded_packages and cache.is_empty()
        ]

    def check(self, pool_directory: str, drawn: Collection[str]) -> InvalidArgument | None:
        """Return the error if the call has filled a cache differently, given the packages from which it has `drawn`."""
        error = None
        for cache, digest in self.caches:
            if cache.package not in drawn or cache.is_empty():
                continue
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

        for package, generator in _list_drawn_generators(CalledCode(inner, variables, user_modules)):
            for is_empty, clear in _list_stores(value):
                yield _RandomCache(name, package, generator, is_empty, clear)


def _list_drawn_generators(code: CalledCode) -> Iterator[tuple[str, Any]]:
    """Yield each global generator that some code uses and does not seed, after the name of its package."""
    for module, attribute in GLOBAL_GENERATORS:
        generator = getattr(sys.modules.get(module), attribute, None)
        if generator is not None and code.find_method_name(generator) and not code.may_seed("random"):
            yield module.partition(".")[0], generator


def _list_stores(function: Any) -> Iterator[tuple[Callable[[], bool], Callable[[], None]]]:
    """Yield how to test and to clear each place where a function may keep its result.

    That is its `functools.cache`, or a global that it assigns to and that is None until then.
    """
    if type(function) is CACHE:
        yield lambda: not function.cache_info().currsize, function.cache_clear
        return
    namespace = function.__globals__
    for name in uses_of(function.__code__).rebound:
        yield partial(_is_none, namespace, name), partial(namespace.__setitem__, name, None)


def _is_none(namespace: dict[str, Any], name: str) -> bool:
    return namespace.get(name, False) is None
