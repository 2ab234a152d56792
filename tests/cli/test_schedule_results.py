"""`penstock schedule results` has one row for each due time, and `penstock schedule run --since` fills its gaps."""

import csv
import json
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from kit.scheduled import QUEUE, backfill, failing, list_done, read_table, tell_time
from kit.waiting import wait_until

import penstock
from penstock.broker.requests.job_search import _Search
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection.operations import report_pool
from penstock.client.types.info import PoolInfo
from penstock.executor.results.schedule import read_schedule
from penstock.protocol.bundles import pool_client_name
from penstock.protocol.headers import SCHEDULED
from penstock.testing import Broker

from .conftest import Shell
from .test_member_commands import WAIT_S, start

pytestmark = pytest.mark.slow

START = datetime(2030, 11, 1, 12, tzinfo=UTC)
DAYS = [f"2030-10-0{day}T00:00:00+09:00" for day in (1, 2, 3)]
RANGE = ("--since", "2030-10-01", "--until", "2030-10-04")


@pytest.fixture
def broker():
    with Broker(3, start=START) as broker:
        yield broker
    failing.clear()


@pytest.fixture
def client(broker):
    client = broker.connect()
    client.create_queue(QUEUE, result_ttl="1d")
    client.schedules.add("s", tell_time, {"version": 7}, cron="@daily", tz="Asia/Tokyo")
    return client


@pytest.fixture
def shell(broker):
    return Shell(" ".join(broker.endpoints))


def set_clock(broker, by_ms):
    """Set the wall clock of all nodes, as an operator or NTP would."""

    def set_on_nodes():
        for node in broker._thread.nodes.running.values():
            node.wall_ahead_ms += by_ms

    broker._thread.call(set_on_nodes)
    broker.advance(0.001)


def test_the_broker_lists_only_the_jobs_of_the_schedule(broker, client, monkeypatch):
    client.schedules.add("s2", tell_time, {}, cron="@daily")
    client.submit_many(QUEUE, [{}] * 100)
    client.schedules.run("s2")
    backfill(broker.endpoints, RANGE[1], RANGE[3])
    listed = []
    build_row = _Search._build_row

    def record_row(search, offset, outcome):
        listed.append(offset)
        return build_row(search, offset, outcome)

    monkeypatch.setattr(_Search, "_build_row", record_row)
    assert len(read_schedule(client, "s").read_all()[1]) == 3
    assert set(listed) == {101, 102, 103}


def test_a_run_waits_for_all_jobs_of_its_range_and_exits_with_their_outcome(broker, client, shell):
    backfill(broker.endpoints, "2030-10-01", "2030-10-02")
    words = ("schedule", "run", "s", "--since", "2030-10-01", "--until", "2030-10-02", "--wait")
    assert shell(*words, "--timeout", "1s").returncode == 6, "the earlier job has not finished"

    def run_and_wait(job_id, *arguments):
        with ThreadPoolExecutor(1) as threads:
            command = threads.submit(shell, "schedule", "run", "s", *arguments, "--wait")
            wait_until(lambda: client.job(job_id).status() != "unknown", "the job to be submitted")
            broker.run_tasks(QUEUE, tell_time)
            return command.result()

    failing.add(DAYS[1])
    failed = run_and_wait(f"{QUEUE}/2", *RANGE)
    assert failed.returncode == 1
    assert f"{QUEUE}/0-2" in failed.stdout
    failing.clear()
    assert run_and_wait(f"{QUEUE}/3", *RANGE).returncode == 0
    assert shell.ok(*words) == ""
    assert run_and_wait(f"{QUEUE}/4").returncode == 0


def test_only_missing_times_are_computed_and_each_time_has_one_row(broker, client, shell, tmp_path):
    assert shell.ok("schedule", "results", "s") == "due\tstatus\terror\tjob\n"
    assert shell.ok("schedule", "run", "s", *RANGE) == f"{QUEUE}/0-2\n"
    assert shell.ok("schedule", "run", "s", *RANGE) == "", "unfinished jobs fill their times"
    failing.add(DAYS[1])
    broker.run_tasks(QUEUE, tell_time)
    failing.clear()
    assert "no result in 1 of 3 rows: 1 dead" in shell("schedule", "results", "s").stderr

    broker.crash_primary()
    assert shell.json("schedule", "run", "s", *RANGE) == [{"id": f"{QUEUE}/3"}]
    broker.run_tasks(QUEUE, tell_time)
    assert shell.json("schedule", "run", "s", *RANGE) == [{"id": None}]
    shell.ok("schedule", "results", "s", "--csv", str(tmp_path / "table.csv"))
    assert [*csv.reader((tmp_path / "table.csv").read_text("utf-8-sig").splitlines())] == [
        ["due", "version", "result", "status", "error", "job"],
        *([day, "7", day, "done", "", f"{QUEUE}/{offset}"] for day, offset in zip(DAYS, (0, 3, 2), strict=True)),
    ]
    assert client.schedules.get("s").fired == 0


