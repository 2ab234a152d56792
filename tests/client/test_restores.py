"""A restore misleads no running program, and a restart, a failover or an import changes nothing."""

import asyncio
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from faults.workers import daemon_at
from kit.command_line import run_command
from kit.waiting import wait_until

import penstock
from penstock.client.jobs import read_ahead
from penstock.client.tables.rows import Scan
from penstock.testing import Broker

pytestmark = pytest.mark.slow
WAIT_S = 60


class Site:
    """A broker with a queue and a table, and the client of a program that keeps running."""

    def __init__(self, daemon, client):
        self.daemon, self.client, self.copy = daemon, client, daemon.folder / "copy"
        client.create_queue("q")
        self.table = client.create_table("t")

    def run(self, *words, stdin=b""):
        done = run_command(words, stdin, {"PENSTOCK_ENDPOINT": self.daemon.endpoint}, WAIT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def renew_session(self):
        with suppress(penstock.SessionExpired):  # The first change finds the gap in the restored session.
            self.table.put("renewed", True)

    def back_up(self):
        self.run("backup", str(self.copy), "--data", str(self.daemon.data))

    def restore(self, change, is_forced=False):
        """Restore the backup. Another client calls `change` at an address of its own, before the program is back."""
        self.daemon.stop()
        shutil.rmtree(self.daemon.data)
        shutil.copytree(self.copy, self.daemon.data)
        if is_forced:
            self.run("cluster", "force-new", "--data", str(self.daemon.data), "--yes")
        socket, self.daemon.listen = Path(self.daemon.endpoint.removeprefix("ipc://")), f"{self.daemon.endpoint}2"
        self.daemon.start()
        with penstock.connect(self.daemon.endpoint) as other:
            change(other)
        socket.unlink(missing_ok=True)
        socket.symlink_to(f"{socket}2")


@pytest.fixture
def site():
    with (
        tempfile.TemporaryDirectory(prefix="pc") as folder,
        daemon_at(Path(folder)) as daemon,
        penstock.connect(daemon.endpoint, retry_for=WAIT_S) as client,
    ):
        yield Site(daemon, client)


def finish(client):
    """Complete each job with its own arguments."""
    with client.consumer("q", prefetch=0) as consumer:
        while client.describe("q").ready:  # Jobs that finish together share the time of the first one.
            messages = consumer.receive_many(1000, WAIT_S)
            consumer.complete_many(messages, [each.arguments for each in messages]).wait()


def submit_others(client):
    client.submit_many("q", ["other"] * 20)
    finish(client)


@pytest.mark.long
@pytest.mark.parametrize("is_forced", [False, True])
def test_lost_jobs_raise_and_earlier_jobs_give_their_results(site, is_forced):
    client = site.client
    kept, kept_array = client.submit("q", "kept"), client.submit_many("q", [1, 2])
    kept_by_id = client.job(kept.id)
    site.back_up()
    lost, array, awaited = client.submit("q", "lost"), client.submit_many("q", [3, 4]), client.submit("q", "awaited")
    by_id = client.job(lost.id)
    assert by_id.status() == kept_by_id.status() == "queued"
    with ThreadPoolExecutor(2) as threads:
        waiting = [threads.submit(awaited.result, WAIT_S), threads.submit(client.call, "q", "called", timeout=WAIT_S)]
        wait_until(lambda: client.describe("q").ready == 8, "the call")
        site.restore(submit_others, is_forced)
        assert isinstance(waiting[0].exception(WAIT_S), penstock.NotFound)
        assert isinstance(waiting[1].exception(WAIT_S), penstock.NotFound | penstock.SessionExpired)
    assert (kept.result(WAIT_S), kept_by_id.result(WAIT_S), kept_array.results(WAIT_S)) == ("kept", "kept", [1, 2])
    uses = [lost.result, lost.status, lost.cancel, by_id.result, array.results, array[0].result, array.cancel]
    for use in [*uses, lambda: [*client.as_completed([kept, lost])], lambda: client.submit("q", {"x": lost})]:
        with pytest.raises(penstock.NotFound, match="restored from a backup"):
            use()
    site.renew_session()
    new = client.submit("q", "new")
    finish(client)
    assert (new.result(WAIT_S), client.job(lost.id).result(WAIT_S)) == ("new", "other")


def test_a_program_that_waits_for_kept_jobs_gets_them(site):
    jobs = [site.client.job(each.id) for each in site.client.submit_many("q", [1, 2])]
    site.back_up()
    for number in range(50):  # The restored log stays shorter than this one.
        site.table.put("n", number)
    with site.client.consumer("q", prefetch=0) as consumer:
        completed = site.client.as_completed(jobs, WAIT_S)
        consumer.receive(WAIT_S).complete(1).wait()
        assert next(completed) is jobs[0]
    site.restore(finish)
    assert [each.result() for each in completed] == [2]


@pytest.mark.long
@pytest.mark.parametrize("change", [submit_others, finish])
def test_the_future_of_a_lost_job_fails_and_the_executor_goes_on(site, change):
    @penstock.task(queue="q")
    def echo(text): ...

    with penstock.Executor(site.client) as executor:
        kept = executor.submit(echo, "kept")
        wait_until(lambda: site.client.describe("q").ready == 1, "the first job")
        site.back_up()
        lost = [executor.submit(echo, "lost") for _ in range(2)]
        for number in range(20):  # The restored log stays shorter than this one.
            site.table.put("n", number)
        wait_until(lambda: site.client.describe("q").ready == 3, "the later jobs")
        site.restore(change)
        assert all(isinstance(each.exception(WAIT_S), penstock.NotFound) for each in lost)
        site.renew_session()
        new = executor.submit(echo, "new")
        wait_until(lambda: site.client.describe("q").ready == 1, "the new job")
        finish(site.client)
        assert (kept.result(WAIT_S), new.result(WAIT_S)) == ({"text": "kept"}, {"text": "new"})


@pytest.mark.long
@pytest.mark.parametrize("writes", [0, 30])
def test_watches_and_mirrors_read_the_table_again(site, writes):
    site.table.put("kept", 1)
    site.back_up()
    for key in "abcdefgh":
        version = site.table.put(key, "lost")
    wanted = {"kept": 1} | dict.fromkeys("abcd" * bool(writes), "new")

    def write(other):
        for key in "abcd" * writes:
            other.table("t").put(key, "new")

    with (
        penstock.connect(site.daemon.endpoint, read_only=True, retry_for=WAIT_S) as reader,
        site.table.mirror() as mirror,
        reader.table("t").mirror() as local,
        site.table.watch() as watch,
    ):
        copy = {it.key: it.value for it in watch.catch_up() if it.kind == "put"}
        mirror.wait(version, WAIT_S)
        site.restore(write)
        for it in watch.catch_up():
            copy.pop(it.key) if it.kind == "delete" else copy.update({it.key: it.value})
        assert copy == wanted
        wait_until(lambda: dict(mirror) == dict(local) == wanted, "the mirrors", 20)


@pytest.mark.long
def test_handles_survive_an_export_and_an_import(site):
    job, array = site.client.submit("q", "one"), site.client.submit_many("q", [1, 2])
    finish(site.client)
    site.client.job(array[1].id).result(WAIT_S, remove=True)
    site.client.status()
    site.run("export", "--data", str(site.daemon.data), "--out", str(site.copy))
    site.daemon.stop()
    shutil.rmtree(site.daemon.data)
    site.daemon.start()
    site.run("import", stdin=site.copy.read_bytes())
    assert (job.result(WAIT_S), array.statuses()) == ("one", {"done": 1, "expired": 1})


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_failover_costs_no_scan_and_loses_no_handle(nodes, monkeypatch):
    with Broker(nodes) as broker:
        client = broker.connect()
        client.create_queue("q")
        (table := client.create_table("t")).put("a", 1)
        job, array = client.submit("q", "one"), client.submit_many("q", [1, 2])
        (by_id := client.job(job.id)).status()
        (coming := client.job("q/3")).status()
        with table.watch() as watch:
            watch.catch_up()
            if nodes > 1:  # A node that restarts has forgotten the latest changes, and asks for a scan itself.
                monkeypatch.delattr(Scan, "read_packed_page")
            broker.advance(1)
            broker.crash_primary()
            broker.advance(1)
            client.submit("q", "later")
            table.put("b", 2)
            assert [it.key for it in watch.catch_up()] == ["b"]
        finish(client)
        assert client._connection.session.terms.count == 1
        results = [each.result(WAIT_S) for each in (job, by_id, coming, *array)]
        assert (results, array.results(WAIT_S)) == (["one", "one", "later", 1, 2], [1, 2])


@pytest.mark.long
def test_an_asyncio_handle_of_a_lost_job_raises(site):
    async def main():
        async with penstock.connect_async(site.daemon.endpoint, retry_for=WAIT_S) as client:
            site.back_up()
            lost = await client.submit("q", "lost")
            site.restore(submit_others)
            with pytest.raises(penstock.NotFound, match="restored"):
                await lost.result(WAIT_S)

    asyncio.run(main())


def open_handles(client, source, count):
    """Return handles that do not know when their jobs were stored. The result of each job is its index."""
    array = client.submit_many("q", range(count))
    if source == "retry":
        with client.consumer("q", prefetch=0) as consumer:
            while client.describe("q").ready:
                for message in consumer.receive_many(1000, 0):
                    message.reject()
        handles = [job.retry() for job in array]
    else:
        handles = [*client.job_array(array.id)] if source == "array" else [client.job(job.id) for job in array]
    for job in handles[:1] if source == "array" else handles:
        job.status()
    return handles


@pytest.mark.long_except("1-array")
@pytest.mark.parametrize("source", ["array", "job", "retry"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_handles_need_few_requests_after_a_restart_or_a_failover(nodes, source, monkeypatch):
    monkeypatch.setattr(read_ahead, "PROMPT_S", WAIT_S)  # A busy machine must not switch off reading ahead.
    with Broker(nodes) as broker:
        client = broker.connect()
        client.create_queue("q")
        handles = open_handles(client, source, 1000)
        finish(client)
        broker.advance(1)
        broker.crash_primary()
        broker.advance(1)

        before = client.status()["counters"]["heard"]
        assert client._connection.session.terms.count == 1
        assert [job.result(WAIT_S) for job in handles] == [*range(1000)]
        assert client.status()["counters"]["heard"] - before < 100


@pytest.mark.long
@pytest.mark.parametrize("is_reversed", [False, True])
def test_the_checks_of_kept_handles_vouch_for_no_lost_job(site, is_reversed):
    kept = open_handles(site.client, "job", 8)
    site.back_up()
    lost = open_handles(site.client, "job", 4)
    site.restore(submit_others)
    for job in [*kept, *lost][:: -1 if is_reversed else 1]:
        if job in kept:
            assert job.result(WAIT_S) == job.offset
        else:
            with pytest.raises(penstock.NotFound, match="restored from a backup"):
                job.result(WAIT_S)


@pytest.mark.long
def test_asyncio_handles_from_ids_notice_a_restore(site):
    async def main():
        async with penstock.connect_async(site.daemon.endpoint, retry_for=WAIT_S) as client:
            await client.submit_many("q", range(8))
            site.back_up()
            await client.submit_many("q", range(4))
            jobs = client.job_array("q/0-11")
            await jobs.statuses()
            site.restore(submit_others)
            assert [await job.result(WAIT_S) for job in jobs[:8]] == [*range(8)]
            for job in jobs[8:]:
                with pytest.raises(penstock.NotFound, match="restored from a backup"):
                    await job.result(WAIT_S)

    asyncio.run(main())
