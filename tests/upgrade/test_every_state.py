"""Users see the same after a restart, on a new node, after a restore and after an import."""

import json
import shutil
import subprocess
from contextlib import closing

import pytest
from kit.waiting import LIMIT_S, wait_until

import penstock
from penstock.broker.offline.export import Reader
from penstock.broker.storage.store import Store
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client.connection.operations import ask
from penstock.common.sockets.curve import read_keys

from . import arrays, content, keep, large_values, long_life, reading, studies

pytestmark = pytest.mark.slow

SETTINGS = keep.WITH_USERS + keep.FAILING_DESTINATION

# Every attribute of the replicated state, of a queue, of an outcome and of a job's record must be in one of these two
# groups. To add one to the first, let `fill` store it and let `seen` read it.
STORED = {
    "state": "queues tables values schedules pools access audit",
    "queue": "name kind options created_ms user paused next extents submitters groups task_options outcomes arrays "
    "job_records message_ids dependents waiting_batches trimmed set_options sizes incarnation",
    "outcome": "first count entry_index start is_per_job status reason attempt failures stamp_ms dead_offset "
    "submitted_ms leased_ms owner message runs size",
    "record": "first end failures error progress lines dropped again start saved interruptions runs",
}
# These belong to connected clients or to the nodes, or are derived from the others.
NOT_DATA = {
    "state": "rows applied stamp_ms clock protocol next_queue_id unswept tables_by_id unswept_tables row_changes "
    "leases shared_leases holds bound bound_queues sessions addresses disks parent_ends references skipped last_event "
    "job_figures changes stopping touched_queues unsaved_queues touched_tables touched_sessions unseen_queues events "
    "groups_to_wake queues_with_ended_jobs rows_to_wake timers work children sizes_cache unmeasured "
    "term_ms firsts_of_term uncounted_bytes",
    "queue": "store id deleted rate_limiter clock bytes dropped holes has_properties totals_at_load next_group_id "
    "letter_counts",
}
# The fields that an export lacks, by the first word of their object's name. The page on the format lists them.
COUNTERS = "created_ms", "bytes", "done", "dead"
LEFT_BEHIND = {
    "queue": COUNTERS, "topic": COUNTERS, "schedule": ["created_ms"], "table": ["created_ms"], "pool": ["index"],
    "rows": ["version", "created", "expires"],  # An expiry is relative during the import, so it moves a little.
}  # fmt: skip
# Moved and acked messages show their bodies only until their batch is deleted, and the import uses `once` itself.
NOT_COMPARED = {"tokens", "audit", "job from/0", "job from/1", "job states/2", "table penstock.once"}


def fill(client, variables):
    tokens = content.add_users(client)
    studies.fill(client, variables)
    for part in arrays, large_values, long_life, content:
        part.fill(client)
    client.create_queue("stages", max_kept_arguments="2MiB")
    client.submit("stages", {"field": large_values.FIELD[::-1]}, tenant="acme", priority=3)
    client.submit("stages", 2, after=client.submit("stages", 1, after="stages/0"))
    with client.consumer("stages", prefetch=0) as consumer:
        consumer.receive(timeout=LIMIT_S).complete(0).wait()
        consumer.receive(timeout=LIMIT_S).reject("no").wait()
    wait_until(lambda: [*client.table(studies.NOTICES).scan("tried/")], "the notice has failed")
    client.trim("news", before=1)
    client.create_queue("long")
    job = client.submit("long", 0)
    with client.consumer("long", prefetch=0) as consumer:
        message = consumer.receive(timeout=LIMIT_S)
        message.log(*["line"] * 1000).wait(), message.log("one too many").wait()
        client._run(ask("release", lease=message.lease, interrupted="the allocation has ended"))
    job.cancel()
    return tokens


def seen(client):
    found = reading.read_everything(client) | reading.read_users(client) | reading.plain(studies.read(client))
    found["audit"] = found["audit"][:20]  # Later records are about the logins of this test.
    del found[f"table {studies.NOTICES}"]  # The sender keeps noting its failures there.
    found["notices"] = sorted(
        str(row.value[:5] if row.key.startswith("outbox/") else sorted({**row.value, "id": 0}.items()))
        for row in client.table(studies.NOTICES).scan()
    )
    found["codes"] = client._run(ask("job_codes", queue="scaled", offset=0, count=4))
    found["search"] = client.jobs("stages", tenant="acme").id
    return json.loads(json.dumps(found))


def differences(one, other, ignored=(), path=""):
    if type(one) is type(other) is dict:
        pairs = [(name, one.get(name), other.get(name)) for name in one.keys() | other.keys() if name not in ignored]
    elif type(one) is type(other) is list and len(one) == len(other):
        pairs = zip(range(len(one)), one, other, strict=True)
    else:
        return [] if one == other else [f"{path}: {one!r:.100} and {other!r:.100}"]
    return [each for name, *both in pairs for each in differences(*both, ignored, f"{path}/{name}")]


def run(*words, **options):
    done = subprocess.run([*PENSTOCK, *map(str, words)], capture_output=True, text=True, timeout=LIMIT_S, **options)
    assert done.returncode == 0, done.stderr
    return done