def test_adding_a_schedule_says_how_long_results_are_kept(client, shell):
    words = ("schedule", "add", "t", "--queue", QUEUE, "--every", "1d", "--replace")
    added = shell(*words)
    assert added.stderr == f"results are kept for 1d. For longer: penstock queue configure {QUEUE} --result-ttl 30d\n"
    assert "kept" not in added.stdout
    assert shell(*words, "--json").stderr == ""
    client.configure(QUEUE, result_ttl="365d")
    assert shell(*words).stderr == "results are kept for 365d\n"
    client.configure(QUEUE, keep_results="1GiB")
    assert shell(*words).stderr == "", "time alone deletes no result"


def test_moving_a_schedule_to_another_queue_warns_of_the_rows_that_stay_behind(broker, client, shell):
    broker.advance("4h")
    broker.run_tasks(QUEUE, tell_time)
    client.create_queue("other")
    words = ("schedule", "add", "s", "--queue", "other", "--cron", "@daily", "--replace")
    assert f"its jobs in {QUEUE} no longer count" in shell(*words).stderr
    assert "no longer count" not in shell(*words).stderr
    assert f"its earlier jobs in the queue {QUEUE}" in read_table(client)[1][0]
    assert f"its earlier jobs in the queue {QUEUE}" in shell("schedule", "run", "s", *RANGE).stderr
    broker.advance("26h")
    assert not any("earlier jobs" in warning for warning in read_table(client)[1])


def test_rows_of_an_earlier_timing_get_a_warning(broker, client):
    backfill(broker.endpoints, "2030-10-01", "2030-10-04")
    client.schedules.add("s", tell_time, {}, cron="0 7 * * *", tz="Asia/Tokyo", replace=True)
    (warning,) = backfill(broker.endpoints, "2030-10-01", "2030-10-04").warnings
    assert warning.startswith(f"the schedule's present timing does not include 3 of the rows, such as {DAYS[0]}")
    assert backfill(broker.endpoints, "2030-10-01", "2030-10-04").warnings == [warning]
    assert backfill(broker.endpoints, "2030-10-10", "2030-10-11").warnings == []
    broker.run_tasks(QUEUE, tell_time)
    assert read_table(client)[1] == [warning]


@pytest.mark.parametrize("timing", [{"cron": "@hourly"}, {"every": "1h"}])
@pytest.mark.parametrize("minutes", [10, 50])
def test_the_row_of_a_manual_run_gets_a_warning(broker, client, timing, minutes):
    client.schedules.add("s", tell_time, {}, replace=True, **timing)
    broker.advance(f"{120 + minutes}m")
    client.schedules.run("s")
    broker.run_tasks(QUEUE, tell_time)
    (warning,) = read_table(client)[1]
    assert f"1 of the rows, such as 2030-11-01T14:{minutes}:00+00:00" in warning
    client.schedules.pause("s")
    assert read_table(client)[1] == [warning]


@pytest.mark.parametrize("failed", ["2030-11-01T13:00:00+00:00", "2030-11-01T13:10:00+00:00"])
def test_a_dead_row_is_repaired_even_if_its_neighbour_has_a_result(broker, client, failed):
    client.schedules.add("s", tell_time, {}, every="1h", replace=True)
    broker.advance("70m")
    client.schedules.run("s")
    failing.add(failed)
    broker.run_tasks(QUEUE, tell_time)
    failing.clear()
    assert backfill(broker.endpoints, "2030-11-01T12:30").id == f"{QUEUE}/2"
    broker.run_tasks(QUEUE, tell_time)
    assert read_table(client)[0] == list_done("2030-11-01T13:00:00+00:00", "2030-11-01T13:10:00+00:00")


def test_the_expired_jobs_of_others_cause_no_warning(broker, client):
    client.schedules.remove("s")
    client.submit(tell_time, {})
    broker.run_tasks(QUEUE, tell_time)
    broker.advance("26h")
    client.schedules.add("s", tell_time, {}, cron="@daily", tz="Asia/Tokyo")
    assert backfill(broker.endpoints, "2030-10-01", "2030-10-04").warnings == []
    client.configure(QUEUE, result_ttl="365d")
    broker.advance("3d")
    broker.run_tasks(QUEUE, tell_time)
    assert read_table(client)[1] == []


