"""Tells the user how many calls were reused, and why the others have to run."""

import logging
import os
import sys
from collections import Counter
from collections.abc import Iterable
from typing import Final

from ...common.warnings import print_if_hidden
from ...protocol.job_status import JobStatus
from ...protocol.reuse import Stored

log = logging.getLogger("penstock.reuse")
if log.level == logging.NOTSET:
    log.setLevel(logging.INFO)

EXPLAIN_VARIABLE: Final = "PENSTOCK_EXPLAIN_REUSE"
NAMED_MAX: Final = 3  # the most changed parts that the summary names
FORCED: Final = "forced"
CHANGED: Final = "changed: "  # The start of the state of a call whose input has changed. The input follows.
UNCHECKED: Final = "unchecked: "  # The same for a result that needs a declaration. The explanation follows.
UNFIT: Final = "the unfinished job of an equal call has other needs or limits, a lower priority or a later start"
ONE_RANK: Final = "the stored result of this MPI batch task lacks a record of the files that all ranks have read"
_REASONS: Final = {
    Stored.NOTHING: "no result is stored for these arguments and this code",
    Stored.FAILED: "the earlier job did not succeed",
    Stored.GONE: "the earlier result is no longer kept",
    Stored.OLD: "the earlier result is older than `reuse` allows",
    Stored.RETRIED: "the earlier job was retried",
    Stored.OTHER_CODE: "the earlier result came from a pool with other code, other globals or another Python, "
    "or a declared file changed during its call",
    FORCED: "it has reuse=False",
}


def log_or_print(message: str) -> None:
    """Log a message, or print it if the program has not set up logging. Python would show only warnings then."""
    if log.hasHandlers():
        log.info("%s", message)
    elif log.isEnabledFor(logging.INFO) and sys.stderr is not None:
        sys.stderr.write(f"penstock: {message}\n")


class Tally:
    """Counts what became of the calls of one function. `changed` names the parts that differ from the last run."""

    def __init__(self, name: str) -> None:
        self.changed: list[str] = []
        self.remarks: set[str] = set()  # what the user has to know about the reused results and checkpoints
        self.continued = 0  # how many of the calls that run get saved values, such as a checkpoint
        self.dropped: set[str] = set()  # the reasons for which checkpoints were dropped
        self.ended: Counter[str] = Counter()  # the final statuses of the calls that had to run
        self.name = name
        self._states: Counter[str] = Counter()  # the number of calls in each state; see `add`

    def add(self, states: Iterable[str]) -> None:
        """Count the next calls, and if EXPLAIN_VARIABLE is set, log why each of them is not reused.

        Each state is a `Stored` value, FORCED, or the reason for a missing fingerprint.
        """
        if os.environ.get(EXPLAIN_VARIABLE, "0") in ("", "0"):
            self._states.update(states)
            return
        for state in states:
            if state not in (Stored.DONE, Stored.UNFINISHED):
                # If nothing is stored for a call, also say what has changed. The count of calls so far is this call's
                # number.
                changes_text = f"; changed since the last run: {', '.join(self.changed)}" if self.changed else ""
                reason = _REASONS.get(state, state) + (changes_text if state == Stored.NOTHING else "")
                log_or_print(f"{self.name}: call {self._states.total()} is not reused: {reason}")
            self._states[state] += 1

    @property
    def reused(self) -> int:
        return self._states[Stored.DONE]

    @property
    def has_unchecked(self) -> bool:
        return any(state.startswith(UNCHECKED) for state in self._states)

    def report(self) -> None:
        """Tell the user the counts, such as "197 reused, 3 to run"."""
        self.print_summary(self.format_counts(False), self.list_reasons())

    def format_counts(self, has_ended: bool) -> str:
        """Return the counts as a string, such as "197 reused, 3 to run".

        With `has_ended`, the string says how many calls have run, have failed and have not finished.
        """
        states = self._states
        reused = states[Stored.DONE]
        joined = states[Stored.UNFINISHED]  # These calls share the unfinished job of an equal call.
        to_run = states.total() - reused - joined
        done = self.ended[JobStatus.DONE]
        failed = self.ended[JobStatus.DEAD]

        text = f"{reused:,} reused, {to_run:,} to run"
        if has_ended:
            other_counts = {"failed": failed, "not finished": to_run - done - failed}
            text = f"{reused:,} reused, {done:,} run" + "".join(
                f", {count:,} {label}" for label, count in other_counts.items() if count > 0
            )
        # Add the remarks that apply to both forms.
        if self.continued:
            text += f", {self.continued:,} of them with values saved earlier"
        if joined:
            text += f", {joined:,} joined with an equal call"
        return text

    def list_reasons(self) -> list[str]:
        """Return the remarks for the summary: why calls were not reused, and what reusing may have missed."""
        states = self._states
        reasons = []
        # Say what has changed: an input of the calls, the pool's code, or a part of this program.
        if inputs := [state.removeprefix(CHANGED) for state in states if state.startswith(CHANGED)]:
            reasons.append(f"{CHANGED}{', '.join(inputs[:NAMED_MAX])}{' and more' if len(inputs) > NAMED_MAX else ''}")
        if states[ONE_RANK]:
            reasons.append(ONE_RANK)
        if states[Stored.OTHER_CODE]:
            reasons.append(_REASONS[Stored.OTHER_CODE])
        elif states[Stored.NOTHING] and self.changed:
            suffix = " and more" if len(self.changed) > NAMED_MAX else ""
            reasons.append(f"changed since the last run: {', '.join(self.changed[:NAMED_MAX])}{suffix}")

        reasons += [state.removeprefix(UNCHECKED) for state in states if state.startswith(UNCHECKED)]
        reasons += sorted(self.remarks)
        if self.dropped:
            reasons.append(f"a checkpoint was dropped, because {min(self.dropped)}")
        return reasons

    def print_summary(self, counts: str, reasons: Iterable[str]) -> None:
        if self._states:
            log_or_print(text := f"{self.name}: {counts}" + "".join(f" ({reason})" for reason in reasons))
            if self.remarks and log.level <= logging.INFO and (log.hasHandlers() or log.disabled):
                print_if_hidden(log, logging.INFO, text)


class Total(Tally):
    """Counts all calls of one function in an executor, and prints only the lines that say something new."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._reported_reasons: set[str] = set()
        self._printed_count = 0  # the number of calls that the lines so far have counted

    def make_map_tally(self) -> Tally:
        tally = Tally(self.name)
        tally.ended = self.ended
        return tally

    def report_map(self, tally: Tally) -> None:
        self._states.update(tally._states)
        self.continued += tally.continued
        if not self._reported_reasons.issuperset(reasons := tally.list_reasons()) or not self._printed_count:
            self._reported_reasons.update(reasons)
            self._printed_count += tally._states.total()
            tally.report()

    def report(self) -> None:
        """Print the total, unless earlier lines have counted all calls, and these have succeeded."""
        states = self._states
        settled = self.reused + states[Stored.UNFINISHED] + self.ended[JobStatus.DONE]
        if min(self._printed_count, settled) < states.total():
            reasons = [reason for reason in self.list_reasons() if reason not in self._reported_reasons]
            self.print_summary(self.format_counts(True) + " in total" * bool(self._printed_count), reasons)
