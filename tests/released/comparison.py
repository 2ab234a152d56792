"""What of a release no longer works, by the list of that release and that of today."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from .promises import Promise

REQUIRED = "required"
ANSWERS = ("json ", "reply ", "event ")  # how keys in answers begin, whose traits are the types of their values
Surface = Mapping[str, tuple[str, ...]]  # the traits of each subject
# Of these a subject has one at a time, so that releases may differ in them: then the newest meaning stays.
SINGLE = re.compile(r"(default|position|exit|answers) ")


class Break(NamedTuple):
    subject: str
    trait: str  # "": the subject itself is gone
    release: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.trait}" if self.trait else self.subject


def surface(promises: Iterable[Promise]) -> dict[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for promise in promises:
        found[promise.subject] = tuple(dict.fromkeys((*found.get(promise.subject, ()), *promise.traits)))
    return found


def breaks(releases: Mapping[str, Surface], today: Surface) -> Iterator[Break]:
    """`releases`: from the oldest to the newest."""
    told = set()
    for name, release in reversed(releases.items()):
        newer = [*releases.values()][[*releases].index(name) + 1 :]
        for found in _breaks(name, release, newer, today):
            if (found.subject, found.trait) not in told:
                told.add((found.subject, found.trait))
                yield found


def _breaks(name: str, release: Surface, newer: list[Surface], today: Surface) -> Iterator[Break]:
    for subject, traits in release.items():
        if subject not in today:
            owner = _owner(subject, release)
            if not owner or owner in today:  # otherwise all of it is gone, which is told once
                yield Break(subject, "", name)
            continue
        if subject.startswith(ANSWERS) and not today[subject]:
            continue  # its value was null, as that of many figures is until a pool has reported them
        for trait in traits:
            if trait != REQUIRED and trait not in today[subject] and not _differs(subject, trait, newer):
                yield Break(subject, trait, name)
    for subject, traits in today.items():
        is_old = subject in release or _owner(subject, today) in release
        if is_old and REQUIRED in traits and REQUIRED not in release.get(subject, ()):
            yield Break(subject, f"is {REQUIRED} now", name)


def _differs(subject: str, trait: str, newer: list[Surface]) -> bool:
    """Whether a newer release has another meaning."""
    kind = SINGLE.match(trait)
    return kind is not None and any(
        other.startswith(kind[0]) for release in newer for other in release.get(subject, ())
    )


def _owner(subject: str, known: Surface) -> str:
    """What has this parameter, option or key: the longest beginning that is a subject itself; or ""."""
    while (cut := max(subject.rfind(mark) for mark in "(.[ ")) > 0:
        subject = subject[:cut]
        if subject in known:
            return subject
    return ""
