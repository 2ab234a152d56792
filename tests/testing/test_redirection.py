"""Under the fixture `broker`, an application reaches the real broker only if it names its address."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

SUITE = """
import asyncio, functools, os, threading
import penstock, pytest
pytest_plugins = ["penstock.testing.fixtures"]
REAL = os.environ["PENSTOCK_ENDPOINT"]

def list_names(client):
    return [queue.name for queue in client.list_queues()]

@functools.cache
def open_orders():
    client = penstock.connect()
    client.create_queue("orders")
    return client.producer("orders")

def test_both_clients_are_redirected(client):
    client.create_queue("test")
    with penstock.connect(user="shop", password="secret") as own:
        assert list_names(own) == ["test"]
    async def look():
        async with penstock.connect_async() as own:
            return await own.describe("test")
    assert asyncio.run(look())

@pytest.fixture
def own_address(monkeypatch):
    monkeypatch.setenv("PENSTOCK_ENDPOINT", f"{REAL},{REAL}")

def test_explicit_addresses_stay(own_address, broker):
    with penstock.connect(REAL) as own:
        assert list_names(own) == ["real"]
    with penstock.connect() as own:
        assert list_names(own) == ["real"]

@pytest.mark.parametrize("number", range(3))
def test_a_dropped_client_keeps_no_broker(broker, number):
    penstock.connect().create_queue("dropped")
    assert sum(each.name == "penstock-testing" for each in threading.enumerate()) == 1

@pytest.mark.parametrize("number", range(3))
def test_a_cached_producer_goes_on_working(broker, number):
    assert open_orders().send(b"order").result() == number

def test_a_test_without_the_fixture_reaches_the_real_broker():
    assert open_orders().send(b"order").result() == 3
    with penstock.connect() as own:
        assert list_names(own) == ["real"]
    open_orders().send(b"unconfirmed")
"""


@pytest.mark.long
def test_a_suite_leaves_the_real_broker_alone(broker, tmp_path):
    broker.connect().create_queue("real")
    (tmp_path / "test_shop.py").write_text(SUITE)
    variables = {"PENSTOCK_ENDPOINT": broker.endpoints[0], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-P", "-m", "pytest", "-q", "-W", "error"]
    done = subprocess.run(
        command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, timeout=200
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert "9 passed" in done.stdout
