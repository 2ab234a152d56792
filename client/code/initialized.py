"""Lets the tasks of `Executor.local` see the globals that its initializer has set. This code runs in workers.

A task hides its function from pickle, so the function arrives with a copy of the program's globals. Where the
initializer has changed a global of the task's module, the worker's own value replaces the copy.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from importlib import import_module
from types import FunctionType
from typing import Any

from .modules import attributes_of, loaded_modules

_changed: dict[str, tuple[dict[str, Any], set[str]]] = {}  # each module's globals, and the names that have changed


def task_modules() -> list[str]:
    """Return the user's imported modules that have tasks."""
    kinds = {name: {*map(type, [*attributes_of(it).values()])} for name, it in loaded_modules().items()}
    return [name for name, found in kinds.items() if any(hasattr(kind, "_job_spec") for kind in found)]


def initialize(lazy: list[str], initializer: Callable[..., object], /, *args: Any, **kwargs: Any) -> None:
    """Call the initializer, and record what it changes. `lazy` has the task modules that it imports when it runs."""
    spaces = {name: attributes_of(import_module(name)) for name in (*lazy, *task_modules())}
    before = {(name, key): (it, _digest(it)) for name, space in spaces.items() for key, it in [*space.items()]}
    initializer(*args, **kwargs)
    for name, space in spaces.items():
        for key, value in [*space.items()]:
            if (old := before.get((name, key))) is None or old[0] is not value or old[1] != _digest(value):
                _changed.setdefault(name, (space, set()))[1].add(key)


def set_function(function: FunctionType, state: tuple[Callable[..., None], Any]) -> None:
    """Finish unpickling a function with the given setter and state, and give it the initialized globals."""
    state[0](function, state[1])
    space, names = _changed.get(function.__globals__.get("__name__", ""), ({}, ()))
    function.__globals__.update({name: space[name] for name in names if name in space})


def _digest(value: object) -> bytes | None:
    with suppress(Exception):  # Pickling runs user code. Only the identity of such a value is compared.
        if type(value).__name__ != "memmap":  # Its file may be larger than the memory.
            return sha256(pickle.dumps(value)).digest()
    return None
