"""penstock export and import: everything in one cluster, in another one. tests/broker/test_restore.py has more."""

import json
import stat
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import penstock
from penstock.cli.commands.transfer import _is_open_to_others
from penstock.cli.files.records import Importer
from penstock.cli.local.private_daemon import PrivateDaemon

from .conftest import Here, Shell
from .test_users import USERS, Person

pytestmark = pytest.mark.slow


LATER = "3650d"
EXISTS = 7
OF_BODY: dict[str, Any] = {"own_id": None, "size": None, "arguments": None}


def fill(client: penstock.Client) -> None:
    """work/0 was acked, 1 to 5 wait, 6 is dead, 7 done, and 8 waits for 1; closed/0 waits for work/5."""
    client.create_queue("work", max_failures=2, rate="1000/s", unique="7d")
    client.create_topic("news", retention="7d")
    client.create_table("menu", max_rows=100)
    client.create_queue("closed")
    with client.producer("work") as producer:
        producer.send(b"done")
        producer.send_many([b"text", b"\xff\0"], [{"n": 1}, None])
        producer.send(b"first", priority=9, key="k", id="mine")
        producer.send(b"later", delay=LATER)
    parent = client.submit("work", {"n": 1}, task="count", time_limit="1h", cores=2)
    client.submit("work", "bad", once="bad")
    client.submit("work", 3, id="third")
    client.submit("work", 4, after="work/1")
    client.submit("closed", {"n": 2}, after=parent, on_failure="release")
    with client.consumer("work", prefetch=0) as consumer:
        for message in consumer.receive_many(7, timeout=60):
            if message.offset == 0:
                message.ack().wait()
            elif message.offset == 6:
                message.reject("it is wrong", "line 3").wait()
            elif message.offset == 7:
                message.complete({"sum": 3}).wait()
            else:
                message.release().wait()
    client.create_group("news", "readers")
    with client.producer("news") as producer:
        producer.send_many([b"news %d" % number for number in range(5)])
    with client.consumer("news", group="readers", prefetch=0) as consumer:
        consumer.ack_many(consumer.receive_many(2, timeout=60)).wait()
        consumer.receive_many(1, timeout=60)[0].reject("no").wait()
    menu = client.table("menu")
    menu.put("pizza", {"price": 10})
    menu.put("when", (1, b"x"), ttl=LATER)
    client.schedules.add("weekly", "work", 1, every="7d")
    client.schedules.add("yearly", "work", {"n": 0}, cron="0 0 1 1 *", missed="skip", priority=3)
    client.pause("closed")


def all_of(client: penstock.Client) -> dict[str, Any]:
    """What users see of a cluster, but for the counters and times of its own. Jobs that are done come without their id
    and arguments."""
    found: dict[str, Any] = {}
    for info in [*client.list_queues(), *client.list_topics()]:
        groups = [(group.name, group.ready, group.floor) for group in info.groups]
        found[info.name] = info.kind, info.options, info.paused, info.next, groups
        for job in client.search_jobs(info.name, limit=100).jobs if info.kind == "queue" else ():
            details = client.job(job.id).describe()
            found[job.id] = replace(details, **OF_BODY) if details.status == "done" else details
    found["news"] = *found["news"], [(message.offset, message.body) for message in client.replay("news")]
    found["menu"] = [(row.key, row.value, row.expires is None) for row in client.table("menu").scan()]
    found["schedules"] = [
        (it.name, it.cron, it.every_ms, it.next_ms, it.missed, it.queue, it.properties)
        for it in client.schedules.list()
    ]
    found["answer"] = client.answered("bad")
    return found


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrivateDaemon]:
    with PrivateDaemon(folder=tmp_path_factory.mktemp("source")) as daemon:
        with penstock.connect(daemon.endpoint) as client:
            fill(client)
        yield daemon


@pytest.fixture(scope="module")
def exported(source: PrivateDaemon) -> str:
    """What `export` prints while the broker runs."""
    return Shell("").ok("export", str(source.data))


