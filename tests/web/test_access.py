"""Who may use the console and the HTTP API, and what other web sites cannot do."""

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest
from kit.waiting import wait_until
from starlette.exceptions import HTTPException
from starlette.testclient import TestClient
from starlette.types import Message

from penstock.cli.commands.web import load_console_key, parse_host_name
from penstock.common.errors import InvalidArgument, LimitReached, Unauthenticated
from penstock.common.sockets.curve import new_keys
from penstock.protocol.users.addresses import Address, Token
from penstock.testing import Broker
from penstock.web import access, attempts, callers, connections
from penstock.web.app import new_app
from penstock.web.settings import Settings

from .conftest import HOST, HOSTS, KEY, PASSWORD, Lab

pytestmark = pytest.mark.slow


PAGE = {"Accept": "text/html"}


@pytest.fixture
def fresh(stranger: TestClient) -> Iterator[TestClient]:
    yield stranger
    stranger.cookies.clear()


def connected(lab: Lab) -> list[str]:
    """The connections of the web process."""
    return [str(each.user) for each in lab.admin.users.clients() if each.name == callers.NAME]


# -- a broker without users --------------------------------------------------------------------------------------------


def test_one_caller_has_a_limited_number_of_waiting_requests(web: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callers, "WAITING_MAX", 1)
    with web.stream("GET", "/v1/events", headers={"Last-Event-ID": "earliest"}) as stream:
        lines = stream.iter_lines()
        next(lines)
        answer = web.post("/v1/queues/any/pull?wait_ms=1000")
        assert (answer.status_code, answer.json()["code"], answer.headers["retry-after"]) == (429, "LimitReached", "1")
    assert web.post("/v1/queues/any/pull?wait_ms=1000").status_code == 404


@pytest.mark.parametrize("path", ["/", "/v1/queues", "/openapi.json", "/logout", "/nothing"])
def test_nothing_but_the_health_checks_answers_without_the_key(fresh: TestClient, path: str) -> None:
    assert fresh.get(path).status_code == 401
    assert fresh.get(path, headers={"Authorization": "Bearer another"}).status_code == 401
    assert fresh.get(path, headers={"Cookie": f"{cookie_of(fresh)}=another"}).status_code == 401


def cookie_of(web: TestClient) -> str:
    web.post("/login", data={"token": KEY})
    (name,) = web.cookies
    web.cookies.clear()
    return name


def test_health_checks_need_no_key_and_no_known_host(fresh: TestClient) -> None:
    for path in ("/healthz", "/readyz"):
        answer = fresh.get(path, headers={"Host": "balancer"})
        assert (answer.status_code, answer.json()) == (200, {"ok": True, "problems": []})


def test_a_process_without_a_broker_is_healthy_but_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.web.health.READY_S", 0.1)
    with TestClient(new_app(Settings(("tcp://127.0.0.1:1",), key=KEY, hosts=HOSTS))) as web:
        assert web.get("/healthz").status_code == 200
        answer = web.get("/readyz")
        assert (answer.status_code, answer.json()["ok"]) == (503, False)
        assert "tcp://127.0.0.1:1" in answer.json()["problems"][0]


