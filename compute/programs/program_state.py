"""Gives a worker process the state of the program that has submitted a call, or finds out that its own state differs.

The state consists of values such as the globals of modules, `sys.argv` and `os.environ`. A program sends a
*description* of it, which has either the values themselves or only digests for a comparison.
"""

import logging
import os
import socket
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...capture.objects.unpickling import Fetch, Namespace
from ...capture.state.comparing import Comparison
from ...capture.state.draws import DrawWatch, may_hide_seed, seeded_by_worker, start_watching
from ...capture.state.receiving import Receiver, is_on_ranks, read_description
from ...capture.state.seeds import NEVER, ON_IMPORT, repetition_warning, seed_warning
from ...common.errors import InvalidArgument, PermissionDenied
from ...protocol.headers import BUNDLE
from ...protocol.log_lines import NOTE
from ..tasks.current_job import Running

log = logging.getLogger("penstock")

DESCRIPTIONS_MAX: Final = 100
SHOWN_MAX: Final = 10
VALUES_REMEDY: Final = (
    "pass them as arguments, or write Executor(state=True) if the pool has --allow '*' and its users may see them; "
    "if a value comes from os.environ, read the variable inside the function"
)
UNSENT_REMEDY: Final = (
    "each worker keeps its own version of a global that is built from a value such as os.getpid(), so move the "
    "settings into a global of their own, or pass them as arguments"
)

process_doubts: Final[dict[str, None]] = {}  # These warnings are stored with all results that this process computes.
initializer_draws: Final[list[str]] = []  # the packages from whose global generators the initializer has drawn


class Verdict(NamedTuple):
    """Whether all values equal the program's, and the error if a difference fails the call."""

    agrees: bool
    error: InvalidArgument | None = None


@contextmanager
def watch_initial_draws(is_recorded: bool) -> Iterator[None]:
    """Add to `initializer_draws` what the block draws, if it prepares the worker for a call that is recorded."""
    if not is_recorded:
        yield
        return
    with closing(DrawWatch(is_call=False)) as draws:
        yield
        initializer_draws.extend(draws.list_drawn())


