"""A broker in a thread serves stored data, and leaves its files alone."""

import pytest

import penstock
from penstock.broker.offline.backup import back_up
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.embedded.read_only_broker import shown

pytestmark = pytest.mark.slow


def test_two_brokers_in_turn_show_the_same_rows(tmp_path):
    backup = tmp_path / "backup"
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_table("settings").put("depth", 7)
        back_up(daemon.data, backup)
    stored = (backup / "data.mdb").read_bytes()

    for _ in range(2):
        with shown(backup) as served, penstock.connect(served.endpoint) as client:
            assert client.table("settings").get("depth").value == 7
    assert (backup / "data.mdb").read_bytes() == stored