@pytest.mark.long
def test_a_running_process_follows_the_cluster_to_new_nodes(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.client.connection.plain_socket.TIMEOUT_S", 60)  # a closed port refuses at once
    gone = Address.parse(lab.address)._replace(nodes={"tcp://127.0.0.1:1": new_keys().public})
    with TestClient(new_app(Settings((), str(gone), hosts=HOSTS))) as web:
        assert web.get("/readyz").json()["problems"] == ["no node answers at tcp://127.0.0.1:1"]
    with TestClient(new_app(Settings((), str(gone), hosts=HOSTS, read_address=lambda: lab.address))) as web:
        assert web.get("/address").text.strip() == str(gone)
        assert web.get("/readyz").json() == {"ok": True, "problems": []}
        assert web.get("/address").text.strip() == lab.address
        assert web.post("/v1/login", json={"user": "ana", "password": PASSWORD}).status_code == 200


def test_a_broker_without_users_has_no_address(fresh: TestClient) -> None:
    assert fresh.get("/address").status_code == 404


def test_the_printed_link_gives_a_cookie_and_leaves_no_key_in_the_address(fresh: TestClient) -> None:
    answer = fresh.get("/", params={"key": KEY, "sort": "name"}, headers=PAGE)
    assert (answer.status_code, answer.headers["location"]) == (303, "/?sort=name")
    assert {"HttpOnly", "SameSite=strict"} <= {*answer.headers["set-cookie"].split("; ")}
    assert fresh.get("/", headers=PAGE).status_code == 200


def test_the_link_stays_the_same_if_its_key_has_a_file(tmp_path: Path) -> None:
    file = tmp_path / "key"
    key = load_console_key(str(file))
    assert (load_console_key(str(file)), file.stat().st_mode & 0o777) == (key, 0o600)
    assert load_console_key(None) != load_console_key(None)
    file.write_text("")
    with pytest.raises(InvalidArgument, match="does not contain a valid key"):
        load_console_key(str(file))


def test_who_comes_without_a_key_is_asked_for_it_and_sees_no_error(fresh: TestClient) -> None:
    answer = fresh.get("/queues", headers=PAGE)
    assert (answer.status_code, 'role="alert"' in answer.text, 'name="token"' in answer.text) == (401, False, True)


def test_a_wrong_link_gives_no_cookie(fresh: TestClient) -> None:
    answer = fresh.get("/", params={"key": "another"}, headers=PAGE)
    assert (answer.status_code, [*fresh.cookies]) == (401, [])
    assert "use the link" in answer.text


def test_curl_may_send_the_key_as_a_password(fresh: TestClient) -> None:
    assert fresh.get("/v1/whoami", auth=("anybody", KEY)).status_code == 200
    assert fresh.get("/v1/whoami", headers={"Authorization": "Basic ???"}).status_code == 401


# -- other web sites ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("written", ["Broker.example", "https://broker.example/", "broker.example:7475"])
def test_the_name_of_a_host_may_be_copied_from_a_browser(written: str) -> None:
    assert parse_host_name(written) == "broker.example"


def test_a_name_that_points_here_by_the_will_of_a_stranger_is_refused(web: TestClient) -> None:
    answer = web.get("/v1/whoami", headers={"Host": "rebound.example"})
    assert (answer.status_code, "--host" in answer.json()["detail"]) == (421, True)
    for known in (HOST, f"{HOST}:7475", "127.0.0.1:7475", "[::1]:7475"):
        assert web.get("/v1/whoami", headers={"Host": known}).status_code == 200, known


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Sec-Fetch-Site": "same-origin"}, 303),
        ({"Origin": f"http://{HOST}"}, 303),  # without TLS, browsers do not send the other one
        ({}, 303),  # no browser
        ({"Sec-Fetch-Site": "same-site"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
        ({"Origin": f"http://{HOST}:8080"}, 403),
        ({"Origin": "null"}, 403),
    ],
)
def test_forms_of_other_sites_change_nothing(fresh: TestClient, headers: dict[str, str], status: int) -> None:
    fresh.post("/login", data={"token": KEY})
    assert fresh.post("/logout", headers=headers).status_code == status


def test_pages_of_other_sites_cannot_even_ask_with_the_cookie(fresh: TestClient) -> None:
    """Other ports are the same site: they get no answer to read, but could use up what this user may wait for."""
    fresh.post("/login", data={"token": KEY})
    for site in ("same-site", "cross-site"):
        script = {"Sec-Fetch-Site": site, "Sec-Fetch-Mode": "cors"}
        assert fresh.get("/v1/events", headers=script).status_code == 403
        link = {"Sec-Fetch-Site": site, "Sec-Fetch-Mode": "navigate"}
        assert fresh.get("/v1/whoami", headers=link).status_code == 200
    assert fresh.get("/v1/whoami", headers={"Origin": f"http://{HOST}:8080"}).status_code == 403


def test_a_link_from_another_site_finds_the_cookie_at_the_second_try(fresh: TestClient) -> None:
    answer = fresh.get("/queues/mail", headers=PAGE | {"Sec-Fetch-Site": "cross-site"})
    assert 'http-equiv="refresh"' in answer.text
    assert 'name="token"' in fresh.get("/queues/mail", headers=PAGE | {"Sec-Fetch-Site": "same-origin"}).text


def test_only_named_sites_get_answers_for_their_scripts(broker: Broker) -> None:
    site = {"Origin": "https://lab.example"}
    asked = site | {"Access-Control-Request-Method": "GET", "Access-Control-Request-Headers": "authorization"}
    for origins, allowed in (((), None), (("https://lab.example",), "https://lab.example")):
        settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS, origins=origins)
        with TestClient(new_app(settings)) as web:
            assert web.options("/v1/whoami", headers=asked).headers.get("access-control-allow-origin") == allowed
            answer = web.get("/v1/whoami", headers=site | {"Authorization": f"Bearer {KEY}"})
            assert answer.headers.get("access-control-allow-origin") == allowed
            assert "access-control-allow-credentials" not in answer.headers


