"""Notices calls that rely on a seed of the program, which MPI ranks and the calls of a study do not get.

If each of these calls continued the program's random numbers, they would all draw the same ones. So the program reports
which global generators it has seeded, and a worker observes from which ones a call draws without seeding them first.
"""

import _random
import pickle
import random
import re
import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from hashlib import sha256
from os import fsencode
from typing import Any, Final

from ...sources.modules import find_user_modules, sources_of
from ..code.constants import GLOBAL_GENERATORS, global_generator
from ..code.script import script_texts
from ..objects.contents import is_generator, is_own_module

NEVER, ON_IMPORT, LATER = range(3)  # when a process has seeded a generator
_SEEDING: Final = rb"(?:seed|seed_everything)\(\s*(?!None\b)[^\s)]"
_OWN_SEEDING: Final = rb"(?:seed|default_rng|Random|RandomState|Generator)\(\s*(?!None\b)[^\s)]"


def seed_warning(name: str, package: str) -> str:
    return (
        f"{name} draws from the global generator of {package}, but MPI ranks and the calls of a study do not get the "
        "script's seed: pass the seed as an argument, and set it inside the function"
    )


def repetition_warning(generator: str) -> str:
    return (
        f"each new group of MPI ranks starts with the same state of {generator}, so separate calls may draw the same "
        "numbers: seed it inside the function, with an argument and the rank"
    )


def seeds_of_program() -> dict[str, int]:
    """Return when this program may have seeded each global generator, by package. Unseeded ones are left out.

    The time is ON_IMPORT or LATER, and is found by searching the sources for calls that set a seed.
    """
    # The generators of NumPy and PyTorch show whether they have a seed. If no source has the call, assume LATER.
    seed_times = {
        name: _find_call_time(_SEEDING) or LATER
        for name, generator in _list_generators()
        if name != "random" and _is_seeded(name, generator)
    }
    # Python's generator does not show whether it has had a seed, so only the sources can tell.
    # The pattern leaves out `numpy.random.seed` and `torch.manual_seed`.
    python_seed_time = _find_call_time(rb"(?<!\.random\.)(?<!manual_)" + _SEEDING)
    if python_seed_time != NEVER:
        seed_times["random"] = python_seed_time
    return seed_times


def may_seed_own_generators(when: int = LATER) -> bool:
    """Return whether the user's sources give a seed to some generator, at this time or later."""
    return _find_call_time(_OWN_SEEDING) >= when


def digest_of_generators(objects: Iterable[Any]) -> bytes:
    """Return the digest of the states of the user's own generators among some objects, or b"" if there are none."""
    states = [
        _dump_state(candidate) for candidate in objects if is_generator(candidate) and not global_generator(candidate)
    ]
    return sha256(b"".join(states)).digest()[:8] if states else b""


class Draws:
    """Observes the global generators of a worker. Create it before the user's modules are imported."""

    def __init__(self) -> None:
        self._is_new = True  # true until the first call has finished
        self._states_before: dict[str, bytes] = {}
        self._has_prior_seed: dict[str, bool] = {}  # whether each generator has had a seed outside the calls
        # `random.seed` is a bound method, so only a class behind `Random` sees all its calls.
        members = {"__module__": "random", "__reduce__": lambda generator: (random.Random, (), generator.getstate())}
        vars(random)["_inst"].__class__ = type("Random", (random.Random, _SeedTracker), members)

    def begin(self) -> None:
        """Save the state of each global generator before a call, and reset its seed marker so that a new seed shows."""
        for name, generator in _list_generators():
            # A seed from before the first call was set outside the calls.
            if not self._has_prior_seed.get(name):
                self._has_prior_seed[name] = self._is_new and _is_seeded(name, generator)
            self._states_before[name] = _dump_state(generator)
            # The marker of Python's generator is an attribute. That of NumPy's is a missing seed sequence.
            if name == "random":
                generator.is_seeded = False
            elif name == "numpy" and _is_seeded(name, generator):
                # `seed` removes the seed sequence, so put one back without changing the state.
                bit_generator = generator._bit_generator
                bit_generator.__setstate__((bit_generator.state, sys.modules["numpy.random"].SeedSequence(0)))

    def record_import_seeds(self) -> None:
        """Count the seeds since `begin` as those of the modules that this worker has imported."""
        self._has_prior_seed |= {name: True for name, generator in _list_generators() if _is_seeded(name, generator)}

    def find_unseeded(self) -> Iterator[tuple[str, int]]:
        """Yield each generator that was used but not seeded since `begin`, and when this worker has seeded it."""
        self._is_new = False
        for name, generator in _list_generators():
            is_seeded = _is_seeded(name, generator)
            self._has_prior_seed.setdefault(name, is_seeded)
            if is_seeded:
                continue

            state = _dump_state(generator)
            state_before = self._states_before.get(name) or _first_state(name, generator)
            if state != state_before:
                yield name, ON_IMPORT if self._has_prior_seed[name] else NEVER


class _SeedTracker(_random.Random):
    def seed(self, value: Any = None, /) -> None:
        self.is_seeded = True
        super().seed(value)


def _list_generators() -> Iterator[tuple[str, Any]]:
    """Yield the name of each imported package that has a global generator, and that generator."""
    for module, name in GLOBAL_GENERATORS:
        if (generator := getattr(sys.modules.get(module), name, None)) is not None:
            yield module.partition(".")[0], generator


def _is_seeded(package: str, generator: Any) -> bool:
    if package == "numpy":
        return generator._bit_generator._seed_seq is None  # `seed` discards the entropy that it has started with.
    if package == "torch":
        return bool(generator.initial_seed() < 2**32)  # A seed that the user has chosen is taken to be small.
    return bool(getattr(generator, "is_seeded", False))  # `_SeedTracker` sets this attribute.


def _first_state(package: str, generator: Any) -> bytes:
    """Return the state that an unseeded generator had when a call imported NumPy or PyTorch."""
    if package == "torch":
        return _dump_state(type(generator)().manual_seed(generator.initial_seed()))
    return _dump_state(type(generator._bit_generator)(generator._bit_generator._seed_seq))


def _dump_state(generator: Any) -> bytes:
    """Return the state of a generator of Python, PyTorch or NumPy."""
    if isinstance(generator, random.Random):
        return b"" if isinstance(generator, random.SystemRandom) else pickle.dumps(generator.getstate())
    if hasattr(generator, "initial_seed"):
        return bytes(generator.get_state().tolist())
    return pickle.dumps(getattr(generator, "_bit_generator", generator).state)


def _find_call_time(pattern: bytes) -> int:
    return _search_sources(pattern, len(sys.modules), len(script_texts()))


@lru_cache(maxsize=10)
def _search_sources(pattern: bytes, module_count: int, cell_count: int) -> int:
    """Return the latest time (NEVER, ON_IMPORT or LATER) at which the user's sources may make a matching call.

    The two counts only make the cache expire.
    """
    sources = sources_of(
        {name: module for name, module in find_user_modules().items() if name != "__main__" and is_own_module(name)}
    )

    texts = [(fsencode(text), True) for text in script_texts()]
    texts += [(source.text, False) for source in sources.values()]

    latest = NEVER
    for text, is_script in texts:
        for match in re.finditer(pattern, text):
            line_start = text.rfind(b"\n", 0, match.start()) + 1
            line_before_match = text[line_start : match.start()]
            if b"#" in line_before_match:
                continue
            # Only an unindented call in a module is sure to run on import.
            runs_later = is_script or re.match(rb"\s|def ", line_before_match)
            latest = max(latest, LATER if runs_later else ON_IMPORT)
    return latest
