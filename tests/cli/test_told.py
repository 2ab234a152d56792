"""What a command that changes something prints: a line for people, and all that scripts have read so far."""

import json
import sys
from io import StringIO
from typing import Any

import pytest

from penstock.cli.common.told import print_outcome

pytestmark = pytest.mark.slow


ROW = {"name": "mails", "ready": 0, "options": {"max_failures": 5}}


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(
    ("stdout", "as_json", "printed"),
    [
        (Terminal, False, "created the queue mails\n"),
        (Terminal, True, json.dumps(ROW) + "\n"),
        (StringIO, False, "name\tmails\nready\t0\noptions.max_failures\t5\n"),
        (StringIO, True, json.dumps(ROW) + "\n"),
    ],
)
def test_people_read_a_sentence_and_scripts_all_properties(
    stdout: type[StringIO], as_json: bool, printed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = stdout()
    monkeypatch.setattr(sys, "stdout", file)
    print_outcome("created the queue mails", ROW, as_json)
    assert file.getvalue() == printed


def test_a_script_reads_what_it_has_read_so_far(here: Any, name: str) -> None:
    for words in (["queue", "create"], ["queue", "pause"], ["queue", "resume"], ["queue", "configure"]):
        lines = here.ok(*words, name).splitlines()
        assert {f"name\t{name}", "max_failures\t5"} <= {line.removeprefix("options.") for line in lines}, words
