"""The sender of notices, with a mail server and a web server on loopback."""

import email
import email.policy
import json
import re
import shutil
import socketserver
import ssl
import subprocess
import threading
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import penstock
from penstock.broker.config import Destination
from penstock.broker.config_file import parse
from penstock.broker.requests import notices
from penstock.cli.notify import sender
from penstock.cli.notify.destinations import NotDelivered, Notice, deliver
from penstock.cli.notify.listing import list_pending_notices
from penstock.cli.notify.sender import Sender
from penstock.client.connection.operations import ask
from penstock.testing import Broker

from .conftest import Here

pytestmark = pytest.mark.slow


class Mail(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        server: Any = self.server
        self.wfile.write(b"421 later\r\n" if server.is_down else b"220 ready\r\n")
        while line := self.rfile.readline():
            word, answer = line[:4].upper(), b"250 ok"
            if word == b"EHLO":
                answer = b"250-here\r\n250-STARTTLS\r\n250 AUTH " + server.mechanism
            elif word == b"STAR":
                self.wfile.write(b"220 go on\r\n")
                with server.tls.wrap_socket(self.connection, server_side=True) as secure:
                    self.rfile, self.wfile = secure.makefile("rb"), secure.makefile("wb", 0)
                continue
            elif word == b"AUTH":
                for _ in range(1 + (b"LOGIN" in line)):
                    self.wfile.write(b"334 \r\n")
                    server.login += b64decode(self.rfile.readline()).decode().strip("\0").split("\0")
                answer = b"235 welcome"
            elif word == b"RCPT":
                recipient = line.decode().partition("<")[2].partition("@")[0]
                answer = b"452 over quota" if recipient == server.refused else answer
            elif word == b"DATA":
                self.wfile.write(b"354 go on\r\n")
                data = b"".join(iter(self.rfile.readline, b".\r\n"))
                mail = email.message_from_bytes(data, policy=email.policy.default)
                if mail["Subject"] == server.refused:
                    answer = b"554 spam"
                else:
                    server.got.append((mail["Message-ID"], mail["Subject"], mail.get_content()))
                    server.recipients.append(recipient)
            self.wfile.write(b"421 no goodbye\r\n" if word == b"QUIT" else answer + b"\r\n")


class Hook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        server: Any = self.server
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_refused = server.is_down or body["title"] == server.refused
        if not is_refused:
            assert "<" not in body["text"]
            server.got.append((body["id"], body["title"], body["message"]))
        self.send_response(302 if is_refused else 200)
        self.send_header("Location", "/")
        self.end_headers()

    def log_message(self, *args: Any) -> None:
        pass


@pytest.fixture(params=[Mail, Hook])
def server(request: pytest.FixtureRequest) -> Iterator[Any]:
    made: Any = socketserver.TCPServer(("127.0.0.1", 0), request.param)
    made.got, made.is_down, port = [], False, made.server_address[1]
    made.refused, made.recipients, made.login, made.mechanism = None, [], [], b"PLAIN"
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

    def die(*args: Any) -> None:
        if step == "after sending":
            deliver(*args)
        raise SystemExit

    server.is_down = step == "refused"
    with monkeypatch.context() as patch:
        if server.is_down:
            Sender(client, [server.destination], Path()).turn(100)
        else:
            patch.setattr(*((Sender, "_store_notice") if step == "before storing" else (sender, "deliver")), die)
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


def store(client: Any, *subjects: str, to: str = "me") -> None:
    """Store notices as release 0.4.0 does."""
    watch(client)
    for subject in subjects:
        client.table("penstock.notices").put(f"outbox/{subject}", [subject, to, subject, "body", 0.0])


def failing(client: Any, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Return the problems that a node with the destination `me` reports, from pages of one row."""
    listed = notices.list_notices
    with monkeypatch.context() as patch:
        patch.setattr(notices, "list_notices", lambda *args: listed(*args[:-1], ["me"]))
        patch.setattr(notices, "LIST_WORK", 0)
        return {row["about"]: row["problem"] for row in list_pending_notices(client) or () if row["problem"]}


def test_a_refused_notice_is_reported_and_holds_up_no_other(client: Any, server: Any, monkeypatch: Any) -> None:
    store(client, "first", "second")
    assert "is not running" in failing(client, monkeypatch)["first"]
    server.refused = "first"
    sending = Sender(client, [server.destination], Path())
    sending.turn(0)
    assert re.search("has answered (554 spam|302)", failing(client, monkeypatch)["first"])
    server.refused = None
    for now_s, arrived in ((1, ["second"]), (2, ["second", "first"])):
        sending.turn(now_s)
        assert [subject for _, subject, _ in server.got] == arrived
    assert not failing(client, monkeypatch)


@pytest.mark.parametrize("server", [Mail], indirect=True)
@pytest.mark.parametrize("end", ["emptied", "removed", "given up", "discarded"])
def test_a_full_mailbox_causes_no_copies_even_after_restarts(client: Any, server: Any, end: str) -> None:
    store(client, "first")
    server.refused, both = "full", replace(server.destination, email=("full@example.org", "me@example.org"))
    for now_s in (0, 100):
        Sender(client, [both], Path()).turn(now_s)
    server.refused = "full" if end == "given up" else None
    if end == "discarded":
        client.table("penstock.notices").delete("outbox/first")
    Sender(client, [server.destination if end == "removed" else both], Path()).turn(sender.GIVE_UP_S)
    assert server.recipients == ["me"] + ["full"] * (end == "emptied")
    assert [row.key[:6] for row in client.table("penstock.notices").scan()] == ["watch/"]


def test_a_destination_that_hangs_leaves_time_for_the_others(client: Any, monkeypatch: Any, caplog: Any) -> None:
    store(client, "a", "b")
    store(client, "c", to="you")
    tried = []

    def hang(notice: Notice, *_: Any) -> None:
        tried.append(notice.id)
        raise NotDelivered("no answer", "secret output")

    monkeypatch.setattr(sender, "deliver", hang)
    monkeypatch.setattr(sender, "time", SimpleNamespace(monotonic=lambda: 30 * len(tried)))
    sending = Sender(client, [Destination("me"), Destination("you")], Path())
    sending.turn(0)
    sending.turn(60)
    assert tried == ["a", "c", "b", "c"]
    assert (failing(client, monkeypatch)["a"], "secret output" in caplog.text) == ("no answer", True)


def test_a_primary_without_the_destination_says_so(client: Any, monkeypatch: Any, capfd: Any) -> None:
    store(client, "first")
    here = Here(client._connection._endpoints[0], monkeypatch, capfd)
    line = "Notices for me: 2 cannot be delivered: the node's configuration has no [notify.me]"
    plain, whole = here("health"), here("health", "--all")
    assert (plain.returncode, line in plain.stderr, whole.returncode, line in whole.stdout) == (0, True, 1, True)
    rows = here.json("job", "notify", "--list")
    assert [(row["kind"], row["about"]) for row in rows] == [("unsent", "first"), ("watch", "study/0-2")]
    here.ok("table", "delete", "penstock.notices", rows[0]["key"])
    assert 'penstock_notices_failing{node="1"} 1.0' in here.ok("metrics")
    for words in (["study/0"], ["--to", "me"], ["--list", "--off"]):
        assert here("job", "notify", *words).returncode == 2


@pytest.mark.parametrize("server", [Mail], indirect=True)
@pytest.mark.parametrize("mechanism", [b"PLAIN", b"LOGIN"])
def test_a_password_need_not_be_ascii(server: Any, mechanism: bytes, tmp_path: Path) -> None:
    server.mechanism = mechanism
    (tmp_path / "password").write_text("grün €\n", encoding="utf-8")
    destination = replace(server.destination, user="jörg", password_file="password")
    deliver(Notice("1", "me", "subject", "body", 0), destination, tmp_path, "me@example.org")
    assert (server.login, len(server.got)) == (["jörg", "grün €"], 1)


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is missing")
def test_a_server_may_have_its_own_certificate_authority(server: Any, tmp_path: Path) -> None:
    for name in ("own", "other"):
        words = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}"
        subprocess.run([*words.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=tmp_path, check=True)
    server.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.tls.load_cert_chain(tmp_path / "own", tmp_path / "own.key")
    if url := server.destination.webhook.replace("http:", "https:"):
        server.get_request = lambda: (server.tls.wrap_socket(server.socket.accept()[0], server_side=True), ("", 0))

    def send(ca_file: str) -> None:
        destination = replace(server.destination, webhook=url, ca_file=ca_file)
        deliver(Notice("1", "me", "subject", "body", 0), destination, tmp_path, "me@example.org")

    for name, problem in (("other", "CERTIFICATE_VERIFY_FAILED"), ("missing", "ca_file missing cannot be read")):
        with pytest.raises(NotDelivered, match=problem):
            send(name)
    send("own")
    assert len(server.got) == 1


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ("", "exactly one of"),
        ('command = "true"\nca_file = "ca.pem"', "only for e-mail and for webhooks"),
        ('email = "me"', "e-mail address"),
        ('webhook = "file:///etc/passwd"', "not an HTTP address"),
        ('email = "a@b.org"\nuser = "me"', "only one of user and password_file"),
    ],
)
def test_a_wrong_destination_is_refused(keys: str, problem: str) -> None:
    with pytest.raises(penstock.InvalidArgument, match=problem):
        parse(f"[notify.me]\n{keys}", "daemon.toml")
