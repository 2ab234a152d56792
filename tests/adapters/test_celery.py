"""A real worker of Celery on a real cluster."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from kit.examples import all_code
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster

celery = pytest.importorskip("celery", reason="`make check` installs celery")
kombu = pytest.importorskip("kombu")

pytestmark = pytest.mark.slow

LIMIT_S = 60


@pytest.fixture(scope="module")
def cluster() -> Iterator[PrivateCluster]:
    with PrivateCluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def tasks(cluster: PrivateCluster) -> Iterator[Any]:
    """The module of tasks, with an app for this cluster. Nothing of Penstock is imported for it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CELERY_URL", ";".join(each.replace("tcp", "penstock") for each in cluster.endpoints))
        patch.syspath_prepend(Path(__file__).parent)
        import celery_tasks

        yield celery_tasks
        del sys.modules["celery_tasks"]  # pytest-xdist may return to this file, and then starts another cluster.
    from penstock.adapters.celery.clients import close_clients

    close_clients()


@contextmanager
def worker_at(log: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """A worker, which is stopped at the end."""
    command = [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "-l", "info", *options]
    with log.open("ab") as output:
        worker = subprocess.Popen(
            command, cwd=Path(__file__).parent, stdout=output, stderr=output, start_new_session=True
        )
    try:
        yield worker
    finally:
        if worker.poll() is None:
            os.killpg(worker.pid, signal.SIGTERM)
            worker.wait(LIMIT_S)


@pytest.fixture(scope="module")
def log(tasks: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """What the worker that runs all the time has written."""
    path = tmp_path_factory.mktemp("celery") / "worker.log"
    with worker_at(path, "-c", "2", "-E"):
        yield path


@pytest.mark.long
def test_results_retries_and_countdowns(tasks: Any, log: Path) -> None:
    result = tasks.add.apply_async((1, 2), countdown=0.2, priority=5)
    assert result.get(LIMIT_S) == 3
    assert tasks.app.AsyncResult(result.id).get(timeout=0) == 3
    with pytest.raises(celery.exceptions.TimeoutError):
        tasks.app.AsyncResult("unknown").get(timeout=0)
    assert tasks.third_time.delay().get(LIMIT_S) == 2


@pytest.mark.long
def test_arrays_travel_without_pickle(tasks: Any, log: Path) -> None:
    assert tasks.total.apply_async((np.arange(5),), serializer="penstock").get(LIMIT_S) == 10


@pytest.mark.long
def test_a_chord_runs_its_body_with_all_results(tasks: Any, log: Path) -> None:
    numbers = [tasks.add.s(number, number) for number in range(20)]
    assert celery.chord(numbers, tasks.total.s()).delay().get(LIMIT_S) == 380
    assert celery.group(numbers).delay().get(LIMIT_S) == [*range(0, 40, 2)]


@pytest.mark.long
def test_a_group_that_has_no_room_is_refused_and_harms_no_later_one(tasks: Any) -> None:
    """Its tasks are confirmed together, when kombu takes the connection back."""
    with tasks.app.connection() as connection:
        client = connection.default_channel.connection.penstock
        client.create_queue("narrow", max_messages=5)
        for _ in range(12):  # more than the pool has connections
            with pytest.raises(penstock.QueueFull):
                celery.group([tasks.add.s(1, 1)] * 10).apply_async(queue="narrow")
        assert 0 < client.purge("narrow") <= 5
        celery.group([tasks.add.s(1, 1)] * 5).apply_async(queue="narrow")
        assert client.describe("narrow").ready == 5
        client.delete("narrow")
        celery.group([tasks.add.s(1, 1)] * 5).apply_async(queue="narrow")  # the queue is made again
        assert client.describe("narrow").ready == 5


def test_an_eta_without_a_time_zone_is_utc(tasks: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "America/New_York")
    time.tzset()
    try:
        soon = datetime.now(UTC) + timedelta(minutes=1)
        for eta in (soon, soon.replace(tzinfo=None), soon.replace(tzinfo=None).isoformat()):
            tasks.app.send_task("later", eta=eta, queue="later")
    finally:
        monkeypatch.undo()
        time.tzset()
    with tasks.app.connection() as connection:
        client = connection.default_channel.connection.penstock
        dues_ms = [client.job(f"later/{offset}").describe().due_ms for offset in range(3)]
    assert dues_ms == [pytest.approx(soon.timestamp() * 1000, abs=1)] * 3


@pytest.mark.long
def test_who_waits_for_a_task_that_has_expired_learns_it(tasks: Any, tmp_path: Path) -> None:
    late = tasks.add.apply_async((1, 1), expires=0.1, queue="late")
    parts = [tasks.add.s(1, 1).set(expires=0.1, queue="late"), tasks.add.s(2, 2).set(queue="late")]
    whole = celery.chord(parts, tasks.total.s().set(queue="late"))()
    expired_s = time.time() + 0.1
    wait_until(lambda: time.time() > expired_s, "they have expired")
    with worker_at(tmp_path / "log", "-P", "solo", "-Q", "late", "-n", "late"):
        with pytest.raises(celery.exceptions.TaskRevokedError):
            late.get(LIMIT_S)
        with pytest.raises(celery.exceptions.ChordError):
            whole.get(LIMIT_S, follow_parents=False)


@pytest.mark.long
def test_who_waits_for_a_task_that_the_broker_has_ended_learns_it(tasks: Any) -> None:
    with tasks.app.connection() as connection:
        client = connection.default_channel.connection.penstock
    client.create_queue("nobody", max_failures=1)
    one, other = (tasks.add.apply_async((1, 1), queue="nobody") for _ in range(2))
    last = celery.chain(tasks.add.s(1, 1), tasks.add.s(1)).apply_async(queue="nobody")
    whole = celery.chord([tasks.add.s(1, 1).set(queue="nobody")] * 2, tasks.total.s())()
    client.job("nobody/0").cancel()
    client.job_array("nobody/2-4").cancel()
    with client.consumer("nobody", prefetch=0) as consumer:
        consumer.receive().nack(error="it has killed its worker")
    with pytest.raises(celery.exceptions.TaskRevokedError, match="cancelled"):
        one.get(LIMIT_S)
    with pytest.raises(celery.exceptions.WorkerLostError, match="too often"):
        other.get(LIMIT_S)
    with pytest.raises(celery.exceptions.TaskRevokedError):
        last.get(LIMIT_S)
    with pytest.raises(celery.exceptions.ChordError):
        whole.get(LIMIT_S, follow_parents=False)


def test_file_names_that_are_no_utf_8_can_be_sent(tasks: Any, log: Path) -> None:
    name = os.fsdecode(b"caf\xe9.txt")
    assert tasks.echo.delay(name, {"of": name}).get(LIMIT_S) == [name, {"of": name}]


def test_results_of_failed_tasks_have_a_time_of_their_own(tasks: Any) -> None:
    url = tasks.app.conf.result_backend
    app = celery.Celery(broker=url, backend=url, set_as_current=False)
    app.conf.update(result_expires=100, result_failure_expires=10_000)
    app.backend.store_result("good", 1, "SUCCESS")
    app.backend.store_result("bad", ValueError("no"), "FAILURE")
    with tasks.app.connection() as connection:
        table = connection.default_channel.connection.penstock.table("celery.results")
    good, bad = (table.get(f"celery-task-meta-{name}").expires for name in ("good", "bad"))
    assert 9_000 < bad - good < 10_000


def test_a_task_of_a_chord_that_runs_again_counts_once(tasks: Any) -> None:
    backend = tasks.app.backend
    backend.set_chord_size("again", 2)
    ended = [backend.task_ended(backend.get_key_for_chord("again"), task, None) for task in ("a", "a", "b", "b")]
    assert ended == [False, False, True, True]  # the worker of the last task may have died before it sent the body


@pytest.mark.long
def test_remote_control_and_events(tasks: Any, log: Path) -> None:
    sent: list[str] = []

    def beat(event: Any) -> None:  # the receiver asks all workers for it
        sent.append(tasks.add.delay(1, 1).id)

    def succeeded(event: Any) -> None:
        receiver.should_stop = event["uuid"] in sent

    with tasks.app.connection() as connection:
        receiver = tasks.app.events.Receiver(connection, {"worker-heartbeat": beat, "task-succeeded": succeeded})
        receiver.capture()
    assert len(tasks.app.control.inspect(timeout=LIMIT_S, limit=1).ping()) == 1


@pytest.mark.long
def test_a_failover_goes_unnoticed(tasks: Any, log: Path, cluster: PrivateCluster) -> None:
    primary = cluster.settle()
    results = [tasks.add.delay(number, 1) for number in range(20)]
    cluster.nodes[primary].kill()
    results += [tasks.add.delay(number, 1) for number in range(20, 40)]
    assert [result.get(LIMIT_S) for result in results] == [*range(1, 41)]
    assert "onnection" not in log.read_text().partition(" ready.")[2]
    cluster.start()


def test_temporary_queues_end_with_their_connection(tasks: Any) -> None:
    with tasks.app.connection() as connection:
        kombu.Queue("mailbox", kombu.Exchange("all", "fanout"), exclusive=True)(connection.default_channel).declare()
        client, routes = connection.transport.penstock, connection.transport.routes
        assert client.describe("mailbox").ready == 0
        assert [binding.queue for binding in routes.of("all")] == ["mailbox"]
    assert "mailbox" not in [queue.name for queue in client.list_queues()]
    assert routes.of("all") == []


@pytest.mark.long
def test_kill_9_of_a_worker_loses_nothing_and_leaves_nothing(tasks: Any, tmp_path: Path) -> None:
    result = tasks.kill_worker_once.apply_async((str(tmp_path / "marker"),), queue="deadly")
    options = ("-P", "solo", "-Q", "deadly", "-n", "deadly")
    with worker_at(tmp_path / "log", *options) as worker:
        assert worker.wait(LIMIT_S) == -signal.SIGKILL
    with tasks.app.connection() as connection:
        client = connection.default_channel.connection.penstock
        mailboxes = lambda: [queue for queue in client.list_queues() if "deadly.celery.pidbox" in queue.name]  # noqa: E731
        wait_until(lambda: not mailboxes(), "its mailbox is gone")
        with worker_at(tmp_path / "log", *options):
            assert result.get(LIMIT_S) == "killed"
            assert len(mailboxes()) == 1


@pytest.mark.long
@pytest.mark.parametrize("pool", ["threads", "gevent"])
def test_a_worker_with_another_pool(tasks: Any, tmp_path: Path, pool: str) -> None:
    if pool == "gevent":
        pytest.importorskip("gevent", reason="`make check` installs gevent")
    with worker_at(tmp_path / "log", "-P", pool, "-c", "4", "-Q", pool, "-n", pool):
        results = [tasks.add.apply_async((number, 1), queue=pool) for number in range(20)]
        assert [result.get(LIMIT_S) for result in results] == [*range(1, 21)]


@pytest.mark.usefixtures("tasks")
def test_the_python_of_the_page_sends_a_task(cluster: PrivateCluster) -> None:
    names: dict[str, Any] = {}
    url = f"{cluster.endpoints[0].replace('tcp', 'penstock')}/page"
    exec("".join(all_code("integrations/celery.md")).replace("penstock://host:7470", url), names)
    names["app"].send_task("shop.invoice", [np.arange(3)])
    with penstock.connect(cluster.endpoints) as client:
        assert client.describe("page.celery").ready == 1


def test_the_header_tenant_sets_the_tenant_if_it_is_a_name(tasks: Any, cluster: PrivateCluster) -> None:
    with penstock.connect(cluster.endpoints) as client:
        client.create_queue("fair", fair_by="tenant")
        for tenant in ("acme", "acme", 7, {"schema": "of the application"}):
            tasks.add.apply_async((1, 2), queue="fair", headers={"tenant": tenant})
        assert {each.name: each.waiting for each in client.describe("fair").tenants} == {"acme": 2, "7": 1, "": 1}
