"""What a user may type wrong: an exit code, words that name the mistake, nothing on stdout, and nothing changed."""

import json
import os
import re
from collections.abc import Iterator
from typing import Any

import pytest
from kit.state_digest import state_digest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.main import run

pytestmark = pytest.mark.slow

BENCH_CASES = (
    "publish_batches|plain_jobs|fair_jobs|batch_jobs|millisecond_jobs|long_jobs|wide_jobs|mixed_jobs|late_pool|"
    "mpi_batches|collective_jobs"
)
NO_OPTION = re.compile(rf"\b(?!drop_oldest|{BENCH_CASES})[a-z]+_[a-z]\w*|\bnil\b")
FAILED, USAGE, NOT_FOUND, DENIED, TIMED_OUT, REFUSED = 1, 2, 3, 4, 6, 7

# (exit code, words of the message, the command)
CASES: list[tuple[int, str, str]] = [
    (USAGE, "No such command 'stop'", "stop jobs"),
    (USAGE, "No such command 'brew'", "queue brew a"),
    (USAGE, "--colour", "queue list --colour"),
    (USAGE, "Missing argument 'NAME'", "queue create"),
    (USAGE, "a name of", "queue create a/b"),
    (USAGE, "a name of", "queue create -- -x"),
    (USAGE, "a name of", "topic create é"),
    (USAGE, "value is 'many'", "queue create new --max-messages many"),
    (USAGE, "value is 0", "queue create new --max-messages 0"),
    (USAGE, "value is '-3'", "queue create new --max-failures -3"),
    (USAGE, "is not a size", "queue create new --max-bytes huge"),
    (USAGE, "is not a duration", "queue create new --retry-delay soon"),
    (USAGE, "is not a duration", "queue create new --result-ttl -1s"),
    (USAGE, "--retention", "queue create new --retention 1d"),
    (USAGE, "is not a duration", "topic create new --retention soon"),
    (USAGE, "is not a size", "topic create new --retention-bytes lots"),
    (USAGE, "value is 'few'", "topic create new --retention-messages few"),
    (USAGE, "--max-messages", "topic create new --max-messages 5"),
    (USAGE, "--max-messages is for queues", "queue configure news --max-messages 5"),
    (USAGE, "--retention is for topics", "topic configure jobs --retention 1d"),
    (REFUSED, "jobs exists", "queue create jobs"),
    (REFUSED, "jobs exists", "topic create jobs"),
    (REFUSED, "group g", "group create news g"),
    *[(NOT_FOUND, "nowhere", f"queue {verb} nowhere") for verb in ("show", "pause", "resume", "peek", "configure")],
    *[(NOT_FOUND, "nowhere", f"queue {verb} nowhere --yes") for verb in ("delete", "purge")],
    (NOT_FOUND, "nowhere", "topic show nowhere"),
    (NOT_FOUND, "nowhere", "topic delete nowhere --yes"),
    (NOT_FOUND, "nowhere", "topic replay nowhere"),
    (NOT_FOUND, "nowhere", "group list nowhere"),
    (NOT_FOUND, "nowhere", "group create nowhere g"),
    (NOT_FOUND, "'h'", "group show news h"),
    (NOT_FOUND, "'h'", "group delete news h --yes"),
    (NOT_FOUND, "'h'", "group seek news h --start earliest"),
    (NOT_FOUND, "nowhere", "push nowhere body"),
    (NOT_FOUND, "nowhere", "pull nowhere"),
    (NOT_FOUND, "nowhere", "job list nowhere"),
    (NOT_FOUND, "nowhere", "job submit nowhere 1"),
    (NOT_FOUND, "jobs/99", "job cancel jobs/99"),
    *[
        (NOT_FOUND, "there is no queue 'jbos'; did you mean 'jobs'?\nhint: see `penstock queue list`", line)
        for line in ("job submit jbos 1", "job cancel jbos/0", "job drain jbos", "queue peek jbos")
    ],
    (
        NOT_FOUND,
        "or topic 'nws'; did you mean 'news'?\nhint: see `penstock queue list` and `penstock topic",
        "push nws b",
    ),
    (NOT_FOUND, "'jobs.dead'\nhint: see `penstock queue list`", "queue peek jobs.dead"),
    (NOT_FOUND, "creates it: `penstock pool start --tasks MODULE`", "job submit nowhere 1"),
    (NOT_FOUND, "there is no table 'people'\nhint: see `penstock table list`", "table scan people"),
    *[
        (NOT_FOUND, f"hint: did you mean `penstock {right}`?", wrong)
        for right, wrong in (("push jobs hello", "push hello jobs"), ("group show news g", "group show g news"))
    ],
    (NOT_FOUND, "there is no schedule 'dayly'\nhint: see `penstock schedule list`", "schedule show dayly"),
    *[
        (
            USAGE,
            f"{right.split()[-1]} is a {right.split()[0]}, not a {wrong.split()[0]}\nhint: use `penstock {right}`",
            wrong,
        )
        for right, wrong in (
            ("topic delete news", "queue delete news --yes"),
            ("topic trim news", "queue purge news --yes"),
            ("queue delete jobs", "topic delete jobs --yes"),
            ("queue purge jobs", "topic trim jobs --before 1 --yes"),
            ("table delete stock", "queue delete stock --yes"),
            ("table clear stock", "queue purge stock --yes"),
        )
    ],
    (USAGE, "is a queue", "group create jobs g"),
    (USAGE, "jobs is a queue, not a topic", "topic replay jobs"),
    (USAGE, "is a topic", "queue purge news --yes"),
    (USAGE, "is a topic", "job list news"),
    (USAGE, "is a topic", "job submit news {}"),
    (USAGE, "NAME=WEIGHT", "pool start --queue jobs=0 --queue news"),
    (USAGE, "it has tasks for 'forecast'", "pool start --queue jobs"),
    (USAGE, "'nowhere'\nhint: go to the directory in which it lies", "up --tasks nowhere"),
    (USAGE, "it has tasks for 'forecast'", "up --queue jobs"),
    (TIMED_OUT, "jobs/0 is queued and did not end yet\nhint: wait longer, such as --wait 10m", "job result jobs/0"),
    (USAGE, "http:// does not lead to a broker\nhint: give", "--endpoint http://localhost:7470 status"),
    (USAGE, "--listen is '7475': it has no host\nhint: give HOST:PORT", "web --listen 7475"),
    (USAGE, "'127.0.0,1:7475': this must be a single one", "web --listen 127.0.0,1:7475"),
    (USAGE, "--root-path is 'lab/'", "web --root-path lab/"),
    (USAGE, "a site without a path", "web --cors-origin https://lab.example/x"),
    (USAGE, "https://traces.example", "web --trace-url https://traces.example"),
    (USAGE, "without --tls-cert", "web --tls-key pyproject.toml"),
    (FAILED, "the broker has no users\nhint: listen on 127.0.0.1", "web --listen 0.0.0.0:0"),
    (USAGE, "offset 9", "group create news new --start offset --at 9"),
    (USAGE, "needs --at", "group create news new --start offset"),
    (USAGE, "--at 3", "group create news new --start latest --at 3"),
    (USAGE, "'middle'", "group create news new --start middle"),
    (USAGE, "'soon'", "group seek news g --start time --at soon"),
    (USAGE, "--start", "group seek news g"),
    (USAGE, "'nowhere'", "topic replay news --from nowhere"),
    (USAGE, "'later'", "topic replay news --until later"),
    (USAGE, "-1", "topic replay news -n -1"),
    (USAGE, "one body", "push jobs"),
    (USAGE, "has no =", "push jobs body --header novalue"),
    (USAGE, "penstock-", "push jobs body --header penstock-x=1"),
    (USAGE, "does not exist", "push jobs --file no/such/file"),
    (USAGE, "one body", "push jobs body --file README.md"),
    (USAGE, "-1", "pull jobs -n -1"),
    (USAGE, "is not a duration", "pull jobs --wait soon"),
    (USAGE, "is not a duration", "pull jobs --lease soon"),
    (USAGE, "--lease is", "pull jobs --lease 0"),
    (USAGE, "--lease is 30d\nhint: give a duration from 1ms to 12h", "pull jobs --lease 30d"),
    (USAGE, "'--delay': value is 99999d", "push jobs body --delay 99999d"),
    (USAGE, "'--delay': 'soon' is not a duration (give for example 500ms", "push jobs body --delay soon"),
    (USAGE, "'--ttl': value is 99999d", "job submit jobs {} --ttl 99999d"),
    (USAGE, "--delay and --at are both given", "job submit jobs {} --delay 1s --at 08:00"),
    (USAGE, "--on-failure is given, and --after is not", "job submit jobs {} --on-failure release"),
    (USAGE, "value is 0", "topic create new --retention-bytes 0"),
    (USAGE, "value is 99999999999999999", "queue create new --max-messages 99999999999999999"),
    (USAGE, "--every is 1ms", "schedule add s --queue jobs --every 1ms"),
    (USAGE, "neither --every nor --cron is given", "schedule add s --queue jobs"),
    (USAGE, "is not a rate", "queue create new --rate 99999999999/s"),
    (USAGE, "'nowhere'", "pull news --group new --start nowhere"),
    (NOT_FOUND, "''", "pull news"),
    (USAGE, "0", "queue peek jobs -n 0"),
    (USAGE, "1001", "queue peek jobs -n 1001"),
    (USAGE, "is not JSON", "job submit jobs {oops"),
    (USAGE, "id", "job show jobs"),
    (USAGE, "id", "job show jobs/x"),
    (USAGE, "id", "job cancel /1"),
    (USAGE, "'lost'", "job list jobs --status lost"),
    (USAGE, "is not a duration", "--timeout soon status"),
    (USAGE, "--precious", "queue delete jobs --precious"),
    (USAGE, "add --yes", "queue delete jobs"),
    (USAGE, "add --yes", "queue purge jobs"),
    (USAGE, "add --yes", "topic delete news"),
    (USAGE, "add --yes", "group delete news g"),
    (USAGE, "there is no case", "bench --cases speed"),
    (USAGE, "nodes", "bench --nodes 9"),
    (USAGE, "nothing.like.it", "events nothing.like.it"),
    (USAGE, "0 is not in the range", "cluster remove 0"),
    (NOT_FOUND, "9", "cluster remove 9 --yes"),
    (USAGE, "'tcsh'", "completion tcsh"),
    *[
        (USAGE, "this broker has no users", line)
        for line in ("user list", "role list", "role set a push:b", "token list")
    ],
    (DENIED, "this broker has no users", "token add a"),
    (DENIED, "ana has not logged in", "--user ana status"),
    (NOT_FOUND, "you are not logged in", "logout"),
    (USAGE, "the address is missing", "login"),
]


