"""An administrator and two others work at their shells and over HTTP, with all services running."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from shlex import quote
from typing import Any

import pytest
from click.testing import CliRunner
from fastapi.testclient import TestClient
from shared.local import User
from shared.requests import Refused, ask
from shared.testing import free_port, running_up

import penstock
from penstock.cli.local.private_cluster import wait_until

from . import drill
from .__main__ import cli
from .masterdata import Job
from .names import ADMINISTRATION, FORECASTS, JOBS, MASTERDATA, QUEUEING
from .office import Office
from .shell import Shell, job_text
from .web import forecast_office

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

Say = Callable[[str, str], str]  # a user types a command; returns what the shell prints
PASSWORD = "four random words"


@pytest.fixture(autouse=True)
def no_note_about_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, it would stand before the output that a test compares."""
    monkeypatch.setattr("shared.shells.SLOW_S", 3600)


@pytest.fixture(scope="module")
def office(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Office]:
    """It was closed for a night: its first day has left a queue with a job, and Max has gone."""
    users, folder = (
        (User("ana", "office-manager"), User("olga", "other"), User("max", "other")),
        tmp_path_factory.mktemp("d"),
    )
    with Office(*users, folder=folder) as office:
        ask(office.admin, ADMINISTRATION, "create_queue")
        ask(office.admin, QUEUEING, "add_job", queue=1, assets=[7])
        office.admin.users.remove("max")
    with Office(*users, folder=folder) as office:
        yield office


@pytest.fixture(scope="module")
def shells(office: Office) -> Iterator[dict[str, Shell]]:
    shells = {
        name: Shell(office.address, penstock.connect(token=office.token(name))) for name in ("admin", "ana", "olga")
    }
    yield shells
    for shell in shells.values():
        shell.client.close()


@pytest.fixture
def say(shells: dict[str, Shell], capsys: pytest.CaptureFixture[str]) -> Say:
    def say(user: str, command: str) -> str:
        assert not shells[user].onecmd(command)
        return capsys.readouterr().out

    return say


@pytest.fixture
def queue(say: Say) -> str:
    return say("admin", "create_queue").split()[-1].rstrip(".")


def add(say: Say, queue: str, assets: str = "3,100", user: str = "ana") -> str:
    """Returns the id of the new job."""
    answer = say(user, f"add_job {assets} {queue}")
    assert answer.endswith(f"waits in queue {queue}.\n")
    return answer.split()[1]


@pytest.mark.long
def test_everything_is_there_after_a_restart(say: Say) -> None:
    assert "  1/1 " in say("ana", "get_queues")
    assert "max" not in say("admin", "get_users")
    assert say("ana", "pull_job 1").startswith("  1/1 ")


# -- users -------------------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_people_sign_in_and_nobody_but_themselves_knows_their_passwords(office: Office, say: Say) -> None:
    def shell(user: str, password: str | None, *lines: str) -> str:
        command = ["shell", str(office.address_file), "--user", user]
        return CliRunner().invoke(cli, command, input="\n".join(lines), env={"OFFICE_PASSWORD": password}).output

    assert "max can sign in" in shell("admin", office.first_password, "add_user max manager", *[PASSWORD] * 2, "exit")
    assert "Sign in again" in shell("max", PASSWORD, "change_password", PASSWORD, *["some other words"] * 2)
    say("admin", f"reset_password max {PASSWORD}")
    assert "max         manager" in shell("max", PASSWORD, "get_users", "exit")
    asked = shell("max", None, "wrong words", PASSWORD, "exit")
    assert asked.count("Password: ") == 2
    assert asked.index("Sorry: ") < asked.index("Hello max!")
    say("admin", "delete_user max")
    assert shell("max", PASSWORD).startswith("Error: ")


@pytest.mark.long
def test_users_see_names_and_roles_and_never_a_password(say: Say) -> None:
    seen = dict(line.split() for line in say("admin", "get_users").splitlines())
    assert seen == {"admin": "admin", "ana": "manager", "olga": "other"}
    assert say("ana", "get_users").split() == ["ana", "manager"]


