"""The service in front of a broker with users."""

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from fastapi.testclient import TestClient
from kit.applications import started_twice
from pydantic import ValidationError
from shared.caller import WebCaller
from shared.errors import Refused
from shared.local import Local
from shared.testing import AWKWARD, another_daemon

import penstock
from job_results import drill
from job_results.masterdata import MAILBOX, tell
from job_results.messages import JobPushed, RecordKept, RecordWanted, Result
from job_results.record_queue import WAITING
from job_results.run import MASTERDATA, PEOPLE
from job_results.service import Settings, job_results, read_settings
from penstock.testing import Broker

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

LIMIT = 3
JOB = {
    "job_id": "a", "username": "max", "timestamp": "2025-03-01T12:00:00Z", "status": "new",
    "date_range": ["2025-03-01", "2025-03-10"], "assets": [3, 5],
}  # fmt: skip
RESULT = {"job_id": "a", "username": "max", "timestamp": "2025-03-01T13:00:00Z", "assets": {"3": 0.5, "5": 0.25}}
EXAMPLES = {"jobs": JOB, "results": RESULT}


@pytest.fixture(scope="module")
def local() -> Iterator[Local]:
    with Local([*PEOPLE, MASTERDATA], {}) as local:
        local.admin.create_queue(MAILBOX)
        local.run(MASTERDATA.name, "job_results", "masterdata")
        yield local


class Caller:
    """Sends requests as one of the users."""

    def __init__(self, web: TestClient, name: str, token: str) -> None:
        self._web, self._auth = web, (name, token)

    def __call__(self, method: str, path: str, json: Any = None, code: int = 200) -> Any:
        answer = self._web.request(method, path, json=json, auth=self._auth)
        assert answer.status_code == code, answer.text
        return answer.json()


@pytest.fixture(scope="module")
def callers(local: Local) -> dict[str, Caller]:
    web = TestClient(job_results(local.address, Settings(port=1, limit=LIMIT), tell))
    return {user.name: Caller(web, user.name, local.token(user.name)) for user in PEOPLE}


@pytest.fixture(params=["jobs", "results"])
def kind(request: pytest.FixtureRequest, callers: dict[str, Caller]) -> Iterator[str]:
    """There is a queue `risk` of this kind."""
    callers["ada"]("POST", f"/{request.param}", {"queue": "risk"}, 201)
    yield request.param
    callers["ada"]("DELETE", f"/{request.param}/risk")


def contents(local: Local, kind: str) -> tuple[list[str], list[str]]:
    """The ids in the queue, and those of the records."""
    ids = [entry.body.decode() for entry in local.admin.peek(f"{kind}.risk.ids")]
    return ids, [row.key.removeprefix(WAITING) for row in local.admin.table(f"{kind}.risk").scan(WAITING)]


@pytest.mark.long_except("results")
def test_what_is_pushed_is_pulled_once_in_order(local: Local, callers: dict[str, Caller], kind: str) -> None:
    max, message = callers["max"], EXAMPLES[kind]
    for id in ("b", "a"):
        max("PUT", f"/{kind}/risk", message | {"job_id": id})
    assert contents(local, kind) == (["b", "a"], ["a", "b"])
    assert max("GET", f"/{kind}/risk")[kind[:-1]] == message | {"job_id": "b"}
    assert contents(local, kind) == (["a"], ["a"])
    assert callers["ada"]("GET", f"/{kind}/risk")[kind[:-1]] == message
    assert max("GET", f"/{kind}/risk") == {"status": "success", kind[:-1]: None}
    assert contents(local, kind) == ([], [])


