"""penstock job run: commands as jobs. A thread of the test runs them, as a pool with --allow-commands does."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from penstock.testing import Broker

pytestmark = pytest.mark.slow


@pytest.fixture
def pool(timed: Any, broker: Broker) -> Iterator[None]:
    """Runs the commands of the queue `q`."""
    over = threading.Event()

    def work() -> None:
        while not over.wait(0.01):
            broker.run_tasks("q", allow_commands=True)

    thread = threading.Thread(target=work)
    thread.start()
    yield
    over.set()
    thread.join()


@pytest.mark.long
@pytest.mark.usefixtures("pool")
def test_with_wait_a_command_seems_to_run_here(timed: Any, tmp_path: Path) -> None:
    words = ["job", "run", "--queue", "q", "--wait", "--env", "GREETING=hi", "--cwd", str(tmp_path)]
    done = timed(*words, "--", "sh", "-c", "echo $GREETING; pwd; printf why >&2; exit 7")
    assert (done.returncode, done.stdout, done.stderr) == (7, f"hi\n{tmp_path}\n", "why")
    killed = timed(*words, "sh", "-c", "kill -9 $$")
    assert killed.returncode == 137
    assert "was ended by SIGKILL" in killed.stderr
    assert timed(*words, "true").returncode == 0
    missing = timed(*words, "no-such-program", "--json")
    assert missing.returncode == 1
    assert "there is no program no-such-program" in missing.stderr
    assert timed(*words, "no-such-program").stderr.count("there is no program") == 1
    assert timed.ok("job", "list", "q", "--oldest", "--limit", "1").count("ended with exit code 7") == 1
    (row,) = [
        json.loads(line) for line in timed(*words, "--json", "--", "sh", "-c", "echo a; exit 2").stdout.splitlines()
    ]
    assert (row["status"], row["result"]) == ("dead", {"exit_code": 2, "stdout": "a\n", "stderr": ""})


@pytest.mark.usefixtures("pool")
def test_an_array_of_commands_has_the_index_in_its_words_and_variables(timed: Any) -> None:
    words = ["job", "run", "--queue", "q", "--array", "4-6"]
    assert timed.ok(*words, "--", "true") == "q/0-2\n"
    assert timed.ok(*words, "--wait", "sh", "-c", "echo {index} $PENSTOCK_JOB_INDEX") == "4 4\n5 5\n6 6\n"
    assert timed(*words, "--wait", "sh", "-c", "exit {index}").returncode == 4


def test_a_command_is_a_job_with_the_usual_options(timed: Any) -> None:
    assert timed.ok("job", "run", "--queue", "q", "--id", "nightly", "--priority", "9", "--", "ls", "-l") == "q/0\n"
    (shown,) = timed.json("job", "show", "q/0")
    assert (shown["priority"], shown["arguments"]["command"]) == (9, ["ls", "-l"])
    assert timed("job", "run", "--queue", "q", "--id", "nightly", "ls").returncode == 7
    assert timed.ok("job", "run", "--queue", "q", "--id", "nightly", "--if-exists", "return", "ls") == "q/0\n"


def test_wrong_commands_and_variables_are_usage(timed: Any) -> None:
    for words in ([], ["--"], [""], ["--env", "A", "ls"], ["--env", "=b", "ls"], ["--array", "x", "ls"]):
        assert timed("job", "run", "--queue", "q", *words).returncode == 2, words
