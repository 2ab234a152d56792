"""The index of the design decisions lists every record."""

import re

from kit.project import ROOT

DECISIONS = ROOT / "docs/internals/decisions"


def test_the_index_lists_each_record_once_by_its_title() -> None:
    index = DECISIONS / "README.md"
    listed = re.findall(r"^- \[(.*)\]\((.*)\)$", index.read_text(encoding="utf-8"), re.MULTILINE)
    records = [
        (path.read_text(encoding="utf-8").splitlines()[0].removeprefix("# "), path.name)
        for path in DECISIONS.glob("*.md")
        if path != index
    ]
    assert sorted(listed) == sorted(records)
