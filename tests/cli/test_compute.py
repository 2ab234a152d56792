"""penstock pool, demo, bench: the whole way, as a user types it."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import psutil
import pytest
from kit.terminal import Window
from kit.waiting import wait_until

import penstock
from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow


CASES = ("publish", "publish_batches", "consume", "pipeline", "senders", "latency", "delivery")


@pytest.mark.long
def test_a_detached_pool_works_shows_in_status_and_stops(
    shell: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    state = ("--state-dir", str(tmp_path))
    (started,) = shell.json("pool", "start", "--ranks", "1", "--detach", *state)
    assert "1 rank" in (tmp_path / "pool-forecast.log").read_text()
    try:
        assert (started["phase"], started["queues"], started["ranks"]) == ("ready", ["forecast"], 1)
        result = json.loads(shell.ok("job", "submit", "forecast", '{"assets": [3]}', "--wait"))
        assert len(result) == 1
        wrong = shell("job", "submit", "forecast", '{"asets": [3]}')  # the broker knows that this pool has the demo
        assert (wrong.returncode, "no argument 'asets'" in wrong.stderr) == (2, True)
        (status,) = shell.json("pool", "status", *state)
        assert status["pid"] == started["pid"]
        assert status["queues"] == ["forecast"]
        (listed,) = shell.json("pool", "list", *state)
        assert [worker["rank"] for worker in listed["workers"]] == [0]
        assert (listed["host"], listed["pid"], listed["queues"]) == (socket.gethostname(), started["pid"], ["forecast"])
        with penstock.connect(shell.endpoint) as client:
            client.submit_many("forecast", [{"assets": [3]}] * 100).results()  # a single one takes less than 1 ms
            wait_until(lambda: [pool.done for pool in client.pools()] == [101], "the pool reports the jobs")
            (pool,) = client.pools()
            assert 0 < pool.busy_ms < 1000 * time.time() - pool.started_ms
        assert shell.ok("pool", "status", *state).split("\t")[-2:] == [shell.endpoint, "\n"]  # nothing runs
        with Window([*PENSTOCK, "pool", "status", *state], {}) as window:
            window.await_text("0 of 1 rank busy")
            window.await_text("idle")
            assert window.await_end() == 0
        with Window([*PENSTOCK, "pool", "status", "--follow", *state], {}) as window:
            window.await_text("idle")
            window.press("q")
            assert window.await_end() == 0
        (scaled,) = shell.json("pool", "scale", "forecast", "--ranks", "2", *state)
        assert (scaled["ranks"], len(scaled["processes"]["ranks"]), scaled["processes"]["workers"]) == (2, 2, [])
        other = ("--endpoint", f"ipc://{tmp_path}/other", "--timeout", "200ms")  # another broker, which is down
        refused = shell("pool", "stop", "forecast", *other, *state)
        assert (refused.returncode, shell.endpoint in refused.stderr) == (3, True)
    finally:
        (stopped,) = shell.json("pool", "stop", "forecast", *state)
    assert stopped["pid"] == started["pid"]
    # Whoever inherited it may not have collected it yet.
    assert not psutil.pid_exists(started["pid"]) or psutil.Process(started["pid"]).status() == psutil.STATUS_ZOMBIE
    assert shell.json("pool", "status", *state) == []
    assert shell("pool", "stop", "forecast", *state).returncode == 3


@pytest.mark.long
def test_log_without_detach_is_usage(shell: Any) -> None:
    assert shell("pool", "start", "--log", "x").returncode == 2


@pytest.mark.long
def test_the_demo_forecasts_and_every_result_agrees_with_polyfit(shell: Any) -> None:
    done = shell("demo", "forecast", "--jobs", "200", "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    macro = report.pop("us_macro")
    keys = {"jobs", "done", "failed", "seconds", "jobs_per_second", "max_error", "past_error", "jobs_by_rank"}
    for each in (report, macro):
        assert {*each} == keys
        assert (each["jobs"], each["done"], each["failed"]) == (200, 200, 0)
        assert each["max_error"] <= 1e-9
        # The MPI processes count for themselves, so a forecast that ran in a worker process would be missing.
        assert (len(each["jobs_by_rank"]), sum(each["jobs_by_rank"])) == (2, 200)
        assert min(each["jobs_by_rank"]) > 50
    assert report["past_error"] < 1 < macro["past_error"], "the real series are not the generated ones from 0 to 1"


@pytest.mark.long
def test_the_demo_loses_no_forecast_when_its_primary_is_killed(shell):
    done = shell("demo", "forecast", "--failover", "--jobs", "4000")
    assert done.returncode == 0, done.stderr
    killed, elected = re.search(r"node (\d) was killed.*\nNode (\d) was elected", done.stderr).groups()
    assert killed != elected
    assert "4,000 of 4,000 jobs were done" in done.stdout
    assert float(re.search(r"The largest difference is (\S+)\.", done.stdout)[1]) < 1e-9


@pytest.mark.long
def test_a_terminated_demo_leaves_neither_folder_nor_process(shell: Any, tmp_path: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "penstock.cli", "demo", "forecast", "--jobs", "500000"],
        env=os.environ | {"TMPDIR": str(tmp_path)},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    deadline = time.monotonic() + 60
    while not list(tmp_path.glob("penstock-*/data/endpoint")):
        assert time.monotonic() < deadline, "its broker listens"
        time.sleep(0.02)
    family = psutil.Process(process.pid).children(recursive=True)
    process.terminate()
    try:
        assert process.wait(60) == 143
    finally:
        process.kill()  # A process that hangs would also fail a later test.
        process.wait()
    assert list(tmp_path.glob("penstock-*")) == []
    _, alive = psutil.wait_procs(family, 30)
    assert [each for each in alive if each.status() != psutil.STATUS_ZOMBIE] == []


@pytest.mark.long
def test_the_demo_shows_some_results(shell: Any) -> None:
    done = shell("demo", "forecast", "--jobs", "20", "--ranks", "1")
    assert done.returncode == 0, done.stderr
    assert all(len(line.split("\t")) == 5 for line in done.stdout.splitlines())
    assert "jobs/s" in done.stderr
    assert done.stderr.count("MPI rank 0 computed 20 jobs") == 2


@pytest.mark.long_except("publish_batches")
@pytest.mark.parametrize("case", CASES)
def test_each_case_of_the_benchmark_gives_its_object(shell: Any, case: str) -> None:
    # On the test's broker and with few messages: the shape and the counting, not the speed.
    done = shell("bench", "--json", "--cases", case, "--messages", "3000", "--seconds", "200ms")
    assert done.returncode == 0, done.stderr
    (row,) = [json.loads(line) for line in done.stdout.splitlines()]
    latencies = {"p50_ms", "p99_ms", "worst_ms"}
    assert set(row) == {"case", "nodes", "size", "batch", "clients", "rate", "per_commit", "durability"} | latencies
    assert (row["case"], row["nodes"], row["size"], row["durability"]) == (case, 1, 100, "fsync")
    assert row["rate"] > 0
    assert (row["p50_ms"] is not None) == (case in ("senders", "latency", "delivery"))
    assert (row["per_commit"] is not None) == (case in ("publish", "publish_batches", "senders"))


@pytest.mark.long
def test_rounds_of_the_benchmark_give_medians_and_the_worst(shell: Any) -> None:
    words = ["--cases", "disk", "--seconds", "50ms", "--rounds", "3", "--json"]
    row = json.loads(shell("bench", *words, PENSTOCK_ENDPOINT="").stdout)
    assert 0 < row["worst_rate"] <= row["rate"]
    assert 0 < row["p50_ms"] <= row["worst_ms"]


@pytest.mark.long
def test_the_benchmark_leaves_no_queue_behind(shell: Any) -> None:
    shell.ok("bench", "--cases", "publish", "--messages", "1000")
    assert not [item for item in shell.json("queue", "list") if item["name"].startswith("bench-")]


def test_a_backlog_needs_a_daemon_of_its_own(shell: Any) -> None:
    assert "of its own" in shell("bench", "--cases", "backlog").stderr


@pytest.mark.long
def test_the_backlog_case_reports_memory_and_restart_time(shell: Any) -> None:
    done = shell("bench", "--cases", "backlog", "--messages", "20000", "--json", PENSTOCK_ENDPOINT="")
    assert done.returncode == 0, done.stderr
    row = json.loads(done.stdout)
    assert row["backlog"] == 20000
    assert row["rss_anon_mb"] > 0
    assert row["restart_s"] > 0
    assert row["consume_ratio"] > 0


@pytest.mark.long
def test_the_latency_case_measures_the_least_possible_time_of_a_message(shell: Any) -> None:
    done = shell("bench", "--cases", "latency", "--seconds", "300ms", "--json", PENSTOCK_ENDPOINT="")
    assert done.returncode == 0, done.stderr
    row = json.loads(done.stdout)
    assert min(row["zmq_round_trip_ms"], row["lmdb_commit_ms"]) > 0
    assert row["floor_ms"] == pytest.approx(row["zmq_round_trip_ms"] + row["lmdb_commit_ms"], abs=0.002)
    assert row["p50_over_floor"] == pytest.approx(row["p50_ms"] / row["floor_ms"], rel=0.05)


@pytest.mark.long
def test_a_case_is_compared_with_encrypted_connections(shell: Any) -> None:
    arguments = ("--cases", "publish_batches", "--messages", "3000", "--json")
    done = shell("bench", "--secure", *arguments, PENSTOCK_ENDPOINT="")
    assert done.returncode == 0, done.stderr
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    assert [(row["case"], row["encrypted"]) for row in rows] == [("publish_batches", False), ("publish_batches", True)]
    assert "with encrypted connections, rate is" in done.stderr


@pytest.mark.long
def test_the_delayed_case_measures_how_late_messages_come(shell: Any) -> None:
    done = shell("bench", "--cases", "delayed", "--messages", "1000", "--json", PENSTOCK_ENDPOINT="")
    assert done.returncode == 0, done.stderr
    row = json.loads(done.stdout)
    assert row["messages"] == 1000
    assert row["max_ms"] >= 0