def test_the_readme_adds_a_user(local: Local, tmp_path: Path) -> None:
    section = Path(__file__).with_name("README.md").read_text().partition("## Adding a user")[2].partition("\n## ")[0]
    commands = "\n".join(line for line in section.splitlines() if line.startswith("    "))
    script = commands.replace("../.venv/bin/penstock", f"{shlex.quote(sys.executable)} -P -m penstock.cli")
    with another_daemon(tmp_path) as variables:
        environment = os.environ | variables | {"ADA": f"ada:{local.token('ada')}"}
        output = subprocess.check_output(["sh", "-ec", f'{script}\necho "$EVE"'], env=environment, text=True)

    web = TestClient(job_results(local.address, Settings(port=1, limit=LIMIT), tell))
    ada = Caller(web, "ada", local.token("ada"))
    eve = Caller(web, *output.splitlines()[-1].split(":", 1))
    ada("POST", "/jobs", {"queue": "new"}, 201)
    eve("PUT", "/jobs/new", JOB | {"username": "eve"})
    assert eve("GET", "/jobs/new")["job"]["username"] == "eve"
    ada("DELETE", "/jobs/new")


def test_the_list_has_all_jobs_in_their_order(callers: dict[str, Caller], kind: str) -> None:
    for id in ("b", "a", "c"):
        callers["max"]("PUT", f"/{kind}/risk", EXAMPLES[kind] | {"job_id": id})
    callers["max"]("GET", f"/{kind}/risk")
    records = [{"position": n, **EXAMPLES[kind], "job_id": id} for n, id in enumerate(("a", "c"), 1)]
    found = callers["ada"]("GET", f"/{kind}")
    assert found == {"status": "success", "queues": ["risk"], "contents": {"risk": {"count": 2, kind: records}}}
    assert callers["ada"]("GET", f"/{kind}?queue=risk") == found
    assert callers["ada"]("GET", f"/{kind}?queue=none", code=404)["message"] == "there is no queue none"


def test_queues_and_masterdata_check_the_messages_of_each_other(local: Local, callers: dict[str, Caller]) -> None:
    callers["ada"]("POST", "/jobs", {"queue": "risk"}, 201)
    with penstock.connect(token=local.token("max")) as max:
        envelope = {"queue": "risk", "user": "max", "request": "1"}
        assert tell(max, JobPushed(**envelope, record=JOB)) == RecordKept(**envelope, job_id="a")
        with pytest.raises(Refused, match="max speaks for ada"):
            tell(max, RecordWanted(**envelope | {"user": "ada"}, kind="jobs"))
        wrong = {"message": "job pushed", "queue": "risk", "user": "max", "record": JOB | {"assets": []}}
        refused = max.call(MAILBOX, wrong, timeout=20)["refused"]
        assert {field.removeprefix("job pushed.") for field in refused["fields"]} == {"request", "record.assets"}
    with Broker() as broker, broker.connect() as client, ThreadPoolExecutor(1) as thread:
        client.create_queue(MAILBOX)
        told = thread.submit(tell, client, RecordWanted(**envelope, kind="jobs"))
        client.consumer(MAILBOX).receive(timeout=20).complete({"message": "record handed out", "record": JOB})
        with pytest.raises(ValidationError, match="queue"):
            told.result()
    assert contents(local, "jobs") == (["a"], ["a"])
    callers["ada"]("DELETE", "/jobs/risk")


def test_a_request_that_is_repeated_changes_nothing(local: Local, callers: dict[str, Caller], kind: str) -> None:
    max, first = callers["max"], EXAMPLES[kind] | {"job_id": "first"}
    for _ in range(2):
        max("PUT", f"/{kind}/risk?request=push-{kind}", first)
    max("PUT", f"/{kind}/risk", EXAMPLES[kind])
    for _ in range(2):
        assert max("GET", f"/{kind}/risk?request=pull-{kind}")[kind[:-1]] == first
    max("PUT", f"/{kind}/risk?request=push-{kind}", first)  # it was pulled meanwhile
    assert contents(local, kind) == (["a"], ["a"])
    assert callers["ada"]("GET", f"/{kind}/risk?request=pull-{kind}")[kind[:-1]] == EXAMPLES[kind]  # another user
    assert all(row.expires for row in local.admin.table(f"{kind}.risk").scan("pulled/"))