def test_no_page_runs_scripts_of_strangers_or_lies_in_a_frame(fresh: TestClient) -> None:
    policy = fresh.get("/login").headers["content-security-policy"]
    assert "default-src 'self'" in policy
    assert "frame-ancestors 'none'" in policy


# -- a reverse proxy ---------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["", "/lab"])  # some proxies take it off, others do not
def test_all_links_lead_below_the_root_path(broker: Broker, prefix: str) -> None:
    settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS, root_path="/lab")
    with TestClient(new_app(settings), follow_redirects=False) as web:
        answer = web.get(f"{prefix}/", params={"key": KEY})
        assert answer.headers["location"] == "/lab/"
        assert "Path=/lab;" in answer.headers["set-cookie"]
        assert 'href="/lab/static/console.css' in web.get(f"{prefix}/login").text
        assert web.get(f"{prefix}/static/console.css").status_code == 200
        assert web.get(f"{prefix}/openapi.json", auth=("", KEY)).json()["servers"] == [{"url": "/lab"}]


def test_the_cookie_is_for_https_only_if_the_console_is(broker: Broker) -> None:
    app = new_app(Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS))
    for url, secure in ((f"http://{HOST}", False), (f"https://{HOST}", True)):
        with TestClient(app, url, follow_redirects=False) as web:
            assert ("Secure" in web.get("/", params={"key": KEY}).headers["set-cookie"]) is secure


# -- a broker with users -----------------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_link_with_a_token_logs_nobody_in(browser: TestClient, lab: Lab) -> None:
    """Otherwise somebody could have others work as himself, and read what they write."""
    token = lab.admin.users.add_token("trap", user="ana")
    answer = browser.get("/", params={"key": token}, headers=PAGE)
    assert (answer.status_code, [*browser.cookies]) == (401, [])


@pytest.mark.long
def test_a_user_logs_in_works_and_logs_out(browser: TestClient, lab: Lab) -> None:
    lab.admin.create_queue("prices", exist_ok=True)
    wanted = browser.get("/queues/prices?sort=age", headers=PAGE)
    assert (wanted.status_code, 'value="/queues/prices?sort=age"' in wanted.text) == (401, True)

    form = {"user": "ana", "password": PASSWORD, "then": "/queues/prices?sort=age"}
    answer = browser.post("/login", data=form)
    assert (answer.status_code, answer.headers["location"]) == (303, "/queues/prices?sort=age")
    assert browser.get("/v1/queues/prices").status_code == 200
    assert connected(lab) == ["ana"]

    cookies = dict(browser.cookies)
    with TestClient(new_app(Settings((), lab.address, hosts=HOSTS)), cookies=cookies) as restarted:
        assert restarted.get("/v1/queues/prices").status_code == 200

    assert browser.post("/logout").status_code == 303
    assert [*browser.cookies] == []
    browser.cookies.update(cookies)
    assert browser.get("/v1/queues/prices").status_code == 401  # also for who has kept it


