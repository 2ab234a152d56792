"""How long Celery waits for a broker that is down, and how it waits for results. The tests play the worker's part."""

import gc
import os
import signal
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Any

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

celery = pytest.importorskip("celery", reason="`make check` installs celery")

from kombu.exceptions import OperationalError  # noqa: E402

from penstock.adapters.celery.clients import close_clients  # noqa: E402
from penstock.adapters.celery.patience import Unreachable, choose_timeout_s  # noqa: E402

pytestmark = pytest.mark.slow

LIMIT_S = 20  # This is less than the 25 seconds that the client waits by itself.


def app_of(daemon: PrivateDaemon, **settings: Any) -> Any:
    url = daemon.endpoint.replace("tcp", "penstock")
    app = celery.Celery(broker=url, backend=url, set_as_current=False)
    app.conf.update(settings)
    return app


def group_of(app: Any, *ids: str) -> Any:
    return app.GroupResult("group", [app.AsyncResult(id) for id in ids])


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon
        close_clients()


@pytest.fixture
def app(daemon: PrivateDaemon) -> Any:
    return app_of(daemon)


@pytest.mark.long
def test_a_broker_that_is_down_is_reported_in_time_with_celerys_exceptions() -> None:
    with PrivateDaemon() as daemon:
        app = app_of(daemon, broker_connection_timeout=0.5, task_publish_retry_policy={"max_retries": 1})
        result = app.send_task("mail")
        daemon.kill()
        start_s = time.monotonic()
        with pytest.raises(celery.exceptions.TimeoutError):
            result.get(timeout=0.1)
        with pytest.raises(OperationalError):
            result.ready()
        with pytest.raises(OperationalError):
            app.send_task("mail")
        assert time.monotonic() - start_s < LIMIT_S
        close_clients()


def test_a_retry_after_a_late_confirmation_adds_no_second_task(daemon: PrivateDaemon) -> None:
    app = app_of(daemon, broker_connection_timeout=0.5)
    app.send_task("mail", queue="late")
    errors: list[Exception] = []

    def resume(error: Exception, interval: float) -> None:
        errors.append(error)
        os.kill(daemon.pid, signal.SIGCONT)

    os.kill(daemon.pid, signal.SIGSTOP)
    try:
        app.send_task("mail", queue="late", retry_policy={"max_retries": 20, "errback": resume})
    finally:
        os.kill(daemon.pid, signal.SIGCONT)
    assert isinstance(errors[0], penstock.Timeout)
    with penstock.connect(daemon.endpoint) as client:
        assert client.describe("late").ready == 2


def test_a_worker_stays_patient(app: Any) -> None:
    assert (choose_timeout_s(4), choose_timeout_s(4, app)) == (4, 16)

    @app.task(shared=False)
    def patience() -> float | None:
        return choose_timeout_s(4)

    assert patience.apply().result is None


def test_a_group_raises_an_early_failure_at_once(app: Any) -> None:
    ids = [f"early-{number}" for number in range(50)]
    with pytest.raises(ValueError, match="no"):
        group_of(app, *ids).get(LIMIT_S, on_interval=lambda: app.backend.mark_as_failure(ids[25], ValueError("no")))


@pytest.mark.parametrize("kind", ["task", "group"])
def test_on_message_gets_each_state(app: Any, kind: str) -> None:
    seen, following = [], ["SUCCESS", "PROGRESS"]

    def on_message(meta: Any) -> None:
        seen.append(meta["status"])
        if following:
            app.backend.store_result(kind, 1, following.pop())

    app.backend.store_result(kind, None, "STARTED")
    (app.AsyncResult(kind) if kind == "task" else group_of(app, kind)).get(LIMIT_S, on_message=on_message)
    assert seen == ["STARTED", "PROGRESS", "SUCCESS"]


def test_get_notices_that_a_parent_fails_later(app: Any) -> None:
    child = app.AsyncResult("child", parent=app.AsyncResult("parent"))
    with pytest.raises(ValueError, match="no"):
        child.get(LIMIT_S, on_interval=lambda _: app.backend.mark_as_failure("parent", ValueError("no")))


def test_then_runs_while_the_application_waits(app: Any) -> None:
    called = []
    app.AsyncResult("dropped").then(lambda result: called.append(result.result))
    group = group_of(app, "one", "two")
    group.then(lambda result: called.append("group"))
    for id in ("dropped", "one", "two"):
        app.backend.mark_as_done(id, id)
    assert group.get(LIMIT_S) == ["one", "two"]
    assert sorted(called) == ["dropped", "group"]


def test_an_outage_after_the_last_result_is_no_error(app: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def poll() -> None:
        raise Unreachable("the broker is down")

    app.backend.mark_as_done("last", 1)
    monkeypatch.setattr(app.backend._callbacks, "poll", poll)
    assert [id for id, _ in app.backend.get_many(["last"])] == ["last"]


def test_a_group_that_nobody_reads_is_not_kept(app: Any) -> None:
    first = weakref.ref(group_of(app, "unread", "other")[0])
    gc.collect()
    assert first() is None


def test_finished_results_are_read_in_pages(app: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    backend, ids = app.backend, [f"many-{number}" for number in range(1500)]
    table = backend._results
    for start in range(0, len(ids), 100):
        with backend._client.transaction() as transaction:
            for id in ids[start : start + 100]:
                meta = {"task_id": id, "status": "SUCCESS", "result": id}
                transaction.put(table.name, backend.get_key_for_task(id), backend.encode(meta))
    do, thread, requests = table._connection.do, threading.get_ident(), []

    def counted(request: Any) -> Any:
        if threading.get_ident() == thread:  # Other threads share the client.
            requests.append(request.op)
        return do(request)

    monkeypatch.setattr(table._connection, "do", counted)
    assert group_of(app, *ids).get(timeout=0) == ids
    assert requests == ["rows_get"] * 2