@pytest.mark.long
def test_long_names_stay_apart_from_what_follows(say: Say) -> None:
    say("admin", f"add_user maria.schmidt manager {PASSWORD}")
    assert "  maria.schmidt manager\n" in say("admin", "get_users")
    say("admin", "delete_user maria.schmidt")
    job = {"user": "maria.schmidt", "first_day": 1, "last_day": 2, "status": "done", "assets": [3]}
    assert job_text("12/34567", job).startswith("  12/34567 maria.schmidt 1 to 2")


def test_nobody_can_disable_the_office(say: Say) -> None:
    assert say("admin", "delete_user service") == (
        "Sorry: there is no service in this office (look at the list of colleagues)\n"
    )
    for command in ("reset_password service", "set_role service other", f"add_user service other '{PASSWORD}'"):
        assert say("admin", command).startswith("Sorry: there is ")
    assert "last admin" in say("admin", "delete_user admin")


@pytest.mark.long
def test_the_rule_for_passwords_comes_before_one_types_it_twice(office: Office, say: Say) -> None:
    lines = "\n".join(["add_user eve other", "short", PASSWORD, PASSWORD, "quit"])
    command = ["shell", str(office.address_file), "--user", "admin", "--password", office.first_password]
    seen = CliRunner().invoke(cli, command, input=lines).output
    assert "New password, of at least 12 characters" in seen
    assert seen.count("The same again") == 1
    assert "eve can sign in" in seen
    assert say("admin", "set_role eve boss") == "Sorry: there is no role boss, but admin, manager, other\n"
    assert say("admin", "set_role eve Manager") == "eve is manager now.\n"
    assert "a eve already" in say("admin", "add_user eve other")  # and no password is asked for
    assert "'jörg' cannot be a name" in say("admin", "add_user jörg other")
    say("admin", "delete_user eve")


def test_each_role_has_its_services(say: Say, queue: str) -> None:
    for command in ("create_queue", f"delete_queue {queue}", f"add_user eve admin '{PASSWORD}'", "delete_user olga"):
        assert say("ana", command).startswith("Sorry: ana may not")
    for command in (f"add_job 1 {queue}", f"pull_job {queue}", "get_queues", "get_jobs", "delete_job 1/1"):
        assert say("olga", command) == "Sorry: olga may not do this (ask an administrator)\n"


# -- masterdata --------------------------------------------------------------------------------------------------------


def test_a_new_job_has_ten_days_and_is_in_progress(office: Office, say: Say, queue: str) -> None:
    row = office.admin.table(JOBS).get(add(say, queue))
    assert row is not None
    job = Job.model_validate(row.value)
    assert (job.user, job.assets, job.status) == ("ana", [3, 100], "in progress")
    assert job.first_day == job.created.date()
    assert (job.last_day - job.first_day).days == 10


def test_a_wrong_job_is_refused_with_all_reasons(say: Say, queue: str) -> None:
    answer = say("ana", f"add_job 101,5,-1 {queue} 2025-03-02 soon")
    assert "last_day" in answer
    answer = say("ana", f"add_job 101,5,-1 {queue}")
    assert answer == "Sorry: assets: 101 is more than 100, -1 is less than 0\n"
    assert "asset 1 came twice" in say("ana", f"add_job 1,1 {queue}")
    assert "'x' is no whole number" in say("ana", f"add_job x {queue}")
    assert "before the first one" in say("ana", f"add_job 5 {queue} 2025-03-02 2025-03-01")
    for command in ("add_job 5 999", "pull_job 999", "pull_jobs 999"):
        assert say("ana", command) == "Sorry: there is no queue 999\n"
    assert say("ana", f"get_jobs {queue}") == "There are no jobs.\n"


def test_of_two_people_who_change_a_status_the_second_one_is_told(
    say: Say, shells: dict[str, Shell], queue: str
) -> None:
    job = add(say, queue)
    seen = shells["ana"].jobs.get(job)
    assert seen is not None
    say("admin", f"set_status {job} checked")
    with pytest.raises(Refused, match="it is checked"):
        ask(shells["ana"].client, MASTERDATA, "set_status", job=job, status="cancelled", version=seen.version)
    assert "'in progress', 'checked', 'done' or 'cancelled'" in say("ana", f"set_status {job} bogus")
    assert "checked" in say("ana", f"get_jobs {queue}/")
    assert say("ana", f"set_status {job} In progress") == f"Job {job} is in progress.\n"


