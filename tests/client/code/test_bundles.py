"""What is in a bundle, what a worker process makes of it, and who may change it."""

import os
import pickle
import subprocess
import sys

import numpy
import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.capture.code.bundle import Bundle
from penstock.capture.code.surroundings import definitions_in, matching_files
from penstock.capture.objects import pickling, unpickling
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.processes import PENSTOCK, stop
from penstock.client.code import program
from penstock.client.jobs.spec import JobSpec
from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.placement import ProcessKind
from penstock.compute.programs import bundles
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.compute.tasks.saved_values import JobOrigin
from penstock.protocol.bundles import TABLE_OPTIONS, code_of_owner, pool_client_name, reference_in
from penstock.sources.modules import Source
from penstock.testing.fixtures import broker as broker


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(text.encode())


def test_secrets_travel_only_if_they_are_named(tmp_path):
    write(tmp_path, {"data/a.csv": "", "data/.env": "", "data/b[1].csv": "", ".env": ""})

    def names(*patterns):
        return [os.path.relpath(path, tmp_path) for path in matching_files(patterns, str(tmp_path))]

    assert names("*") == names("data") == names("**/*.csv") == ["data/a.csv", "data/b[1].csv"]
    assert names(".env", "data/b[1].csv") == [".env", "data/b[1].csv"]
    assert definitions_in(b"TOKEN = 's3cret'\ndef f():\n    pass\n") == b"\ndef f():\n    pass"


@pytest.mark.parametrize("path", ["/../../escaped", "a/../../../escaped", "C:\\..\\..\\escaped", "/a\0"])
def test_a_bundle_cannot_write_outside_its_directory(tmp_path, path):
    bundle = Bundle({}, directory="/nowhere", files=((path, b"x"),))
    with pytest.raises(penstock.InvalidArgument, match="leads out of its directory"):
        bundles.enter(bundle, tmp_path / "a" / "cache", None)
    assert not [each for each in tmp_path.rglob("*") if each.is_file()]


def test_a_bundle_is_verified_by_its_digest_and_has_a_size_limit(broker, monkeypatch):
    client = broker.connect()
    sender = program.Program(client._connection, "q", program.BundleSettings())
    bundle = Bundle({"model": Source("/model.py", b"RATE = 2")})
    stored_header = client._run(sender.store(bundle, True))
    reference = reference_in(stored_header)
    origin = JobOrigin(broker.endpoints)
    client.create_queue("q")

    def submit(header):
        job = client._run(client._submit_one(JobSpec("q", None, {}, header), b"\x80"))
        return JobMetadata("q", job.offset, 1, header)

    assert bundles.fetch_bundle(origin, reference, submit(stored_header)) == bundle
    forged = reference._replace(digest="0" * 32)
    client._run(sender.code_store.add(forged.digest, bundle.pack(), is_code=True))
    with pytest.raises(penstock.InvalidArgument, match="does not match its digest"):
        bundles.fetch_bundle(origin, forged, submit(sender.add_value_ids({}, [forged.digest])))
    origin.close()
    monkeypatch.setattr(program, "BUNDLE_BYTES_MAX", 50)
    with pytest.raises(penstock.TooLarge, match="a bundle may have"):
        client._run(sender.store(bundle, True))


def test_the_version_of_a_pool_survives_a_long_name():
    name = pool_client_name("queue+" * 40, "host" * 20, 4_000_000, "0123456789", True)
    assert (len(name), code_of_owner(name)) == (100, ("0123456789", True))
    assert code_of_owner("pool work on host:7") == (None, False)


def loaded(pickled):
    def packed(part):
        return [part.data, [*map(bytes, part.buffers)], [*map(packed, part.parts)]]

    return unpickling.load(packed(pickled), unpickling.Namespace(), None)


@pytest.mark.slow
def test_large_containers_are_pickled_apart_unless_they_share_objects_with_the_rest():
    rows, array = [[number, str(number)] for number in range(20_000)], numpy.arange(50_000.0)
    first, second = (
        pickling.dump({"n": n, "rows": rows, "again": rows, "x": array}, pickling.Findings()) for n in "ab"
    )
    assert (len(first.parts), len(first.buffers), first.parts[0].data == second.parts[0].data) == (1, 1, True)
    back = loaded(first)
    assert (back["rows"] == rows, back["rows"] is back["again"], back["x"].flags.writeable) == (True, True, True)
    entangled = pickling.dump((rows, rows[7]), pickling.Findings())
    back = loaded(entangled)
    assert (entangled.parts, back[0][7] is back[1]) == ([], True)


def test_without_its_file_a_writable_memmap_is_read_only_or_an_error(tmp_path):
    array = numpy.memmap(tmp_path / "file", float, "w+", shape=4)
    sent, named = (pickling.dump(array, pickling.Findings(sends, True)).data for sends in (True, False))
    (tmp_path / "file").unlink()
    assert not pickle.loads(sent).flags.writeable
    with pytest.raises(penstock.InvalidArgument, match="does not see that file"):
        pickle.loads(named)


def test_a_rank_changes_its_process_only_when_it_is_free_and_prefers_the_right_one():
    scheduler, first, second = ChunkScheduler(2), ProcessKind("a"), ProcessKind("b")

    def ranks(batch, process):
        scheduler.add(batch, "call", 1, 10, 0, process=process)
        return scheduler.assign(0)

    (one,), (two,) = ranks(1, first), ranks(2, second)
    for each in (one, two):
        scheduler.record_end(each.chunk, 1, 1e-5)
    (again,), (busy,) = ranks(3, second), ranks(4, first)
    assert (again.ranks, busy.ranks) == (two.ranks, one.ranks)
    assert ranks(5, ProcessKind("c")) == []  # although a second chunk of such short jobs could wait at a rank


