"""The web application in the test process: with a broker without users, whose clock stands still, and with users."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
import uvicorn
from kit.waiting import wait_until
from starlette.testclient import TestClient

import penstock
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.testing import Broker
from penstock.web.app import new_app
from penstock.web.connections import Connection
from penstock.web.settings import Settings

HOST, KEY = "testserver", "the key in the link"
PASSWORD = "four random words"
HOSTS = frozenset((HOST,))


@pytest.fixture(autouse=True)
def patient_health_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node on a busy machine is ready, too."""
    monkeypatch.setattr("penstock.web.health.READY_S", 60)


@pytest.fixture(scope="module")
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture(scope="module")
def client(broker: Broker) -> penstock.Client:
    return broker.connect()


@pytest.fixture(scope="module")
def stranger(broker: Broker) -> Iterator[TestClient]:
    """Sends no key."""
    settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS)
    with TestClient(new_app(settings), follow_redirects=False) as web:
        yield web


@pytest.fixture(scope="module")
def web(stranger: TestClient) -> TestClient:
    """Sends the key. It shares the event loop of `stranger`, which keeps no cookies."""
    web = TestClient(stranger.app, follow_redirects=False, headers={"Authorization": f"Bearer {KEY}"})
    web.portal = stranger.portal
    return web


@contextmanager
def serving(settings: Settings) -> Iterator[str]:
    """The address of a real server with these settings."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        config = uvicorn.Config(new_app(settings), http=Connection, log_level="error", timeout_graceful_shutdown=0)
        server = uvicorn.Server(config)
        thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        wait_until(lambda: server.started, "the server listens")
        yield f"http://127.0.0.1:{listener.getsockname()[1]}{settings.root_path}"
        server.should_exit = True
        thread.join()


@pytest.fixture
def url(broker: Broker) -> Iterator[str]:
    """The address of the API at a real server."""
    with serving(Settings(tuple(broker.endpoints), key=KEY)) as address:
        yield f"{address}/v1"


@dataclass(frozen=True)
class Lab:
    """A broker with users: ana may push and pull everywhere. `admin`: a client that may do everything."""

    address: str
    admin: penstock.Client


@pytest.fixture(scope="session")
def lab() -> Iterator[Lab]:
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        token = node_token(daemon.data, daemon.data / KEY_FILE)
        assert token is not None
        with penstock.connect(token=str(token)) as admin:
            admin.users.add("ana", PASSWORD, ["manager"])
            yield Lab(str(token.address), admin)


@pytest.fixture
def browser(lab: Lab) -> Iterator[TestClient]:
    """Somebody who has not logged in to the broker with users."""
    with TestClient(new_app(Settings((), lab.address, hosts=HOSTS)), follow_redirects=False) as web:
        yield web