def test_a_deleted_job_is_not_pulled(say: Say, queue: str) -> None:
    first, second = add(say, queue), add(say, queue)
    say("ana", f"delete_job {first}")
    assert "there is no job" in say("ana", f"delete_job {first}")
    assert second in say("ana", f"pull_job {queue}")
    assert say("ana", f"pull_job {queue}") == f"Queue {queue} is empty.\n"


def test_a_cancelled_job_is_not_forecast(office: Office, say: Say, queue: str) -> None:
    first, second, third = add(say, queue), add(say, queue), add(say, queue)
    say("ana", f"set_status {first} cancelled")
    assert first not in say("ana", "get_queues")
    assert "stays so" in say("ana", f"set_status {first} 'in progress'")
    assert second in say("ana", f"pull_job {queue}")
    assert "too late to cancel" in say("ana", f"set_status {second} cancelled")
    office.admin.pause(FORECASTS)
    ask(office.admin, QUEUEING, "pull_job", queue=queue)
    say("ana", f"set_status {third} cancelled")
    office.admin.resume(FORECASTS)
    wait_until(lambda: not office.admin.describe(FORECASTS).unfinished, "the ranks do nothing", 30)
    for job in (first, third):
        assert say("ana", f"get_results {job}") == f"Job {job} has no results.\n"


# -- queues and forecasts ----------------------------------------------------------------------------------------------


def test_the_oldest_job_is_pulled_and_all_ranks_forecast_it(say: Say, queue: str) -> None:
    first, second = add(say, queue, "3,17,100"), add(say, queue)
    waiting = say("ana", "get_queues").partition(f"Queue {queue}\n")[2]
    assert [line.split()[0] for line in waiting.splitlines()] == [first, second]
    answer = say("ana", f"pull_job {queue}")
    assert answer.split()[0] == first
    values = [float(line.rpartition(":")[2]) for line in answer.splitlines()[1:]]
    assert len(values) == 3
    assert all(0 <= value <= 1 for value in values)
    assert say("ana", f"get_results {first}") in answer
    assert "done" in say("ana", f"get_jobs {first}")
    assert say("ana", f"get_results {second}") == f"Job {second} has no results.\n"


def test_people_empty_several_queues_at_once(shells: dict[str, Shell], say: Say, queue: str) -> None:
    other = say("admin", "create_queue").split()[-1].rstrip(".")
    jobs = {each: [add(say, each, str(asset)) for asset in range(5)] for each in (queue, other)}

    def pull(user: str, queue: str) -> list[str]:
        client, pulled = shells[user].client, []
        while (job := ask(client, QUEUEING, "pull_job", queue=queue)) is not None:
            pulled.append(job["id"])
        return pulled

    with ThreadPoolExecutor() as threads:
        assert dict(zip(jobs, threads.map(pull, ("ana", "admin"), jobs), strict=True)) == jobs


def test_pull_jobs_has_all_results_at_the_end(say: Say, queue: str) -> None:
    jobs = [add(say, queue, str(asset)) for asset in range(3)]
    lines = say("ana", f"pull_jobs {queue}").splitlines()
    assert [line.split()[0] for line in lines[::2]] == jobs
    assert say("ana", f"pull_jobs {queue}") == f"Queue {queue} is empty.\n"


def test_a_queue_is_deleted_with_its_jobs_and_its_index_is_not_used_again(
    say: Say, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    add(say, queue)
    answers = iter("ny")
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: next(answers))
    say("admin", f"delete_queue {queue}")
    assert f"Queue {queue}\n" in say("admin", "get_queues")
    say("admin", f"delete_queue {queue}")
    assert f"Queue {queue}\n" not in say("admin", "get_queues")
    assert say("admin", f"get_jobs {queue}") == "There are no jobs.\n"
    assert f"there is no queue {queue}" in say("admin", f"delete_queue {queue}")
    assert int(say("admin", "create_queue").split()[-1].rstrip(".")) > int(queue)


