"""The sections [queues.NAME] and [topics.NAME] of daemon.toml."""

import os
import re
import shlex
import signal

import pytest
from kit.command_line import run_command
from kit.waiting import wait_until

import penstock
from penstock.broker.config_file import parse
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon

DECLARED = """
[queues.orders]
max_messages = 2
max_failures = "none"
rate = "30/m"
[topics."eu.prices"]
retention = "1h"
"""


def reload(daemon, text):
    """Rewrite the file, and return what the broker logs about it."""
    before = len(daemon.log.read_text())
    (daemon.folder / "daemon.toml").write_text(text)
    os.kill(daemon.pid, signal.SIGHUP)
    wait_until(lambda: "reload:" in daemon.log.read_text()[before:], "the broker has read the file")
    penstock.connect(daemon.endpoint).close()
    return daemon.log.read_text()[before:]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[queues.a]\nmax_mesages = 2", "queues.a.max_mesages: .*did you mean max_messages"),
        ("[queues.a]\nmax_messages = 0", "queues.a.max_messages: "),
        ('[queues.a]\nretry_delay = "none"', "queues.a.retry_delay: "),
        ('[queues.a]\nretention = "1h"', "queues.a.retention: a queue has no such option"),
        ("[topics.a]\nmax_messages = 2", "topics.a.max_messages: a topic has no such option"),
        ("[queues.eu.orders]", r'queues.eu: .*\[queues."eu.orders"\]'),
        ("[queues]\norders = true", "queues.orders: this is not a section"),
        ('[queues."penstock.once"]', "belong to the broker"),
        ('[queues."a b"]', "queues.a b: the name"),
        ('[[queues]]\nname = "a"', r"write \[queues.NAME\]"),
        ("[queue.a]", "did you mean queues"),
        ("[queues.a]\n[topics.a]", "queues.a and topics.a have the same name"),
        ('[queues.a]\nresult_queue = "a"', "queues.a: result_queue"),
        ("[queues.a]\nmax_leased_per_tenant = 2", "queues.a: max_leased_per_tenant needs fair_by"),
        ('[queues.a]\nfair_by = "tenant"\nordered_by = "key"', "queues.a: .*ordered_by"),
    ],
)
def test_a_mistake_stops_the_start_with_the_name_of_its_key(text, message):
    with pytest.raises(penstock.InvalidArgument, match=message):
        parse(text, "daemon.toml")


@pytest.mark.slow
def test_declared_queues_are_created_but_never_changed():
    with PrivateDaemon(DECLARED) as daemon, penstock.connect(daemon.endpoint) as client:
        control = client.create_queue("control", max_messages=2, max_failures=None, rate="30/m")
        assert client.describe("orders").options == control.options
        assert client.describe("eu.prices").retention_ms == 3_600_000
        assert "WARNING" not in reload(daemon, DECLARED.replace("30/m", "1/2s"))

        assert "refused" in reload(daemon, "[queues.early]\n[queues.late]\nmax_messages = -1")
        client.create_table("rows")
        edited = '[queues.orders]\nmax_messages = "none"\nretry_delay = 90\nrate = "5/s"\nmax_bytes = "1MiB"\n'
        log = reload(daemon, edited + '[queues.rows]\n[queues.new]\n[queues.fair]\nfair_by = "user"')
        assert {it.name for it in client.list_queues()} == {"control", "new", "orders"}
        assert client.describe("orders").options == control.options
        assert client.describe("eu.prices").kind == "topic"
        assert "the queue rows, but that is a table" in log
        assert "cannot create the queue fair" in log

        words = shlex.split(re.search("`penstock (.*)`", log)[1])
        assert run_command(words, b"", os.environ | {"PENSTOCK_ENDPOINT": daemon.endpoint}, 60).returncode == 0
        assert "WARNING" not in reload(daemon, edited)


@pytest.mark.slow
def test_each_new_primary_of_a_cluster_with_users_creates_what_is_missing():
    with PrivateCluster(3, 'auth = true\n[queues.fair]\nfair_by = "user"\n' + DECLARED) as cluster:
        (file,) = wait_until(lambda: [*cluster.folder.glob("node-*/data/admin.login")], "there is a password")
        wait_until(file.with_name("address").exists, "there is a user")
        address = file.with_name("address").read_text().strip()
        with penstock.connect(address, user="admin", password=file.read_text().strip()) as client:
            wait_until(lambda: len(client.list_queues()) == 2, "the queues exist")
            client.producer("fair").send(b"kept").wait()
            client.delete("orders")
            cluster.nodes[cluster.settle()].kill()
            assert (client.describe("fair").ready, client.describe("orders").max_messages) == (1, 2)