def test_the_same_request_with_another_job_or_queue_is_another_one(local: Local, callers: dict[str, Caller]) -> None:
    for kind, message in EXAMPLES.items():
        callers["ada"]("POST", f"/{kind}", {"queue": "risk"}, 201)
        for id in ("a", "b"):
            callers["max"]("PUT", f"/{kind}/risk?request=both", message | {"job_id": id})
        assert contents(local, kind) == (["a", "b"], ["a", "b"])
    for kind in EXAMPLES:
        callers["ada"]("DELETE", f"/{kind}/risk")


def test_a_request_that_comes_several_times_at_once_gets_one_job(local: Local, callers: dict[str, Caller]) -> None:
    callers["ada"]("POST", "/jobs", {"queue": "risk"}, 201)
    for id in ("a", "b", "c"):
        callers["max"]("PUT", "/jobs/risk", JOB | {"job_id": id})

    def pull(_: int) -> Any:
        while (job := callers["max"]("GET", "/jobs/risk?request=same")["job"]) is None:  # the others have all jobs now
            pass
        return job

    with ThreadPoolExecutor(4) as threads:
        jobs = [*threads.map(pull, range(4))]
    assert jobs == jobs[:1] * 4
    ids, records = contents(local, "jobs")
    assert len(ids) == 2
    assert ids == records
    callers["ada"]("DELETE", "/jobs/risk")


def test_a_push_that_is_refused_leaves_no_record(local: Local, callers: dict[str, Caller], kind: str) -> None:
    max, message = callers["max"], EXAMPLES[kind]
    max("PUT", f"/{kind}/risk", message)
    assert "already" in max("PUT", f"/{kind}/risk", message, 409)["message"]
    for id in ("b", "c"):
        max("PUT", f"/{kind}/risk", message | {"job_id": id})
    assert "queue risk is full" in max("PUT", f"/{kind}/risk", message | {"job_id": "d"}, 429)["message"]
    assert "olga" in max("PUT", f"/{kind}/risk", message | {"job_id": "d", "username": "olga"}, 403)["message"]
    assert contents(local, kind) == (["a", "b", "c"], ["a", "b", "c"])


def test_all_wrong_fields_are_named_at_once(callers: dict[str, Caller]) -> None:
    wrong = {
        "job_id": "", "username": 5, "timestamp": "noon", "status": None, "date_range": ["2025-03-02", "2025-03-01"],
        "assets": [], "colour": "red",
    }  # fmt: skip
    for kind in EXAMPLES:
        assert set(callers["max"]("PUT", f"/{kind}/risk", wrong, 400)["fields"]) == set(wrong)
        assert set(callers["max"]("PUT", f"/{kind}/risk", {}, 400)["fields"]) == set(EXAMPLES[kind])
    assert set(callers["ada"]("POST", "/jobs", {"queue": "a/b", "limit": 5}, 400)["fields"]) == {"queue", "limit"}
    assert "'für Köln' is no name: take" in callers["ada"]("POST", "/jobs", {"queue": "für Köln"}, 400)["message"]
    with pytest.raises(ValidationError, match="finite"):  # JSON would have null for it
        Result.model_validate(EXAMPLES["results"] | {"assets": {"3": float("nan")}})


def test_roles(callers: dict[str, Caller], kind: str) -> None:
    for name in ("max", "olga"):
        callers[name]("GET", f"/{kind}", code=403)
        callers[name]("POST", f"/{kind}", {"queue": "mine"}, 403)
        callers[name]("DELETE", f"/{kind}/risk", code=403)
    callers["olga"]("PUT", f"/{kind}/risk", EXAMPLES[kind] | {"username": "olga"}, 403)
    assert callers["olga"]("GET", f"/{kind}/risk", code=403)["message"] == "olga may not do this"


