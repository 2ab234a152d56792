"""daemon.toml: what is right is read, everything else is refused with the key and what would be right."""

import dataclasses
import re
import tomllib
from pathlib import Path

import pytest

from penstock.broker.config import Config, Peer, Pool, compare_settings
from penstock.broker.config_file import load, override, parse
from penstock.broker.config_values import is_reachable
from penstock.common.errors import InvalidArgument

ROOT = Path(__file__).parents[2]


def refusal(text: str) -> str:
    with pytest.raises(InvalidArgument) as caught:
        parse(text, "some.toml")
    return str(caught.value)


def test_an_empty_file_gives_the_defaults() -> None:
    assert parse("", "some.toml") == Config()


def test_the_shipped_file_says_the_defaults_in_full() -> None:
    assert load(ROOT / "daemon.toml") == Config()


def test_the_shipped_file_names_every_key_with_its_default() -> None:
    # The three addresses are commented out: a node of a cluster takes them from its [[cluster.peer]].
    text = re.sub(r"(?m)^# (listen|publish) =", r"\1 =", (ROOT / "daemon.toml").read_text(), count=3)
    text = text.replace("# system_users =", "system_users =")  # The last release would refuse a file with this key.
    assert parse(text, "x") == Config()
    tables = tomllib.loads(text)
    for section in dataclasses.fields(Config):
        if section.name not in ("compute", "notify", "queues", "topics"):
            items = dataclasses.fields(getattr(Config(), section.name))
            keys = {item.metadata["key"] or item.name for item in items if "read" in item.metadata}
            assert set(tables[section.name]) == keys - {"advertise", "max_value"}  # They have no fixed default.


def test_sizes_and_durations_are_read_as_people_write_them() -> None:
    config = parse(
        '[storage]\nmap_size = "1GiB"\nmax_message = "2MB"\ndurability = "interval"\ninterval = "50ms"\n'
        '[limits]\nsession_timeout = "2m"\nlease_max = 3600\n',
        "some.toml",
    )
    assert config.storage.map_size_bytes == 2**30
    assert config.storage.max_message_bytes == 2_000_000
    assert config.storage.interval_ms == 50
    assert config.limits.session_timeout_ms == 120_000
    assert config.limits.lease_max_ms == 3_600_000


def test_listen_takes_one_endpoint_or_a_list_of_them() -> None:
    assert parse('[node]\nlisten = "ipc:///tmp/s"', "x").node.listen == ("ipc:///tmp/s",)
    assert parse('[node]\nlisten = ["tcp://[::1]:*", "tcp://localhost:1"]', "x").node.listen == (
        "tcp://[::1]:*",
        "tcp://localhost:1",
    )


@pytest.mark.parametrize(
    ("text", "key", "right"),
    [
        ("[storage]\nmap_sise = 1", "storage.map_sise", "did you mean map_size?"),
        ("[storge]", "[storge]", "did you mean storage?"),
        ("[cluster]\nelection = 1", "cluster.election", "did you mean election_timeout?"),
        ("[node]\nid = 0", "node.id", "an integer from 1"),
        ("[node]\nid = true", "node.id", "an integer from 1"),
        ('[node]\nid = "1"', "node.id", "an integer from 1"),
        ("[node]\ndata = 5", "node.data", "non-empty string"),
        ('[node]\ndata = " "', "node.data", "non-empty"),
        ('[node]\nlog_level = "loud"', "node.log_level", '"debug", "info", "warning" or "error"'),
        ("[node]\nlisten = []", "node.listen", "at least one endpoint"),
        ("[node]\nlisten = [1]", "node.listen", "a string or a list of strings"),
        ('[node]\nlisten = "127.0.0,1:7470"', "node.listen", "tcp://HOST:PORT"),
        ('[node]\nlisten = "tcp://127.0.0.1"', "node.listen", "tcp://HOST:PORT"),
        ('[node]\nlisten = "tcp://127.0.0.1:70000"', "node.listen", "tcp://HOST:PORT"),
        ('[node]\nlisten = "inproc://x"', "node.listen", "ipc://PATH"),
        (f'[node]\nlisten = "ipc:///{"x" * 120}"', "node.listen", "at most 107 bytes"),
        ("node = 3", "node", "write [node]"),
        ('[storage]\nmap_size = "64 quarts"', "storage.map_size", "64MiB"),
        ("[storage]\nmap_size = 5", "storage.map_size", "from 1048576 on"),
        ('[storage]\ndurability = "never"', "storage.durability", '"fsync" or "interval"'),
        ('[storage]\ninterval = "soon"', "storage.interval", "500ms"),
        ("[security]\nauth = 1", "security.auth", "true, false"),
        ("[limits]\nparked = 1.5", "limits.parked", "an integer"),
        ("[compute]\nranks = 0", "compute.ranks", "an integer from 1"),
        ("[compute]\ntasks = 1", "compute.tasks", "a list of strings"),
        ('[compute]\npool = "x"', "compute.pool", "[[compute.pool]]"),
    ],
)
def test_what_is_wrong_is_refused_with_its_key_and_what_would_be_right(text: str, key: str, right: str) -> None:
    error = refusal(text)
    assert error.startswith("some.toml: ")
    assert key in error
    assert right in error


