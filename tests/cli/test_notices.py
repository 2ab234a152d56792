"""The sender of notices, with a mail server and a web server on loopback."""

from __future__ import annotations

import email
import email.policy
import json
import re
import socketserver
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

import penstock
from penstock.broker.config import Destination
from penstock.broker.config_file import parse
from penstock.cli.notify import sender
from penstock.cli.notify.sender import Sender
from penstock.client.connection.operations import ask
from penstock.testing import Broker


class Mail(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        server: Any = self.server
        self.wfile.write(b"421 later\r\n" if server.is_down else b"220 ready\r\n")
        for line in self.rfile:
            if line.upper() == b"DATA\r\n":
                self.wfile.write(b"354 go on\r\n")
                data = b"".join(iter(self.rfile.readline, b".\r\n"))
                mail = email.message_from_bytes(data, policy=email.policy.default)
                server.got.append((mail["Message-ID"], mail["Subject"], mail.get_content()))
            self.wfile.write(b"221 bye\r\n" if line.upper().startswith(b"QUIT") else b"250 ok\r\n")


class Hook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        server: Any = self.server
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if not server.is_down:
            assert "<" not in body["text"]
            server.got.append((body["id"], body["title"], body["message"]))
        self.send_response(302 if server.is_down else 200)
        self.send_header("Location", "/")
        self.end_headers()

    def log_message(self, *args: Any) -> None:
        pass


@pytest.fixture(params=[Mail, Hook])
def server(request: pytest.FixtureRequest) -> Iterator[Any]:
    made: Any = socketserver.TCPServer(("127.0.0.1", 0), request.param)
    made.got, made.is_down, port = [], False, made.server_address[1]
    mail = Destination("me", ("me@example.org",), ("127.0.0.1", port))
    made.destination = mail if request.param is Mail else Destination("me", webhook=f"http://127.0.0.1:{port}/")
    threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
    with made:
        yield made
        made.shutdown()


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Iterator[penstock.Client]:
    monkeypatch.setattr("penstock.broker.requests.notices.check_destination", lambda *_: None)
    with Broker() as broker, penstock.connect(broker.endpoints) as connected:
        connected.create_queue("study", max_failures=1)
        connected.submit_many("study", [{}] * 3)
        yield connected


def finish(client: penstock.Client, error: str | None = None) -> None:
    with client.consumer("study", prefetch=0) as consumer:
        message = consumer.receive(10)
        assert message is not None
        (message.complete(1) if error is None else message.nack(error=error)).wait()


def watch(client: penstock.Client) -> None:
    client._run(ask("job_notify", queue="study", jobs=[(0, 3)], to="me"))


def test_a_study_is_reported_at_its_first_death_when_it_stalls_and_at_its_end(client: Any, server: Any) -> None:
    watch(client)
    watch(client)
    sending = Sender(client, [server.destination], Path())
    finish(client, "<!channel>\r\nBcc: other@example.org")
    for now_s in (0, 2, 4, 3_500, 3_700, 3_800):
        sending.turn(now_s)
    finish(client)
    finish(client, "again")
    for now_s in (3_900, 4_000):
        sending.turn(now_s)
    assert [subject for _, subject, _ in server.got] == [
        "Penstock: study/0-2 has its first dead job",
        "Penstock: study/0-2 has not moved for 62 min",
        "Penstock: study/0-2 has ended: 2 dead, 1 done",
    ]
    assert re.search(r"waiting: .* next job that a consumer gets", server.got[1][2])
    assert "<!channel>" in server.got[0][2]
    assert "\nBcc" not in server.got[0][2]
    assert not [*client.table("penstock.notices").scan()]


@pytest.mark.parametrize("step", ["before storing", "before sending", "after sending", "refused"])
def test_no_notice_is_lost(client: Any, server: Any, step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    watch(client)
    for _ in range(3):
        finish(client)
    deliver = sender.deliver

    def die(*args: Any) -> None:
        if step == "after sending":
            deliver(*args)
        raise SystemExit

    server.is_down = step == "refused"
    with monkeypatch.context() as patch:
        if server.is_down:
            Sender(client, [server.destination], Path()).turn(100)
        else:
            patch.setattr(*((Sender, "_store") if step == "before storing" else (sender, "deliver")), die)
            with pytest.raises(SystemExit):
                Sender(client, [server.destination], Path()).turn(100)
    server.is_down = False
    for now_s in (200, 300):
        Sender(client, [server.destination], Path()).turn(now_s)
    assert len(server.got) == 1 + (step == "after sending")
    assert len(set(server.got)) == 1, "a repeated notice has the same id"


def test_the_dead_jobs_of_a_queue_do_not_flood(client: Any, server: Any) -> None:
    client._run(ask("queue_notify", queue="study", to="me"))
    sending = Sender(client, [server.destination], Path())
    for now_s in (1_000, 1_002, 1_004):
        finish(client, f"error {now_s}")
        sending.turn(now_s)
    sending.turn(2_000)
    client.delete("study")
    client.create_queue("study")
    sending.turn(3_000)
    subjects = ["1 job of study has died", "2 jobs of study have died", "the queue study was deleted"]
    assert [subject for _, subject, _ in server.got] == [f"Penstock: {subject}" for subject in subjects]


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("", "exactly one of"),
        ('email = "me"', "e-mail address"),
        ('webhook = "file:///etc/passwd"', "not an HTTP address"),
        ('email = "a@b.org"\nuser = "me"', "only one of user and password_file"),
    ],
)
def test_a_wrong_destination_is_refused(keys: str, problem: str) -> None:
    with pytest.raises(penstock.InvalidArgument, match=problem):
        parse(f"[notify.me]\n{keys}", "daemon.toml")
