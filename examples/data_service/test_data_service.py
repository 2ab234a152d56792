"""The service with its workers, as processes."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from fastapi.testclient import TestClient
from kit.applications import started_twice
from kit.waiting import wait_until
from shared.caller import WebCaller
from shared.local import Local
from shared.testing import AWKWARD, another_daemon

from . import drill
from .__main__ import cli
from .run import ROLES, USERS
from .service import data_service
from .worker import READS, WORKERS, WRITES, create

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

WINDOW_S = 1
MOST = 4
Ask = Callable[..., dict[str, Any]]  # (method, path, body, code=200)


@pytest.fixture(scope="module")
def local() -> Iterator[Local]:
    with Local(USERS, ROLES) as local:
        create(local.admin)
        create(local.admin)  # which changes nothing
        local.run("workforce", "data_service", "workforce", "--window", str(WINDOW_S), "--most", str(MOST))
        # Processes start one after the other here, which may take longer than a request waits.
        workers = local.admin.table(WORKERS)
        wait_until(lambda: {READS, WRITES} <= {row.value for row in workers.scan()}, "a master and a worker")
        yield local


@pytest.fixture(scope="module")
def web(local: Local) -> TestClient:
    return TestClient(data_service(local.address))


@pytest.fixture(scope="module")
def asks(local: Local, web: TestClient) -> dict[str, Ask]:
    """What each user may ask."""

    def ask_as(token: str) -> Ask:
        def ask(method: str, path: str, body: Any = None, code: int = 200) -> dict[str, Any]:
            reply = web.request(method, path, json=body, headers={"Authorization": f"Bearer {token}"})
            assert reply.status_code == code, reply.text
            found: dict[str, Any] = reply.json()
            assert found["status"] == ("success" if code == 200 else "error")
            return found

        return ask

    return {name: ask_as(local.token(name)) for name in ("rita", "wilma", "otto")}


@pytest.fixture
def read(asks: dict[str, Ask]) -> Callable[[str], list[dict[str, Any]]]:
    return lambda sql: asks["rita"]("POST", "/read", {"sql": sql})["rows"]


@pytest.fixture
def write(asks: dict[str, Ask]) -> Ask:
    """On an empty database."""
    asks["wilma"]("DELETE", "/rows")

    def write(sql: str, *values: Any, code: int = 200, request: str = "") -> dict[str, Any]:
        path = f"/write?request={request}" if request else "/write"
        return asks["wilma"]("POST", path, {"sql": sql, "values": values}, code)

    return write


ADD = "INSERT INTO riders (name) VALUES (?) RETURNING id"


@pytest.mark.long
def test_the_index_page(web: TestClient) -> None:
    page = web.get("/")
    assert page.headers["content-type"].startswith("text/html")
    assert "Kill the master" in page.text


@pytest.mark.long
def test_write_read_and_clear(asks: dict[str, Ask], write: Ask, read: Any) -> None:
    assert write(ADD, "ana") == {"status": "success", "rows": [{"id": 1}], "changed": 1}
    write("INSERT INTO rides (rider, start, goal) VALUES (1, 'home', 'sea')")
    for trips in range(1, 21):
        write("UPDATE riders SET trips = trips + 1")
        assert read("SELECT * FROM riders") == [{"id": 1, "name": "ana", "trips": trips}]
    assert "UNIQUE" in write(ADD, "ana", code=409)["message"]
    assert "syntax" in write("INSERT riders", code=400)["message"]
    assert write("DELETE FROM riders WHERE id = 5")["changed"] == 0
    many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT i FROM n"
    assert "at most 999 changes" in write(f"INSERT INTO riders (name) {many}", 1000, code=413)["message"]
    write(f"INSERT INTO riders (name) {many}", 999)
    assert write("DELETE FROM riders WHERE id > 701")["changed"] == 299
    assert asks["wilma"]("DELETE", "/rows")["changed"] == 702
    assert read("SELECT * FROM riders") == []


@pytest.mark.long
def test_a_request_that_is_repeated_writes_once(write: Ask, read: Any) -> None:
    first = write(ADD, "ana", request="17")
    assert write(ADD, "ana", request="17") == first
    assert len(read("SELECT * FROM riders")) == 1
    assert write("INSERT riders", request="17", code=400)  # another statement is another request
    write(ADD, "bo", request="17")
    assert len(read("SELECT * FROM riders")) == 2


def test_wrong_requests(asks: dict[str, Ask]) -> None:
    assert asks["rita"]("GET", "/read", code=405)["message"].endswith("use POST")
    asks["rita"]("GET", "/nowhere", code=404)
    assert set(asks["rita"]("POST", "/read", {"values": 5, "colour": "red"}, 400)["fields"]) == {
        "sql", "values", "colour",
    }  # fmt: skip
    wrong = asks["rita"]("POST", "/read", {"sql": "SELECT ?", "values": [["a"]]}, 400)
    assert wrong["message"] == "values: ['a'] is no text, number or null"


def test_roles(asks: dict[str, Ask]) -> None:
    asks["rita"]("POST", "/write", {"sql": "DELETE FROM riders"}, 403)
    asks["rita"]("DELETE", "/rows", code=403)
    for name in ("rita", "wilma"):
        asks[name]("POST", "/crash/master", code=403)


def test_jobs_that_came_past_the_service(local: Local) -> None:
    for wrong in (5, {"sql": 5}, {"colour": "red"}, {"sql": "SELECT ?", "values": [[]]}):
        for queue in (READS, "data.writes"):
            assert local.admin.call(queue, wrong, timeout=20)["code"] == 400


@pytest.mark.long
def test_crashed_workers_are_replaced(asks: dict[str, Ask], write: Ask, read: Any) -> None:
    write(ADD, "ana")

    def workers() -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = asks["rita"]("GET", "/workers")["workers"]
        return found

    def complete() -> dict[str, int] | None:
        """The pids of both, once the reads of earlier tests ask for no third one."""
        found = asks["rita"]("GET", "/workers")
        pids = {each["role"]: each["pid"] for each in found["workers"]}
        return pids if found["wanted"] == found["live"] == len(pids) == 2 else None

    for role in ("master", "worker"):
        before = wait_until(complete, "a master and a worker")
        assert asks["otto"]("POST", f"/crash/{role}")["pid"] == before[role]
        assert before[role] not in [each["pid"] for each in workers()]
        write("UPDATE riders SET trips = trips + 1")
        assert read("SELECT trips FROM riders") == [{"trips": 1 if role == "master" else 2}]


@pytest.mark.long
def test_more_reads_get_more_workers(local: Local, asks: dict[str, Ask]) -> None:
    def has(count: int) -> bool:
        found = asks["rita"]("GET", "/workers")
        pids = [each["pid"] for each in found["workers"]]
        assert (found["live"], pids) == (len(pids), sorted(pids))
        return found["wanted"] == found["live"] == count

    def reads_have_enough() -> bool:
        if local.admin.describe(READS).unfinished == 0:
            local.admin.submit_many(READS, [{"sql": "SELECT 1"}] * 60)
        return has(MOST)

    wait_until(reads_have_enough, "workers for 60 reads")
    wait_until(lambda: has(2), "fewer workers without reads")


def test_a_process_with_the_id_of_a_former_worker_is_left_alone(local: Local, asks: dict[str, Ask]) -> None:
    stranger = f"{os.getpid():08}"  # a worker had this id before the machine stopped
    local.admin.table(WORKERS).put(stranger, READS)
    assert os.getpid() not in [each["pid"] for each in asks["rita"]("GET", "/workers")["workers"]]
    local.admin.table(WORKERS).delete(stranger)


def test_one_worker_is_too_few() -> None:
    """The master answers no reads."""
    assert "not in the range x>=2" in CliRunner().invoke(cli, ["up", "--temporary", "--most", "1"]).output


@pytest.fixture
def variables_of_another_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with another_daemon(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield


@pytest.mark.usefixtures("variables_of_another_daemon")
@pytest.mark.long
def test_up_uses_its_own_broker_and_goes_on_with_what_was_there(tmp_path: Path) -> None:
    for start, names in enumerate(started_twice("data_service", tmp_path / AWKWARD)):
        rita, wilma = (WebCaller(f"http://{names['URL']}", names[it].partition(":")[2]) for it in ("RITA", "WILMA"))
        if start == 0:
            wilma.ask("POST", "write", {"sql": ADD, "values": ["ana"]})
        assert rita.ask("POST", "read", {"sql": "SELECT name FROM riders"})["rows"] == [{"name": "ana"}]


@pytest.mark.long
def test_drill() -> None:
    assert "none was lost" in drill.run(seconds=6)