def test_text_that_is_no_toml_is_refused_with_its_line() -> None:
    assert "line 2" in refusal("[node]\nid 1\n")


@pytest.mark.parametrize("text", ["[node]\nid = 1\nid = 2", "[node]\nid = 1\n[node]\nid = 1"])
def test_what_is_there_twice_is_not_called_a_matter_of_quotation_marks(text: str) -> None:
    with pytest.raises(InvalidArgument, match="this is not valid TOML") as refused:
        parse(text, "daemon.toml")
    assert "twice" in refused.value.hint


def test_a_file_that_is_not_there_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match=r"nothing\.toml: No such file"):
        load(tmp_path / "nothing.toml")


def test_a_file_that_is_no_text_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "d.toml"
    path.write_bytes(b"\xff\xfe\xff")
    with pytest.raises(InvalidArgument, match="UTF-8"):
        load(path)


@pytest.mark.parametrize("host", ["0.0.0.0", "*", "192.168.1.5", "[::]", "example.org", "eth0"])
def test_a_daemon_that_others_can_reach_has_users(host: str) -> None:
    assert is_reachable(f"tcp://{host}:7470")
    text = f'[node]\nlisten = "tcp://{host}:7470"\n'
    assert parse(text, "x").has_users
    refused = refusal(text + "[security]\nauth = false")
    assert "security.auth is false" in refused
    assert "node.listen is" in refused


def test_on_loopback_there_are_users_if_the_configuration_says_so() -> None:
    assert not parse("", "x").has_users
    assert not parse("[security]\nauth = false", "x").has_users
    assert parse("[security]\nauth = true", "x").has_users


@pytest.mark.parametrize(
    "endpoint", ["tcp://127.0.0.1:1", "tcp://127.8.8.8:1", "tcp://localhost:1", "tcp://[::1]:1", "ipc://s"]
)
def test_loopback_and_ipc_are_not_reachable(endpoint: str) -> None:
    assert not is_reachable(endpoint)


def test_a_cluster_with_users_needs_the_keys_of_its_nodes() -> None:
    text = peer(1, public_key=KEYS[0]) + peer(2, public_key=KEYS[1], client="tcp://10.0.0.2:7")
    assert parse(CURVE + text, "x").has_users
    assert "the cluster has users, but its nodes have no keys" in refusal(peer(1) + peer(2, client="tcp://10.0.0.2:7"))


def test_a_node_in_a_container_listens_everywhere_and_clients_know_it_by_another_address() -> None:
    text = CURVE + peer(1, public_key=KEYS[0], client="tcp://node1:710") + peer(2, public_key=KEYS[1])
    assert parse('[node]\nlisten = "tcp://0.0.0.0:710"\n' + text, "x").has_users
    assert "node.listen is tcp://0.0.0.0:711" in refusal('[node]\nlisten = "tcp://0.0.0.0:711"\n' + text)


@pytest.mark.parametrize(("key", "port"), [("listen", 711), ("publish", 712)])
def test_with_keys_other_nodes_may_connect_to_all_addresses_of_a_node(key: str, port: int) -> None:
    everywhere = f'[cluster]\n{key} = "tcp://[::]:{port}"\n'
    config = parse(everywhere + CURVE + peer(1, public_key=KEYS[0]) + peer(2, public_key=KEYS[1]), "x")
    assert getattr(config.cluster, key) == f"tcp://[::]:{port}"
    assert getattr(config.cluster.peers[0], key) == f"tcp://127.0.0.1:{port}"
    assert f"cluster.{key} is tcp://[::]:{port}: other machines can reach it" in refusal(everywhere + THREE)