def test_every_request_needs_a_user_and_a_token(local: Local) -> None:
    web, token = TestClient(job_results(local.address, Settings(port=1, limit=LIMIT))), local.token("max")
    for request in ("GET /jobs", "POST /jobs", "DELETE /jobs/x", "PUT /jobs/x", "GET /jobs/x"):
        for auth in (None, ("ada", token), ("max", "wrong")):
            assert web.request(*request.split(), auth=auth).status_code == 401


def test_a_service_without_masterdata_keeps_the_records_itself(local: Local, callers: dict[str, Caller]) -> None:
    alone = TestClient(job_results(local.address, Settings(port=1, limit=LIMIT)))
    max = Caller(alone, "max", local.token("max"))
    callers["ada"]("POST", "/jobs", {"queue": "risk"}, 201)
    max("PUT", "/jobs/risk", JOB)
    assert contents(local, "jobs") == (["a"], ["a"])
    assert max("GET", "/jobs/risk")["job"] == JOB
    callers["ada"]("DELETE", "/jobs/risk")


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_request_counts_once_for_each_queue_of_a_name(
    local: Local, callers: dict[str, Caller], is_upgraded: bool
) -> None:
    for is_first in (True, False):
        callers["ada"]("POST", "/jobs", {"queue": "again"}, 201)
        if is_first and is_upgraded:
            local.admin.table("jobs.again").delete("created")  # Earlier releases did not write this row.
        for expected in (JOB, None):
            callers["max"]("PUT", f"/jobs/again?request=same-{is_upgraded}", JOB)
            assert callers["max"]("GET", "/jobs/again")["job"] == expected
        callers["ada"]("DELETE", "/jobs/again")


def test_queues_are_deleted_with_their_records(local: Local, callers: dict[str, Caller]) -> None:
    ada = callers["ada"]
    ada("POST", "/jobs", {"queue": "short"}, 201)
    ada("POST", "/jobs", {"queue": "short"}, 409)
    callers["max"]("PUT", "/jobs/short", JOB)
    local.admin.delete("jobs.short")  # as a service that died in the middle of the deletion
    assert ada("GET", "/jobs")["queues"] == []
    ada("POST", "/jobs", {"queue": "short"}, 201)
    assert ada("GET", "/jobs/short")["job"] is None
    callers["max"]("PUT", "/jobs/short", JOB)
    ada("DELETE", "/jobs/short")
    ada("DELETE", "/jobs/short", code=404)
    callers["max"]("PUT", "/jobs/short", JOB, 404)
    callers["max"]("GET", "/jobs/short", code=404)
    assert not [info for info in [*local.admin.list_queues(), *local.admin.list_tables()] if "short" in info.name]


def test_the_configuration(tmp_path: Path) -> None:
    assert read_settings().limit == 100
    file = tmp_path / "config.ini"
    file.write_text("[service]\nport = http\n[queues]\n")
    with pytest.raises(ValidationError) as wrong:
        read_settings(file)
    assert {each["loc"][0] for each in wrong.value.errors()} == {"port", "limit"}


@pytest.fixture
def variables_of_another_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with another_daemon(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield


@pytest.mark.long
@pytest.mark.usefixtures("variables_of_another_daemon")
def test_up_uses_its_own_broker_and_goes_on_with_what_was_there(tmp_path: Path) -> None:
    for start, names in enumerate(started_twice("job_results", tmp_path / AWKWARD)):
        ada, max_ = (WebCaller(f"http://{names['URL']}", names[it].partition(":")[2]) for it in ("ADA", "MAX"))
        if start == 0:
            ada.ask("POST", "jobs", {"queue": "risk"})
            max_.ask("PUT", "jobs/risk", JOB)
        else:
            assert max_.ask("GET", "jobs/risk")["job"] == JOB


@pytest.mark.long
def test_drill() -> None:
    assert drill.run(jobs=60, kill_every=15, left=10).startswith("60 jobs: 50 were handed out once, 10 are")
