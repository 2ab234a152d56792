"""Finds out which global generators of random numbers a program has seeded, and digests their states.

MPI ranks and calls that may be reused do not get these states, because they would all draw the same numbers. But a user
who changes a seed expects new numbers, so the state is an input of the calls that draw. `draws.py` finds those calls.
"""

import pickle
import random
import re
import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from hashlib import sha256
from itertools import pairwise
from os import fsencode
from typing import Any, Final

from ...sources.modules import find_user_modules, sources_of
from ..code.constants import GLOBAL_GENERATORS, global_generator
from ..code.script import script_texts
from ..objects.contents import is_generator, is_own_module

NEVER, ON_IMPORT, LATER = range(3)  # when a process has seeded a generator
_SEEDING: Final = rb"(?:seed|seed_everything)\(\s*(?!None\b)[^\s)]"
# The source of a call that may seed each global generator, where the generator does not show it. Python's pattern
# leaves out `numpy.random.seed` and `torch.manual_seed`.
_HIDDEN_SEEDING: Final = {
    "random": rb"(?<!\.random\.)(?<!manual_)" + _SEEDING + rb"|random\.setstate\(|\bseed as\b",
    "numpy": rb"random\.set_(state|bit_generator)\(",
    "torch": rb"torch\.(manual_seed|set_rng_state)\(",
}
_TWISTER_WORDS: Final = 624  # the number of 32-bit words in the state of Python's generator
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
    return {
        package: find_call_time(_HIDDEN_SEEDING[package] if package == "random" else _SEEDING) or LATER
        for package, _ in _list_seeded_generators()
    }


def digest_seeds() -> dict[str, str]:
    """Return the digest of the present state of each global generator that this program has seeded, by package."""
    return {package: sha256(dump_state(generator)).hexdigest()[:16] for package, generator in _list_seeded_generators()}


def may_seed_own_generators(when: int = LATER) -> bool:
    """Return whether the user's sources give a seed to some generator, at this time or later."""
    return find_call_time(_OWN_SEEDING) >= when


def digest_of_generators(objects: Iterable[Any]) -> bytes:
    """Return the digest of the states of the user's own generators among some objects, or b"" if there are none."""
    states = [
        dump_state(candidate) for candidate in objects if is_generator(candidate) and not global_generator(candidate)
    ]
    return sha256(b"".join(states)).digest()[:8] if states else b""


def _list_seeded_generators() -> Iterator[tuple[str, Any]]:
    """Yield the name of each package whose global generator this program may have seeded, and that generator."""
    for module, name in GLOBAL_GENERATORS:
        package = module.partition(".")[0]
        generator = getattr(sys.modules.get(module), name, None)
        if generator is not None and _is_seeded(package, generator):
            yield package, generator


def _is_seeded(package: str, generator: Any) -> bool:
    """Return whether a global generator may have a seed. If it does not show that, the sources decide."""
    if package == "random":
        _, state, _ = generator.getstate()
        is_unused = state[0] == 2**31 and state[-1] == _TWISTER_WORDS  # The last item is the position.
        if is_unused:
            return _has_short_seed(state)
    elif package == "numpy":
        if generator._bit_generator._seed_seq is None:  # `seed` discards the entropy that it has started with.
            return True
    elif generator.initial_seed() < 2**32:  # PyTorch starts with a larger number.
        return True
    return find_call_time(_HIDDEN_SEEDING[package]) != NEVER


@lru_cache(maxsize=1)
def _has_short_seed(state: tuple[int, ...]) -> bool:
    """Return whether the state of an unused generator of Python comes from a seed, and not from the system.

    This undoes the two loops of `init_by_array` in the Mersenne Twister, which repeats the words of a seed until it has
    624. Without a seed, Python takes 624 random words.
    """

    def spread(word: int, factor: int) -> int:
        return (word ^ word >> 30) * factor % 2**32

    start = [19650218]
    for index in range(1, _TWISTER_WORDS):
        start.append((spread(start[-1], 1812433253) + index) % 2**32)

    indexes = range(3, _TWISTER_WORDS)  # The loops wrap around, and visit the first words twice.
    mixed = {index: (state[index] + index) % 2**32 ^ spread(state[index - 1], 1566083941) for index in indexes}
    seed_words = [
        (mixed[index] - (start[index] ^ spread(mixed[previous], 1664525))) % 2**32
        for previous, index in pairwise(indexes)
    ]
    return len({*seed_words}) < len(seed_words) / 2


def dump_state(generator: Any) -> bytes:
    """Return the state of a generator of Python, PyTorch or NumPy."""
    if isinstance(generator, random.Random):
        return b"" if isinstance(generator, random.SystemRandom) else pickle.dumps(generator.getstate())
    if hasattr(generator, "initial_seed"):
        return bytes(generator.get_state().tolist())
    if global_generator(generator):  # This state also has the second of two normal numbers.
        return pickle.dumps(generator.get_state(legacy=False))
    return pickle.dumps(getattr(generator, "_bit_generator", generator).state)


def find_call_time(pattern: bytes) -> int:
    """Return NEVER, ON_IMPORT or LATER for the latest call in the user's sources that matches a pattern."""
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