def peer(node: int, **changed: str | int) -> str:
    """The lines of one node, at endpoints of its own."""
    keys: dict[str, str | int] = {"id": node} | {
        key: f"tcp://127.0.0.1:7{node}{at}" for at, key in enumerate(("client", "listen", "publish"))
    }
    lines = [f"{key} = {value!r}".replace("'", '"') for key, value in (keys | changed).items()]
    return "\n".join(["[[cluster.peer]]", *lines, ""])


THREE = peer(1) + peer(2) + peer(3)
KEYS = [letter * 40 for letter in "ab"]
CURVE = "[security]\ncurve = true\n"


def test_without_peers_a_node_is_a_cluster_of_one() -> None:
    assert parse('[cluster]\nname = "c"', "x").cluster.peers == ()


def test_one_list_of_peers_serves_all_nodes() -> None:
    for node in (1, 2, 3):
        config = parse(f"[node]\nid = {node}\n{THREE}", "x")
        assert [one.id for one in config.cluster.peers] == [1, 2, 3]
        mine = config.cluster.peers[node - 1]
        assert mine == Peer(node, *(f"tcp://127.0.0.1:7{node}{at}" for at in range(3)))
        assert config.node.listen == (mine.client,)
        assert (config.cluster.listen, config.cluster.publish) == (mine.listen, mine.publish)


def test_a_node_may_listen_to_clients_in_more_places_than_its_peers_name() -> None:
    config = parse('[node]\nlisten = ["ipc://here", "tcp://127.0.0.1:710"]\n' + THREE, "x")
    assert config.node.listen == ("ipc://here", "tcp://127.0.0.1:710")


def test_times_of_the_cluster_are_read_as_people_write_them() -> None:
    cluster = parse('[cluster]\nelection_timeout = "3s"\nheartbeat = "1s"\n' + THREE, "x").cluster
    assert (cluster.election_ms, cluster.heartbeat_ms) == (3_000, 1_000)


@pytest.mark.parametrize(
    ("text", "key", "right"),
    [
        ("[cluster]\npeer = 3", "cluster.peer", "write [[cluster.peer]]"),
        ("[[cluster.peer]]\nid = 1", "number 1) has no client, listen, publish", "give id, client, listen and publish"),
        (THREE + peer(2), "number 4): id 2 is given twice", "an id of its own"),
        (THREE + 'public_key = "x"', "number 3).public_key", "the 40 characters that `penstock init` shows"),
        (
            THREE + 'nonsense = "x"',
            "number 3).nonsense: unknown key",
            "the valid names are id, client, listen, publish, public",
        ),
        (peer(2) + peer(3), "node.id is 1", "this one included"),
        (peer(1) + peer(2, listen="tcp://127.0.0.1:711"), "number 2).listen", "the list of peers already has this one"),
        (peer(1, publish="tcp://127.0.0.1:710"), "number 1).publish", "the list of peers already has this one"),
        (peer(1, client="tcp://127.0.0.1:*"), "number 1).client", "give the port"),
        (CURVE + peer(1, listen="tcp://0.0.0.0:7", public_key=KEYS[0]), "number 1).listen", "the name of the host"),
        (CURVE + peer(1, publish="tcp://*:7", public_key=KEYS[0]), "number 1).publish", "the name of the host"),
        (peer(1) + peer(2, listen="tcp://10.0.0.2:7"), "cluster.peer 2 is at tcp://10.0.0.2:7", "init --nodes"),
        (CURVE, "security.curve is true, and there is no [[cluster.peer]]", "leave it false"),
        (CURVE + peer(1, public_key=KEYS[0]) + peer(2), "cluster.peer 2 has no public_key", "`penstock init`"),
        (CURVE + peer(1, public_key=KEYS[0]) + peer(2, public_key=KEYS[0]), "public_key is given twice", "of its own"),
        (
            peer(1, public_key=KEYS[0]),
            "cluster.peer 1 has a public_key, and security.curve is false",
            "remove the keys",
        ),
        (peer(1, id=0), "number 1).id", "an integer from 1"),
        ('[node]\nlisten = "ipc://other"\n' + THREE, "node.listen is ipc://other", "leave out node.listen"),
        ('[cluster]\nlisten = "ipc://other"\n' + THREE, "cluster.listen is ipc://other", "leave out cluster.listen"),
        ('[cluster]\npublish = "ipc://other"\n' + THREE, "cluster.publish is ipc://other", "leave out cluster.publish"),
        ("[cluster]\nlisten = 5", "cluster.listen", "give an endpoint"),
        ('[cluster]\nheartbeat = "400ms"\n' + THREE, "cluster.election_timeout is 1000 ms", "two lost heartbeats"),
        ('[storage]\ndurability = "interval"\n' + THREE, "storage.durability", 'set it to "fsync"'),
    ],
)
def test_a_cluster_that_cannot_work_is_refused(text: str, key: str, right: str) -> None:
    error = refusal(text)
    assert key in error
    assert right in error


