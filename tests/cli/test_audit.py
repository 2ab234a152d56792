"""An admin finds out what a leaked token has done, and whether somebody has changed the record of it."""

import re
from pathlib import Path

import lmdb
import msgpack
import pytest

from penstock.broker.rows.cells import AUDIT
from penstock.broker.storage.rows import put, unseal
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol.users.audit import hash_of

from .conftest import Shell
from .test_users import DENIED, PASSWORD, USERS, Person

pytestmark = pytest.mark.slow

FAILED, USAGE = 1, 2


@pytest.mark.long
def test_what_a_leaked_token_has_done_is_on_record_and_nobody_changes_that_without_a_trace(tmp_path: Path) -> None:
    """50, 60"""
    with PrivateDaemon(USERS, tmp_path / "node") as daemon:
        admin, thief = Person("", tmp_path / "admin"), Person("", tmp_path / "thief")
        address = Shell("").ok("address", "--data", str(daemon.data)).strip()
        first = (daemon.data / "admin.login").read_text()
        admin.ok("login", address, "--user", "admin", "--password-stdin", stdin=first)
        admin.ok("role", "set", "lab", "manage:lab.*")
        admin.ok("user", "add", "ana", "--role", "lab", "--password-stdin", stdin=PASSWORD)
        thief.ok("login", "-", stdin=admin.ok("token", "add", "leaked", "--of", "ana"))
        thief.ok("queue", "create", "lab.x")
        assert thief("queue", "create", "other").returncode == thief("audit", "list").returncode == DENIED
        admin.ok("token", "delete", "leaked", "--of", "ana")
        assert thief("queue", "list").returncode == DENIED
        admin.ok("schedule", "add", "nightly", "body", "--queue", "lab.x", "--every", "1d")
        assert admin.ok("schedule", "list").rstrip("\n").split("\t")[-1] == "admin"
        assert admin.json("schedule", "show", "nightly")[0]["user"] == "admin"

        rows = admin.json("audit", "list", "--of", "ana", "--since", "1h")
        assert [(row["op"], row["key"], row["address"], row["outcome"], row["count"]) for row in rows] == [
            ("connect", "leaked", "127.0.0.1", "ok", 1), ("create", "leaked", "127.0.0.1", "ok", 1),
            ("create", "leaked", "127.0.0.1", "PermissionDenied", 1),
            ("audit", "leaked", "127.0.0.1", "PermissionDenied", 1),
        ]  # fmt: skip
        assert admin.json("audit", "list", "--key", "leaked") == rows
        assert admin.json("audit", "list", "--key", rows[0]["fingerprint"]) == rows
        (line,) = admin.ok("audit", "list", "--op", "handshake", "--limit", "1").splitlines()
        *who, count, key = line.split("\t")[2:]
        assert (who, key) == (["-", "-", "127.0.0.1", "handshake", "-", "Unauthenticated"], "-")
        assert int(count) >= 1  # a client that gets no answer for long tries again
        assert "proven\tonly that they fit together, up to the newest" in admin.ok("audit", "verify")
        lines = admin.ok("audit", "list", "--json").splitlines(keepends=True)
        assert admin("audit", "verify", "--data", str(daemon.data)).returncode != 0  # a broker uses it

    export = tmp_path / "audit.jsonl"
    for some, fault in ((lines, ""), (lines[1:], ""), (lines[:2] + lines[3:], "fault\t3\tis missing\n")):
        export.write_text("".join(some))
        found = admin("audit", "verify", "--file", str(export))
        first = 1 + len(lines) - len(some) if not fault else 1
        summary = f"records\t{len(some)}, from {first} to {len(lines)}\nnewest\tSHA-256 {hash_of(lines[-1].rstrip())}\n"
        assert (found.returncode, found.stderr) == (FAILED if fault else 0, "")
        assert found.stdout.startswith(fault + summary)
        before = "before 2 and " if first == 2 else ""
        assert (f"others may be missing {before}after {len(lines)}" in found.stdout) is not bool(fault)
    export.write_text("".join(lines))
    known = ("--hash", hash_of(lines[3].rstrip()))
    assert "\nproven\t1 to 4 are as they were" in admin.ok("audit", "verify", "--file", str(export), *known)
    assert admin.json("audit", "verify", "--file", str(export), *known)[0]["proven"] == 4
    export.write_text("")
    assert "there are no records in" in admin("audit", "verify", "--file", str(export)).stderr
    assert admin("audit", "verify", "--file", str(export)).returncode == USAGE

    (*_, (record, newest)) = re.findall(r"record=(\d+) sha256=(\w+)", daemon.log.read_text())
    assert int(record) == len(lines)
    stored = admin("audit", "verify", "--data", str(daemon.data), "--hash", newest)
    assert f"proven\t1 to {record} are as they were" in stored.stdout, stored.stderr
    assert stored.returncode == 0
    with lmdb.open(str(daemon.data), max_dbs=16) as env:
        cells, key = env.open_db(b"cells"), AUDIT + (2).to_bytes(8, "big")
        with env.begin(write=True) as txn:
            stamp_ms, line = msgpack.unpackb(unseal(key, txn.get(key, db=cells), "cell"))
            put(txn, cells, key, msgpack.packb((stamp_ms, line.replace("admin", "nobody"))))
    assert admin("audit", "verify", "--data", str(daemon.data)).stdout.startswith("fault\t2\twas changed\n")

    settings = ("--config", str(daemon.folder / "daemon.toml"), "--data", str(daemon.data))
    admin.ok("cluster", "force-new", "--yes", *settings)
    assert "1 changes have no record yet" in admin("audit", "verify", "--data", str(daemon.data)).stderr