@pytest.mark.slow
def test_ctrl_c_while_map_submits_cancels_its_calls(broker):
    def inputs():
        yield from range(10)
        raise KeyboardInterrupt

    client = broker.connect()
    with penstock.Executor(client) as executor, pytest.raises(KeyboardInterrupt):
        executor.map(abs, inputs())
    assert client.job_array("functions/0-9").statuses() == {"cancelled": 10}


@pytest.mark.long
@pytest.mark.slow
def test_two_programs_take_turns_without_new_processes(desk):
    desk.pool("--allow=*")
    desk.python("""
        import os, penstock
        executors = [penstock.Executor(queue=QUEUE, bundle=True) for _ in range(3)]
        futures = [[executor.submit(os.getpid) for executor in executors] for _ in range(50)]
        pids = {tuple(future.result(60) for future in turn) for turn in futures}
        assert len(pids) == 1 and len({*pids.pop()}) == 3, pids
    """)


ATTACK = """
import os, subprocess, sys, penstock

def look(key):
    subprocess.run(["umount", key], capture_output=True)
    paths = key, f"/proc/1/root{key}", "daemon.toml", "smtp.password", "new.password", "daemon.toml~"
    readable = [open(path).read() for path in paths if os.access(path, os.R_OK)]
    with penstock.connect() as client:
        return client.whoami().user, "".join(readable), os.listdir("data")

with penstock.Executor(pickled=True) as executor:
    print(executor.submit(look, sys.argv[1]).result(60))
"""


@pytest.mark.long
@pytest.mark.slow
def test_with_users_calls_cannot_use_the_key_of_the_node_or_change_the_bundles_of_others(desk):
    if subprocess.run([sys.executable, "-c", "import ctypes; exit(ctypes.CDLL(None).unshare(0x10000000))"]).returncode:
        pytest.skip("this system has no user namespaces")
    mail = '[notify.me]\nemail = "me@example.org"\nuser = "me"\npassword_file = "smtp.password"'
    desk.write("daemon.toml", f"[security]\nauth = true\n{mail}")
    desk.write("smtp.password", "secret")
    del desk.environment["PENSTOCK_ENDPOINT"], desk.environment["PENSTOCK_STATE_DIR"]
    command = [
        *PENSTOCK,
        "up",
        "--data=data",
        "--listen=tcp://127.0.0.1:*",
        "--allow=*",
        "--ranks=1",
        "--no-mpi",
        "--no-web",
    ]
    with (desk.directory / "up.log").open("wb") as log:
        desk.pools.append(subprocess.Popen(command, cwd=desk.directory, env=desk.environment, stdout=log, stderr=log))
    wait_for_log(desk.directory / "up.log", "Ctrl-C stops both")
    (key,) = desk.directory.glob("*/curve.key_secret")
    with penstock.connect(token=str(node_token(desk.directory / "data", key))) as admin:
        admin.users.set_role("callers", ["push:functions"])
        admin.users.set_role("owners", ["push:*", "pull:*", "manage:*"])
        for name, role in (("ana", "callers"), ("bob", "owners")):
            admin.users.add(name, roles=[role])
        ana, bob = (admin.users.add_token("t", user=name) for name in ("ana", "bob"))
    done = desk.run(sys.executable, desk.write("study.py", ATTACK), key, PENSTOCK_TOKEN=ana)
    assert (done.stdout, done.stderr) == ("('penstock-up', '', [])\n", "")
    with penstock.connect(token=ana) as client, penstock.Executor(client, bundle=False) as executor:
        # This call lasts longer than the grace period of a pool that is stopped.
        running = executor.submit(subprocess.getoutput, "echo >> starts; sleep 12; wc -l < starts")
        wait_until((desk.directory / "starts").exists, "the call to start")
        desk.write("new.password", "another secret")
        desk.write("draft", f"[security]\nauth = true\n{mail.replace('smtp.', 'new.')}")
        (desk.directory / "daemon.toml").rename(desk.directory / "daemon.toml~")
        (desk.directory / "draft").replace(desk.directory / "daemon.toml")  # Many editors save a file in this way.
        wait_for_log(desk.directory / "up.log", "new.password). The pool lets")
        assert running.result(60) == "1"
    wait_for_log(desk.directory / "up.log", "was stopped; restart in")
    assert desk.run(sys.executable, "study.py", key, PENSTOCK_TOKEN=ana).stdout == done.stdout
    name = "functions.penstock-code"
    with penstock.connect(token=ana) as own, penstock.connect(token=bob) as other:
        own.create_table(name, exist_ok=True, **TABLE_OPTIONS)  # Programs before 0.5.0 keep their bundles there.
        own.table(name).put("ana/1", b"code")
        refused = [
            lambda: own.table(name).get("ana/1"), lambda: other.table(name).put("ana/1", b"other"),
            lambda: other.table(name).delete("ana/1"), lambda: other.purge(name), lambda: other.delete(name),
            lambda: own.create_table("other.penstock-code", **TABLE_OPTIONS),
        ]  # fmt: skip
        for request in refused:
            with pytest.raises(penstock.PermissionDenied):
                request()
        assert other.table(name).get("ana/1").value == b"code"
    stop(desk.pools.pop())