def test_the_configuration_that_init_writes_serves_each_node_of_a_cluster() -> None:
    text = (ROOT / "daemon.toml").read_text().replace("id = 1 ", "id = 2 ", 1)
    assert parse(text + THREE, "x").node.listen == (parse(text + THREE, "x").cluster.peers[1].client,)


def test_the_command_line_cannot_move_a_node_away_from_where_its_peers_look_for_it() -> None:
    with pytest.raises(InvalidArgument, match=r"node\.listen"):
        override(parse(THREE, "x"), listen=("ipc://other",))


def test_a_message_larger_than_the_map_is_impossible() -> None:
    assert "storage.max_message" in refusal('[storage]\nmap_size = "16MiB"')


def test_compute_with_tasks_is_a_pool_and_gives_the_defaults_of_more_pools() -> None:
    config = parse(
        '[compute]\nranks = 3\nqueue = "a"\ntasks = ["one", "two"]\n[[compute.pool]]\ntasks = "three"\n'
        '[[compute.pool]]\nranks = 5\nqueue = "b"\ntasks = ["four"]\nmemory = "2GiB"\ngpus = 1\n',
        "x",
    )
    assert config.compute.pools == (
        Pool(queue=("a",), tasks=("one", "two"), ranks=3),
        Pool(queue=(), tasks=("three",), ranks=3),
        Pool(queue=("b",), tasks=("four",), ranks=5, memory_bytes=2**31, gpus=1),
    )


def test_a_pool_that_allows_functions_or_commands_needs_no_tasks_and_allows_nothing_to_other_pools() -> None:
    config = parse('[compute]\nqueue = "f"\nallow = ["models"]\n[[compute.pool]]\ntasks = ["one"]', "x")
    assert config.compute.pools == (Pool(queue=("f",), allow=("models",)), Pool(tasks=("one",)))
    config = parse("[compute]\nallow_commands = true\n[[compute.pool]]\ntasks = ['one']", "x")
    assert config.compute.pools == (Pool(allow_commands=True), Pool(tasks=("one",)))


def test_compute_without_tasks_starts_nothing() -> None:
    assert parse("[compute]\nranks = 3", "x").compute.pools == ()


def test_a_pool_without_tasks_is_refused() -> None:
    assert "number 1" in refusal("[[compute.pool]]\nranks = 3")
    assert "compute.queue needs compute.tasks" in refusal('[compute]\nqueue = "a"')


def test_the_command_line_wins_and_is_checked_as_the_file_is() -> None:
    config = override(Config(), data="/elsewhere", listen=("ipc:///tmp/a",))
    assert (config.node.data, config.node.listen) == ("/elsewhere", ("ipc:///tmp/a",))
    assert override(config) == config
    with pytest.raises(InvalidArgument, match="loopback"):
        override(parse("[security]\nauth = false", "x"), listen=("tcp://0.0.0.0:1",))


def test_reloading_tells_what_applies_at_once_from_what_needs_a_restart() -> None:
    old = parse("", "x")
    new = parse('[node]\nlog_level = "debug"\nid = 2\n[limits]\nheard_max = 7\n[storage]\ninterval = "9ms"', "x")
    assert compare_settings(old, old) == ([], [])
    applied, restart = compare_settings(old, new)
    assert set(applied) == {"node.log_level", "limits.heard_max"}
    assert set(restart) == {"node.id", "storage.interval"}
