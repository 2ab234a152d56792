"""The sections [queues.NAME] and [topics.NAME] of daemon.toml."""

import os
import re
import shlex
import signal

import pytest
from kit.command_line import run_command
from kit.waiting import wait_until
from kit.world import Client, World

import penstock
from penstock.broker.config_file import parse
from penstock.broker.node.declared_queues import DeclaredQueues
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.peers.commands import Create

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
def test_declared_queues_are_created_and_follow_edits_but_are_never_deleted():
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
        changes = {"max_messages": None, "retry_delay": 90, "rate": "5/s", "max_bytes": "1MiB"}
        control = client.configure("control", **changes, unset="max_failures")
        assert client.describe("orders").options == control.options
        assert client.describe("eu.prices").kind == "topic"
        assert "the queue rows, but that is a table" in log
        assert "cannot create the queue fair" in log

        # An unchanged section does not undo what an operator has configured, and the log has the command that would.
        client.configure("orders", max_messages=7, retry_delay=1, rate="1/s", max_bytes=None)
        log = reload(daemon, edited)
        assert client.describe("orders").max_messages == 7
        words = shlex.split(re.search("`penstock (.*)`", log)[1])
        assert run_command(words, b"", os.environ | {"PENSTOCK_ENDPOINT": daemon.endpoint}, 60).returncode == 0
        assert "WARNING" not in reload(daemon, edited)


@pytest.mark.long
@pytest.mark.slow
def test_a_restart_applies_only_the_edited_options(tmp_path):
    with PrivateDaemon(DECLARED, tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        client.configure("orders", max_messages=7, rate="1/s")
    with PrivateDaemon("", tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("other")
    edited = DECLARED.replace("30/m", "5/s").replace("1h", "2h")
    with PrivateDaemon(edited, tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        assert (client.describe("orders").max_messages, client.describe("orders").rate) == (7, (5, 1_000))
        assert client.describe("eu.prices").retention_ms == 7_200_000


def apply_edit(stored, applied, section):
    """Let a node apply the section of a queue that has the `stored` options, and return the queue's description."""
    user = Client(World(), "user")
    assert user.do("create", name="q", kind="queue", options=stored).ok
    user.world.node.declared = DeclaredQueues([Create("q", "queue", section)], False, applied)
    return user.do("describe", name="q").ok["options"]


@pytest.mark.parametrize(
    ("applied", "section", "expected"),
    [
        (None, {"max_messages": 3}, 7),  # The node does not know its earlier file, as after an upgrade.
        ({}, {"max_messages": 3}, 3),
        ({"q": {"max_messages": 7}}, {}, None),
        ({"q": {"max_messages": 2}}, {}, 7),
        ({"q": {}}, {"max_messages": 3, "ordered_by": "key"}, 3),  # The order of a queue cannot be changed.
    ],
)
def test_which_edits_change_an_option(applied, section, expected):
    assert apply_edit({"max_messages": 7}, applied, section)["max_messages"] == expected


def test_an_edit_that_the_broker_refuses_changes_nothing_and_is_logged(caplog):
    assert apply_edit({}, {"q": {}}, {"max_messages": 3, "fair_by": "user"})["max_messages"] is None
    assert "cannot give the queue q fair_by=user, max_messages=3" in caplog.text


def test_an_edited_ttl_leaves_the_declared_size_of_results_alone():
    before = {"result_ttl_ms": 1_000, "keep_results": 1 << 20}
    after = before | {"result_ttl_ms": 2_000}
    assert after.items() <= apply_edit(before, {"q": before}, after).items()


@pytest.mark.long
@pytest.mark.slow
def test_the_edit_of_a_replica_does_not_undo_what_an_operator_has_configured():
    with PrivateCluster(3, DECLARED, curve=False) as cluster:
        primary = cluster.settle()
        with penstock.connect(cluster.endpoints) as client:
            for node in cluster.nodes.keys() - {primary}:
                daemon = cluster.nodes[node]
                text = (daemon.folder / "daemon.toml").read_text()
                reload(daemon, text.replace("30/m", "5/s").replace("max_messages = 2", "max_messages = 3"))
            client.configure("orders", max_messages=7)
            cluster.nodes[primary].kill()
            wait_until(lambda: client.describe("orders").rate == (5, 1_000), "the new primary has applied its edit")
            assert client.describe("orders").max_messages == 7


@pytest.mark.long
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