@pytest.fixture(scope="module")
def shop() -> Iterator[penstock.Client]:
    """A broker where there is something to spoil."""
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("jobs")
        client.create_topic("news", retention="7d")
        client.create_table("stock")
        client.create_group("news", "g")
        client.submit_many("jobs", [1, 2, 3])
        with client.producer("news") as producer:
            producer.send_many([b"a", b"b"]).wait()
        yield client


@pytest.fixture
def typed(shop: penstock.Client, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Iterator[Any]:
    """Runs a line as it is typed: exit code, stdout, stderr. Nobody sits at a terminal."""
    monkeypatch.setenv("PENSTOCK_ENDPOINT", shop.status()["primary"])

    def typed(line: str) -> tuple[int, str, str]:
        capfd.readouterr()
        code = run(line.split())
        return code, *capfd.readouterr()

    with open(os.devnull, encoding="utf-8") as nobody:
        monkeypatch.setattr("sys.stdin", nobody)
        yield typed


def test_there_are_many_cases() -> None:
    assert len(CASES) > 80


@pytest.mark.parametrize(("code", "wanted", "line"), CASES, ids=[line for *_, line in CASES])
def test_a_mistake_is_named_and_changes_nothing(
    shop: penstock.Client, typed: Any, code: int, wanted: str, line: str
) -> None:
    before = state_digest(shop)
    found, out, errors = typed(line)
    assert (found, out) == (code, ""), errors
    assert errors.startswith("error: ")
    assert wanted in errors
    assert "Traceback" not in errors
    assert not NO_OPTION.search(errors), "this is how Python or the wire has it"
    assert state_digest(shop) == before


@pytest.mark.parametrize("line", ["queue show nowhere", "queue create", "queue create jobs", "topic replay jobs"])
def test_a_mistake_is_an_object_with_json(shop: penstock.Client, typed: Any, line: str) -> None:
    code, out, errors = typed(f"{line} --json")
    error = json.loads(errors)["error"]
    assert code in (USAGE, NOT_FOUND, REFUSED)
    assert out == ""
    assert set(error) == {"code", "message", "hint", "retryable"}
    assert error["retryable"] is False


def test_a_pull_without_a_message_exits_6(shop: penstock.Client, typed: Any) -> None:
    shop.create_queue("empty", exist_ok=True)
    assert typed("pull empty --wait 10ms")[0] == TIMED_OUT
