"""Commands tell the user about pools that differ, whose tokens expire, or whose jobs they interrupt."""

import json
import time

import pytest
from kit.waiting import wait_until

from penstock import PoolInfo, connect
from penstock.cli.common import health_warnings
from penstock.client.connection import operations
from penstock.client.types.info import PoolOffer
from penstock.client.types.job_errors import make_job_error
from penstock.compute.protocol.job_errors import pack_error
from penstock.protocol.version import VERSION

MODEL = """
    import time, penstock

    @penstock.task(queue=QUEUE)
    def model(seconds):
        time.sleep(seconds)  # {}
        return {}
"""


@pytest.mark.long
@pytest.mark.slow
def test_health_warns_only_of_code_that_really_differs_and_stop_counts_what_it_interrupts(desk):
    for directory, comment, value in ("a", "one", 1), ("b", "another", 1), ("c", "one", 2):
        desk.write(f"{directory}/model.py", MODEL.format(comment, value))

    def check_health(count):
        wait_until(lambda: len([it for it in desk.client.pools() if desk.queue in it.queues]) == count, "the pools")
        done = desk.penstock("health", "--all", "--json")
        assert json.loads(done.stdout) == {"ok": True, "problems": []}
        return done.stderr

    desk.pool("--tasks=model", "--no-mpi", "--name=first", "--grace=0s", cwd="a")
    job = desk.client.submit(desk.queue, {"seconds": 200})
    wait_until(lambda: job.describe().status == "running", "the job runs")
    desk.pool("--tasks=model", "--no-mpi", "--name=idle", cwd="b")
    assert check_health(2) == ""
    desk.pool("--tasks=model", "--no-mpi", "--grace=0s", cwd="c")
    assert "run different code for the task model" in check_health(3)
    assert desk.penstock("pool", "stop", "idle").stderr == ""
    assert "1 running job was interrupted" in desk.penstock("pool", "stop", "first").stderr
    job.cancel()


@pytest.mark.slow
def test_health_only_warns_of_a_last_attempt_that_waits_for_another_host(desk, request):
    def report(host):
        about = dict.fromkeys(("pid", "ranks", "busy", "in_hand", "done", "failed", "started_ms"), 1)
        about |= {"queues": [desk.queue], "host": host, "name": "p", "phase": "ready", "tasks": ""}
        yield operations._request("pool_report", release=VERSION, **about)

    def pull():
        return (yield operations._request("pull", queue=desk.queue, messages=1, lease_ms=600_000)).body["lease"]

    def fail():
        lease = yield from pull()
        yield operations._request("nack", lease=lease, ranges=[[1, 1]])

    def warns():
        busy._run(report("n1"))
        idle._run(report("n2"))
        done = desk.penstock("health", "--all", "--json")
        assert (done.returncode, json.loads(done.stdout)) == (0, {"ok": True, "problems": []})
        return f"the job {desk.queue}/1 has failed on n2, and its last attempt waits" in done.stderr

    desk.client.create_queue(desk.queue, max_failures=2)
    jobs = [desk.client.submit(desk.queue, {}) for _ in range(2)]
    busy, idle = (connect(desk.daemon.endpoint, name=name) for name in ("busy", "idle"))
    request.addfinalizer(busy.close)
    request.addfinalizer(idle.close)
    assert not warns()
    busy._run(pull())
    idle._run(fail())
    wait_until(warns, "the warning")
    for job in jobs:
        job.cancel()


@pytest.mark.parametrize(
    ("pool", "token", "days", "warns"),
    [("p", "lab", 13, True), ("p", "lab", 15, False), ("slurm/abc123", "penstock-abc123", 1, False)],
)
def test_health_warns_of_a_token_that_expires_soon_unless_an_allocation_ends_with_it(
    broker, monkeypatch, pool, token, days, warns
):
    def offers():
        info = PoolInfo("n4", 7, pool, "ready", ("q",), 1, 0, 0, 0, 0, "t", 0)
        return [PoolOffer(info, frozenset(), "", token=(token, int(time.time() + days * 86_400) * 1000))]
        yield

    monkeypatch.setattr(operations, "list_pool_offers", offers)
    assert [f"'{token}' of the pool {pool} on n4" in it for it in health_warnings.find_warnings(broker.connect())] == [
        True
    ] * warns


def test_an_error_names_its_host_unless_that_is_the_reader_s_own(monkeypatch):
    error = pack_error("OSError", "no file", 0)
    assert "failed on rank 0: OSError" in str(make_job_error("q/1", error, None))
    with monkeypatch.context() as patch:
        patch.setattr("socket.gethostname", lambda: "n3")
        error = pack_error("OSError", "no file", 0)
    assert "failed on rank 0 of n3: OSError" in str(make_job_error("q/1", error, None))