def test_expired_rows_are_still_reported_after_results_are_kept_longer(broker, client):
    broker.advance("4h")
    broker.run_tasks(QUEUE, tell_time)
    broker.advance("26h")
    client.configure(QUEUE, result_ttl="365d")
    assert read_table(client)[1][0].startswith("rows may be missing")


def test_a_consumer_that_acks_gets_the_headers_of_a_schedule_and_causes_a_warning(broker, client):
    assert backfill(broker.endpoints, "2030-10-01", "2030-10-02").warnings == []
    with client.consumer(QUEUE, prefetch=0) as consumer:
        message = consumer.receive(timeout=WAIT_S)
        message.ack().wait()
    assert backfill(broker.endpoints, "2030-10-01", "2030-10-02").id is None
    assert "An acked job leaves no row" in read_table(client)[1][0]
    assert message.all_headers["penstock-schedule"] == "s"
    assert message.all_headers["penstock-due"] == datetime.fromisoformat(DAYS[0]).timestamp() * 1000
    assert message.headers == {}


def fail_second_day(broker):
    backfill(broker.endpoints, "2030-10-01", "2030-10-04")
    failing.add(DAYS[1])
    broker.run_tasks(QUEUE, tell_time)
    failing.clear()


def test_a_repaired_job_counts_as_retried_and_its_failure_never_returns(broker, client):
    fail_second_day(broker)
    filled = backfill(broker.endpoints, "2030-10-01", "2030-10-05")
    assert (filled.id, filled.warnings) == (f"{QUEUE}/3-4", [])
    assert client.job(f"{QUEUE}/1").describe().retried_as == f"{QUEUE}/3"
    assert client.describe(f"{QUEUE}.dead").ready == 0
    broker.run_tasks(QUEUE, tell_time)
    broker.advance("26h")
    assert [status for _, status, _ in read_table(client)[0]] == ["queued"]


@pytest.mark.parametrize("change", [{"args": {"version": 8}}, {"time_limit": "1h"}, {"max_failures": 2}])
def test_a_dead_job_of_a_changed_schedule_is_not_retried_with_its_old_settings(broker, client, change):
    fail_second_day(broker)
    settings = {"args": {"version": 7}, "cron": "@daily", "tz": "Asia/Tokyo"} | change
    client.schedules.add("s", tell_time, **settings, replace=True)
    (warning,) = backfill(broker.endpoints, "2030-10-01", "2030-10-04").warnings
    assert warning.startswith(f"the new jobs are not retries of {QUEUE}/1")
    assert client.job(f"{QUEUE}/1").describe().retried_as is None


@pytest.mark.parametrize(
    ("cron", "day", "times"),
    [
        ("30 2 * * *", "2030-03-31", ["03:00:00+02:00"]),
        ("30 2 * * *", "2030-10-27", ["02:30:00+02:00"]),
        ("30 */2 * * *", "2030-10-27", ["00:30:00+02:00", "02:30:00+02:00", "02:30:00+01:00"]),
    ],
)
def test_filled_times_are_those_of_the_broker_when_the_clocks_change(cron, day, times):
    """The control is a schedule that lives through the night."""
    since, until = f"{day}T00:00+02:00", f"{day}T04:00+02:00"
    with Broker(start=datetime.fromisoformat(since)) as broker:
        client = broker.connect()
        client.schedules.add("control", tell_time, {}, cron=cron, tz="Europe/Berlin")
        broker.advance_to(datetime.fromisoformat(until))
        client.schedules.add("s", tell_time, {}, cron=cron, tz="Europe/Berlin")
        backfill(broker.endpoints, since)
        broker.run_tasks(QUEUE, tell_time)
        assert read_table(client) == read_table(client, "control") == (list_done(*(f"{day}T{it}" for it in times)), [])
        assert backfill(broker.endpoints, since, name="control").id is None


