"""The command repeats its failures, keeps their logs, and leaves no process."""

import os
import re
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from kit.project import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.long]


def processes_in(directory):
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            if process.cwd().startswith(str(directory)):
                found.append(process)
    return found


def test_a_failure_prints_a_command_that_repeats_it_and_even_orphans_are_ended(tmp_path):
    arguments = "--seed 4 --bug laws.jobs.bugs:GONE --set kind=plain trouble=hang hang_in=child event=none"
    options = {"cwd": ROOT, "capture_output": True, "text": True, "timeout": 280}
    command = [sys.executable, "-P", "-m", "laws.command", *arguments.split()]
    first = subprocess.run(command, env=os.environ | {"PYTHONPATH": "tests"}, **options)
    (repeat,) = re.findall(r"repeat: (.*)", first.stdout)
    second = subprocess.run(f"{repeat} --keep {tmp_path}", shell=True, **options)
    for done in (first, second):
        assert done.returncode == 1
        assert "outlived its attempt" in done.stdout
    assert {"plan.json", "calls.jsonl", "outcomes.jsonl", "pool0.log"} <= {path.name for path in tmp_path.glob("4-*/*")}
    assert processes_in(tmp_path) == []
