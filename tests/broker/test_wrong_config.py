"""What may be wrong in daemon.toml: every key of every section, refused by its name; and the data stays as it is."""

import dataclasses
import hashlib
import os
from pathlib import Path

import pytest
from kit.command_line import run_command

from penstock.broker.config import Cluster, Config, Limits, Node, Peer, Pool, Security, Storage
from penstock.broker.config_file import parse
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client import connect
from penstock.common.errors import InvalidArgument

pytestmark = pytest.mark.slow


WHOLE = ('"many"', "1.5", "true", "-1", "[1]", "{a = 1}", "99999999999", "2026-01-01")
AMOUNT = ('"lots"', "-1", "true", "[1]", '"5 quarts"', '""', "{a = 1}", "nan")
FLAG = ("1", '"yes"', "[]", "0.0")
TEXT = ("5", '" "', "true", "[]", "{}")
TEXTS = ("5", "[1]", '[""]', "true")
CHOICE = ('"loudly"', "1", "true", "[]")
KEY = ("5", '"short"', "true", "[]")
PLACE = ("5", '""', '"127.0.0,1:1"', '"tcp://127.0.0.1"', '"tcp://127.0.0.1:99999"', '"udp://127.0.0.1:1"', "true")
WRONG = {
    Node: {"id": WHOLE, "data": TEXT, "listen": (*PLACE, "[]"), "advertise": PLACE, "log_level": CHOICE},
    Cluster: {
        "name": TEXT, "listen": PLACE, "publish": PLACE, "election_timeout": AMOUNT, "heartbeat": AMOUNT, "join": FLAG,
    },
    Storage: {"map_size": AMOUNT, "max_message": AMOUNT, "max_value": AMOUNT, "durability": CHOICE, "interval": AMOUNT},
    Security: {
        "curve": FLAG, "auth": CHOICE[:2] + CHOICE[3:], "key_file": TEXT,
        "system_users": ("true", '[""]', "[-1]", "[1.5]", '[["ana"]]'),
    },
    Limits: {
        "max_batch": WHOLE, "session_timeout": AMOUNT, "reconnect_timeout": AMOUNT, "parked": WHOLE,
        "parked_total": WHOLE, "sessions": WHOLE, "queues": WHOLE, "groups": WHOLE, "schedules": WHOLE,
        "schedule_rate": WHOLE, "leased_max": WHOLE, "in_flight_max": WHOLE, "lease_max": AMOUNT,
        "hello_timeout": AMOUNT, "unread_bytes": AMOUNT, "unread_timeout": AMOUNT, "backlog_bytes": AMOUNT,
        "heard_max": WHOLE, "heard_bytes": AMOUNT, "cache_bytes": AMOUNT, "checkpoint_entries": WHOLE,
        "checkpoint_bytes": AMOUNT, "user_connections": WHOLE, "user_connection_rate": WHOLE,
        "user_request_rate": WHOLE, "user_sessions": WHOLE, "user_queues": WHOLE, "user_schedules": WHOLE,
        "user_share": WHOLE,
    },
}  # fmt: skip
IN_LISTS = {
    Peer: (
        "[[cluster.peer]]",
        {"id": WHOLE, "client": PLACE, "listen": PLACE, "publish": PLACE, "public_key": KEY},
    ),
    Pool: (
        "[[compute.pool]]",
        {
            "queue": TEXTS, "tasks": TEXTS, "ranks": WHOLE, "launcher": TEXT, "mpi": CHOICE, "allow": TEXTS,
            "allow_commands": FLAG, "hosts": TEXT, "memory": AMOUNT, "gpus": WHOLE,
            "jobs_per_process": WHOLE,
        },
    ),
}  # fmt: skip
CASES = [
    (f"[{kind.__name__.lower()}]", key, value)
    for kind, keys in WRONG.items()
    for key, values in keys.items()
    for value in values
] + [(header, key, value) for header, keys in IN_LISTS.values() for key, values in keys.items() for value in values]


def keys_of(kind: type) -> set[str]:
    return {item.metadata["key"] or item.name for item in dataclasses.fields(kind) if "read" in item.metadata}


def test_the_catalogue_knows_every_key_of_every_section() -> None:
    for kind, keys in WRONG.items():
        assert set(keys) == keys_of(kind), kind
    for kind, (_, keys) in IN_LISTS.items():
        assert set(keys) == keys_of(kind), kind
    assert {section.name for section in dataclasses.fields(Config)} == {
        *(kind.__name__.lower() for kind in WRONG), "compute", "notify", "queues", "topics",
    }  # fmt: skip
    assert len(CASES) > 150


@pytest.mark.parametrize(("header", "key", "value"), CASES, ids=lambda it: str(it)[:20])
def test_a_wrong_value_is_refused_by_its_key_with_what_would_be_right(header: str, key: str, value: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        parse(f"{header}\n{key} = {value}\n", "some.toml")
    error = caught.value
    assert error.message.startswith("some.toml: ")
    assert f".{key} is " in error.message or f".{key}: " in error.message
    assert error.hint, "what would be right"
    assert not error.retryable


@pytest.mark.parametrize("header", ["node", "cluster", "storage", "security", "limits", "compute"])
def test_an_unknown_key_of_each_section_is_refused(header: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        parse(f"[{header}]\nfrobnicate = 1\n", "some.toml")
    assert f"{header}.frobnicate: unknown key" in caught.value.message
    assert "the valid names are" in caught.value.hint


def digests(folder: Path) -> dict[str, str]:
    """Of each file."""
    files = [path for path in sorted(folder.rglob("*")) if path.is_file()]
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of a broker that has stopped."""
    folder = tmp_path_factory.mktemp("used")
    with PrivateDaemon(folder=folder) as daemon, connect(daemon.endpoint) as client:
        client.create_queue("jobs")
    return folder / "data"


@pytest.mark.parametrize(
    "text", ["[storage]\nmap_size = 5\n", "[node]\nid = 0\n", "[storge]\n", "node = 3\n", "[node\n"]
)
def test_a_daemon_with_a_wrong_file_ends_with_2_and_leaves_its_data_alone(
    text: str, used: Path, tmp_path: Path
) -> None:
    before = digests(used)
    wrong = tmp_path / "wrong.toml"
    wrong.write_text(text)
    words = ["serve", "--config", str(wrong), "--data", str(used), "--listen", f"ipc://{tmp_path}/socket"]
    done = run_command(words, b"", os.environ, timeout_s=60)
    assert done.returncode == 2, done.stderr
    assert b"wrong.toml" in done.stderr
    assert b"Traceback" not in done.stderr
    assert digests(used) == before
