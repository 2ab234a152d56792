"""Fails the calls that would repeat another worker's random numbers, because both have a copy of a global generator.

The first worker that draws from its copy for a program *owns* the generator, and leaves a file in the pool's directory.
The generator of `numpy.random` counts too, if the user's modules may seed it and the call's own code uses it.
In that case, the generator of `random` gets a new seed in the other workers, as it does in a forked process.
"""

import sys
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.log_lines import NOTE
from ...sources import modules
from ..tasks.current_job import Running

if TYPE_CHECKING:
    from .reseeding import CalledCode

PAUSE_FACTOR: Final = 200  # The globals are searched again after this many times the duration of a search.
ENTRIES_MAX: Final = 1_000
ITEMS_MAX: Final = 100  # Larger containers are not searched.
PROBLEM: Final = "several workers draw the same numbers from copies of the generator {}"
REMEDY: Final = "pass a seed to each call, and create the generator there, as in `rng = default_rng([42, index])`"


class Copy(NamedTuple):
    """This worker's copy of a generator. `first_digest` stands for the state in which the worker has found it.

    Each worker may be meant to draw the same numbers once for each of `cache_count` caches, which all calls share.
    `package` is empty unless this is the global generator of that package. `caller` names the function of the call.
    """

    name: str
    generator: Any
    first_digest: bytes
    cache_count: int
    package: str = ""
    caller: str = ""


type Watched = list[tuple[Copy, bytes]]  # Each copy has the digest of its state before a call.


class CopiedGenerators:
    """The generators in the globals of this process. `program` is any name that tells programs apart."""

    def __init__(self) -> None:
        # The time of the next search and the result of the latest one, by program and function.
        self._searches: dict[tuple[str, str], tuple[float, list[Copy]]] = {}
        self._copies: dict[int, Copy] = {}  # by the id of the generator
        self._owned: set[tuple[str, int]] = set()  # each program with the id of a generator
        self._repeating: dict[tuple[str, int], bytes] = {}  # for the same pairs, the digest after a refused call
        self._fills = Counter[tuple[str, int, str]]()  # how often each caller has drawn, for the same pairs

    def watch(self, running: Running, function: Any, program: str) -> Watched:
        """Return the generators from which the next call may draw, except those that this worker owns."""
        if type(function) is partial:
            function = function.func
        caller = function.__qualname__ if type(function) is FunctionType else ""
        key = program, caller
        next_s, copies = self._searches.get(key, (0.0, []))
        if (start_s := time.monotonic()) >= next_s:
            if len(self._searches) >= ENTRIES_MAX:
                self._searches.clear()
            copies = [copy._replace(caller=caller) for copy in self._search(function)]
            self._searches[key] = start_s + PAUSE_FACTOR * (time.monotonic() - start_s), copies
        if not copies:
            return []

        watched = []
        for copy in copies:
            if (program, id(copy.generator)) in self._owned:
                continue
            digest = _digest(copy.generator)
            if copy.package != "random" or copy.cache_count:
                watched.append((copy, digest))
            elif not self._claim(running, copy._replace(first_digest=digest), program):
                copy.generator.seed()
                self._owned.add((program, id(copy.generator)))
        return watched

    def _search(self, function: Any) -> list[Copy]:
        """Return the generators in the user's globals, except those that the call may seed again."""
        from ...capture.code.constants import global_generator  # Many pools never need these modules.
        from ...capture.objects.contents import is_generator

        variables, user_modules = list_user_globals()
        roots = [*variables, ("the function", function)]
        parts = (part for name, value in roots for part in _list_parts(name, value, user_modules))
        generators = [
            (name, value) for name, value in (*variables, *parts) if is_generator(value) and not global_generator(value)
        ]
        may_be_seeded = any(b"seed(" in source.text for source in modules.frozen.values())
        if not generators and not may_be_seeded:
            return []
        from .reseeding import CalledCode

        code = CalledCode(function, variables, user_modules)
        names = {id(generator): name for name, generator in reversed(generators)}
        seeded = {id(generator) for name, generator in generators if code.may_seed(name.rpartition(".")[2])}
        copies = {}
        for name, generator in generators:
            if id(generator) in seeded or name != names[id(generator)]:  # A generator may have several names.
                continue
            cache_count = code.count_caches(name.rpartition(".")[2])
            known = self._copies.get(id(generator))
            first_digest = _digest(generator) if known is None else known.first_digest
            copies[id(generator)] = Copy(name, generator, first_digest, cache_count)

        if len(self._copies) >= ENTRIES_MAX:
            self._copies.clear()
        self._copies |= copies
        return [*copies.values(), *(_list_global_copies(code) if may_be_seeded else ())]

    def check(self, running: Running, watched: Watched, program: str, drawn: Collection[str]) -> InvalidArgument | None:
        """Return the error for a call that has drawn from a `watched` generator which another worker owns.

        `drawn` has the packages from whose global generators the call has drawn without seeding them.
        """
        error = None
        for copy, old_digest in watched:
            if copy.package:
                if copy.package not in drawn or self._claim_global(running, copy, old_digest, program):
                    continue
            elif _digest(copy.generator) == old_digest or self._claim(running, copy, program):
                continue
            problem = PROBLEM.format(copy.name)
            filling = program, id(copy.generator), copy.caller
            if self._fills[filling] < copy.cache_count:  # A function that draws more often has not kept its data.
                warning = f"{problem}: unless that is intended, {REMEDY}"
                running.log([NOTE + warning])
                running.doubts += (warning,)
                self._fills[filling] += 1
            else:
                error = InvalidArgument(problem, REMEDY)
        return error

    def _claim_global(self, running: Running, copy: Copy, old_digest: bytes, program: str) -> bool:
        """Claim a package's generator by its state before the call, because any earlier call may have seeded it."""
        key = program, id(copy.generator)
        is_repeating = self._repeating.pop(key, None) == old_digest
        if not is_repeating and self._claim(running, copy._replace(first_digest=old_digest), program):
            return True
        self._repeating[key] = _digest(copy.generator)
        return False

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


