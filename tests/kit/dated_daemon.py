"""`python -m kit.dated_daemon MS ARGUMENTS`: `penstock ARGUMENTS` on a machine whose wall clock is this far ahead."""

import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

SITE = """\
import time

wall_ns = time.time_ns
time.time_ns = lambda: wall_ns() + {ahead_ns}
time.time = lambda: time.time_ns() / 1e9
"""


def dated_program(at_ms: int) -> Sequence[str]:
    """The command line that starts `penstock` as if it were `at_ms` now."""
    ahead_ms = at_ms - time.time_ns() // 1_000_000
    python = ["env", f"PYTHONPATH={Path(__file__).parents[1]}", sys.executable, "-P"]
    return [*python, "-m", "kit.dated_daemon", str(ahead_ms)]


def set_date(at_ms: int, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make it `at_ms` now for all new Python processes that inherit PYTHONPATH. This writes a file into `directory`."""
    (site := directory / "dated").mkdir()
    (site / "sitecustomize.py").write_text(SITE.format(ahead_ns=at_ms * 1_000_000 - time.time_ns()))
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)


def main() -> None:
    ahead_ns, wall_ns = int(sys.argv.pop(1)) * 1_000_000, time.time_ns
    time.time_ns = lambda: wall_ns() + ahead_ns
    time.time = lambda: time.time_ns() / 1e9
    from penstock.cli.main import main

    main()


if __name__ == "__main__":
    main()
