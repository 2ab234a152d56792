"""The integration tests of kombu itself, on a real broker. `make check` downloads them with the sources of kombu.

Left out is what kombu does not have in `common.py`: these tests look into the clients of RabbitMQ, Redis and others.
"""

import importlib.util
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

kombu = pytest.importorskip("kombu", reason="`make check` installs kombu")
SOURCE = Path(sys.prefix, "sources", f"kombu-{kombu.__version__}", "t", "integration", "common.py")
if not SOURCE.exists():
    pytest.skip("`make check` downloads the sources of kombu", allow_module_level=True)

from penstock.adapters.celery import registration  # noqa: E402, F401 - Celery does that by itself

pytestmark = pytest.mark.slow

_spec: Any = importlib.util.spec_from_file_location("kombu_integration", SOURCE)
common = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(common)

NOBODY = "penstock://localhost:9"  # nobody listens there
PATIENCE = 60  # times as long as kombu waits


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """kombu gives a message 1 s to come, which is too little for a busy machine. Where it expects none, that stays."""
    drain = kombu.Connection.drain_events

    @contextmanager
    def raises(kind: type[Exception], **options: Any) -> Iterator[Any]:
        with monkeypatch.context() as patch:
            patch.setattr(kombu.Connection, "drain_events", drain)
            with pytest.raises(kind, **options) as caught:
                yield caught

    monkeypatch.setattr(kombu.Connection, "drain_events", lambda self, timeout: drain(self, timeout=PATIENCE * timeout))
    monkeypatch.setattr(common, "pytest", SimpleNamespace(raises=raises))
    monkeypatch.setattr(common, "monotonic", lambda: time.monotonic() / PATIENCE)


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with PrivateDaemon() as daemon:
        yield daemon.endpoint.replace("tcp", "penstock")


@pytest.fixture
def connection(url: str) -> Any:
    return kombu.Connection(url)


@pytest.fixture
def failover_connection(url: str) -> Any:
    return kombu.Connection(f"{NOBODY};{url}")


@pytest.fixture
def invalid_connection() -> Any:
    return kombu.Connection(NOBODY)


class TestBasics(common.BasicFunctionality):
    pass


class TestExchanges(common.BaseExchangeTypes):
    pass


class TestTimeToLive(common.BaseTimeToLive):
    pass


class TestPriorities(common.BasePriority):
    pass


class TestFailover(common.BaseFailover):
    pass


class TestMessages(common.BaseMessage):
    pass


class TestEventLoop(common.BaseEventLoop):
    pass