def test_wrong_commands_are_explained(say: Say) -> None:
    assert say("ana", "dance") == "Sorry: there is no command dance (help lists them)\n"
    assert "set_status JOB [STATUS]" in say("ana", "set_status")
    assert "set_status JOB [STATUS]" in say("ana", "help")
    assert say("ana", "?") == say("ana", "help")
    assert say("ana", "add_job 'a") == "Sorry: a quotation mark has no partner (write 'four random words')\n"
    assert say("ana", "") == ""


def test_assets_may_have_spaces_between_them(say: Say, queue: str) -> None:
    assert f"waits in queue {queue}" in say("ana", f"add_job 3, 4 ,5 {queue}")
    assert "assets 3, 4, 5" in say("ana", f"get_jobs {queue}/")
    assert "need commas" in say("ana", f"add_job 3 4 5 {queue}")


# -- over HTTP ---------------------------------------------------------------------------------------------------------


class Caller:
    """Somebody who sends requests."""

    def __init__(self, web: TestClient, token: str) -> None:
        self.web, self.headers = web, {"Authorization": f"Bearer {token}"}

    def __call__(self, request: str, json: Any = None, code: int = 200) -> Any:
        answer = self.web.request(*request.split(" ", 1), json=json, headers=self.headers)
        assert answer.status_code == code, answer.text
        return answer.json()


@pytest.fixture(scope="module")
def callers(office: Office) -> dict[str, Caller]:
    web = TestClient(forecast_office(office.address))
    return {name: Caller(web, office.token(name)) for name in ("admin", "ana", "olga")}


@pytest.mark.long
def test_users_log_in_and_out_over_http(office: Office, callers: dict[str, Caller]) -> None:
    admin, web = callers["admin"], callers["admin"].web
    admin("POST /users", {"user": "eve", "role": "manager", "password": PASSWORD}, 201)
    assert admin("GET /users")["users"]["eve"] == "manager"
    eve = Caller(web, web.post("/login", json={"user": "eve", "password": PASSWORD}).json()["token"])
    assert eve("GET /users")["users"] == {"eve": "manager"}
    assert eve("GET /auth?user=eve&service=queueing") == {"status": "success", "allowed": True}
    assert "may not use administration" in eve("GET /auth?user=eve&service=administration")["message"]
    assert "no token of ana" in eve("GET /auth?user=ana&service=queueing")["message"]
    narrow = Caller(web, office.token("ana", f"push:{MASTERDATA}"))
    for service, allowed in (("masterdata", True), ("queueing", False)):
        assert narrow(f"GET /auth?user=ana&service={service}")["allowed"] is allowed
    eve("PUT /login")
    assert not eve("GET /auth?user=eve&service=queueing")["allowed"]
    assert eve("GET /users", code=401)["message"] == "you are not signed in, or not any more"
    changed = {"password": "some other words", "present_password": "wrong"}
    assert "is wrong" in callers["olga"]("PUT /users/eve", changed, 401)["message"]
    callers["olga"]("PUT /users/eve", changed | {"present_password": PASSWORD})
    assert web.post("/login", json={"user": "eve", "password": PASSWORD}).status_code == 401
    admin("PUT /users/eve", {"role": "other", "password": PASSWORD})
    admin("PUT /users/eve", {}, 400)
    assert callers["ana"]("GET /users/eve")["role"] == "other"
    eve = Caller(web, office.token("eve"))
    assert eve("GET /users/ana")["role"] == "manager"
    for request in ("DELETE /users/eve", "POST /queues", "DELETE /queues/1"):
        assert callers["ana"](request, code=403)["message"] == "ana may not do this"
    admin("DELETE /users/eve")
    admin("DELETE /users/service", code=404)
    callers["ana"]("GET /users/eve", code=404)


def test_every_user_can_look_up_another_one(callers: dict[str, Caller], say: Say) -> None:
    """Olga was added with the broker's built-in role `other`, as in data from earlier versions."""
    for caller in callers.values():
        for user, role in (("admin", "admin"), ("ana", "manager"), ("olga", "other")):
            assert caller(f"GET /users/{user}") == {"status": "success", "user": user, "role": role}
        for user in ("nobody", "service", "jörg"):
            assert caller(f"GET /users/{user}", code=404)["message"] == f"there is no {user} in this office"
    assert callers["ana"].web.get("/users/ana").status_code == 401
    assert say("olga", "get_user ana").split() == ["ana", "manager"]


