"""People without a key: whatever they send, they get a clear answer, and keep nobody else out."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from random import Random
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest
from kit.waiting import wait_until
from starlette.testclient import TestClient

from penstock.common.errors import LimitReached, Unauthenticated
from penstock.common.sockets.curve import new_keys
from penstock.protocol.users.addresses import Address, Token
from penstock.web import attempts, callers, connections, proxies
from penstock.web.app import new_app
from penstock.web.callers import Callers, Credential
from penstock.web.settings import Settings

from .conftest import HOSTS, Lab

pytestmark = pytest.mark.slow

KEYS = new_keys()
ADDRESS = Address("ab" * 16, {"tcp://127.0.0.1:1": KEYS.public})


def token_of(user: str, address: Address = ADDRESS) -> Token:
    return Token(address, new_keys().secret, user)


class Broker:
    """Stands in for the connections to a broker. Those for the keys in `slow` wait until `go_on`."""

    def __init__(self, *valid: Token) -> None:
        self.valid = {token.secret: token.user for token in valid}
        self.asked = 0
        self.is_away = False

    async def connect(self, address: str, token: str, **options: Any) -> Any:
        self.asked += 1
        secret = Token.parse(token).secret
        while self.is_away and secret not in self.valid:
            await asyncio.sleep(0.001)
        if secret not in self.valid:
            raise Unauthenticated("refused")

        async def whoami() -> Any:
            return SimpleNamespace(user=self.valid[secret])

        async def close() -> None:
            pass

        nodes = SimpleNamespace(members_index=0)
        connection = SimpleNamespace(session=SimpleNamespace(known_nodes=nodes))
        return SimpleNamespace(whoami=whoami, close=close, _connection=connection)


def trying(broker: Broker, monkeypatch: pytest.MonkeyPatch, work: Callable[[Callers], Awaitable[None]]) -> None:
    monkeypatch.setattr(callers, "connect_async", broker.connect)

    async def run() -> None:
        some = Callers(Settings((), str(ADDRESS)))
        await work(some)
        await some.close()

    asyncio.run(run())


async def visit(some: Callers, token: Token | str, host: str = "home", user: str = "") -> None:
    async with some.using(Credential(str(token), user), host):
        pass


def test_only_a_valid_key_takes_a_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever else somebody sends, and however many of it at a time."""
    ana, bob = token_of("ana"), token_of("bob")
    broker = Broker(ana, bob)
    monkeypatch.setattr(callers, "CALLERS_MAX", 2)
    monkeypatch.setattr(callers, "TURN_S", 0.01)

    async def work(some: Callers) -> None:
        broker.is_away = True
        guesses = [asyncio.create_task(visit(some, token_of("ana"), "bad")) for _ in range(20)]
        await asyncio.sleep(0.05)
        await visit(some, ana)
        await visit(some, bob, "bad")  # the same host: behind them, but not forever
        broker.is_away = False
        assert all(isinstance(each, Unauthenticated) for each in await asyncio.gather(*guesses, return_exceptions=True))

    trying(broker, monkeypatch, work)


def test_a_key_that_no_broker_could_know_is_refused_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    broker = Broker()

    async def work(some: Callers) -> None:
        for wrong in (
            "",
            "key",
            "pstk1_",
            "pstk1_kZWZ",
            str(ADDRESS),
            token_of("ana", ADDRESS._replace(realm="cd" * 16)),
        ):
            with pytest.raises(Unauthenticated):
                await visit(some, wrong)
        with pytest.raises(Unauthenticated, match="no user is called"):
            await visit(some, "a password", user="x" * 10_000)

    trying(broker, monkeypatch, work)
    assert broker.asked == 0


def test_one_key_has_one_place_however_its_token_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    ana = token_of("ana")
    broker = Broker(ana)

    async def work(some: Callers) -> None:
        for number in range(5):
            await visit(
                some, ana._replace(user=f"ana{number}", expires_ms=number), user=" ana" if number % 2 else "ana "
            )

    trying(broker, monkeypatch, work)
    assert broker.asked == 1


