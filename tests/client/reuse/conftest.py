"""Fixtures for the tests of reuse, reruns and debugging."""

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until

import penstock
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.testing.fixtures import broker, client  # noqa: F401


@pytest.fixture
def with_users():
    """Yield the clients of two users who may do everything with every queue."""
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        token = wait_until(lambda: node_token(daemon.data, daemon.data / KEY_FILE), "the first user")
        with penstock.connect(token=str(token)) as admin:
            admin.users.set_role("owners", ["push:*", "pull:*", "manage:*"])
            for name in ("ana", "bob"):
                admin.users.add(name, roles=["owners"])
            ana, bob = (admin.users.add_token("t", user=name) for name in ("ana", "bob"))
        with penstock.connect(token=ana) as first, penstock.connect(token=bob) as second:
            yield first, second