def test_jobs_wait_in_queues_and_are_forecast_over_http(callers: dict[str, Caller]) -> None:
    admin, ana = callers["admin"], callers["ana"]
    queue = admin("POST /queues", code=201)["queue"]
    first = ana(f"POST /queues/{queue}/push", {"assets": [3, 4]}, 201)["id"]
    second = ana(f"POST /queues/{queue}/push", {"assets": [5], "first_day": "2025-03-01"}, 201)["id"]
    assert [job["id"] for job in ana("GET /queues")["queues"][str(queue)]] == [first, second]
    assert ana(f"GET /jobs/{first}/results")["results"] is None
    assert ana(f"POST /queues/{queue}/pull")["job"]["id"] == first
    at_once = ana("POST /jobs", {"assets": [9]}, 201)["id"]
    for job, assets in ((first, {"3", "4"}), (at_once, {"9"})):
        wait_until(lambda job=job: ana(f"GET /jobs/{job}/results")["results"], "there is no forecast", 30)
        assert set(ana(f"GET /jobs/{job}/results")["results"]) == assets
    seen = ana(f"GET /jobs/{second}")["job"]
    assert seen in ana("GET /jobs")["jobs"]
    ana(f"PUT /jobs/{second}", {"status": "checked", "version": seen["version"]})
    assert "it is checked" in ana(f"PUT /jobs/{second}", {"status": "done", "version": seen["version"]}, 409)["message"]
    ana(f"DELETE /jobs/{second}")
    assert ana(f"GET /jobs/{second}/results", code=404)["message"] == f"there is no job {second}"
    assert ana(f"POST /queues/{queue}/pull")["job"] is None
    assert set(ana(f"POST /queues/{queue}/push", {"assets": [1, 1, 101]}, 400)["fields"]) == {"assets.2"}
    admin(f"DELETE /queues/{queue}")
    for request in (f"DELETE /queues/{queue}", f"POST /queues/{queue}/pull"):
        assert admin(request, code=404)["message"] == f"there is no queue {queue}"
    assert callers["olga"]("GET /jobs", code=403)["message"] == "olga may not do this"


def test_a_whole_queue_is_forecast_over_http(office: Office, callers: dict[str, Caller], say: Say, queue: str) -> None:
    ana = callers["ana"]
    request = f"POST /queues/{queue}/pull_all"
    first, cancelled, last = (add(say, queue, assets) for assets in ("3,4", "5", "6"))
    ana(f"PUT /jobs/{cancelled}", {"status": "cancelled"})
    callers["olga"](request, code=403)

    jobs = ana(request)["jobs"]
    assert [(job["id"], job["status"]) for job in jobs] == [(first, "done"), (last, "done")]
    assert [set(job["results"]) for job in jobs] == [{"3", "4"}, {"6"}]
    assert ana(request)["jobs"] == []
    ana("POST /queues/999/pull_all", code=404)

    slow = add(say, queue)
    office.admin.pause(FORECASTS)
    try:
        jobs = ana(f"{request}?wait=0.1")["jobs"]
    finally:
        office.admin.resume(FORECASTS)
    assert [(job["id"], job["status"], job["results"]) for job in jobs] == [(slow, "in progress", None)]


@pytest.mark.long
def test_the_printed_command_works_with_awkward_paths_and_the_variables_of_another_daemon(tmp_path: Path) -> None:
    with free_port() as port, running_up("forecast_office", tmp_path, "--port", port) as up:
        password = up.output.partition("The password is")[2].split()[0]
        typed = "create_queue\nadd_job 3 1\npull_job 1\nexit\n"
        seen = up.paste(f"OFFICE_PASSWORD={quote(password)} {up.line('forecast_office shell')}", typed=typed)
        assert "asset   3: " in seen


@pytest.mark.long
def test_two_people_only_wait_longer_while_services_and_the_primary_are_killed() -> None:
    assert "each was forecast once" in drill.run(kills=3)
