"""A broker with users that keeps its data, a service in front of it, and what people read."""

import logging
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import redirect_stderr
from importlib import import_module
from io import StringIO
from pathlib import Path
from threading import Thread
from typing import Any

import click
import pytest
import uvicorn
from click.testing import CliRunner
from fastapi.testclient import TestClient
from kit.waiting import wait_until

import penstock
from shared.advice import Application
from shared.errors import told
from shared.local import Local, Unguarded, User, check_port, for_shell
from shared.options import up_options
from shared.shells import patience, silent_client
from shared.testing import AWKWARD, another_daemon
from shared.web import Caller, new_service, serve

pytestmark = pytest.mark.slow


ROLES = {"clerk": ["push:letters"]}


@pytest.fixture(scope="module")
def local() -> Iterator[Local]:
    with Local([User("ana", "clerk"), User("bob", "other")], ROLES) as local:
        yield local


@pytest.fixture(scope="module")
def web(local: Local) -> TestClient:
    local.admin.create_queue("letters")
    app = new_service("letters", local.address)

    @app.post("/letters")
    def send(client: Caller) -> dict[str, str]:
        return {"status": "success", "id": client.submit("letters", "hello").id}

    return TestClient(app)


@pytest.mark.long
def test_a_service_has_the_rights_of_its_caller(local: Local, web: TestClient) -> None:
    assert web.post("/letters").status_code == 401
    assert web.post("/login", json={"user": "ana", "password": "wrong password"}).status_code == 401
    tokens = {
        name: web.post("/login", json={"username": name, "password": f"password of {name}"}).json()["token"]
        for name in ("ana", "bob")
    }
    headers = {name: {"Authorization": f"Bearer {token}"} for name, token in tokens.items()}
    assert web.post("/letters", headers=headers["ana"]).json() == {"status": "success", "id": "letters/0"}
    refused = web.post("/letters", headers=headers["bob"])
    assert refused.status_code == 403
    assert refused.json()["message"] == "bob may not do this"
    assert web.post("/letters", auth=("ana", tokens["ana"])).json()["id"] == "letters/1"
    for user, password in (("bob", tokens["ana"]), ("ana", "password of ana")):
        assert web.post("/letters", auth=(user, password)).status_code == 401
    assert web.post("/logout", headers=headers["ana"]).json() == {"status": "success"}
    assert web.post("/letters", headers=headers["ana"]).status_code == 401
    refused = web.post("/logout", auth=("ana", local.token("ana")))
    assert refused.json()["message"] == "this token comes from no login: an administrator can revoke it"


def test_wrong_fields_are_named_all_at_once(web: TestClient) -> None:
    reply = web.post("/login", json={"user": 5})
    assert reply.status_code == 400
    assert set(reply.json()["fields"]) == {"user", "password"}


def test_wrong_methods_and_paths_are_answered_like_other_errors(web: TestClient) -> None:
    reply = web.get("/login")
    assert (reply.status_code, reply.headers["allow"]) == (405, "POST, PUT")
    hint = "the page /docs has all requests"
    assert reply.json() == {
        "status": "error",
        "message": "GET /login: Method Not Allowed, use POST or PUT",
        "hint": hint,
    }
    assert web.get("/nowhere").json() == {"status": "error", "message": "GET /nowhere: Not Found", "hint": hint}
    assert web.post("/login/").status_code == 404  # curl follows no redirect, and shows none


def test_a_wrong_method_is_answered_with_all_that_there_are() -> None:
    app = new_service("letters")
    for method in ("DELETE", "PUT", "GET"):
        app.add_api_route("/letters/{name}", lambda name: name, methods=[method])
    reply = TestClient(app).post("/letters/a")
    assert reply.headers["allow"] == "GET, PUT, DELETE"
    assert reply.json()["message"].endswith("use GET or PUT or DELETE")