@pytest.fixture(scope="module")
def empty() -> Iterator[PrivateDaemon]:
    """For tests that leave nothing behind."""
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.fixture
def target() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.mark.long
def test_another_cluster_takes_everything_over(source: PrivateDaemon, exported: str, target: PrivateDaemon) -> None:
    there = Shell(target.endpoint)
    (counts,) = there.json("import", stdin=exported)
    assert counts == {
        "queues": 4, "topics": 1, "tables": 1, "messages": 14, "ended": 2, "groups": 1, "rows": 2, "answers": 1,
        "schedules": 2,
    }  # fmt: skip
    with penstock.connect(source.endpoint) as before, penstock.connect(target.endpoint) as after:
        expected, found = all_of(before), all_of(after)
        for name in expected:
            assert found[name] == expected[name], name
        assert found.keys() == expected.keys()
        expires = [client.table("menu").get("when").expires for client in (before, after)]
        assert expires[1] == pytest.approx(expires[0], abs=60)
        assert after.job("work/7").result(timeout=60) == {"sum": 3}
        with pytest.raises(penstock.JobFailed, match="line 3"):
            after.job("work/6").result(timeout=60)
        assert after.submit("work", 3, id="third", if_exists="return").id == "work/7"
        with after.consumer("work", prefetch=0) as consumer:
            messages = consumer.receive_many(4, timeout=60)
            assert [message.offset for message in messages] == [3, 1, 2, 5]
            messages[3].complete(None).wait()
        assert after.job("closed/0").status() == "queued"
        assert [job.id for job in after.retry_dead("work")] == ["work/9"]
    again = there("import", stdin=exported)
    assert (again.returncode, "this file was imported already" in again.stderr) == (EXISTS, True)


@pytest.mark.long
def test_an_import_into_a_cluster_with_these_names_changes_nothing(exported: str, empty: PrivateDaemon) -> None:
    there = Shell(empty.endpoint)
    there.ok("table", "create", "menu")
    refused = there("import", stdin=exported)
    assert refused.returncode == EXISTS
    assert "the cluster has table menu already: nothing was imported" in refused.stderr
    assert there.json("queue", "list") == []
    there.ok("table", "delete", "menu", "--yes")