def test_who_has_sent_nothing_for_longest_makes_room_and_comes_again(monkeypatch: pytest.MonkeyPatch) -> None:
    tokens = [token_of(user) for user in ("ana", "ana", "bob", "eve")]
    broker = Broker(*tokens)
    monkeypatch.setattr(callers, "CALLERS_MAX", 3)
    monkeypatch.setattr(callers, "CALLERS_PER_USER_MAX", 1)

    async def work(some: Callers) -> None:
        for token in (*tokens, *tokens):
            await visit(some, token)
        async with some.using(Credential(str(tokens[0])), "home"):
            with pytest.raises(LimitReached):  # one user can have as many tokens as he likes
                await visit(some, tokens[1])
            await visit(some, tokens[2])

    trying(broker, monkeypatch, work)


def test_one_host_can_have_a_limited_number_of_keys_checked_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    ana = token_of("ana")
    broker = Broker(ana)
    monkeypatch.setattr(callers, "PENDING_TOKENS_MAX", 3)
    monkeypatch.setattr(callers, "TURN_S", 60)  # nobody leaves the line meanwhile

    async def work(some: Callers) -> None:
        some._line = attempts.WaitingLine(callers.PENDING_TOKENS_MAX)
        broker.is_away = True
        guesses = [asyncio.create_task(visit(some, token_of("ana"), "bad")) for _ in range(3)]
        await asyncio.sleep(0.01)
        with pytest.raises(LimitReached, match="from bad"):
            await visit(some, token_of("ana"), "bad")
        await visit(some, ana)
        broker.is_away = False
        await asyncio.gather(*guesses, return_exceptions=True)

    trying(broker, monkeypatch, work)


def test_who_sends_many_wrong_tokens_does_not_fill_the_line_of_his_host(monkeypatch: pytest.MonkeyPatch) -> None:
    ana = token_of("ana")
    broker = Broker(ana)

    async def work(some: Callers) -> None:
        guesses = [asyncio.create_task(visit(some, token_of("ana"), "bad")) for _ in range(100)]
        await asyncio.sleep(0)
        await visit(some, ana, "bad")
        errors = [type(each) for each in await asyncio.gather(*guesses, return_exceptions=True)]
        assert errors.count(Unauthenticated) + errors.count(LimitReached) == 100
        assert broker.asked < 30
        await asyncio.gather(*(visit(some, token_of("ana"), "bad") for _ in range(3)), return_exceptions=True)

    trying(broker, monkeypatch, work)


def test_a_bug_while_a_key_is_checked_frees_its_place(monkeypatch: pytest.MonkeyPatch) -> None:
    ana = token_of("ana")
    broker = Broker(ana)

    async def fail(*args: Any, **options: Any) -> Any:
        raise RuntimeError("a bug")

    async def work(some: Callers) -> None:
        monkeypatch.setattr(callers, "connect_async", fail)
        with pytest.raises(RuntimeError):
            await visit(some, ana)
        monkeypatch.setattr(callers, "connect_async", broker.connect)
        await visit(some, ana)

    trying(broker, monkeypatch, work)


def test_a_thousand_wrong_passwords_are_followed_by_the_same_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 0.0
    monkeypatch.setattr(attempts.time, "monotonic", lambda: now_s)

    async def guess() -> None:
        nonlocal now_s
        tries = attempts.Attempts()
        for _ in range(1100):
            now_s += attempts.PAUSE_MAX_S
            with pytest.raises(Unauthenticated):
                async with tries.attempt("ana", "host"):
                    raise Unauthenticated("wrong")
        with pytest.raises(LimitReached, match="try again in 60 s"):
            async with tries.attempt("ana", "host"):
                pass

    asyncio.run(guess())


# -- odd requests ------------------------------------------------------------------------------------------------------