def admin_of(daemon):
    key = next(daemon.folder.rglob(KEY_FILE))
    with penstock.connect(token=str(wait_until(lambda: node_token(daemon.data, key), "users"))) as node:
        return node.users.add_token("test", user="admin")


@pytest.mark.long
def test_every_kind_of_state_survives(tmp_path, monkeypatch):
    with PrivateCluster(1, SETTINGS.removeprefix("[security]")) as cluster:
        first = cluster.nodes[1]
        token = admin_of(first)
        with penstock.connect(token=token) as client:
            fill(client, studies.variables_for(first.endpoint, token))
        with penstock.connect(token=token) as client:
            wait_until(lambda: "bound" not in [it.name for it in client.list_queues()], "the holds have ended")
            before = seen(client)
            run("backup", tmp_path / "backup", "--with-key", "--data", first.data, cwd=first.folder)
            first.kill(), first.start()
            assert differences(before, seen(client)) == [], "after a restart"
            client.snapshot_node()
            endpoints = dict(zip(("client", "listen", "publish"), cluster.add(2), strict=True))
            client.cluster_add(2, **endpoints, public_key=cluster.keys[2])
            wait_until(lambda: all(it.voter for it in client.cluster().members), "the new node votes")
            wait_until(lambda: client.cluster().primary == 2 or client.cluster_transfer(2) == 2, "the transfer")
            assert differences(before, seen(client)) == [], "on a new node"
        first.stop(), cluster.nodes[2].stop()
        shutil.rmtree(first.data), shutil.copytree(tmp_path / "backup", first.data)
        run("cluster", "force-new", "--yes", "--data", first.data, cwd=first.folder)
        first.start()
        with penstock.connect(token=token) as client:
            assert differences(before, seen(client)) == [], "after a restore"
    check_that_all_is_listed(tmp_path / "backup")
    exported = run("export", tmp_path / "backup")
    assert "lacks passwords, logins and tokens; the audit log" in exported.stderr
    assert read_keys(tmp_path / "backup" / KEY_FILE).secret not in exported.stdout
    with PrivateDaemon(SETTINGS) as other:
        monkeypatch.setenv("PENSTOCK_TOKEN", token := admin_of(other))
        run("import", "--users", input=exported.stdout)
        with penstock.connect() as client:
            after = seen(client)
            for found in before, after:  # Its keys hold the ids of queues, which an import assigns anew.
                del found["table penstock.saved"]["bytes"]
            lost = [
                each
                for name in sorted((before.keys() | after.keys()) - NOT_COMPARED)
                for each in differences(before.get(name), after.get(name), LEFT_BEHIND.get(name.split()[0], ()), name)
            ]
            assert not lost, "\n".join(lost)
            check_that_work_goes_on(client, studies.variables_for(other.endpoint, token))


def check_that_all_is_listed(data):
    with closing(Store(data, 1 << 30)) as store:
        state = Reader(store).state
        queues = [queue for _, queue in state.queues.items()]
        objects = {
            "state": [vars(state)],
            "queue": [*map(vars, queues)],
            "outcome": [it._asdict() for queue in queues for it in queue.outcomes.between(0)],
            "record": [it._asdict() for queue in queues for it in queue.job_records.all()],
        }
        for kind, some in objects.items():
            assert some[0].keys() - NOT_DATA.get(kind, "").split() == {*STORED[kind].split()}
            assert [name for name in STORED[kind].split() if not any(it[name] for it in some)] == [], "not filled"
        own = {name for name in state.tables if name.startswith("penstock.")}
        assert own == {"penstock.notices", "penstock.once", "penstock.saved"}


def check_that_work_goes_on(client, variables):
    assert client.job("states/2").status() == "done"
    assert client.submit("declared", 0, task="urgent").describe().priority == 7
    assert studies.enqueue(variables, 1) == ["scaled/0"], "the result is reused"
    run("job", "retry", "--status=done", "stages/0"), client.job("stages/2").retry()
    with client.consumer("stages", prefetch=0) as consumer:
        for arguments in {"field": large_values.FIELD[::-1]}, 1, 2:
            job = consumer.receive(timeout=LIMIT_S)
            assert job.arguments == arguments
            job.complete(0).wait()
    arrays.check(client), large_values.check(client), long_life.check(client)


@pytest.mark.long
@pytest.mark.parametrize("how", ["with the key", "without a key", "with another key"])
def test_a_single_broker_is_restored_with_its_tokens_or_says_why_not(tmp_path, how):
    has_key = how == "with the key"
    with closing(ReservedPorts()) as ports, PrivateDaemon(keep.WITH_USERS, listen=ports.endpoint()) as daemon:
        token = admin_of(daemon)
        said = run("backup", tmp_path / "copy", "--data", daemon.data, *["--with-key"] * has_key).stderr
        assert (str(daemon.data / KEY_FILE) not in said, (tmp_path / "copy" / KEY_FILE).exists()) == (has_key, has_key)
        daemon.stop()
        shutil.rmtree(daemon.data), shutil.copytree(tmp_path / "copy", daemon.data)
        if how == "with another key":
            run("init", daemon.folder)
        daemon.start()
        assert ("no existing login or token works" not in daemon.log.read_text()) == has_key
        if has_key:
            with penstock.connect(token=token) as client:
                assert client.whoami().user == "admin"