@pytest.mark.parametrize("by_ms", [-7_000, 1_500_000, -1_500_000])
def test_setting_the_clock_opens_no_gaps_in_an_interval(broker, client, by_ms):
    client.schedules.add("s", tell_time, {}, every="1h", replace=True)
    broker.advance("3h")
    failed = "2030-11-01T14:00:00+00:00"
    failing.add(failed)
    broker.run_tasks(QUEUE, tell_time)
    failing.clear()
    next_ms = client.schedules.get("s").next_ms
    set_clock(broker, by_ms)
    assert client.schedules.get("s").next_ms == next_ms + by_ms

    assert backfill(broker.endpoints, "2030-11-01T12:30").id == f"{QUEUE}/3"
    broker.run_tasks(QUEUE, tell_time)
    assert read_table(client) == (list_done("2030-11-01T13:00:00+00:00", failed, "2030-11-01T15:00:00+00:00"), [])


def test_a_time_that_comes_again_after_the_clock_was_set_back_has_one_row(broker, client):
    broker.advance("4h")
    set_clock(broker, -4 * 3_600_000)
    assert backfill(broker.endpoints, "2030-11-01T01:00").id is None, "the broker's clock says what is past"
    broker.advance("4h")
    assert broker.run_tasks(QUEUE, tell_time).done == 2
    assert read_table(client) == (list_done("2030-11-02T00:00:00+09:00"), [])


def test_jobs_that_have_expired_are_counted(broker, client):
    assert backfill(broker.endpoints, "2030-10-01", "2030-10-04").warnings == []
    broker.run_tasks(QUEUE, tell_time)
    broker.advance("26h")
    rows, warnings = read_table(client)
    assert rows == [("2030-11-02T00:00:00+09:00", "queued", None)]
    assert "no longer has 3 of its jobs. Results are kept for 1d" in warnings[0]


def test_a_queue_that_keeps_results_by_size_names_that_option(broker, client):
    client.configure(QUEUE, keep_results="1GiB")
    broker.advance("4h")
    broker.run_tasks(QUEUE, tell_time)
    client.job(f"{QUEUE}/0").forget()
    assert read_table(client)[1][0].endswith(f"penstock queue configure {QUEUE} --keep-results 2048MiB")


def test_a_filled_time_has_its_row_even_if_no_arguments_are_kept(broker, client):
    client.configure(QUEUE, max_kept_arguments=0)
    client.schedules.add("s", tell_time, {"padding": "x" * 1_500_000}, cron="@daily", tz="Asia/Tokyo", replace=True)
    backfill(broker.endpoints, "2030-10-01", "2030-10-04")
    broker.run_tasks(QUEUE, tell_time)
    assert read_table(client) == (list_done(*DAYS), [])


def test_rows_of_different_code_get_a_column_and_a_warning(broker, client):
    versions = ["a" * 10, "b" * 10]
    for version in versions:
        broker.advance("1h")
        client.schedules.run("s")
        pool = broker.connect(name=pool_client_name("p", "host", 1, version, runs_bundles=False))
        pool._run(report_pool(PoolInfo("host", 1, "p", "ready", (QUEUE,), 1, 0, 0, 0, 0, "tasks", 0)))
        with pool.consumer(QUEUE, prefetch=0) as consumer:
            consumer.receive(timeout=WAIT_S).complete(1).wait()
    table = read_schedule(client, "s")
    assert [row["code"] for row in table.read_all()[1]] == versions
    assert table.warnings[1:] == ["2 versions of the code have computed these rows: see the column code"]


def test_a_result_is_never_unpickled(broker, client):
    client.schedules.add("s", QUEUE, {}, task="penstock.pickled", every="1h", replace=True)
    client.schedules.run("s")
    with client.consumer(QUEUE, prefetch=0) as consumer:
        consumer.receive(timeout=WAIT_S).complete(pickle.dumps(42)).wait()
    assert read_table(client)[0] == [(START.isoformat(), "done", pickle.dumps(42))]


def test_a_refused_range_names_the_cause_and_submits_nothing(client, shell):
    def refuse(*words):
        done = shell("schedule", "run", "s", *words, "--json")
        assert done.returncode == 2, done
        return json.loads(done.stderr)["error"]["message"]

    assert "without --since" in refuse("--until", "2030-10-04")
    assert "--since" in refuse("--since", "someday")
    assert "in the future" in refuse("--since", "2031-01-01")
    assert "not after --since" in refuse("--since", "2030-10-01", "--until", "2030-10-01")
    assert "more than 1,000" in refuse("--since", "2020-01-01")
    client.schedules.pause("s")
    assert "is paused" in refuse(*RANGE)
    client.schedules.resume("s")
    client.schedules.add("s", tell_time, {}, cron="@daily", overlap=False, replace=True)
    assert "does not allow overlapping jobs" in refuse(*RANGE)
    client.create_queue("results")
    client.configure(QUEUE, max_leased=1, result_queue="results")
    assert "has a result queue" in refuse(*RANGE)
    assert client.describe(QUEUE).next == 0


