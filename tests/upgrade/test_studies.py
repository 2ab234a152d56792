"""Today's code goes on with the bundles, reusable results, run records, labels, notices and fair queues of releases."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from kit.dated_daemon import set_date
from kit.waiting import LIMIT_S, wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.stats.reading import read_periods

from . import keep, studies
from .keep import Kept
from .old_release import FOURTH, RELEASES

pytestmark = [pytest.mark.slow, pytest.mark.long_except("killed")]

FOLDERS = [(version, how) for version in RELEASES if keep.has_studies(version) for how in keep.FOLDERS]
DESTINATION = '[notify.me]\ncommand = ["sh", "-c", "cat >> $PENSTOCK_NOTICE_ID.notice"]\n'


@pytest.fixture(params=FOLDERS, ids="-".join)
def kept(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kept:
    kept = keep.unpack(*request.param, tmp_path / "data")
    set_date(kept.at_ms, tmp_path, monkeypatch)  # Bundles expire after 30 days.
    return kept


@pytest.fixture
def daemon(kept: Kept, tmp_path: Path) -> Iterator[PrivateDaemon]:
    with PrivateDaemon(kept.settings + DESTINATION, tmp_path) as daemon:
        yield daemon


@pytest.fixture
def client(kept: Kept, daemon: PrivateDaemon) -> Iterator[penstock.Client]:
    with penstock.connect(daemon.endpoint, token=kept.tokens.get("admin")) as client:
        yield client


@pytest.fixture
def variables(kept: Kept, daemon: PrivateDaemon) -> dict[str, str]:
    return studies.variables_for(daemon.endpoint, kept.tokens.get("admin"))


@pytest.mark.long
def test_a_pool_runs_a_stored_bundle_and_adds_to_the_run_records(
    client: penstock.Client, variables: dict[str, str]
) -> None:
    with studies.pool(variables, "today"):
        assert client.job("scaled/3").result(LIMIT_S) == 4
    runs = [run for job in client.job_array("scaled/0-3") for run in job.describe().runs]
    assert [run.pool for run in runs] == ["earlier", "earlier", "earlier", "today"]
    assert [run.status for run in runs] == ["done", "done", "failed", "done"]
    assert all(run.seconds >= 0.02 and run.memory_bytes for run in runs)
    assert [period.name for period in client._run(read_periods(0))] == ["earlier", "today"]


@pytest.mark.long_except("0.6.0-killed")
def test_stored_results_are_reused(
    request: pytest.FixtureRequest, client: penstock.Client, variables: dict[str, str]
) -> None:
    ids = studies.enqueue(variables, 1, 2, 3, 0)
    if request.node.callspec.params["kept"][0] == FOURTH:
        assert ids == ["scaled/4", "scaled/5", "scaled/6", "scaled/7"], "the calls of 0.4.0 run once more"
    else:
        assert ids == ["scaled/0", "scaled/1", "scaled/3", "scaled/4"], "only the call that failed gets a new job"
    assert client.job_array("scaled/0-1").results(LIMIT_S) == [12, 6]


@pytest.mark.long
def test_jobs_keep_their_labels_when_they_finish_or_run_again(client: penstock.Client) -> None:
    assert studies.labels(client) == {f"labelled/{n}": {"sample": name} for n, name in enumerate("ABC")}
    with client.consumer("labelled", prefetch=0) as consumer:
        consumer.receive(timeout=30).complete(2).wait()
    client.job_array("labelled/0-1").retry(status=["done", "cancelled"])
    assert studies.labels(client) == {f"labelled/{n}": {"sample": name} for n, name in enumerate("ABCAB")}


@pytest.mark.long
def test_tenants_still_take_turns(client: penstock.Client) -> None:
    assert [(tenant.name, tenant.waiting) for tenant in client.describe("fair").tenants] == [("acme", 3), ("bolt", 1)]
    with client.consumer("fair", prefetch=0) as consumer:
        for offsets in ({0, 3}, {1}, {2}):
            messages = consumer.receive_many(10, timeout=30)
            assert {message.offset for message in messages} == offsets
            consumer.ack_many(messages).wait()


@pytest.mark.long
def test_unsent_notices_are_sent_and_watches_become_due(kept: Kept, client: penstock.Client, tmp_path: Path) -> None:
    def sent(text: str) -> list[str]:
        return [path.stem for path in tmp_path.glob("*.notice") if text in path.read_text()]

    client.job("labelled/2").cancel()
    with client.consumer("fair", prefetch=0) as consumer:
        consumer.receive(timeout=30).reject("a new error").wait()
    (id,) = wait_until(lambda: sent("scaled/0-1"), "the stored notice")
    assert f"outbox/{id}" in {row["key"] for row in kept.seen["notices"]}
    wait_until(lambda: sent("labelled/0-2"), "the notice about the jobs")
    wait_until(lambda: sent("a new error"), "the notice about the queue")
    wait_until(lambda: len([*client.table(studies.NOTICES).scan()]) == 1, "only the watch of the queue is left")
