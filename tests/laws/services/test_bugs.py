"""Each law finds a bug that is planted in the client, and the command repeats and reduces the failure."""

import os
import re
import subprocess
import sys

import pytest
from kit.project import ROOT

from laws.services.laws import LAWS
from laws.services.plan import draw
from laws.services.run import play

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize("law", [law.__name__ for law in LAWS])
def test_a_law_fails_on_a_planted_bug(law):
    parts = {"delayed": {"receive": "run", "put_off": True}, "neighbours": {"notes": "own_client", "linger": 0.01}}
    plan = draw(0, "manual", send="send_many", **parts.get(law, {}))
    assert [*play(plan, f"laws.services.bugs:{law.upper()}")] == [law]
    assert play(plan) == {}


def test_a_failure_prints_a_command_that_repeats_it(tmp_path):
    arguments = "--subject services --seed 4 --bug laws.services.bugs:ORDER --set base=manual send=send_many lease=3"
    options = {"cwd": ROOT, "capture_output": True, "text": True, "timeout": 120}
    command = [sys.executable, "-P", "-m", "laws.command", *arguments.split()]
    first = subprocess.run(command, env=os.environ | {"PYTHONPATH": "tests"}, **options)
    (repeat,) = re.findall(r"repeat: (.*)", first.stdout)
    second = subprocess.run(f"{repeat} --reduce --keep {tmp_path}", shell=True, **options)
    assert first.returncode == second.returncode == 1
    assert re.search(r"order .* overtook .*", first.stdout)[0] in second.stdout
    assert "reduced: --set base=manual send=send_many\n" in second.stdout
    assert "sends out/0" in next(tmp_path.glob("4-*/story.log")).read_text()