ODD = (
    b"", b"[", b"[::1", b"http://[", b"\xe9\xff", b"Basic \xe9", b"Basic Og==", b"Basic /w==", b"Bearer \xff",
    b"Bearer pstk1_kZWZ", b"Bearer " + b"x" * 5000, b"Digest x", b"a=b;c", b"penstock-note=%ff%5b", b"-1", b"1,2",
    b"text/html", b"text/event-stream", b"same-site", b"gzip", b"br", b"application/x-www-form-urlencoded",
    b"multipart/form-data", b"multipart/form-data; boundary=x", b"application/json", b"1.2.3.4:x", b"a,b,",
)  # fmt: skip
HEADERS = (
    b"host", b"origin", b"authorization", b"cookie", b"referer", b"accept", b"content-type", b"x-forwarded-for",
    b"x-forwarded-proto", b"sec-fetch-site", b"content-encoding", b"access-control-request-method",
)  # fmt: skip
PATHS = ("/", "/login", "/v1/login", "/healthz", "/v1/queues", "/static/../x", "/static/\0", "//x", "/openapi.json", "")
QUERIES = (b"", b"key=%ff", b"key=", b"key=\xff", b"a&a=1&%")
BODIES = (
    b"", b"{", b'{"user":"ana","password":"\\ud800"}', b'{"user":"\\ud800","password":"x"}', b"[" * 5000,
    b"user=%ff&password=%00", b"token=%ff", b"\xff\xfe", b'{"user":1e999,"password":null}', b"--x\r\n\r\n--x--",
)  # fmt: skip
METHODS = ("GET", "POST", "HEAD", "OPTIONS", "PUT", "BREW")


def test_no_request_of_a_stranger_ends_in_an_error_of_the_server() -> None:
    random = Random(5)
    settings = (Settings(("tcp://127.0.0.1:1",), key="k" * 20), Settings((), str(ADDRESS)))

    async def status_of(app: Any, scope: dict[str, Any], body: bytes) -> int:
        parts = [{"type": "http.request", "body": body, "more_body": False}]
        sent: list[Any] = []

        async def receive() -> Any:
            return parts.pop() if parts else {"type": "http.disconnect"}

        async def send(message: Any) -> None:
            sent.append(message)

        await app(scope, receive, send)
        status: int = sent[0]["status"]
        return status

    async def try_all() -> None:
        for app in map(new_app, settings):
            for _ in range(300):
                headers = [(b"host", random.choice((b"localhost", b"127.0.0.1", random.choice(ODD))))]
                headers += [(name, random.choice(ODD)) for name in random.sample(HEADERS, random.randint(0, 4))]
                path, method = random.choice(PATHS), random.choice(METHODS)
                scope = {
                    "type": "http", "http_version": "1.1", "method": method, "path": path, "root_path": "",
                    "query_string": random.choice(QUERIES), "headers": headers, "scheme": "http", "state": {},
                    "client": random.choice((("127.0.0.1", 1), ("::1", 2), None)), "server": ("127.0.0.1", 7475),
                }  # fmt: skip
                body = random.choice(BODIES)
                assert await status_of(app, scope, body) < 500 or path == "/readyz", (scope, body)

    asyncio.run(try_all())


def test_headers_have_a_limit(url: str) -> None:
    with socket.create_connection(("127.0.0.1", urlsplit(url).port), timeout=20) as slow:
        slow.sendall(b"GET / HTTP/1.1\r\nX: " + b"x" * connections.HEADERS_MAX)
        assert slow.recv(100).startswith(b"HTTP/1.1 400 ")


def answer_of(asked: socket.socket) -> bytes:
    answer = b""
    while not answer.endswith(b"}") and (part := asked.recv(1000)):
        answer += part
    return answer