@pytest.mark.long
def test_a_file_that_was_cut_off_creates_nothing(exported: str, here: Here) -> None:
    lines = exported.splitlines(keepends=True)
    for cut in ("".join(lines[:-1]), exported[: len(exported) // 2]):
        refused = here("import", stdin=cut)
        assert (refused.returncode, "was cut off" in refused.stderr) == (2, True)
        assert here.json("queue", "list") == []


class Interrupted(Exception):
    pass


def run_until(client: penstock.Client, changes: int, lines: list[str], monkeypatch: pytest.MonkeyPatch) -> bool:
    """Import these lines, but die after so many changes. Returns whether the import has ended before."""
    left, made = changes, Importer._send_once

    def change(importer: Importer, *args: Any, **more: Any) -> Any:
        nonlocal left
        if not left:
            raise Interrupted
        left -= 1
        return made(importer, *args, **more)

    with monkeypatch.context() as patch:
        patch.setattr(Importer, "_send_once", change)
        try:
            Importer(client, users=False).run(lines)
        except Interrupted:
            return False
    return True


def test_what_ends_with_a_lease_is_not_exported(empty: PrivateDaemon) -> None:
    with penstock.connect(empty.endpoint) as client, client.hold("1h") as hold:
        client.create_queue("mailbox", lease=hold)
        assert "mailbox" not in Shell("").ok("export", str(empty.data))


@pytest.mark.long
def test_an_interrupted_import_can_be_repeated(
    source: PrivateDaemon, exported: str, target: PrivateDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = exported.splitlines(keepends=True)
    with penstock.connect(target.endpoint) as client, penstock.connect(source.endpoint) as before:
        interruptions = 0
        while not run_until(client, 4 * interruptions, lines, monkeypatch):
            interruptions += 1
        assert interruptions > 3
        assert all_of(client) == all_of(before)


def test_an_interrupted_import_goes_on_with_the_same_file_only(
    exported: str, target: PrivateDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = exported.splitlines(keepends=True)
    with penstock.connect(target.endpoint) as client:
        assert not run_until(client, 15, lines, monkeypatch)
        changed = [line.replace('"news 1"', '"other"') for line in lines]
        with pytest.raises(penstock.InvalidArgument, match="differs from the interrupted import"):
            Importer(client, users=False).run(changed)


def admin_of(daemon: PrivateDaemon, home: Path) -> Person:
    """The first user of this broker, logged in."""
    person, password = Person("", home), (daemon.data / "admin.login").read_text()
    address = Shell("").ok("address", "--data", str(daemon.data)).strip()
    person.ok("login", address, "--user", "admin", "--password-stdin", stdin=password)
    return person


@pytest.mark.long
def test_users_come_with_their_roles_and_jobs(empty: PrivateDaemon, tmp_path: Path) -> None:
    with PrivateDaemon(USERS) as first, PrivateDaemon(USERS) as second:
        there, here = admin_of(first, tmp_path / "first"), admin_of(second, tmp_path / "second")
        there.ok("role", "set", "lab", "push:work", "pull:work")
        there.ok(
            "user", "add", "ana", "--role", "lab", "--role", "monitor", "--password-stdin", stdin="four random words"
        )
        there.ok("user", "add", "ben", "--role", "manager", "--password-stdin", stdin="four random words")
        there.ok("user", "disable", "ben")
        there.ok("queue", "create", "work")
        with penstock.connect(token=there.ok("token", "add", "job", "--of", "ana")) as ana:
            ana.submit("work", 1)
        exported = Shell("").ok("export", str(first.data))
        here.ok("role", "set", "maker", "manage:work")
        here.ok("user", "add", "max", "--role", "maker", "--password-stdin", stdin="four random words")
        refused = here("import", stdin=exported, PENSTOCK_TOKEN=here.ok("token", "add", "job", "--of", "max").strip())
        assert "max may not import" in refused.stderr
        assert here.json("queue", "list") == []
        here.ok("user", "delete", "max", "--yes")
        here.ok("role", "delete", "maker", "--yes")
        (counts,) = here.json("import", "--users", stdin=exported)
        assert counts == {"roles": 1, "users": 2, "queues": 1, "messages": 1}
        for words in (("user", "list"), ("role", "list"), ("job", "show", "work/0")):
            assert here.json(*words) == there.json(*words)
        assert here.json("job", "show", "work/0")[0]["user"] == "ana"
    refused = Shell(empty.endpoint)("import", "--users", stdin=exported)
    assert "this broker has no users" in refused.stderr
    assert Shell(empty.endpoint).json("queue", "list") == []


FIRST_FORMAT = (
    {"penstock": "export", "format": 1, "version": "0.2.0", "at_ms": 1893456000000},
    {"create": "queue", "name": "work", "options": {}},
    {"create": "topic", "name": "news", "options": {}},
    {"message": "work.dead/0", "dead": {"of": "work", "group": "", "reason": "it is wrong"}, "base64": "/wA="},
    {"message": "news/3", "text": "news"},
    {"message": "work/7", "text": "parent", "headers": {"penstock-key": "ana"}, "options": {"priority": 9}},
    {"message": "work/9", "text": "later", "due_ms": 4102444800000},
    {"message": "work/8", "text": "child", "after": [["work", 7, 1]], "on_failure": "cancel"},
    {"group": "readers", "topic": "news", "next": 4},
    {"end": 9},
)


def test_a_file_of_the_first_format_is_read(target: PrivateDaemon) -> None:
    lines = "".join(f"{json.dumps(line)}\n" for line in FIRST_FORMAT)
    (counts,) = Shell(target.endpoint).json("import", stdin=lines)
    assert counts == {"queues": 2, "topics": 1, "messages": 5, "groups": 1}
    with penstock.connect(target.endpoint) as client:
        statuses = {job.id: job.status for job in client.search_jobs("work").jobs}
        assert statuses == {"work/7": "queued", "work/8": "waiting", "work/9": "delayed"}
        assert [(message.offset, message.body) for message in client.replay("news")] == [(3, b"news")]
        (dead,) = client.peek("work.dead", 1)
        assert (dead.body, dead.all_headers["penstock-reason"]) == (b"\xff\0", "it is wrong")
        assert [job.id for job in client.retry_dead("work")] == ["work/10"]


def test_an_import_says_what_is_wrong_with_its_input(exported: str, target: PrivateDaemon) -> None:
    there = Shell(target.endpoint)
    lines = exported.splitlines(keepends=True)
    assert json.loads(lines[-1]) == {"end": len(lines) - 1}
    assert "the input begins with" in there("import", stdin="x\n").stderr
    assert "line 2 is" in there("import", stdin=f'{lines[0]}{{"what": 1}}\n{lines[-1]}').stderr
    with (
        penstock.connect(target.endpoint) as client,
        pytest.raises(penstock.InvalidArgument, match="and is incomplete"),
    ):
        Importer(client, users=False).run(lines[:3])  # as from a pipe that breaks


def test_an_export_is_for_its_owner_alone(source: PrivateDaemon, exported: str, tmp_path: Path) -> None:
    file = tmp_path / "today.jsonl"
    file.write_text("of yesterday")
    file.chmod(0o644)
    shell = Shell("")
    assert shell.json("export", str(source.data), "--out", str(file)) == [{"exported_to": str(file)}]
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert file.read_text().splitlines()[1:] == exported.splitlines()[1:]
    assert "cannot write /no/such/file" in shell("export", str(source.data), "--out", "/no/such/file").stderr
    for mode, is_open in ((0o600, False), (0o644, True)):
        file.chmod(mode)
        with file.open("a") as stdout:
            assert _is_open_to_others(stdout) == is_open


def test_a_backup_can_be_exported(source: PrivateDaemon, exported: str, tmp_path: Path) -> None:
    shell = Shell("")
    shell.ok("backup", str(tmp_path / "copy"), "--data", str(source.data))
    assert shell.ok("export", str(tmp_path / "copy")).splitlines()[1:] == exported.splitlines()[1:]


@pytest.mark.parametrize(
    ("record", "cause"),
    [
        ({"name": "a b"}, "the name is invalid"), ({"name": "penstock.x"}, "reserved"), ({"name": "first"}, "twice"),
        ({"options": {"max_failures": "x"}}, "max_failures"), ({"options": {"fair_by": "user"}}, "has no users"),
        ({"create": "stack"}, "unknown"),
    ],
)  # fmt: skip
def test_names_and_options_are_checked_before_anything_is_created(exported, empty, record, cause):
    first = {"create": "queue", "name": "first", "options": {}}
    lines = [exported.splitlines()[0], *map(json.dumps, [first, first | {"name": "second"} | record, {"end": 3}])]
    with penstock.connect(empty.endpoint) as client:
        with pytest.raises(penstock.InvalidArgument, match=f"{cause}.*nothing was imported"):
            Importer(client, users=False).run(lines)
        assert client.list_queues() == []


@pytest.mark.long
def test_an_imported_queue_keeps_its_incarnation(exported: str, target: PrivateDaemon) -> None:
    def find_incarnation(export: str) -> str:
        records = map(json.loads, export.splitlines())
        return str(next(record["incarnation"] for record in records if record.get("name") == "work"))

    with penstock.connect(target.endpoint) as client:
        Importer(client, users=False).run(exported.splitlines())
    assert find_incarnation(Shell("").ok("export", str(target.data))) == find_incarnation(exported)
