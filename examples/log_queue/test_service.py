"""The SDK's conformance cases once more, over HTTP, and what happens to the processes of `up`."""

import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psutil
import pytest
from fastapi.testclient import TestClient
from shared.caller import WebCaller
from shared.local import EXAMPLES
from shared.testing import free_port, running_up

from log_queue import Client, Consumer
from log_queue.service import log_queue
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_cluster import wait_until
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


class Web:
    """Returns the code and the body of each answer."""

    def __init__(self, client: Client) -> None:
        self._web = TestClient(log_queue(client))

    def post(self, path: str, **body: Any) -> tuple[int, dict[str, Any]]:
        answer = self._web.post(path, json=body)
        return answer.status_code, answer.json()

    def get(self, path: str, **query: Any) -> tuple[int, dict[str, Any]]:
        answer = self._web.get(path, params=query)
        return answer.status_code, answer.json()


@pytest.fixture(scope="module")
def web() -> Iterator[Web]:
    with PrivateDaemon() as daemon, Client(daemon.endpoint) as client:
        yield Web(client)


def test_topics(web: Web) -> None:
    assert web.get("/status") == (200, {"status": "success"})
    assert web.post("/topics", topic="new")[1]["status"] == "success"
    assert web.post("/topics", topic="new") == (409, {"status": "error", "message": "topic 'new' exists already"})
    assert "new" in web.get("/topics")[1]["topics"]


def test_topic_name_is_another_word_for_topic(web: Web) -> None:
    assert web.post("/topics", topic_name="alias")[0] == 200
    reader = web.post("/consumer/register", topic_name="alias")[1]["consumer_id"]
    assert web.get("/size", topic_name="alias", consumer_id=reader) == (200, {"status": "success", "size": 0})


def test_messages(web: Web) -> None:
    producer = web.post("/producer/register", topic="prices")[1]["producer_id"]  # creates the topic
    readers = [web.post("/consumer/register", topic="prices")[1]["consumer_id"] for _ in range(2)]
    assert web.post("/producer/produce", topic="prices", producer_id=producer, message="1.08")[0] == 200
    for reader in readers:
        query = {"topic": "prices", "consumer_id": reader}
        assert web.get("/size", **query) == (200, {"status": "success", "size": 1})
        assert web.get("/consumer/consume", **query) == (200, {"status": "success", "message": "1.08"})
        assert web.get("/consumer/consume", **query) == (200, {"status": "success", "message": None})


def test_requests_that_are_refused_say_why(web: Web) -> None:
    producer = web.post("/producer/register", topic="one")[1]["producer_id"]
    reader = web.post("/consumer/register", topic="one")[1]["consumer_id"]
    web.post("/topics", topic="two")
    assert web.post("/consumer/register", topic="none")[0] == 404

    def refusals(topic: str, producer: int, reader: int) -> list[tuple[int, str]]:
        answers = [
            web.post("/producer/produce", topic=topic, producer_id=producer, message="x"),
            web.get("/consumer/consume", topic=topic, consumer_id=reader),
            web.get("/size", topic=topic, consumer_id=reader),
        ]
        return [(code, body["message"]) for code, body in answers]

    assert refusals("none", producer, reader) == [(404, "there is no topic 'none'")] * 3
    assert {code for code, _ in refusals("one", 99, 99)} == {404}
    assert {code for code, _ in refusals("two", producer, reader)} == {409}
    assert web.post("/topics", topic="my topic")[0] == 400
    assert set(web.post("/producer/produce", topic="")[1]["fields"]) == {"topic", "producer_id", "message"}


@pytest.mark.long
def test_up_keeps_the_data_however_it_ends_and_leaves_no_process(tmp_path: Path) -> None:
    with closing(ReservedPorts()) as ports:
        port = ports.endpoint().rpartition(":")[2]
        web = WebCaller(f"http://127.0.0.1:{port}", "")
        kept: list[str] = []
        for number, code in ((signal.SIGKILL, -signal.SIGKILL), (signal.SIGHUP, 0)):
            up = psutil.Popen(
                [sys.executable, "-m", "log_queue", "up", "--port", port, "--data", str(tmp_path / "data")],
                cwd=EXAMPLES,
                stdout=subprocess.DEVNULL,
                # `nohup make test` would hand down that SIGHUP is ignored, and `up` respects that.
                preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
            )
            try:
                assert sorted(web.ask("GET", "topics")["topics"]) == sorted(kept)
                kept.append(number.name)
                web.ask("POST", "topics", {"topic": number.name})
                (broker,) = [each for each in up.children() if "serve" in each.cmdline()]
                broker.kill()  # `up` starts it again
                assert sorted(web.ask("GET", "topics")["topics"]) == sorted(kept)
                started = up.children()
            finally:
                up.send_signal(number)
            assert up.wait(30) == code
            wait_until(lambda started=started: not any(map(runs, started)), f"a process of {started} stays", 30)


@pytest.mark.long
def test_the_sdk_uses_the_address_that_up_prints(tmp_path: Path) -> None:
    with free_port() as port, running_up("log_queue", tmp_path, "--port", port) as up:
        program = "\n".join(map(up.line, ("from log_queue", "Producer(", "Consumer(")))
        assert up.paste(shlex.join([sys.executable, "-"]), typed=program) == "it works\n"
        url = f"http://127.0.0.1:{port}"
        assert WebCaller(url, "").ask("GET", "topics")["topics"] == ["debug"]
        for address in (f"127.0.0.1:{port}", f"{url}/", f"{url}/docs"):
            with Consumer(address, "debug") as consumer:
                assert consumer.get_next() == "it works"
        assert up.output.rstrip().endswith("/data.")  # the service has complained about none of these requests


def runs(process: psutil.Process) -> bool:
    try:
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
