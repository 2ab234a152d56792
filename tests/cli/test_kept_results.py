"""Every way of submitting an array keeps its results together, and every reader reports missing results."""

import json

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.files.records import _request
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.jobs import keeping, submit
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@penstock.task(queue="study", reuse="1h", version="1")
def reused(x):
    return x


def in_transaction(client):
    with client.transaction() as transaction:
        for x in range(3):
            transaction.send("study", x, id=str(x))


def with_existing_jobs(client):
    client.submit("study", 0, id="a")
    client.submit_many("study", range(3), ids=["a", "b", "c"], if_exists="return")


WAYS = {
    "one request": lambda client: client.submit_many("study", range(3)),
    "once": lambda client: client.submit_many("study", range(3), once="x"),
    "replace": lambda client: client.submit_many("study", range(3), ids=["a", "b", "c"], if_exists="replace"),
    "commands": lambda client: client.submit_commands([["true"]] * 3, queue="study"),
    "reuse": lambda client: (reused.submit(client, 0), reused.submit_many(client, [{"x": x} for x in range(3)])),
    "transaction": in_transaction,
    "existing": with_existing_jobs,
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_of_submitting_survives_a_failover(way):
    with Broker(nodes=3) as broker, broker.connect() as client:
        client.create_queue("study", result_ttl="1d")
        WAYS[way](client)
        client.submit("study", "alone")
        client.job_array("study/0-1,3").cancel()
        broker.crash_primary()
        broker.advance("2d")
        assert client.job_array("study/0-3").ranges() == [(0, 2, "cancelled"), (2, 1, "queued"), (3, 1, "expired")]
        client.job("study/2").cancel()
        broker.advance("25h")
        assert client.job_array("study/0-3").statuses() == {"expired": 4}


def test_an_array_of_several_requests_with_gaps(monkeypatch):
    monkeypatch.setattr(submit, "SUBMIT_MAX", 2)
    monkeypatch.setattr(keeping, "ARRAY_RANGES_MAX", 1)
    with Broker() as broker, broker.connect() as client:
        client.submit("study", 0, id="a", create={"result_ttl": "1d"}), client.submit("study", "alone")
        client.submit_many("study", range(4), ids=[*"abcd"], if_exists="return")
        client.job_array("study/0-3").cancel()
        broker.advance("2d")
        assert client.job_array("study/0-3").ranges() == [(0, 1, "cancelled"), (1, 1, "expired"), (2, 2, "cancelled")]


def test_the_map_of_an_executor_is_an_array_and_single_calls_are_not():
    with Broker() as broker, broker.connect() as client, penstock.Executor(client, bundle=False) as executor:
        try:
            client.create_queue("functions", exist_ok=True), client.configure("functions", result_ttl="1d")
            executor.map(abs, range(3))
            futures = [executor.submit(abs, x) for x in range(3)]
            assert futures[-1].job_id == "functions/5"
            for ids, future in (("0-1,3", futures[0]), ("4", futures[1])):  # The reader declares between two reads.
                client.job_array(f"functions/{ids}").cancel()
                wait_until(future.done, "the cancellation")
            broker.advance("2d")
            assert client.job_array("functions/0-1,3-4").ranges() == [(0, 2, "cancelled"), (3, 2, "expired")]
        finally:
            executor.cancel_all()


@pytest.mark.long
def test_commands_and_readers_tell_the_user(shell, name, caplog):
    shell.ok("queue", "create", name, "--result-ttl", "2h")
    longer = f"penstock queue configure {name} --result-ttl 30d"
    for words in (("job", "submit", name, "--array", "1-3"), ("run", "--queue", name, "--array", "1-3", "--", "true")):
        assert f"results are kept for 2h after the last job ends; for longer: {longer}\n" in shell(*words).stderr
    assert shell("job", "submit", name, "1").stderr == ""
    with penstock.connect(shell.endpoint) as client:
        client.job(f"{name}/2").cancel()
        with client.consumer(name) as consumer:
            for _, message in zip(range(2), consumer, strict=False):
                message.complete(7)
        client.job(f"{name}/1").forget()
        warning = (
            "2 of 3 jobs have no result: 1 expired, 1 cancelled. An outcome is no longer kept: it was forgotten or "
            f"purged, or is older than the queue's result_ttl of 2h. To keep future results longer: {longer}"
        )
        for ids, expected in (("0", []), ("0-2", [warning] * 3)):
            jobs = client.job_array(f"{name}/{ids}")
            jobs.outcomes(), [*jobs.iter_outcomes()], jobs.to_pandas()
            assert caplog.messages == expected
    saved = shell("job", "result", jobs.id, "--csv", "-")
    assert warning in saved.stderr
    assert "no result is kept" in saved.stdout


@pytest.mark.long
def test_arrays_survive_an_export(shell):
    def arrays(lines):
        return json.loads(lines.splitlines()[1])["arrays"]

    with PrivateDaemon() as source, penstock.connect(source.endpoint) as client:
        client.submit_many("study", range(2), create={"result_ttl": "1d"}).cancel()
        client.submit_many("study", range(2))[0].cancel()
        exported = shell.ok("export", str(source.data))
    assert [(it["jobs"], it["ended_ms"] > 0) for it in arrays(exported)] == [([[0, 2]], True), ([[2, 2]], False)]
    with Broker() as broker, broker.connect() as client:
        shell.ok("import", "--endpoint", broker.endpoints[0], stdin=exported)
        broker.advance("2d")
        assert client.job_array("study/0-2").ranges() == [(0, 2, "expired"), (2, 1, "cancelled")]
        client.job("study/3").cancel()
        broker.advance("25h")
        assert client.job_array("study/0-3").statuses() == {"expired": 4}


@pytest.mark.long
def test_users_keep_only_results_that_they_may_read():
    def keep(client, first, **args):
        return client._run(_request("job_keep", {"queue": "study", "jobs": [[first, 2]], **args}, None))

    with (
        PrivateDaemon("[security]\nauth = true\n") as daemon,
        penstock.connect(token=str(node_token(daemon.data, daemon.data / KEY_FILE))) as admin,
    ):
        admin.submit_many("study", range(2), create=True)
        admin.users.set_role("submitter", ["push:study"])
        admin.users.add("ana", roles=["submitter"])
        with penstock.connect(token=admin.users.add_token("test", user="ana")) as ana:
            ana.submit_many("study", range(2))
            others = keep(admin, 0)
            assert keep(ana, 2, **others) != others, "the array of another user is not extended"
            for first, args in ((1, {}), (2, {"ended_ms": 0})):
                with pytest.raises(penstock.PermissionDenied):
                    keep(ana, first, **args)


def finish(client, queue, result=1):
    with client.consumer(queue, prefetch=0) as consumer:
        for message in consumer.receive_many(100, timeout=0):
            message.complete(result)


def test_each_reader_of_a_dropped_result_learns_why_and_what_keeps_more(caplog):
    with Broker() as broker, broker.connect() as client:
        client.create_queue("q", keep_results="2KiB")
        for _ in range(2):
            client.submit_many("q", range(2)), finish(client, "q"), broker.advance("10d")
        assert client.job_array("q/2-3").results() == [1, 1]

        why = (
            "because it keeps only 2 KiB of older results. To keep more: penstock queue configure q --keep-results 1GiB"
        )
        for read in (client.job("q/0").result, client.job_array("q/0-3").results):
            with pytest.raises(penstock.NotFound, match=why):
                read()
        with pytest.raises(penstock.NotFound, match=why):
            next(client.as_completed([client.job("q/1")])).result()
        client.job_array("q/0-3").outcomes()
        assert why in caplog.text


def test_large_values_count_among_the_results():
    with Broker() as broker, broker.connect() as client:
        client.create_queue("q", keep_results="50MiB")
        for _ in range(3):
            client.submit("q", 0), finish(client, "q", bytes(20 << 20)), broker.advance("2d")
        assert client.job_array("q/0-2").ranges() == [(0, 1, "expired"), (1, 2, "done")]


def test_the_age_for_reuse_does_not_delete_results():
    @penstock.task(queue="reusing", reuse="2d", version="1")
    def double(x):
        return 2 * x

    with Broker() as broker, broker.connect() as client:
        double.submit(client, 1)
        info = client.describe("reusing")
        assert (info.result_ttl_ms, info.keep_results) == (2 * 86_400_000, 1 << 30)


@pytest.mark.long
def test_an_export_keeps_which_rule_each_queue_has(shell):
    rules = {
        "a": {},
        "b": {"result_ttl": "1d"},
        "c": {"result_ttl": "7d"},
        "d": {"result_ttl": "7d", "keep_results": "1GiB"},
    }
    with PrivateDaemon() as source, PrivateDaemon() as target:
        with penstock.connect(source.endpoint) as client:
            for name, options in rules.items():
                client.create_queue(name, **options)
        shell.ok("import", "--endpoint", target.endpoint, stdin=shell.ok("export", str(source.data)))
        with penstock.connect(target.endpoint) as client:
            assert [client.describe(name).keep_results for name in rules] == [1 << 30, None, None, 1 << 30]


@pytest.mark.long
def test_a_declared_ttl_of_one_day_deletes_although_the_queue_exists(tmp_path):
    with PrivateDaemon(folder=tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("in_code"), client.create_queue("in_file"), client.create_queue("other")
    settings = '[queues.in_file]\nresult_ttl = "1d"\n[queues.other]\n'
    with PrivateDaemon(settings, tmp_path) as daemon, penstock.connect(daemon.endpoint) as client:
        assert client.create_queue("in_code", result_ttl="1d", exist_ok=True).keep_results is None
        assert [client.describe(name).keep_results for name in ("in_file", "other")] == [None, 1 << 30]
