"""penstock look: a backup is shown as the broker would have shown it, and nothing comes of it."""

import hashlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.embedded.read_only_broker import ServedBackup, shown

from .conftest import Shell

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def backup(daemon: PrivateDaemon, shell: Shell, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Of a broker at work."""
    folder = tmp_path_factory.mktemp("backups") / "today"
    with penstock.connect(daemon.endpoint) as client:
        for queue in ("sums", "mails"):
            client.create_queue(queue)
        client.create_topic("prices")
        client.create_table("settings").put("depth", 7)
        done, _ = client.submit("sums", [1, 2]), client.submit("sums", [3, 4], delay="1h")
        with client.consumer("sums") as consumer:
            message = consumer.receive(timeout=30)
            assert message is not None
            message.complete(3)
            done.result(timeout=30)
        with client.producer("mails") as producer:
            producer.send(b"a letter", ttl="5m").wait()
        with client.producer("prices") as producer:
            producer.send_many([b"%d" % price for price in range(50)]).wait()
        client.schedules.add("tick", "mails", every="1s", body=b"tick")
        shell.ok("backup", str(folder), "--data", str(daemon.data))
        client.schedules.remove("tick")
    return folder


@pytest.fixture(scope="module")
def copy(backup: Path) -> Iterator[ServedBackup]:
    with shown(backup) as place:
        yield place


def test_lists_jobs_results_messages_and_tables_are_those_of_the_backup(copy: ServedBackup) -> None:
    with penstock.connect(copy.endpoint) as client:
        assert {it.name for it in client.list_queues()} == {"sums", "mails"}
        assert client.job("sums/0").result(timeout=60) == 3
        assert client.describe("sums").delayed == 1
        assert b"a letter" in [it.body for it in client.peek("mails")]
        assert len([*client.replay("prices")]) == 50
        assert client.table("settings").get("depth").value == 7
        assert [it.name for it in client.schedules.list()] == ["tick"]


def test_nothing_can_be_changed_and_nothing_happens_by_itself(copy: ServedBackup, backup: Path) -> None:
    before = hashlib.sha256((backup / "data.mdb").read_bytes()).digest()
    with penstock.connect(copy.endpoint) as client:
        ready = client.describe("mails").ready
        with pytest.raises(penstock.PermissionDenied, match="this is a copy to look at"):
            client.create_queue("more")
        with pytest.raises(penstock.PermissionDenied), client.consumer("mails") as consumer:
            consumer.receive(timeout=60)
        assert client.describe("mails").ready == ready
        assert [member.endpoint for member in client.cluster().members] in ([None], [copy.endpoint])
    assert hashlib.sha256((backup / "data.mdb").read_bytes()).digest() == before


@pytest.mark.long
def test_a_command_sees_the_backup_and_its_exit_code_counts(backup: Path) -> None:
    elsewhere = Shell("tcp://127.0.0.1:1")
    rows = elsewhere("look", str(backup), "--", "--json", "job", "list", "sums")
    assert [json.loads(line)["status"] for line in rows.stdout.splitlines()] == ["delayed", "done"], rows.stderr
    assert elsewhere("look", str(backup), "--", "penstock", "queue", "show", "nothing").returncode == 3
    assert elsewhere("look", str(backup), "--", "push", "mails", "x").returncode == 4


@pytest.mark.usefixtures("backup")
def test_the_folder_of_a_running_daemon_is_copied_first(daemon: PrivateDaemon) -> None:
    with shown(daemon.data) as place, penstock.connect(place.endpoint) as client:
        assert client.describe("sums").delayed == 1
    with pytest.raises(penstock.PenstockError, match="there is no data"), shown(daemon.folder):
        pass


@pytest.mark.long
def test_users_and_the_audit_log_are_shown_without_a_key() -> None:
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        address = (daemon.data / "address").read_text().strip()
        password = (daemon.data / "admin.login").read_text().strip()
        with penstock.connect(address, user="admin", password=password) as admin:
            admin.users.add("ana", password="four random words")
            admin.create_queue("secrets")
        with shown(daemon.data) as place, penstock.connect(place.endpoint) as client:
            assert [user.name for user in client.users.list()] == ["admin", "ana"]
            assert [(it.user, it.args["name"]) for it in client.audit(ops=["create"])] == [("admin", "secrets")]
            with pytest.raises(penstock.PermissionDenied, match="this is a copy to look at"):
                client.users.remove("ana")