class ProgramStates:
    """The descriptions of state that this process has seen.

    A job's header names its description by the path of a file, or by the hash of a value that the broker stores.
    """

    def __init__(self) -> None:
        self._descriptions: dict[str, dict[str, Any]] = {}
        self._comparisons: dict[str, Comparison] = {}
        self._receiver: Receiver | None = None  # installs the program's values, once any have been sent
        self._fetch: Fetch = str  # reads a stored value by name; `str` is a placeholder until `take` sets it
        self._warned: set[tuple[str, str]] = set()  # the (bundle header, text) of each warning that was logged
        self._unsent = Comparison({}, may_see_libraries=False)  # compares the values that the receiver leaves alone
        self._differing_parts: set[str] = set()  # the names of their steady parts that have ever differed
        self._seeded: dict[str, int] = {}  # when the program has seeded each global generator, if calls miss its seeds
        self.seeded_packages: Collection[str] = ()  # the packages whose global generators the program has seeded

    def take(
        self, running: Running, header: str, space: Namespace, fetch: Fetch, keep_state: Callable[[], None]
    ) -> dict[str, str] | None:
        """Install the program's values, if it has sent them. Only a process that serves this one program may call this.

        `header` names the description of the values, `space` has the program's globals, and `fetch` downloads a stored
        value. `keep_state` is called so that the new environment is not reset after the job. Return the dictionary that
        collects the values that could not be installed, or None if no values were sent.
        """
        # The header is either the path of a file, or just the hash of a value that the broker stores.
        directory, digest = os.path.split(header)
        if directory:
            self._fetch = lambda name: _read_file(Path(directory, name))
        else:
            self._fetch = fetch

        if directory and not os.path.isdir(directory):
            log.warning("this call runs without sys.argv and without its program's changes to modules and os.environ")
        elif "values" in (description := self._load_description(header, lambda: self._fetch(digest))):
            # The lambda lets the receiver use whichever `_fetch` a later call of this method sets.
            self._receiver = self._receiver or Receiver(space, lambda name: self._fetch(name), directory)
            self._install_values(running, self._receiver, description)
            keep_state()
        return None if self._receiver is None else self._receiver.failures

    def _install_values(self, running: Running, receiver: Receiver, description: dict[str, Any]) -> None:
        """Let the receiver take a description. Log its warnings, and store them with all later results."""
        self.seeded_packages = description.get("seeded", ())
        # Calls miss the seeds if results are reused or on MPI ranks. Taking the values may import modules that seed.
        if "seeded" in description and (description["reuses"] or is_on_ranks()):
            self._seeded = description["seeded"]
            start_watching()

        receiver.take(description, partial(self._compare_unsent, description.get("unsent", {})))
        while receiver.warnings:
            warning = receiver.warnings.pop(0)
            self._warn_once(running, warning)
            process_doubts[warning] = None

    def _compare_unsent(self, description: dict[str, Any]) -> None:
        """Compare the steady parts of the values that this process keeps, before it takes the program's values."""
        comparison = Comparison(description, may_see_libraries=False)
        comparison.advance()

        # Taking the program's value of a part does not correct what was derived from it, so a difference lasts.
        self._differing_parts.update(comparison.differing)
        needed = description.get("needed", ())
        comparison.differing = [name for name in needed if name in self._differing_parts]
        comparison.doubtful = [name for name in needed if name in comparison.doubtful]
        self._unsent = comparison

    def has_unsent_differences(self) -> bool:
        """Return whether a value that belongs to this process has other steady parts than in the program."""
        return bool(self._unsent.differing or self._unsent.doubtful)

    def warn_of_draws(self, running: Running, name: str, drawn: Iterable[str], has_initializer: bool) -> None:
        """Warn if a call of the function `name` has missed the program's seed, or if MPI calls may repeat its numbers.

        `drawn` has the packages whose global generators the call has used without seeding them. The warnings are stored
        with its result.
        """
        # A call that continues from a checkpoint may restore the state of a generator instead of seeding it.
        if any(job.may_have_saved for job in running.metadata):
            return

        for package in drawn:
            has_seed = package in seeded_by_worker
            if (has_seed and has_initializer) or may_hide_seed(package):
                continue

            # NEVER < ON_IMPORT < LATER, so this means that the program has set a seed that the worker lacks.
            if self._seeded.get(package, NEVER) > (ON_IMPORT if has_seed else NEVER):
                text = seed_warning(name, package)
            elif has_seed and is_on_ranks():  # Each new group of MPI ranks starts from the same seed.
                text = repetition_warning(f"the global generator of {package}")
            else:
                continue
            self._warn_once(running, text)
            running.doubts += (text,)

    @contextmanager
    def initializing(self, is_recorded: bool) -> Iterator[None]:
        """Observe the executor's initializer, which runs in this block."""
        with ExitStack() as stack:
            if self._receiver is not None:
                stack.enter_context(self._receiver.initializing())
            stack.enter_context(watch_initial_draws(is_recorded))
            yield

    def check(self, running: Running, header: str, fetch: Fetch, may_see_libraries: bool) -> Verdict:
        """Compare this process's values with the program's.

        A difference that does not fail the call causes a warning, and keeps the job's result from being reused.
        `start_comparison` explains the arguments.
        """
        if self._receiver is not None:  # The program has sent its values, so only those that were not installed differ.
            for name, reason in [*self._receiver.failures.items()]:
                self._warn_once(running, f"the workers cannot get {name} ({reason}), so calls do not see what this "
                           "program has done to it: set it in an initializer")  # fmt: skip
            comparison = self._unsent
            remedy = UNSENT_REMEDY
        else:
            comparison = self.start_comparison(running, header, fetch, may_see_libraries)
            comparison.advance()
            remedy = VALUES_REMEDY

        if comparison.differing:
            return Verdict(agrees=False, error=InvalidArgument(_describe(comparison.differing), remedy))
        if comparison.doubtful:
            self._warn_once(running, f"{_describe(comparison.doubtful)}: {remedy}")

        agrees = not comparison.doubtful and not (self._receiver and self._receiver.failures)
        if not agrees and self._descriptions[header].get("reuses"):
            self._warn_once(running, "results are not kept for reuse while the workers have other values")
            running.first_job()._saved.forbid_reuse()
        return Verdict(agrees)

    def start_comparison(self, running: Running, header: str, fetch: Fetch, may_see_libraries: bool) -> Comparison:
        """Return the comparison with the description that `header` names, which is created only once.

        `fetch` downloads the description. If that fails, nothing is compared. The attributes of libraries are compared
        only if the program `may_see_libraries`.
        """
        if header not in self._comparisons:
            description = {}
            try:
                if header.isalnum():  # Only a hash names a description that the broker stores. A path is ignored.
                    description = self._load_description(header, lambda: fetch(header))
            except (InvalidArgument, PermissionDenied) as error:
                self._warn_once(running, f"the pool cannot compare its values with the program's: {error.message}")
            self._comparisons[header] = Comparison(description, may_see_libraries)
        return self._comparisons[header]

    def find_unsent_inputs(self, header: str, fetch: Fetch) -> tuple[bool, dict[str, bytes]] | None:
        """Return what the description that `header` names says about the program's arguments and variables."""
        if header not in self._descriptions and header not in self._comparisons and header.isalnum():
            with suppress(InvalidArgument, PermissionDenied):  # `start_comparison` reports these errors.
                self._load_description(header, lambda: fetch(header))
        unsent: tuple[bool, dict[str, bytes]] | None = self._descriptions.get(header, {}).get("unsent_inputs")
        return unsent

    def _load_description(self, header: str, read: Callable[[], Any]) -> dict[str, Any]:
        """Return the description that `header` names. Unless it is cached, `read` is called to get its bytes."""
        if header not in self._descriptions:
            if len(self._descriptions) >= DESCRIPTIONS_MAX:
                self._descriptions = {}
                self._comparisons = {}
                self._warned = set()
            self._descriptions[header] = read_description(read())
        return self._descriptions[header]

    def _warn_once(self, running: Running, text: str) -> None:
        """Write a warning to the job's log, unless its program has already had it from this process."""
        bundle_and_text = str(running.headers.get(BUNDLE)), text
        if bundle_and_text not in self._warned:
            self._warned.add(bundle_and_text)
            running.log([NOTE + text])


def _describe(names: list[str]) -> str:
    names_text = ", ".join(names[:SHOWN_MAX]) + (" and more" if len(names) > SHOWN_MAX else "")
    return f"the pool on {socket.gethostname()} has other values than this program for {names_text}"


def _read_file(path: Path) -> bytearray:
    data = bytearray(path.stat().st_size)
    with path.open("rb") as file:
        file.readinto(data)
    return data