def test_a_body_that_is_no_json_is_explained(web: TestClient) -> None:
    def said(**sent: Any) -> str:
        return str(web.post("/login", **sent).json()["message"])

    assert "curl --json" in said(content='{"user": "ana", "password": "x"}')  # as `curl -d` sends it
    assert "no JSON object, such as {" in said(json=["ana", "x"])
    assert said(content='{"user": 5', headers={"Content-Type": "application/json"}).startswith("body: is no JSON: ")


# -- data --------------------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_the_data_and_their_users_are_there_after_a_restart(tmp_path: Path) -> None:
    users, folder = [User("ana", "clerk"), User("bob", "other"), User("service", "other")], tmp_path / "data"
    with Local(users, ROLES, folder=folder) as local:
        local.admin.create_queue("letters")
        token = local.token("ana")
        for removed in ("bob", "service"):
            local.admin.users.remove(removed)
        with pytest.raises(penstock.AlreadyExists, match=r"another program uses .*stop it, or take another directory"):
            Local(users, ROLES, folder=folder)
    with Local(users, ROLES, folder=folder) as local:
        with penstock.connect(token=token) as ana:
            assert ana.submit("letters", "hello").id == "letters/0"
        assert local.token("ana") == token
        local.run("service", "this")  # the application needs its own users, and gets them again
        assert [local.has(user.name) for user in users] == [True, False, True]
        assert local.ending.startswith("Ctrl-C ends everything. The next `up` goes on")


def test_the_variables_of_another_daemon_are_hidden_and_come_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[set[str]] = []
    monkeypatch.setattr(Unguarded, "start", lambda _: seen.append({*os.environ}))
    monkeypatch.setattr("uvicorn.run", lambda *_, **__: seen.append({*os.environ}))
    with another_daemon(tmp_path) as variables:
        for name, value in (variables | {"PENSTOCK_TRACING": "0"}).items():
            monkeypatch.setenv(name, value)
        with Unguarded():
            pass
        serve(new_service("letters"), 0)
    for names in seen:
        assert {*variables, "PENSTOCK_TRACING"} & names == {"PENSTOCK_TRACING"}
    assert len(seen) == 2
    assert variables.items() <= os.environ.items()


@pytest.mark.parametrize("port", [0, 99999])
def test_a_port_that_no_machine_has_is_refused(port: int) -> None:
    with pytest.raises(SystemExit, match="choose one from 1 to 65535"):
        check_port(port)


@click.command()
@up_options(nodes=3)
def up(nodes: int, folder: Path | None) -> None:
    click.echo(f"{nodes} {folder}")


def test_the_options_for_data_refuse_mistakes_and_change_nothing(tmp_path: Path) -> None:
    def said(*words: str | Path) -> str:
        return CliRunner().invoke(up, list(map(str, words))).output

    assert said("--temporary") == "3 None\n"
    new = tmp_path / "new"
    assert said("--data", new, "--nodes", "1") == f"1 {new}\n"
    (new / "node-1").mkdir()
    assert "have 1 nodes, and keep them" in said("--data", new, "--nodes", "3")
    assert "give one of them" in said("--data", new, "--temporary")
    (tmp_path / "letter").touch()
    assert "has other files, such as letter" in said("--data", tmp_path)
    assert "give --data a directory" in said("--data", tmp_path / "letter" / "data")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["letter", "new"]


# -- what people read --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", penstock.PenstockError.__subclasses__(), ids=lambda kind: kind.__name__)
def test_no_error_speaks_of_the_broker(kind: type[penstock.PenstockError]) -> None:
    if kind is not penstock.InvalidArgument:  # it is about what somebody has typed
        assert "letters" not in str(told(kind("queue letters at tcp://127.0.0.1:7470")))
    assert told(kind("queue letters"), **{kind.__name__: "there is no mail"}).message == "there is no mail"