@pytest.mark.parametrize("then", ["https://evil.example/", "//evil.example/", "/\\evil.example", ""])
def test_a_login_leads_to_no_other_site(fresh: TestClient, then: str) -> None:
    assert fresh.post("/login", data={"token": KEY, "then": then}).headers["location"] == "/"


def test_a_token_logs_in_and_outlives_the_logout(browser: TestClient, lab: Lab) -> None:
    token = lab.admin.users.add_token("browser", user="ana", scope=["see:*"])
    assert browser.post("/login", data={"token": f" {token}\n"}).status_code == 303
    assert browser.post("/v1/queues/new/pause").status_code in (403, 404)
    browser.post("/logout")
    assert browser.get("/v1/whoami", headers={"Authorization": f"Bearer {token}"}).status_code == 200
    lab.admin.users.revoke_token("browser", user="ana")
    wait_until(
        lambda: browser.get("/v1/queues/prices", auth=("ana", token)).status_code == 401, "a revoked token works"
    )


@pytest.mark.long
def test_programs_send_user_and_password_or_user_and_token(browser: TestClient, lab: Lab) -> None:
    token = lab.admin.users.add_token("curl", user="ana")
    assert browser.get("/v1/whoami", auth=("ana", token)).status_code == 200
    assert browser.get("/v1/whoami", auth=("bob", token)).status_code == 401
    with ThreadPoolExecutor(8) as pool:
        answers = pool.map(lambda _: browser.get("/v1/whoami", auth=("ana", PASSWORD)).status_code, range(8))
        assert [*answers] == [200] * 8
    assert connected(lab) == ["ana", "ana"]  # one for the token, one for the password


def test_a_token_of_another_cluster_makes_no_connection(browser: TestClient, lab: Lab) -> None:
    """Its text names the nodes, and a stranger could name any host of the network."""
    token = Token.parse(lab.admin.users.add_token("moved", user="ana"))
    moved = token._replace(address=token.address._replace(realm="00" * 16, nodes={"tcp://127.0.0.1:1": "x" * 40}))
    answer = browser.get("/v1/whoami", headers={"Authorization": f"Bearer {moved}"})
    assert answer.status_code == 401


def test_a_wrong_password_is_an_error_on_the_page(browser: TestClient) -> None:
    answer = browser.post("/login", data={"user": "ana", "password": "four wrong words", "then": "/jobs"})
    assert (answer.status_code, [*browser.cookies]) == (401, [])
    assert 'value="ana"' in answer.text
    assert 'value="/jobs"' in answer.text


async def try_password(tries: attempts.Attempts, user: str, host: str, is_right: bool) -> None:
    async with tries.attempt(user, host):
        if not is_right:
            raise Unauthenticated("wrong")


