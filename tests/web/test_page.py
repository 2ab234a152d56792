"""docs/integrations/http.md is true: its requests are sent as they stand there, by curl."""

import json
import os
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from kit.examples import blocks, transcript
from kit.reader import missing_line
from kit.waiting import wait_until

import penstock

from .conftest import KEY

pytestmark = pytest.mark.slow


PAGE = "integrations/http.md"


@pytest.fixture
def worker(client: penstock.Client) -> Iterator[None]:
    """Does the jobs."""
    client.create_queue("forecast")
    with client.consumer("forecast") as consumer:
        thread = threading.Thread(target=lambda: [job.complete({"done": True}) for job in consumer])
        thread.start()
        yield
        consumer.stop()
        thread.join()


def test_messages_go_back_to_the_queue_if_the_caller_of_a_long_poll_hangs_up(url: str, client: penstock.Client) -> None:
    client.create_queue("hasty")
    place = urlsplit(url)
    with socket.create_connection((place.hostname, place.port)) as caller:
        request = f"POST /v1/queues/hasty/pull?wait_ms=30000 HTTP/1.1\r\nHost: {place.netloc}\r\nContent-Length: 0\r\n"
        caller.sendall(f"{request}Authorization: Bearer {KEY}\r\n\r\n".encode())
        wait_until(lambda: any(each.waiting for each in client.users.clients()), "the pull waits")
    wait_until(lambda: not any(each.waiting for each in client.users.clients()), "nobody waits")
    with client.producer("hasty") as producer:
        producer.send(b"x")
    assert client.describe("hasty").ready == 1


@pytest.mark.usefixtures("worker")
def test_the_ten_commonest_requests_work_as_they_stand_there(url: str, tmp_path: Path) -> None:
    (tmp_path / "key").write_text(f"Authorization: Bearer {KEY}\n")
    consoles = [block for block in blocks(PAGE) if block.language == "console" and block.is_run]
    consoles = [block for block in consoles if block.note("tested by ") is None]
    *requests, (stream, shown_event) = [example for block in consoles for example in transcript(block)]
    assert len(requests) == 10
    variables = os.environ | {"U": url, "TOKEN": "", "no_proxy": "*"}
    answers = []
    for command, shown in requests:
        words = command.replace("curl ", "curl --silent --show-error --fail-with-body ")
        done = subprocess.run(words, shell=True, cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, (command, done.stdout, done.stderr)
        assert missing_line(shown, done.stdout) is None, (command, done.stdout)
        answers.append(json.loads(done.stdout))
        if "/pull" in command:
            variables["TOKEN"] = answers[-1]["items"][0]["lease_token"]
    assert answers[0]["value"] == answers[2]["value"] == {"done": True}
    assert [item["text"] for item in answers[7]["items"]] == ["Dear Ana", "one", "two"]
    assert answers[8] == {"refused": {}}

    with subprocess.Popen(
        f"exec {stream}", shell=True, cwd=tmp_path, env=variables, stdout=-1, stderr=-3, text=True
    ) as curl:
        assert curl.stdout is not None
        first, second = curl.stdout.readline(), curl.stdout.readline()
        curl.terminate()
    assert first.startswith("id: ")
    assert json.loads(second.removeprefix("data: "))["type"] == "queue.created"
    assert missing_line(shown_event, first + second) is None, first + second