def list_user_globals() -> tuple[list[tuple[str, Any]], set[str]]:
    """Return the names and values of the globals in the user's modules, and the names of these modules."""
    user_modules = {"__main__", *modules.frozen}
    namespaces = (modules.attributes_of(sys.modules.get(module)).copy() for module in sorted(user_modules))
    variables = [item for namespace in namespaces for item in namespace.items() if not item[0].startswith("__")]
    return variables, user_modules


def _list_global_copies(code: CalledCode) -> Iterator[Copy]:
    """Yield the global generators whose methods the code of a call uses. A `DrawWatch` sees if it seeds them."""
    from ...capture.code.constants import GLOBAL_GENERATORS  # Many pools never need this module.

    for module, attribute in GLOBAL_GENERATORS:
        package = module.partition(".")[0]
        generator = getattr(sys.modules.get(module), attribute, None)
        generator_name = f"of the module {module.removesuffix('.mtrand')}"
        if generator is not None and (method := code.find_method_name(generator)):
            yield Copy(generator_name, generator, b"", code.count_caches(method), package)


def _digest(generator: Any) -> bytes:
    from ...capture.state.seeds import dump_state

    seed_sequence = getattr(getattr(generator, "bit_generator", None), "seed_seq", None)
    return sha256(dump_state(generator)).digest()[:8] + b"%d" % getattr(seed_sequence, "n_children_spawned", 0)


def _list_parts(name: str, value: Any, user_modules: set[str]) -> Iterable[tuple[str, Any]]:
    """Return the items of a small container, the attributes of a user's object, or the defaults of a function."""
    cls = type(value)
    if cls is FunctionType:
        defaults = [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
        return [(f"in the defaults of {name}", default) for default in defaults]
    if cls in (list, tuple, dict) and len(value) <= ITEMS_MAX:
        items = [*value.items()] if cls is dict else enumerate(value)
        return [(f"{name}[{key!r}]", item) for key, item in items if type(key) in (str, int)]
    if cls.__module__ in user_modules and cls.__dictoffset__:  # The offset is nonzero if there is a `__dict__`.
        return [(f"{name}.{key}", part) for key, part in vars(value).items()]
    return ()
