"""Warns if several workers of a pool draw from equal copies of a random number generator in a global variable."""

import sys
import time
from hashlib import sha256
from pathlib import Path
from types import FunctionType
from typing import Any, Final

from ...protocol.log_lines import NOTE
from ...sources import modules
from ..tasks.current_job import Running

PAUSE_FACTOR: Final = 200  # The globals are searched again after this many times the duration of a search.
WARNING: Final = "several workers draw the same numbers from copies of the generator {}: pass a seed to each call"
Watched = list[tuple[str, Any, bytes]]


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

        # Search the globals of the user's modules, except for generators that a call is already known to have drawn
        # from.
        watched = Watched()
        start_s = time.monotonic()
        for module in (user_modules := {"__main__", *modules.frozen}):
            namespace = modules.attributes_of(sys.modules.get(module)).copy()
            # Also consider the attributes of instances of the user's classes. `__dictoffset__` is nonzero if an
            # instance has a `__dict__`.
            for name, value in [*namespace.items()]:
                if type(value).__module__ in user_modules and type(value).__dictoffset__:
                    namespace |= {
                        f"{name}.{key}": attribute for key, attribute in vars(value).items() if is_generator(attribute)
                    }

            for name, value in namespace.items():
                if is_generator(value) and (program, name) not in self._drawn:
                    # Skip a generator that the module seems to seed, because one of its functions mentions both the
                    # generator's name and a method such as `seed`.
                    names_by_function = (
                        item.__code__.co_names for item in namespace.values() if type(item) is FunctionType
                    )
                    if not any(
                        name.rpartition(".")[2] in names and STATE_SETTERS.intersection(names)
                        for names in names_by_function
                    ):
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
