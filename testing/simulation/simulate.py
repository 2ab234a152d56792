"""Runs an application with many seeds until one fails, and then reduces that failure to the fewest faults."""

import gc
import logging
import signal
import sys
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

from ...client import connect
from ...common.errors import InvalidArgument
from ...protocol import headers
from ...protocol.access import DEAD_SUFFIX
from .application import Application, find_processes
from .faults import Faults, Kind, parse_kinds
from .marks import Role, find_marked
from .patches import install_patches
from .story import Story
from .turn_thread import NotSimulated
from .world import World

SEEDS = 100
# The fewest seeds that are run in parallel. With fewer, starting the processes costs more than it saves.
PARALLEL_MIN = 50
CHUNK = 4
MORE_SEEDS = 25  # How many more seeds to try after the first failure, in search of a failure with fewer faults.


class SimulationFailed(AssertionError):
    """A simulation has found a broken invariant or another failure. The message lists the events that led to it.

    Attributes:
        seed: The string to pass as `simulate(seed=...)` to repeat the failing run.
    """

    def __init__(self, message: str, seed: str) -> None:
        super().__init__(message)
        self.seed = seed


class Seed(NamedTuple):
    """The input that determines a simulation run.

    `only` lists exactly the faults to inject. If it is None, the faults are chosen at random from the seed `number`.
    """

    number: int
    only: tuple[str, ...] | None = None

    @classmethod
    def parse(cls, text: str | int) -> Seed:
        """Parse a seed such as "4711" or "4711:shop-1@17=kill_worker,delay". Raises InvalidArgument."""
        number, colon, fault_names = str(text).partition(":")
        if not number.isdecimal():
            raise InvalidArgument(f"seed is {text!r}", "give a number, or what a failed simulation has printed")
        return cls(int(number), tuple(filter(None, fault_names.split(","))) if colon else None)

    def __str__(self) -> str:
        return str(self.number) if self.only is None else f"{self.number}:{','.join(self.only)}"


class Outcome(NamedTuple):
    """The result of a run. `failure` describes the failure, or is "". `causes` lists the injected faults."""

    failure: str
    causes: tuple[str, ...]
    story: str


def play(application: Application, seed: Seed, kinds: Collection[Kind], records_story: bool = False) -> Outcome:
    """Run the application once, and return the outcome: the setup first, then the processes, then the invariants.

    `kinds` are the allowed types of faults. With `records_story`, the outcome includes the run's event log. Call this
    within `application.importable()`. Raises InvalidArgument.
    """
    faults = Faults(seed.number, kinds, seed.only)
    world = World(seed.number, faults, application.owns, records_story)
    # `install_patches` must be the outer context, so that the processes end while the patches are still active.
    with install_patches(world), world:
        module = application.load()
        process_functions = find_processes(module)

        failure = ""
        try:
            # Run the setup, then all processes together until they are idle, and then the invariants.
            for step in find_marked(module, Role.SETUP):
                world.run_alone(step.name, step.function)
            for entry in process_functions:
                for number in range(1, entry.copies + 1):
                    world.start(f"{entry.name}-{number}" if entry.copies > 1 else entry.name, entry.function)
            world.run()
            for check in find_marked(module, Role.INVARIANT):
                world.run_alone(check.name, check.function)
        except NotSimulated:  # This is a limit of the simulator, not a failure of the application.
            raise
        except Exception as error:
            failure = _describe_error(error, application.path)
            if records_story:
                world.run_alone("", lambda: _tell_dead_letters(world.story))
        return Outcome(failure, tuple(faults.causes), str(world.story))


def _tell_dead_letters(story: Story) -> None:
    """Add the dead letters to the run's event log.

    They are easy to miss, since repeated crashes create them silently.
    """
    with connect() as client:
        for queue in client.list_queues():
            if queue.name.endswith(DEAD_SUFFIX):
                for letter in client.peek(queue.name):
                    letter_headers = letter.all_headers
                    origin = f"{letter_headers[headers.ORIGIN_QUEUE]}/{letter_headers[headers.ORIGIN_OFFSET]}"
                    story.tell(queue.name, f"has {origin}: {letter_headers[headers.REASON]}")


@contextmanager
def play_seeds(
    application: Application, numbers: range, kinds: Collection[Kind], jobs: int
) -> Iterator[Iterator[tuple[int, bool]]]:
    """Provide an iterator of (seed, whether it fails), computed by `jobs` parallel processes."""
    if jobs == 1 or len(numbers) < PARALLEL_MIN:
        yield ((number, _fails(application, number, kinds)) for number in numbers)
        return
    with get_context("spawn").Pool(jobs, _begin_process, [application.path, kinds]) as pool:
        yield zip(numbers, pool.imap(_fails_here, numbers, CHUNK), strict=True)


def _fails(application: Application, number: int, kinds: Collection[Kind]) -> bool:
    try:
        return bool(play(application, Seed(number), kinds).failure)
    # Report the seed as failing. The caller then repeats it in its own process, and gets the error there.
    except InvalidArgument:
        return True


# The application and the fault types that this process of the parallel search runs.
_search_inputs: list[tuple[Application, Collection[Kind]]] = []
_contexts = ExitStack()  # The context managers that stay open until this process of the parallel search exits.


