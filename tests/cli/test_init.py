"""penstock init: a configuration that holds, and a key that is never lost to it."""

import json
import shlex
import shutil
import stat
import subprocess
from pathlib import Path

import pytest

from penstock.broker.config import Config
from penstock.broker.config_file import load
from penstock.cli.local.node_folder import KEY_FILE, format_configuration
from penstock.common.sockets.curve import read_keys

from .conftest import Shell

pytestmark = pytest.mark.slow


@pytest.fixture
def shell(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Shell:
    """Without a login: `init --join` would ask that cluster."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
    return Shell("")


def test_a_new_folder_gets_a_configuration_with_every_default_and_a_secret_key(shell: Shell, tmp_path: Path) -> None:
    folder = tmp_path / "etc" / "penstock"
    (record,) = shell.json("init", str(folder))
    assert load(record["config"]) == Config()
    assert read_keys(Path(record["key_file"])).public == record["public_key"]
    assert stat.S_IMODE(Path(record["key_file"]).stat().st_mode) == 0o600
    assert f'# public_key = "{record["public_key"]}"' in (folder / "daemon.toml").read_text()


def test_the_node_id_is_written_down(shell: Shell, tmp_path: Path) -> None:
    shell.ok("init", str(tmp_path), "--node", "3")
    assert load(tmp_path / "daemon.toml").node.id == 3


def test_what_is_there_is_not_overwritten(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "daemon.toml").write_text("mine")
    done = shell("init", str(tmp_path), "--json")
    assert done.returncode == 0
    assert "--force overwrites it" in done.stderr
    assert (tmp_path / "daemon.toml").read_text() == "mine"
    (again,) = shell.json("init", str(tmp_path))
    assert again == json.loads(done.stdout), "the key that was missing was made, and is shown again"
    assert read_keys(tmp_path / "curve.key_secret").public == again["public_key"]


def test_force_overwrites_the_configuration_and_keeps_the_key(shell: Shell, tmp_path: Path) -> None:
    (first,) = shell.json("init", str(tmp_path))
    (tmp_path / "daemon.toml").write_text("broken")
    done = shell("--json", "init", str(tmp_path), "--force")
    assert "is kept" in done.stderr
    assert first["public_key"] in done.stdout
    assert load(first["config"]) == Config()


def test_the_lines_of_a_peer_that_are_given_as_an_example_hold_once_they_are_used(tmp_path: Path) -> None:
    lines = format_configuration(2, "k" * 40).splitlines()
    at = next(number for number, line in enumerate(lines) if line.startswith("# [[cluster.peer]]"))
    for number in range(at, at + 6):
        lines[number] = lines[number].removeprefix("# ")
    path = tmp_path / "daemon.toml"
    path.write_text("\n".join(lines).replace("curve = false", "curve = true"))
    (peer,) = load(path).cluster.peers
    assert (peer.id, peer.public_key) == (2, "k" * 40)


def test_all_nodes_of_a_new_cluster_get_a_folder_that_is_ready_to_copy(shell: Shell, tmp_path: Path) -> None:
    hosts = ["10.0.0.1", "db-2.example.org", "fd00::3"]
    rows = shell.json("init", str(tmp_path / "new"), "--nodes", ",".join(hosts))
    assert [(row["node"], row["host"]) for row in rows] == list(enumerate(hosts, 1))
    configs = [load(Path(row["folder"]) / "daemon.toml") for row in rows]
    assert len({config.cluster.peers for config in configs}) == 1
    for row, config in zip(rows, configs, strict=True):
        folder = Path(row["folder"])
        peer = config.cluster.peers[row["node"] - 1]
        assert (config.node.id, config.security.curve, config.node.listen) == (row["node"], True, (row["client"],))
        assert read_keys(folder / KEY_FILE).public == peer.public_key == row["public_key"]
        assert [stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())] == [0o700, 0o600, 0o600]
    assert configs[0].cluster.peers[2].listen == "tcp://[fd00::3]:7491"


def test_an_existing_cluster_is_not_overwritten_and_keeps_its_keys(shell: Shell, tmp_path: Path) -> None:
    words = ("init", str(tmp_path), "--nodes", "10.0.0.1,10.0.0.2")
    pair = shell("init", str(tmp_path / "pair"), *words[2:]).stderr
    assert "use three" in pair
    assert "where to log in" in pair
    assert "log in" not in shell("init", str(tmp_path / "local"), "--nodes", "127.0.0.1,127.0.0.1").stderr
    before = shell.json(*words)
    refused = shell(*words)
    assert refused.returncode == 7
    assert "node-1/daemon.toml" in refused.stderr
    after = shell.json(*words, "--force")
    assert [row["public_key"] for row in after] == [row["public_key"] for row in before]


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (("--nodes", "a,,b"), "separated by commas"),
        (("--nodes", "a b"), "separated by commas"),
        (("--nodes", "10.0.0.1:7470"), "leave it out"),
        (("--nodes", "a,b", "--node", "2"), "the ids 1, 2, 3"),
        (("--join", "daemon.toml"), "give both"),
    ],
)
def test_wrong_hosts_are_refused_and_nothing_is_written(
    shell: Shell, tmp_path: Path, words: tuple[str, ...], hint: str
) -> None:
    refused = shell("init", str(tmp_path), *words)
    assert refused.returncode == 2
    assert hint in refused.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_node_that_joins_gets_the_list_of_the_cluster_and_the_command_that_adds_it(
    shell: Shell, tmp_path: Path
) -> None:
    shell.ok("init", str(tmp_path), "--nodes", "10.0.0.1,10.0.0.2,10.0.0.3")
    existing, folder = tmp_path / "node-2" / "daemon.toml", tmp_path / "new"
    text = existing.read_text().replace('name = "penstock"', 'name = "weather"')
    existing.write_text(text.replace('map_size = "64GiB"', 'map_size = "200GiB"'))
    (made,) = shell.json("init", str(folder), "--join", str(existing), "--host", "10.0.0.2")
    config = load(folder / "daemon.toml")
    assert (config.node.id, config.cluster.name, config.cluster.join) == (4, "weather", True)
    assert config.storage == load(existing).storage, "a smaller map would hold up the whole cluster"
    assert config.cluster.peers[:3] == load(existing).cluster.peers
    mine = config.cluster.peers[3]
    assert shlex.split(made["add"])[:4] == ["penstock", "cluster", "add", "4"]
    assert {*shlex.split(made["add"])} >= {mine.client, mine.listen, mine.publish, f"--public-key={mine.public_key}"}
    again = shell("init", str(folder), "--join", str(existing), "--host", "10.0.0.2", "--node", "3")
    assert "lists node 3 already" in again.stderr
    unasked = shell("init", str(tmp_path / "other"), "--join", str(existing), "--host", "10.0.0.2")
    assert "not be asked for its current nodes: you are not logged in" in unasked.stderr


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="this machine has no systemd-analyze")
def test_the_unit_for_systemd_is_correct_and_lets_the_daemon_do_little(shell: Shell, tmp_path: Path) -> None:
    shell.ok("init", str(tmp_path), "--systemd")
    assert load(tmp_path / "daemon.toml").node.data == "/var/lib/penstock", "for the commands that get this file"
    unit = tmp_path / "penstock.service"
    assert f"--config {tmp_path}/daemon.toml" in unit.read_text()
    for check in (["verify"], ["security", "--offline=true", "--threshold=25"]):  # of 100; an empty unit has 96
        done = subprocess.run(
            ["systemd-analyze", "--no-pager", *check, unit], capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stderr) == (0, ""), done.stdout[-300:]


def test_the_units_of_a_cluster_expect_their_folder_where_it_is_copied_to(shell: Shell, tmp_path: Path) -> None:
    shell.ok("init", str(tmp_path), "--nodes", "10.0.0.1,10.0.0.2,10.0.0.3", "--systemd")
    units = [path.read_text() for path in tmp_path.glob("node-*/penstock.service")]
    assert len(units) == 3
    assert all("--config /etc/penstock/daemon.toml" in unit for unit in units)
