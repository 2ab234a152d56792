"""penstock metrics: values for Prometheus."""

import json
import re
import signal
import subprocess
import sys
from contextlib import closing
from itertools import groupby
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from kit.waiting import wait_until
from prometheus_client import generate_latest

import penstock
from penstock.cli.common.options import Options
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.metrics import queue_metrics
from penstock.cli.metrics.families import Families
from penstock.cli.metrics.metrics import LiveMetrics
from penstock.cli.metrics.node_metrics import NodeMetrics
from penstock.testing import Broker

from .conftest import Here, Shell

pytestmark = pytest.mark.slow

LABEL = r'[a-z_]+="(?:[^"\\\n]|\\.)*"'
LINE = re.compile(rf"(penstock_[a-z_]+)(?:\{{({LABEL}(?:,{LABEL})*)\}})? (\S+)")


def test_the_figures_are_those_of_the_daemon_in_the_format_of_prometheus(shell: Shell, name: str, queue: str) -> None:
    shell.ok("topic", "create", f"{name}-t")
    shell.ok("group", "create", f"{name}-t", "desk")
    shell.ok("push", f"{name}-t", "x")
    shell.ok("push", queue, "one")
    shell.ok("push", queue, "two")
    shell.ok("pull", queue, "--ack")
    lines = shell.ok("metrics", "--queues", f"{name}*").splitlines()
    found: dict[tuple[str, str], float] = {}
    for line in lines:
        if not line.startswith("#"):
            read = LINE.fullmatch(line)
            assert read is not None, line
            found[read[1], read[2]] = float(read[3])
    assert found["penstock_primary", 'node="1"'] == 1
    assert found["penstock_storage_room_bytes", 'node="1"'] > 0
    assert abs(found["penstock_clock_ahead_seconds", 'node="1"']) <= 0.1
    assert abs(found["penstock_clock_offset_seconds", 'node="1"']) < 10
    assert found["penstock_queue_published_total", f'node="1",queue="{queue}"'] == 2
    assert found["penstock_queue_messages", f'node="1",queue="{queue}",state="ready"'] == 1
    assert found["penstock_queue_settled_total", f'node="1",outcome="done",queue="{queue}"'] == 1
    assert found["penstock_queue_wait_seconds_bucket", f'le="+Inf",node="1",queue="{queue}"'] == 1
    assert found["penstock_group_messages", f'group="desk",node="1",state="ready",topic="{name}-t"'] == 1
    names = [re.split("[{ ]", line)[0] for line in lines if not line.startswith("#")]
    assert len([each for each, _ in groupby(names)]) == len(set(names)), "the lines of one name stand together"
    families = [re.sub("_(bucket|count|sum)$", "", each) for each in names]
    assert [line.split()[2] for line in lines if line.startswith("# TYPE")] == [each for each, _ in groupby(families)]


def use(here: Here, queue: str) -> None:
    """Create a queue with a message that is ready, one that is done, and a dead letter."""
    with penstock.connect(here.endpoint) as client:
        client.create_queue(queue)
        for _ in range(3):
            client.producer(queue).send(b"x").wait()
        with client.consumer(queue, prefetch=1) as consumer:
            done, dead = consumer.receive(10), consumer.receive(10)
            assert done is not None
            assert dead is not None
            done.ack().wait()
            dead.reject("broken").wait()


def test_alarms_on_single_queues_and_groups_work_without_an_option(here: Here, name: str) -> None:
    """With the names, labels and meaning that the first programs know."""
    queue, topic = f"{name}-q", f"{name}-t"
    use(here, queue)
    here.ok("topic", "create", topic)
    here.ok("group", "create", topic, "desk")
    here.ok("push", topic, "x")
    rows = [each for each in here.json("metrics") if each["labels"].get("queue", topic).startswith(name)]
    found = {(each["name"], *sorted({**each["labels"], "node": ""}.values())): each["value"] for each in rows}
    assert found["penstock_queue_messages", "", "dead", queue] == 1
    assert found["penstock_queue_messages", "", "done", queue] == 1
    assert found["penstock_queue_messages", "", f"{queue}.dead", "ready"] == 1
    assert found["penstock_queue_lag_messages", "", queue] == 1
    assert found["penstock_queue_oldest_seconds", "", queue] > 0
    assert found["penstock_group_lag_messages", "", "desk", topic] == 1
    assert found["penstock_group_oldest_seconds", "", "desk", topic] > 0
    assert found["penstock_topic_published_total", "", topic] == 1


def test_the_states_of_a_queue_can_be_added_up_with_queues(here: Here, name: str) -> None:
    use(here, name)
    rows = here.json("metrics", "--queues", f"{name}*")
    assert sum(each["value"] for each in rows if each["name"] == "penstock_queue_messages") == 1
    assert {each["labels"]["queue"] for each in rows if "queue" in each["labels"]} == {name}


def test_with_many_queues_only_those_are_listed_that_somebody_asks_for_with_the_most_messages(
    here: Here, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue_metrics, "LISTED_MAX", 2)
    for number in range(4):
        here.ok("queue", "create", f"{name}-{number}")
        for _ in range(number):
            here.ok("push", f"{name}-{number}", "x")
    found = {(each["name"], each["labels"].get("queue")) for each in here.json("metrics", "--queues", f"{name}-?")}
    assert [queue for metric, queue in sorted(found, key=str) if metric == "penstock_queue_bytes"] == [
        f"{name}-2",
        f"{name}-3",
    ]
    rows = here.json("metrics", "--queues", "")
    assert not [each for each in rows if "queue" in each["labels"]]