def test_people_at_a_shell_read_nothing_of_the_client(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shared.shells.SLOW_S", 0)
    log = logging.getLogger("penstock.client")
    # Not capsys: it loses what another thread writes while it is read.
    with redirect_stderr(StringIO()) as seen, silent_client(), patience("The shop does not answer yet."):
        log.warning("no broker at tcp://127.0.0.1:7470")
        wait_until(lambda: "The shop does not answer yet." in seen.getvalue(), "the note")
    log.warning("others read it")
    assert [record.message for record in caplog.records] == ["others read it"]


def test_a_request_that_no_service_takes_brings_no_advice_about_pools(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.client.jobs.idle.WARN_AFTER_S", 0.01)
    app = new_service("letters")

    def ask_nobody() -> None:
        with Unguarded() as local, penstock.connect(local.cluster.endpoints) as client:
            client.create_queue("unserved")
            app.add_api_route("/", lambda: client.submit("unserved", "hello").result(0.3))
            answer = TestClient(app).get("/")
            assert (answer.status_code, answer.json()["message"]) == (503, "nobody answers now")
            client.submit("unserved", "hello").result(0.3)

    with pytest.raises(penstock.Timeout) as late:
        ask_nobody()
    assert "GET /: " in caplog.text  # the operator still learns of the timeout
    assert "pool" not in caplog.text + str(late.value)


@pytest.mark.parametrize("name", ["data_service", "food_orders", "forecast_office", "job_results", "log_queue"])
def test_no_command_of_an_application_advises_starting_a_pool(
    name: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait() -> None:
        logging.getLogger("penstock.idle").warning("no pool runs jobs of letters")
        raise penstock.Timeout("the job did not end", "no pool runs jobs of letters")

    cli: Application = import_module(f"{name}.__main__").cli
    monkeypatch.setitem(cli.commands, "wait", click.Command("wait", callback=wait))
    error = CliRunner().invoke(cli, ["wait"]).exception
    assert str(error) == "the job did not end (the service that handles this request is not running)"
    assert caplog.messages == []


@pytest.mark.parametrize(("path", "word"), [(f"/{AWKWARD}", f"/{AWKWARD}"), ("-d/x", "./-d/x"), ("names", "./names")])
def test_a_shell_reads_a_printed_path_as_one_path(path: str, word: str) -> None:
    assert subprocess.check_output(["sh", "-c", f"printf '[%s]' {for_shell(path)}"], text=True) == f"[{word}]"


def test_who_waits_for_a_slow_start_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shared.shells.SLOW_S", 0)
    seen = StringIO()
    monkeypatch.setattr(Unguarded, "start", lambda _: wait_until(seen.getvalue, "the note"))
    with redirect_stderr(seen), Unguarded():
        assert seen.getvalue() == "Starting. On a busy machine that takes a while ...\n"


@pytest.mark.long
def test_the_page_of_all_requests_needs_no_other_site() -> None:
    sync_api = pytest.importorskip("playwright.sync_api", reason="`make check` installs playwright")
    chromium = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
    app = new_service("letters")

    @app.post("/letters/{queue}")
    def send(queue: str, copies: int, text: dict[str, str]) -> dict[str, str]:
        return {"answer": f"{copies} of {text['text']} to {queue}", "token": "a new token"}

    with socket.create_server(("127.0.0.1", 0)) as listener, sync_api.sync_playwright() as playwright:
        server = uvicorn.Server(uvicorn.Config(app, log_level="error", timeout_graceful_shutdown=0))
        thread = Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        wait_until(lambda: server.started, "the server listens")
        own = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        page = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"]).new_page()
        asked: list[str] = []
        page.on("request", lambda request: asked.append(request.url))
        page.goto(f"{own}docs")
        page.get_by_text("/letters/{queue}").click()
        page.get_by_label("queue").fill("a/b")
        page.get_by_label("copies").fill("2")
        page.get_by_label("Body").fill('{"text": "hello"}')
        page.get_by_role("button", name="Send").click()
        page.get_by_text("404 Not Found").wait_for()  # a slash belongs to no name
        page.get_by_label("queue").fill("a b")
        page.get_by_role("button", name="Send").click()
        page.get_by_text("2 of hello to a b").wait_for()
        assert page.locator("#token").input_value() == "a new token"
        assert [url for url in asked if not url.startswith(own)] == []
        server.should_exit = True
        thread.join()