def test_only_the_owner_fills_gaps_and_only_the_jobs_of_the_owner_count(tmp_path):
    words = ("up", "--allow-commands", "--ranks", "1", "--no-web", "--no-mpi")
    with start(tmp_path, *words) as (admin, ana, variables):
        admin.pause("commands")
        ana_token = admin.users.add_token("shell", user="ana")
        as_admin = {"PENSTOCK_TOKEN": variables["PENSTOCK_TOKEN"], "PENSTOCK_ENDPOINT": ""}
        as_ana = as_admin | {"PENSTOCK_TOKEN": ana_token}
        words = ("schedule", "run", "s", "--since", "2020-01-01", "--until", "2021-06-01")
        ana.schedules.add("s", "commands", {"command": ["true"]}, cron="@yearly", task="penstock.command")

        refused = Shell("")(*words, **as_admin)
        assert refused.returncode != 0
        assert "only its owner, ana, may fill the gaps" in refused.stderr
        with penstock.connect(token=variables["PENSTOCK_TOKEN"], name="schedule s") as forger:
            forger.submit("commands", {}, headers={SCHEDULED: "s 1577836800000 UTC"})
        rows, (warning,) = read_table(admin)
        assert rows == []
        assert "do not belong to its owner" in warning
        assert "penstock schedule give s USER" in warning

        assert Shell("")(*words, **as_ana).stdout == "commands/1-2\n"
        assert admin.job("commands/1").describe().user == "ana", "so a pool confines the command"
        rows = [(f"{year}-01-01T00:00:00+00:00", "queued", None) for year in (2020, 2021)]
        assert read_table(ana)[0] == read_table(admin)[0] == rows

        assert "for former owners" in Shell("")("schedule", "give", "s", "admin", **as_admin).stderr
        assert Shell("")(*words, **as_admin).stdout == "commands/3\n", "the job of ana no longer fills 2021"

        admin.schedules.give("s", "ana")
        words = ("schedule", "add", "s", "--queue", "commands", "--cron", "@yearly", "--replace")
        assert "penstock schedule give s ana" in Shell("")(*words, **as_admin).stderr


def test_a_row_has_the_return_value_of_a_django_task(broker, client):
    backfill(broker.endpoints, "2030-10-01", "2030-10-02")
    with client.consumer(QUEUE) as consumer:
        consumer.receive().complete({"return_value": 7, "call": {"args": [], "kwargs": {}, "about": None}})
    assert read_table(client)[0] == [(DAYS[0], "done", 7)]


def end_three_jobs(client):
    """Let the schedule `s` create jobs, of which one is done, one is dead and one is cancelled."""
    client.create_queue(QUEUE)
    first_ms = client.schedules.add("s", QUEUE, {}, every=1, tz="Asia/Tokyo", missed="all").next_ms
    wait_until(lambda: client.schedules.get("s").fired >= 3, "three jobs")
    client.schedules.pause("s")
    client.job(f"{QUEUE}/2").cancel()
    with client.consumer(QUEUE, prefetch=0) as consumer:
        consumer.receive(timeout=WAIT_S).complete(1).wait()
        consumer.receive(timeout=WAIT_S).reject("no data").wait()
    return first_ms


@pytest.mark.long
@pytest.mark.parametrize("way", ["stop", "kill", "backup", "export"])
def test_due_times_survive_a_restart_and_a_restore(way, tmp_path):
    with PrivateDaemon() as source, PrivateDaemon() as target:
        with penstock.connect(source.endpoint) as client:
            first_ms = end_three_jobs(client)
            table = read_table(client)
        assert [round(1000 * datetime.fromisoformat(due).timestamp()) - first_ms for due, _, _ in table[0][:3]] == [
            0, 1000, 2000,
        ]  # fmt: skip
        if way == "export":
            Shell(target.endpoint).ok("import", stdin=Shell("").ok("export", str(source.data)))
        elif way == "backup":
            target.stop()
            target.data.rename(tmp_path / "unused")
            Shell("").ok("backup", str(target.data), "--data", str(source.data))
            target.start()
        else:
            getattr(source, way)()
            source.start()

        with penstock.connect((source if way in ("stop", "kill") else target).endpoint) as client:
            assert read_table(client) == table
            client.job_array(f"{QUEUE}/0-2").retry(status="done,dead,cancelled")
            assert read_table(client)[0] == [(due, "queued", None) for due, _, _ in table[0]]
