"""The subject and the body of each kind of notice.

Every line starts with our own words, and users' text has no line breaks or control characters. So neither a header nor
a command that reads the body can mistake that text for anything else.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from ...client.stats import report
from ...client.stats.summary import Summary
from ...common.units import age_text
from ...protocol.job_status import JobStatus, kind_of_error

ERRORS_SHOWN: Final = 5
LINE_MAX: Final = 400
ID_MAX: Final = 80


class Text(NamedTuple):
    subject: str
    body: str


def describe_end(study: Summary) -> Text:
    return _describe_study(study, f"has ended: {report.statuses_text(study)}")


def describe_first_dead(study: Summary) -> Text:
    return _describe_study(study, "has its first dead job")


def describe_stall(study: Summary, seconds: float, reason: str) -> Text:
    return _describe_study(study, f"has not moved for {age_text(seconds)}", [f"waiting: {reason}"] if reason else [])


def _describe_study(study: Summary, event: str, extra_lines: Iterable[str] = ()) -> Text:
    lines = [f"{label}: {text}" for label, text in report.headline(study).items()]
    lines += extra_lines
    for error in report.errors_of(study)[:ERRORS_SHOWN]:
        lines.append(f"error: {error['error']} ({error['jobs']:,} {JobStatus.DEAD}, such as {error['example']})")
    lines += [f"note: {sentence}" for sentence in report.advice_of(study)]
    name = study.id if len(study.id) <= ID_MAX else f"{study.id[:ID_MAX]}..."
    return _make_text(f"{name} {event}", [*lines, "", f"details: penstock job stats {name}"])


def describe_dead_jobs(queue: str, count: int, newest: Iterable[tuple[str, str]]) -> Text:
    """Describe `count` new dead jobs of a queue. `newest` has the ids and errors of some of them."""
    kinds: Counter[str] = Counter()
    examples: dict[str, tuple[str, str]] = {}  # The id and the error of the first job with each kind of error.
    for id, error in newest:
        kinds[kind_of_error(error)] += 1
        examples.setdefault(kind_of_error(error), (id, error))

    # Each line looks like "error: MESSAGE (ID and 3 more)".
    lines = [
        f"error: {examples[kind][1]} ({examples[kind][0]}{f' and {kind_count - 1:,} more' if kind_count > 1 else ''})"
        for kind, kind_count in kinds.most_common(ERRORS_SHOWN)
    ]
    subject = f"1 job of {queue} has died" if count == 1 else f"{count:,} jobs of {queue} have died"
    return _make_text(subject, [*lines, "", f"details: penstock job list {queue} --status dead"])


def describe_deletion(queue: str) -> Text:
    return _make_text(f"the queue {queue} was deleted", ["note: There will be no more notices about its jobs."])


def _make_text(subject: str, lines: Iterable[str]) -> Text:
    return Text(f"Penstock: {one_line(subject)}", "".join(f"{one_line(line)}\n" for line in lines))


def one_line(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text[:LINE_MAX])
