"""Fixtures for pytest: `broker`, `client` and `crash_primary`.

Put `pytest_plugins = ["penstock.testing.fixtures"]` into the conftest.py at the root of your tests, or import
individual fixtures into any conftest.py. pytest does not load them automatically, because many test suites have their
own `client` fixture.
"""

from collections.abc import Callable, Iterator

import pytest

from ..client import Client, set_default_client
from .broker import Broker
from .redirection import open_redirected_broker


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Provide a `Broker` for one test. `Task.enqueue` uses it, and so does `connect` without an address or a token.

    Override this fixture to configure the broker, for example with three nodes. To reach such a broker with
    `connect()`, or any test broker from a subprocess, set `PENSTOCK_ENDPOINT` to `",".join(broker.endpoints)`.
    """
    with open_redirected_broker() as broker, set_default_client(broker.endpoints):
        yield broker


@pytest.fixture
def client(broker: Broker) -> Client:
    """Provide a client that is connected to the `broker` fixture, and is closed with it."""
    return broker.connect()


@pytest.fixture
def crash_primary(broker: Broker) -> Callable[[], None]:
    """Provide a function that crashes the primary of the `broker` fixture and restarts it."""
    return broker.crash_primary
