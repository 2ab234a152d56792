"""Warns if several workers of a pool draw from equal copies of a random number generator in a global variable."""

import sys
import time
from collections.abc import Callable, Set
from hashlib import sha256
from pathlib import Path
from types import FunctionType
from typing import Any, Final

from ...protocol.log_lines import NOTE
from ...sources import modules
from ..tasks.current_job import Running

PAUSE_FACTOR: Final = 200  # The globals are searched again after this many times the duration of a search.
WARNING: Final = "several workers draw the same numbers from copies of the generator {}: pass a seed to each call"
Watched = list[tuple[str, Any, bytes]]  # the name, the object and the digest of the state of each generator


class CopiedGenerators:
    """The first worker that draws from a certain state leaves a file, which the next worker finds."""

    def __init__(self) -> None:
        self._next_s: dict[object, float] = {}  # by the name of a function
        self._drawn: set[tuple[str, str]] = set()  # by program and name, because programs can share a worker

    def watch(self, function: Any, program: str) -> Watched:
        """Return the name, the object and a digest of the state of each generator that the next call may draw from.

        The result is empty if the last search for this function was too recent (see PAUSE_FACTOR).
        """
        key = function.__qualname__ if type(function) is FunctionType else None
        if time.monotonic() < self._next_s.get(key, 0.0):
            return []
        from ...capture.objects.contents import is_generator  # A call by name never needs these modules.
        from ...capture.objects.generators import STATE_SETTERS
        from ...capture.state.seeds import digest_of_generators

        watched = Watched()
        start_s = time.monotonic()
        user_modules = {"__main__", *modules.frozen}
        for module in user_modules:
            variables = _list_variables(module, user_modules, is_generator)
            for name, value in variables.items():
                is_candidate = is_generator(value) and (program, name) not in self._drawn
                if is_candidate and not _seems_seeded(name, variables, STATE_SETTERS):
                    watched.append((name, value, digest_of_generators([value])))

        # The longer this search has taken, the later the next one may run.
        self._next_s[key] = start_s + PAUSE_FACTOR * (time.monotonic() - start_s)
        return watched

    def warn(self, running: Running, watched: Watched, program: str) -> None:
        """Warn if a call has drawn from a `watched` generator, and another worker has drawn from the same state.

        The warning goes to the job's log, and is stored with its result.
        """
        from ...capture.state.seeds import digest_of_generators

        for name, generator, old_digest in watched:
            if (program, name) not in self._drawn and digest_of_generators([generator]) != old_digest:
                self._drawn.add((program, name))
                # The file's name stands for the generator and its state before the call. Only the first worker can
                # create it.
                digest = sha256(f"{program} {name}".encode() + old_digest).hexdigest()[:16]
                try:
                    Path(running.origin.pool_directory, f"drawn-{digest}").touch(exist_ok=False)
                except FileExistsError:
                    running.log([NOTE + WARNING.format(name)])
                    running.doubts += (WARNING.format(name),)


copied_generators: Final = CopiedGenerators()


def _list_variables(module: str, user_modules: set[str], is_generator: Callable[[Any], bool]) -> dict[str, Any]:
    """Return the globals of a module, and as "name.attribute" the generators in instances of the user's classes."""
    variables: dict[str, Any] = modules.attributes_of(sys.modules.get(module)).copy()
    for name, value in [*variables.items()]:
        cls = type(value)
        if cls.__module__ in user_modules and cls.__dictoffset__:  # The offset is nonzero if there is a `__dict__`.
            variables |= {f"{name}.{key}": part for key, part in vars(value).items() if is_generator(part)}
    return variables


def _seems_seeded(name: str, variables: dict[str, Any], seeding_methods: Set[str]) -> bool:
    """Return whether a function among a module's variables mentions both a generator and a method such as `seed`."""
    short_name = name.rpartition(".")[2]
    names_by_function = (value.__code__.co_names for value in variables.values() if type(value) is FunctionType)
    return any(short_name in names and not seeding_methods.isdisjoint(names) for names in names_by_function)