def _begin_process(path: Path, kinds: Collection[Kind]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ignore Ctrl-C here, because the parent process handles it.
    application = Application(path)
    _contexts.enter_context(silence_output())
    _contexts.enter_context(application.importable())
    _search_inputs.append((application, kinds))


def _fails_here(number: int) -> bool:
    application, kinds = _search_inputs[0]
    return _fails(application, number, kinds)


def search(
    application: Application, first: int, seeds: int, kinds: Collection[Kind], jobs: int, played: Callable[[], object]
) -> Seed | None:
    """Return the first failing seed, or a nearby seed that needs fewer faults, with unneeded faults removed.

    Returns None if no seed fails. `played` is called after each run. Raises NotSimulated if a failure cannot be
    reproduced.
    """
    best: Seed | None = None
    end = first + seeds
    with play_seeds(application, range(first, end), kinds, jobs) as runs:
        for number, fails in runs:
            if number >= end:  # `end` is lowered after the first failure.
                break
            played()
            if not fails:
                continue

            # Repeat the failing run in this process, to learn which faults it injected.
            outcome = play(application, Seed(number), kinds)
            if not outcome.failure:
                raise NotSimulated(
                    f"seed {number} fails in one run, but not in the next",
                    "does the application use datetime.now(), a set of strings or anything else that is not simulated?",
                )

            # Keep the seed with the fewest faults, which `only` lists. Stop early once at most one fault is left.
            reduced = reduce_faults(application, Seed(number, outcome.causes), kinds)
            if best is None:
                end = min(end, number + MORE_SEEDS)
            if best is None or len(reduced.only or ()) < len(best.only or ()):
                best = reduced
            if len(best.only or ()) <= 1:
                break
    return best


def reduce_faults(application: Application, seed: Seed, kinds: Collection[Kind]) -> Seed:
    """Remove faults from a failing seed one by one, as long as the run still fails."""
    causes = seed.only or ()
    for cause in causes:
        fewer = Seed(seed.number, tuple(other_cause for other_cause in causes if other_cause != cause))
        if play(application, fewer, kinds).failure:
            return reduce_faults(application, fewer, kinds)
    return seed


def simulate(
    file: str | Path,
    seeds: int = SEEDS,
    *,
    first_seed: int = 0,
    seed: str | int | None = None,
    faults: Sequence[str] = (),
    jobs: int = 1,
    played: Callable[[], object] = lambda: None,
) -> None:
    """Run an application many times under injected faults, and check its invariants after each run.

    The file marks its functions with `setup`, `process` and `invariant`. Your modules are imported again for each run.
    Module variables are shared by all processes and survive crashes, so use them to represent external systems.

    A run has up to four faults. They happen when your code calls Penstock or sleeps, and processes are also killed
    where one of your functions starts or returns. The modules `time`, `threading`, `queue`, `concurrent.futures` and
    `asyncio` are simulated. `datetime.now()`, MPI, other event loops and other servers are not. If your code iterates
    over a set of strings, set `PYTHONHASHSEED` so that a seed repeats its run.

    Args:
        file: The Python file of the application.
        seeds: The number of runs.
        first_seed: The seed of the first run.
        seed: Run only this seed, as `SimulationFailed.seed` gives it. `breakpoint()` works only with this argument.
        faults: The faults to inject, by default all: `"kill_worker"`, `"expire_lease"`, `"lose_reply"`,
            `"cut_network"`, `"kill_primary"` and `"delay"`.
        jobs: The number of parallel processes for the search.
        played: A function that is called after each run, for example to show progress.

    Raises:
        SimulationFailed: A run failed. The message shows the shortest sequence of events that was found.
        InvalidArgument: The file cannot be imported, has no process or no invariant, or does something that cannot be
            simulated.
    """
    application = Application(Path(file))
    kinds = parse_kinds(faults)
    with silence_output(stops=seed is not None), application.importable():
        failing_seed = search(application, first_seed, seeds, kinds, jobs, played) if seed is None else Seed.parse(seed)
        # Enable logging for the final run, so that the application's log lines appear in the failure report.
        logging.disable(logging.NOTSET)
        outcome = None if failing_seed is None else play(application, failing_seed, kinds, records_story=True)
        logging.disable()
    if outcome is not None and outcome.failure:
        raise SimulationFailed(f"{outcome.story}\n\n{outcome.failure}", str(failing_seed))


@contextmanager
def silence_output(stops: bool = False) -> Iterator[None]:
    """Silence logging, and Python's warnings about coroutines that a finished run leaves behind.

    `breakpoint()` is disabled too, unless `stops` is true.
    """
    # Save the current settings. `manager.disable` is the level of the latest `logging.disable` call.
    disabled_level = logging.root.manager.disable
    unraisablehook = sys.unraisablehook
    breakpointhook = sys.breakpointhook

    logging.disable()
    if not stops:
        sys.breakpointhook = lambda *_, **__: None
    # Drop the errors that Python reports about leftover coroutines, and pass on all others. Only the message
    # names the coroutine.
    sys.unraisablehook = lambda unraisable: (
        None if "<coroutine object " in (unraisable.err_msg or "") else unraisablehook(unraisable)
    )
    try:
        yield
    finally:
        gc.collect()  # Collect leftover coroutines now, while their warnings are still silenced.
        sys.unraisablehook = unraisablehook
        sys.breakpointhook = breakpointhook
        logging.disable(disabled_level)


def _describe_error(error: Exception, path: Path) -> str:
    """Describe an error, with the line of the user's code that raised it."""
    directory = str(path.parent)
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename.startswith(directory)]
    location = f"{Path(frames[-1].filename).name}:{frames[-1].lineno}: {frames[-1].line}\n" if frames else ""
    return f"{location}{type(error).__name__}: {error}".rstrip(": ")