def test_a_used_connection_stays_open_until_there_are_too_many(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    place = ("127.0.0.1", urlsplit(url).port)
    ask = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
    monkeypatch.setattr(connections, "IDLE_MAX", 2)
    some = [socket.create_connection(place, timeout=20) for _ in range(2)]
    for headers_s in (60, 0.05):  # the time for the first request runs from the moment of connecting
        monkeypatch.setattr(connections, "HEADERS_TIMEOUT_S", headers_s)
        for each in some:
            each.sendall(ask)
            assert answer_of(each).startswith(b"HTTP/1.1 200 ")
    with socket.create_connection(
        place, timeout=20
    ) as slow:  # one that is closed after HEADERS_TIMEOUT_S, as the others are not
        assert slow.recv(10) == b""
    assert some[0].recv(1) == b""  # it was idle for longest when the third one came
    some[1].sendall(ask)
    assert answer_of(some[1]).startswith(b"HTTP/1.1 200 ")
    for each in some:
        each.close()


@pytest.mark.long
def test_a_connection_whose_answers_nobody_reads_ends(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "UNREAD_TIMEOUT_S", 0.05)
    ask = b"GET /static/console.css HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100
    with (
        socket.create_connection(("127.0.0.1", urlsplit(url).port), timeout=20) as deaf,
        pytest.raises((ConnectionResetError, BrokenPipeError)),
    ):
        deaf.sendall(ask * 10_000)


# -- reverse proxies ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("behind_proxy", "root_path", "peer", "written", "host"),
    [
        (False, "", "127.0.0.1", ["1.1.1.1"], "127.0.0.1"),  # anybody on this machine could write it
        (False, "", "2.2.2.2", ["1.1.1.1"], "2.2.2.2"),
        (True, "", "127.0.0.1", ["1.1.1.1"], "1.1.1.1"),
        (True, "", "10.0.0.1", ["6.6.6.6, 1.1.1.1"], "1.1.1.1"),  # the first one is what the client has written
        (True, "", "10.0.0.1", ["6.6.6.6", "7.7.7.7,1.1.1.1:4711"], "1.1.1.1"),
        (True, "", "10.0.0.1", ["6.6.6.6, unknown"], "10.0.0.1"),
        (True, "", "10.0.0.1", [], "10.0.0.1"),
        (True, "", "10.0.0.1", ["[2001:db8:1:2:3::4]:80"], "2001:db8:1:2::/64"),  # one customer has all of these
        (True, "", "10.0.0.1", ["::ffff:1.1.1.1"], "1.1.1.1"),
        (False, "/lab", "127.0.0.1", ["1.1.1.1"], "1.1.1.1"),  # only a proxy puts it there
        (False, "/lab", "2.2.2.2", ["1.1.1.1"], "2.2.2.2"),
    ],
)
def test_a_request_comes_from_where_a_known_proxy_says(
    behind_proxy: bool, root_path: str, peer: str, written: list[str], host: str
) -> None:
    headers = [(b"x-forwarded-for", each.encode()) for each in written] + [(b"x-forwarded-proto", b"https")]
    scope = {"type": "http", "scheme": "http", "client": (peer, 1), "headers": headers}
    proxies.Proxies(Settings((), root_path=root_path, behind_proxy=behind_proxy)).apply_forwarded_headers(scope)
    assert proxies.host_of(scope) == host
    assert scope["scheme"] == ("http" if peer == "2.2.2.2" else "https")


def test_the_log_says_once_that_a_proxy_is_not_known(caplog: pytest.LogCaptureFixture) -> None:
    known = proxies.Proxies(Settings(()))
    for _ in range(3):
        known.apply_forwarded_headers(
            {"type": "http", "client": ("127.0.0.1", 1), "headers": [(b"x-forwarded-for", b"1.1.1.1")]}
        )
    assert caplog.text.count("--behind-proxy") == 1


@pytest.mark.long
def test_wrong_passwords_count_whatever_the_client_says_of_its_address(
    browser: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attempts, "time", SimpleNamespace(monotonic=lambda: 1000.0))  # the pause of 1 s does not end
    statuses = [
        browser.get(
            "/v1/whoami", auth=("ana", "a wrong password"), headers={"X-Forwarded-For": f"1.1.1.{n}"}
        ).status_code
        for n in range(3)
    ]
    assert statuses == [401, 401, 429]


@pytest.mark.long
def test_a_user_is_known_as_phones_write_the_name(browser: TestClient, lab: Lab) -> None:
    form = {"user": "ana ", "password": "four random words"}
    assert browser.post("/login", data=form).status_code == 303
    assert browser.post("/v1/login", json=form).status_code == 200
    wait_until(lambda: browser.get("/v1/whoami", auth=("ana ", form["password"])).json()["user"] == "ana", "a login")
    with TestClient(new_app(Settings((), lab.address, hosts=HOSTS))) as other:
        assert other.post("/v1/login", json={"user": "nobody at all", "password": "x"}).status_code == 401