def test_of_too_many_queues_those_are_listed_that_need_attention(monkeypatch: pytest.MonkeyPatch) -> None:
    """An alarm on a high value sees the highest one, whatever it is about."""
    monkeypatch.setattr(queue_metrics, "LISTED_MAX", 3)
    with Broker() as broker:
        client = broker.connect()
        for name in ("a-idle", "b-old", "c-dead", "d-long", "e-idle"):
            client.create_queue(name)
        client.producer("b-old").send(b"x").wait()
        broker.advance("1h")
        client.producer("c-dead").send(b"x").wait()
        with client.consumer("c-dead") as consumer:
            message = consumer.receive("10s")
            assert message is not None
            message.reject("broken").wait()
        for _ in range(3):
            client.producer("d-long").send(b"x").wait()
        metrics = NodeMetrics(client, None)
        families = {family.name: family.samples for family in metrics.read().collect()}
        listed = {sample.labels["queue"] for sample in families["penstock_queue_bytes"]}
        assert listed == {"b-old", "c-dead", "c-dead.dead", "d-long"}
        assert families["penstock_queues_omitted"][0].value == metrics.omitted == 2


@pytest.mark.parametrize(("queues", "notes"), [(None, 1), ("*", 0)])
def test_the_log_says_once_that_alarms_do_not_see_all_queues(
    shell: Shell, queue: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str],
    queues: str | None, notes: int,
) -> None:  # fmt: skip
    monkeypatch.setattr(queue_metrics, "LISTED_MAX", 0)
    with closing(LiveMetrics(Options(endpoint=(shell.endpoint,)), queues)) as live:
        for _ in range(2):
            assert "penstock_queues_omitted" in [family.name for family in live.collect()]
    assert capsys.readouterr().err.count("have no metrics of their own") == notes


def test_the_figures_are_an_object_a_line_with_json(shell: Shell) -> None:
    assert {"name": "penstock_primary_known", "value": 1.0, "labels": {"node": "1"}} in shell.json("metrics")


def scraped(url: str) -> dict[str, float]:
    """The values of the broker itself."""
    with urlopen(url, timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return {
        read[1]: float(read[2]) for line in lines if (read := re.fullmatch(r"([a-z_]+)(?:{node=\"1\"})? (\S+)", line))
    }


def health(url: str, path: str) -> tuple[int, list[str]]:
    """The status code and the problems."""
    try:
        answer = urlopen(url.replace("metrics", path), timeout=60)
    except HTTPError as refused:
        answer = refused
    with answer:
        return answer.status, json.load(answer)["problems"]


@pytest.mark.long
def test_each_scrape_reads_new_metrics_and_reports_whether_the_daemon_is_up(tmp_path: Path) -> None:
    with PrivateDaemon(listen=f"ipc://{tmp_path}/socket") as daemon:
        words = [sys.executable, "-m", "penstock.cli", "--endpoint", daemon.endpoint, "--timeout", "1"]
        process = subprocess.Popen([*words, "metrics", "--listen", "127.0.0.1:0"], stdout=subprocess.PIPE, text=True)
        try:
            assert process.stdout is not None
            url = process.stdout.readline().split()[1]
            # On a busy machine, the second of --timeout may be too short to connect.
            wait_until(lambda: scraped(url)["penstock_up"] == 1, "the broker is reached")
            before, after = scraped(url), scraped(url)
            assert (before["penstock_up"], before["penstock_primary"]) == (1, 1)
            assert after["penstock_turns_total"] > before["penstock_turns_total"]
            wait_until(lambda: health(url, "readyz") == (200, []), "the broker is ready")
            daemon.kill()
            assert scraped(url) == {"penstock_up": 0}
            code, (why,) = health(url, "readyz")
            assert (code, "no broker answers" in why) == (503, True)
            assert health(url, "healthz") == (200, [])
            daemon.start()
            wait_until(lambda: scraped(url)["penstock_up"] == 1, "the broker is reached again")
            process.terminate()
            assert process.wait(60) == 128 + signal.SIGTERM
        finally:
            process.kill()
            process.wait()
            process.stdout.close()


@pytest.mark.parametrize("where", ["9464", "localhost:", "localhost:http", "localhost:70000", "no.such.host.invalid:1"])
def test_an_invalid_listen_address_is_refused(shell: Shell, where: str) -> None:
    done = shell("metrics", "--listen", where)
    assert done.returncode == 2
    assert where in done.stderr


@pytest.mark.parametrize(("label", "written"), [('a"b', r"a\"b"), ("a\\b", r"a\\b"), ("a\nb", r"a\nb")])
def test_a_label_may_be_any_text(label: str, written: str) -> None:
    values = Families()
    values.add("x", 1, "Help.", {"queue": label})
    assert f'penstock_x{{queue="{written}"}} 1.0' in generate_latest(values).decode().splitlines()


def test_all_nodes_count_alike_and_only_the_primary_knows_consumers() -> None:
    with Broker(3) as broker:
        client = broker.connect()
        client.create_queue("jobs")
        client.submit("jobs", 1)
        with client.consumer("jobs") as consumer:
            message = consumer.receive("10s")
            assert message is not None
            message.ack().wait()
        found = []
        for endpoint in broker.endpoints:
            with penstock.connect(endpoint, read_only=True) as reader:
                wait_until(lambda reader=reader: reader.status()["outcomes"], "the node has applied the end of the job")
                families = {family.name: family.samples for family in NodeMetrics(reader, "*").read().collect()}
            is_primary = families["penstock_primary"][0].value
            assert families["penstock_queue_settled"][0].value == families["penstock_job_settled"][0].value == 1
            assert ("penstock_queue_consumers" in families) == is_primary
            found.append(is_primary)
        assert sorted(found) == [0, 0, 1]
