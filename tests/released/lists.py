"""Reads and writes `names.txt`, which has the lists of all releases.

The file has each line once, below a heading such as `[0.5.0 0.6.0]` that names the releases that have the line.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path

NAMES = Path(__file__).with_name("names.txt")


def read_lists(path: Path = NAMES) -> dict[str, list[str]]:
    """Return the sorted lines of each release."""
    lists = defaultdict(list)
    for section in path.read_text(encoding="utf-8").split("\n\n"):
        heading, *lines = section.splitlines()
        for release in heading.strip("[]").split():
            lists[release] += lines
    return {release: sorted(lines) for release, lines in lists.items()}


def write_lists(lists: Mapping[str, Iterable[str]], path: Path = NAMES) -> None:
    """Replace the file. The headings name the releases in the order of `lists`."""
    releases_of = defaultdict(list)
    for release, lines in lists.items():
        for line in lines:
            releases_of[line].append(release)
    sections = defaultdict(list)
    for line, releases in sorted(releases_of.items()):
        sections[" ".join(releases)].append(f"{line}\n")
    text = "\n".join(f"[{heading}]\n{''.join(lines)}" for heading, lines in sorted(sections.items()))
    path.write_text(text, encoding="utf-8")
