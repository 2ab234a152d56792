"""A command that skips something because of --once says so on stderr, and prints what it printed the first time."""

import json

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("command", [["submit", "{queue}"], ["run", "--queue", "{queue}", "true"]])
def test_a_skipped_submission_says_so(here, queue, command):
    verb, *rest = (word.format(queue=queue) for word in command)
    words = ["job", verb, "--array", "1-3", "--once", queue, *rest]
    first = here(*words)
    assert (first.stdout, "--once" in first.stderr) == (f"{queue}/0-2\n", False)

    second = here(*words)
    assert (second.returncode, second.stdout) == (0, first.stdout)
    assert f"skipped 3 of 3 jobs, because --once {queue} has submitted them before\n" in second.stderr

    here.ok("queue", "purge", queue, "--yes")
    third = here("--json", *words)
    assert (third.returncode, json.loads(third.stdout)) == (0, {"id": f"{queue}/0-2"})
    assert "3 are expired, which may mean purged" in json.loads(third.stderr)["warning"]


def test_skipped_messages_and_rows_are_reported(here, queue):
    here.ok("table", "create", f"{queue}-rows")
    for words in ["push", queue, "-", "--json"], ["table", "import", f"{queue}-rows"]:
        first, second = (here(*words, "--once", queue, stdin='{"key": "a", "value": 1}\n') for _ in range(2))
        assert (first.stderr, second.returncode) == ("", 0)
        assert "skipped 1 of 1 " in second.stderr
