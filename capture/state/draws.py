"""Notices from which global generators of random numbers a call draws without seeding them first.

A watch compares the state of each generator before and after a call. It reads that state straight from memory, because
`getstate` and its counterpart in NumPy take longer than a whole small call. The generators of Python and NumPy get
subclasses that report each new seed. That of PyTorch only shows its latest seed.
"""

import _random
import ctypes
import random
import sys
from collections.abc import Callable
from functools import cache, lru_cache, partial
from typing import Any, Final

from .imports import when_imported

_HEADER_BYTES: Final = object.__basicsize__  # The header of an object has its reference count.

_state_readers: Final[dict[str, Callable[[], object]]] = {}  # by the package of each generator that has been imported
_watches: Final[list[DrawWatch]] = []  # the watches of the running calls
_torch_seeds: Final[list[int]] = []  # the seed that PyTorch's generator had last, once there is one
# The packages whose generators were seeded outside the calls, as on import, and those that calls have seeded.
seeded_by_worker: Final[set[str]] = set()
_seeded_by_calls: Final[set[str]] = set()


class DrawWatch:
    """Watches the global generators from now until `close`. `is_call` is false for an executor's initializer."""

    __slots__ = ("_drawn", "_is_call", "_states")

    def __init__(self, is_call: bool = True) -> None:
        self._is_call = is_call
        start_watching()
        _poll_torch_seed()
        # The first state of each generator that the call has not seeded, by its package.
        self._states = {package: read_state() for package, read_state in _state_readers.copy().items()}
        self._drawn: tuple[str, ...] = ()  # the generators that were used before a seed
        _watches.append(self)

    def list_drawn(self) -> list[str]:
        """Return the packages from whose generators the call has drawn so far, without seeding them first."""
        _poll_torch_seed()
        return [*self._drawn, *filter(self._has_changed, [*self._states])]

    def close(self) -> None:
        _poll_torch_seed()
        _watches.remove(self)

    def _has_changed(self, package: str) -> bool:
        return _state_readers[package]() != self._states[package]

    def _stop_watching(self, package: str, has_old_state: bool) -> None:
        """Ignore the further draws from a generator. `has_old_state` means that its new seed is yet to be set."""
        if package in self._states:
            if has_old_state and self._has_changed(package):
                self._drawn += (package,)
            del self._states[package]


def may_hide_seed(package: str) -> bool:
    """Return whether a call that seems to draw from a generator may have repeated the seed of an earlier call."""
    return package == "torch" and package in _seeded_by_calls


@cache
def start_watching() -> None:
    """Follow the seeds of each global generator, from now on or as soon as its package is imported."""
    _watch_python()
    when_imported("numpy.random", _watch_numpy)
    when_imported("torch", _watch_torch)


def _add_generator(package: str, read_state: Callable[[], object]) -> None:
    _state_readers[package] = read_state
    for watch in [*_watches]:
        watch._states[package] = read_state()


def _on_seed(package: str, has_old_state: bool = True) -> None:
    watches = [*_watches]
    (_seeded_by_calls if watches and watches[0]._is_call else seeded_by_worker).add(package)
    # If several calls are running, the seed may be another call's, so it counts as a draw of each.
    if len(watches) == 1:
        watches[0]._stop_watching(package, has_old_state)


def _view_fields(instance: object) -> ctypes.Array[ctypes.c_char]:
    """Return a view of the memory in which an instance of a compiled class has its fields. It keeps that alive."""
    view = (ctypes.c_char * (type(instance).__basicsize__ - _HEADER_BYTES)).from_address(id(instance) + _HEADER_BYTES)
    vars(view)["owner"] = instance
    return view


def _watch_python() -> None:
    # `random.seed` is a bound method, so only a class behind `Random` sees all its calls.
    class SeedTracker(_random.Random):
        def seed(self, value: Any = None, /) -> None:
            _on_seed("random")
            super().seed(value)

    generator = vars(random)["_inst"]
    members = {"__module__": "random", "__reduce__": lambda self: (random.Random, (), self.getstate())}
    generator.__class__ = type("Random", (random.Random, SeedTracker), members)

    fields = _view_fields(generator)
    # `gauss` computes two numbers at a time, and keeps the second.
    _add_generator("random", lambda: (fields.raw, generator.gauss_next))


def _watch_numpy() -> None:
    module = sys.modules["numpy.random"]
    generator = module.mtrand._rand
    original = generator._bit_generator
    if original._seed_seq is None:
        seeded_by_worker.add("numpy")

    def seed(self: Any, value: Any) -> None:
        if self is generator._bit_generator:  # `jumped` and `spawn` create further instances.
            _on_seed("numpy")
        module.MT19937._legacy_seeding(self, value)

    if type(original) is module.MT19937:  # Otherwise the user has chosen another kind, and seeds count as draws.
        members = {
            "__module__": module.MT19937.__module__,
            "__reduce__": lambda self: (module.MT19937, (), self.__getstate__()),
            "_legacy_seeding": seed,
            "_original": original,  # Another thread may still be drawing from it.
        }
        state = generator.get_state()
        generator.__init__(type("MT19937", (module.MT19937,), members)(original._seed_seq))
        generator.set_state(state)

    fields = _view_fields(generator)  # These have the second of two normal numbers.
    view_bit_generator = lru_cache(maxsize=1)(_view_fields)  # The user may replace the bit generator.
    _add_generator("numpy", lambda: (fields.raw, view_bit_generator(generator._bit_generator).raw))


def _watch_torch() -> None:
    if (generator := getattr(sys.modules["torch"], "default_generator", None)) is not None:
        _torch_seeds.append(generator.initial_seed())
        _add_generator("torch", partial(_read_torch_state, generator))


def _read_torch_state(generator: Any) -> bytes:
    tensor = generator.get_state()
    return ctypes.string_at(tensor.data_ptr(), tensor.numel())


def _poll_torch_seed() -> None:
    if _torch_seeds and (seed := sys.modules["torch"].default_generator.initial_seed()) != _torch_seeds[0]:
        _torch_seeds[0] = seed
        _on_seed("torch", has_old_state=False)
