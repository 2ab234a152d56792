"""The broker of today opens whole what each release has stored, and goes on with it."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kit.dated_daemon import dated_program

import penstock
from penstock.broker.offline.check import check_directory
from penstock.broker.offline.export import Reader, read_all
from penstock.broker.state.sessions import WINDOW
from penstock.broker.storage.store import Store
from penstock.cli.commands.transfer import to_json_record
from penstock.cli.files.records import Importer
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection.operations import ask

from . import arrays, content, keep, large_values, long_life, old_client, older_results, reading
from .keep import Kept, unpack
from .old_release import EIGHTH, FIFTH, NEXT, NINTH, PREVIEW, RELEASES, SEVENTH, SIXTH, TENTH

pytestmark = pytest.mark.slow
ACKED = (
    "status",
    "status by itself",
    "result",
)  # of acked jobs: releases called them expired as long as the log had them
FOLDERS = [(version, how) for version in (*RELEASES, NEXT) for how in keep.FOLDERS]


@pytest.fixture(params=FOLDERS, ids="-".join)
def kept(request: pytest.FixtureRequest, tmp_path: Path) -> Kept:
    kept = unpack(*request.param, tmp_path / "data")
    if kept.version == PREVIEW:
        for name, job in kept.seen.items():
            if name.startswith("job "):
                _with_new_names(job)
    return kept


@pytest.fixture
def daemon(kept: Kept, tmp_path: Path) -> Iterator[PrivateDaemon]:
    """It starts right after the end of the old one, by its clock: later, some results would have expired by right."""
    daemon = PrivateDaemon(kept.settings, tmp_path)
    daemon.program = dated_program(kept.at_ms)
    with daemon:
        yield daemon


@pytest.mark.long_except(
    "preview-stopped", "0.1.0-logged", "0.2.0-stopped", "0.3.0-killed", "0.4.0-logged", "0.5.0-killed", "0.6.0-logged",
    "0.7.0-logged", "0.8.0-killed", "0.9.0-stopped", "0.10.0-logged", "0.11.0-killed",
)  # fmt: skip
def test_everything_is_there_and_work_goes_on(kept: Kept, daemon: PrivateDaemon) -> None:
    assert "\n".join(differences(kept, read(kept, daemon))) == ""
    daemon.stop()
    assert check_directory(daemon.data, in_cluster=False).damaged == []
    daemon.start()
    assert "\n".join(differences(kept, read(kept, daemon))) == ""
    daemon.kill()
    daemon.start()
    with client_of(kept, daemon) as client:
        content.go_on(client)
        if keep.has_studies(kept.version):
            assert client.submit("declared", 2, task="urgent").describe().priority == 7
    if kept.tokens:
        address = (daemon.data / "address").read_text().strip()
        with penstock.connect(address, "ana", content.PASSWORD) as client:
            assert client.whoami().user == "ana"
        with penstock.connect(daemon.endpoint, token=kept.tokens["ana"]) as client:
            assert client.whoami().user == "ana"


@pytest.mark.long_except(
    "preview-killed", "0.1.0-stopped", "0.2.0-killed", "0.3.0-logged", "0.4.0-killed", "0.5.0-stopped"
)
def test_everything_is_sound_and_can_be_exported(kept: Kept, tmp_path: Path) -> None:
    assert check_directory(tmp_path / "data", in_cluster=False).damaged == []
    lines = [json.dumps(to_json_record(record)) for record in read_all(tmp_path / "data", 1 << 30)]
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        Importer(client, users=False).run(lines)
        there = reading.read_everything(client)
        assert {name for name in kept.seen if name.startswith(("queue", "topic", "schedule", "job"))} <= there.keys()
        content.go_on(client)


@pytest.mark.long_except("0.5.0-stopped", "0.5.0-logged", "0.6.0-killed")
@pytest.mark.parametrize(
    "kept",
    [(version, how) for version in (FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH, TENTH) for how in keep.FOLDERS],
    ids="-".join,
    indirect=True,
)
def test_an_unfinished_array_keeps_its_results_and_a_job_keeps_its_large_value(
    kept: Kept, daemon: PrivateDaemon
) -> None:
    with client_of(kept, daemon) as client:
        arrays.check(client)
        large_values.check(client)
        if kept.version != FIFTH:
            long_life.check(client)


@pytest.mark.long_except("0.7.0-killed")
@pytest.mark.parametrize(
    "kept",
    [(version, how) for version in (SEVENTH, EIGHTH, NINTH, TENTH) for how in keep.FOLDERS],
    ids="-".join,
    indirect=True,
)
def test_a_drained_pool_stays_drained_until_it_is_resumed(kept, daemon):
    with client_of(kept, daemon) as client:
        assert client._run(ask("pool_resume", pool="earlier"))["queues"] == ("scaled",)
        with pytest.raises(penstock.NotFound, match="nothing is drained"):
            client._run(ask("pool_resume", pool="earlier"))


@pytest.mark.long_except("0.11.0-logged")
@pytest.mark.parametrize("kept", [(NEXT, how) for how in keep.FOLDERS], ids="-".join, indirect=True)
def test_older_results_stay_and_dropped_ones_say_why(kept, daemon):
    with client_of(kept, daemon) as client:
        older_results.check(client)


def test_rule_31_sessions_still_know_their_answers(kept: Kept, tmp_path: Path) -> None:
    store = Store(tmp_path / "data", 1 << 30)
    # Since 0.4.0, the sender of notices has a session too. The client that stored the data has sent the most requests.
    session = max(Reader(store).state.sessions.values(), key=lambda session: session.last)
    sequence, answer, _ = session.answers[-1]
    assert (sequence, answer.status) == (session.last, "ok")
    assert len(session.answers) == min(session.last, WINDOW)
    store.close()


def test_the_folders_have_jobs_in_each_state(kept: Kept) -> None:
    found = {job["status"] for name, job in kept.seen.items() if name.startswith("job ")}
    assert found == {"queued", "delayed", "waiting", "failed", "done", "dead", "cancelled", "expired"}


def read(kept: Kept, daemon: PrivateDaemon) -> dict[str, Any]:
    with client_of(kept, daemon) as client:
        return old_client.read(client, bool(kept.tokens))


def client_of(kept: Kept, daemon: PrivateDaemon) -> penstock.Client:
    return penstock.connect(daemon.endpoint, token=kept.tokens["admin"] if kept.tokens else None)


def differences(kept: Kept, now: dict[str, Any]) -> list[str]:
    """What the release has seen and today's does not show. There may be more than there was."""
    for records in (seen.get("audit", []) for seen in (kept.seen, now)):
        records[:] = [record for record in records if record["time_ms"] <= kept.at_ms]  # reading writes some, too
    for name, job in kept.seen.items():
        if name.startswith("job ") and (job["status"], now[name]["status"]) == ("expired", "done"):
            job |= {key: now[name][key] for key in ACKED}
    return list(_differences(kept.seen, now, kept.at_ms, ""))


def _with_new_names(job: dict[str, Any]) -> None:
    """The preview took a job for started when it was leased, and did not tell who had submitted it."""
    job["leased_ms"] = job.pop("started_ms")
    for step in job["history"]:
        if step["what"] == "submitted":
            del step["by"]


def _differences(then: Any, now: Any, at_ms: int, where: str) -> Iterator[str]:
    if where.endswith("/history"):  # the log of the preview says more than the preview has told, such as "running"
        now = [step for step in now if step["what"] in {known["what"] for known in then}]
    if isinstance(then, dict) and isinstance(now, dict):
        for name, value in then.items():
            yield from _differences(value, now.get(name, "missing"), at_ms, f"{where}/{name}")
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for at, (value, other) in enumerate(zip(then, now, strict=True)):
            yield from _differences(value, other, at_ms, f"{where}/{at}")
    elif then != now and not (  # leases ended after the next start
        where.endswith("_ms") and isinstance(then, int) and isinstance(now, int) and min(then, now) > at_ms
    ):
        yield f"{where}: {then!r} -> {now!r}"