def test_each_wrong_password_takes_longer_than_the_one_before(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1000.0
    monkeypatch.setattr(attempts.time, "monotonic", lambda: now_s)

    async def guess() -> None:
        nonlocal now_s
        tries = attempts.Attempts()
        for pause_s in (0, 1, 3, 7, 15, 31, 60, 60):
            with pytest.raises(Unauthenticated):
                await try_password(tries, "ana", "host", False)
            if pause_s:
                now_s += pause_s - 0.1
                with pytest.raises(LimitReached, match="wrong passwords for ana"):
                    await try_password(tries, "ana", "host", True)
                await try_password(tries, "ana", "another host", True)
                now_s += 0.1
        await try_password(tries, "ana", "host", True)
        with pytest.raises(Unauthenticated):
            await try_password(tries, "ana", "host", False)
        await try_password(tries, "ana", "host", True)

    asyncio.run(guess())


def test_a_connection_ends_when_nobody_uses_it(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callers, "IDLE_S", 0.05)
    token = lab.admin.users.add_token("idle", user="ana")
    with TestClient(new_app(Settings((), lab.address, hosts=HOSTS))) as web:
        assert web.get("/v1/whoami", auth=("ana", token)).status_code == 200
        wait_until(lambda: connected(lab) == [], "an idle connection stays")
        assert web.get("/v1/whoami", auth=("ana", token)).status_code == 200


def test_somebody_who_guesses_all_the_time_keeps_no_other_host_out() -> None:
    async def guess() -> None:
        tries, order = attempts.Attempts(), []

        async def log_in(user: str, host: str) -> None:
            async with tries.attempt(user, host):
                await asyncio.sleep(0)
                order.append(host)

        guesses = [asyncio.create_task(log_in(f"user{number}", "bad")) for number in range(attempts.WAITING_MAX)]
        await asyncio.sleep(0)
        with pytest.raises(LimitReached, match="from bad"):
            await log_in("ana", "bad")
        await log_in("ana", "good")
        assert order.index("good") <= attempts.CONCURRENT_CHECKS_MAX
        await asyncio.gather(*guesses)
        await log_in("ana", "bad")

    asyncio.run(guess())


def test_who_has_no_key_sends_little_and_at_once(fresh: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    for path in ("/login", "/v1/login"):
        assert fresh.post(path, content=b" " * (access.LOGIN_MAX + 1)).status_code == 413

    async def nothing() -> Message:
        await asyncio.sleep(3600)
        raise AssertionError

    async def late() -> None:
        with pytest.raises(HTTPException) as caught:
            await access._Body(nothing, is_open=True).receive()
        assert (caught.value.status_code, caught.value.headers) == (408, {"Connection": "close"})

    monkeypatch.setattr(access, "LOGIN_TIMEOUT_S", 0.01)
    asyncio.run(late())


def test_bodies_that_wait_in_memory_are_limited(web: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callers, "BODY_BYTES_MAX", 1000)
    for _ in range(3):  # what was answered no longer counts
        assert web.post("/v1/queues/no/messages", content=b"x" * 900).status_code == 404
    answer = web.post("/v1/queues/no/messages", content=b"x" * 1001)
    assert (answer.status_code, answer.json()["code"]) == (429, "LimitReached")


@pytest.mark.parametrize(("method", "at_once"), [("next", 0), ("start", callers.STARTS_PER_ITERATION)])
def test_what_many_requests_of_one_caller_do_leaves_room_for_others(method: str, at_once: int) -> None:
    async def work() -> None:
        turns, done = callers.Turns(), []

        async def go_on(number: int) -> None:
            await getattr(turns, method)()
            done.append(number)

        many = [asyncio.create_task(go_on(number)) for number in range(1000)]
        for _ in range(10):  # another caller, whose request takes so many steps
            await asyncio.sleep(0)
        assert at_once < len(done) <= at_once + 10
        await asyncio.gather(*many)
        assert done == [*range(1000)]

    asyncio.run(work())


def test_a_connection_without_a_request_is_closed(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "HEADERS_TIMEOUT_S", 0.1)
    port = urlsplit(url).port
    for beginning in (b"", b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n"):
        with socket.create_connection(("127.0.0.1", port), timeout=20) as slow:
            slow.sendall(beginning)
            assert slow.recv(100) == b""


def test_a_cookie_of_another_server_cannot_break_pages_or_lead_away(web: TestClient) -> None:
    for note in ("[" * 3000, quote('{"text": "Log in", "link": "//evil.example"}')):
        answer = web.get("/queues", headers=PAGE | {"Cookie": f"penstock-note={note}"})
        assert (answer.status_code, "evil" in answer.text) == (200, False)
