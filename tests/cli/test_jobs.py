"""penstock job, with a worker that is a plain consumer: what the pool does, without MPI."""

import json
import re
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from kit.saved_steps import make_outdated_job

import penstock
from penstock.cli.jobs import results
from penstock.protocol.values import unpack

pytestmark = pytest.mark.slow  # each command is a process


@pytest.fixture
def worked(shell: Any, queue: str) -> Iterator[str]:
    """A queue whose jobs {"x": n} are answered with n * n; those without x fail for good."""
    with penstock.connect(shell.endpoint) as client, client.consumer(queue) as consumer:

        def work() -> None:
            for message in consumer:
                value = unpack(message.body)
                if "x" in value:
                    message.complete(value["x"] ** 2).wait()
                else:
                    error = {"type": "KeyError", "message": "no x", "traceback": "the trace of it", "rank": 1}
                    message.reject("no x", error=error).wait()

        worker = threading.Thread(target=work)
        worker.start()
        try:
            yield queue
        finally:
            consumer.stop()
            worker.join()


@pytest.mark.quick
def test_submit_and_wait_prints_the_result(shell: Any, worked: str) -> None:
    assert shell.ok("job", "submit", worked, '{"x": 7}', "--wait") == "49\n"


def test_a_call_prints_the_result_and_leaves_nothing_behind(shell: Any, worked: str) -> None:
    assert shell.ok("job", "call", worked, '{"x": 7}') == "49\n"
    assert shell.ok("job", "call", worked, '{"x": 2.5}', "--priority", "9", "--json", "--timeout", "30s") == "6.25\n"
    assert shell("job", "result", f"{worked}/0").returncode == 3


@pytest.mark.long
def test_a_call_that_fails_exits_1_with_its_traceback(shell: Any, worked: str) -> None:
    done = shell("job", "call", worked, '{"y": 7}')
    assert (done.returncode, done.stdout) == (1, "")
    assert "the trace of it" in done.stderr
    assert "on rank 1: KeyError: no x" in done.stderr
    error = json.loads(shell("job", "call", worked, '{"y": 7}', "--json").stderr)["error"]
    assert (error["code"], error["rank"]) == ("JobFailed", 1)


@pytest.mark.long
def test_a_call_without_an_answer_in_time_exits_6_and_cancels_the_job(shell: Any, patient: Any, queue: str) -> None:
    assert patient("job", "call", queue, "1", "--timeout", "300ms").returncode == 6
    assert shell.json("queue", "show", queue)[0]["ready"] == 0
    assert patient("job", "call", queue, "2", "--timeout", "2s", "--keep").returncode == 6
    assert shell.json("queue", "show", queue)[0]["ready"] == 1


@pytest.mark.long
def test_a_call_that_makes_no_sense_is_refused_before_anything_is_sent(shell: Any, queue: str) -> None:
    for words in (("{",), ("1", "--tasks", "no_such_module")):
        assert shell("job", "call", queue, *words).returncode in (2, 3), words
    assert shell("job", "call", "forecast", '{"asets": [1]}', "--tasks", "penstock.compute.forecast").returncode == 2
    assert shell("job", "call", f"{queue}-nowhere", "1").returncode == 3
    assert shell.json("queue", "show", queue)[0]["next"] == 0


@pytest.mark.long
def test_draining_waits_and_prints_every_result_and_exits_1_if_one_failed(shell: Any, worked: str) -> None:
    shell.ok("job", "submit", worked, "-", stdin='{"x": 1}\n{"x": 2}\n')
    assert shell.ok("job", "drain", worked, "--timeout", "30s") == "1\n4\n"
    shell.ok("job", "submit", worked, '{"y": 3}')
    done = shell("job", "drain", worked, "--timeout", "30s")
    assert (done.returncode, done.stdout) == (1, "1\n4\nnull\n")
    assert done.stderr.startswith(f"error: job {worked}/2 failed")
    done = shell("job", "drain", worked, "--json")
    assert done.returncode == 1
    good, _, bad = map(json.loads, done.stdout.splitlines())
    assert good == {"id": f"{worked}/0", "status": "done", "result": 1}
    assert (bad["id"], bad["status"]) == (f"{worked}/2", "dead")
    assert "KeyError: no x" in bad["error"]


@pytest.mark.long
def test_draining_exits_6_without_consumers_and_3_without_the_queue(shell: Any, patient: Any, queue: str) -> None:
    assert shell.ok("job", "drain", queue) == ""
    shell.ok("job", "submit", queue, "1")
    assert patient("job", "drain", queue, "--timeout", "300ms").returncode == 6
    assert shell("job", "drain", f"{queue}-nowhere").returncode == 3


def test_results_of_many_come_in_the_order_of_submission(shell: Any, worked: str) -> None:
    lines = "".join(f'{{"x": {number}}}\n' for number in range(50))
    rows = shell.json("job", "submit", worked, "-", "--wait", stdin=lines)
    assert [row["result"] for row in rows] == [number**2 for number in range(50)]
    assert [row["id"] for row in rows] == [f"{worked}/{number}" for number in range(50)]


@pytest.mark.long
def test_a_failed_job_exits_1_with_its_traceback(shell: Any, worked: str) -> None:
    assert shell("job", "submit", worked, '{"y": 7}', "--wait").returncode == 1
    done = shell("job", "result", f"{worked}/0")
    assert done.returncode == 1
    assert "the trace of it" in done.stderr
    assert "on rank 1: KeyError: no x" in done.stderr
    error = json.loads(shell("job", "result", f"{worked}/0", "--json").stderr)["error"]
    assert (error["code"], error["rank"], error["traceback"]) == ("JobFailed", 1, "the trace of it")
    (row,) = shell.json("job", "show", f"{worked}/0")
    assert (row["id"], row["status"], row["reason"]) == (f"{worked}/0", "dead", "no x")


@pytest.mark.long
def test_a_job_shows_the_trace_of_its_submitter(shell: Any, queue: str) -> None:
    trace = "0af7651916cd43dd8448eb211c80319c"
    shell.ok("push", queue, "x", "--header", f"traceparent=00-{trace}-b7ad6b7169203331-01")
    assert f"trace_id\t{trace}" in shell.ok("job", "show", f"{queue}/0").splitlines()
    assert shell.json("job", "show", f"{queue}/0")[0]["trace_id"] == trace


@pytest.mark.long
def test_wait_prints_the_status_of_each_job_and_exits_1_if_one_failed(shell: Any, worked: str) -> None:
    ids = shell.ok("job", "submit", worked, "-", stdin='{"x": 1}\n{"y": 1}\n').split()
    assert ids == [f"{worked}/0", f"{worked}/1"]
    done = shell("job", "wait", *ids, "--json", "--timeout", "30s")
    assert done.returncode == 1
    assert [json.loads(line)["status"] for line in done.stdout.splitlines()] == ["done", "dead"]
    assert shell("job", "wait", ids[0]).returncode == 0


@pytest.mark.long
def test_a_job_without_consumers_is_queued_and_waiting_for_it_exits_6(shell: Any, patient: Any, queue: str) -> None:
    assert shell.json("job", "submit", queue, '{"x": 1}') == [{"id": f"{queue}/0"}]
    assert shell.json("job", "show", f"{queue}/0")[0]["status"] == "queued"
    late = patient("job", "wait", f"{queue}/0", "--timeout", "200ms")
    assert late.returncode == 6
    assert f"no pool runs jobs of {queue}: start one with `penstock pool start" in late.stderr
    assert shell("job", "result", f"{queue}/0", "--wait", "50ms").returncode == 6


def test_whoever_stops_waiting_learns_which_jobs_go_on(patient: Any, queue: str) -> None:
    late = patient("job", "submit", queue, "1", "--wait", "--timeout", "200ms")
    assert (late.returncode, late.stdout) == (6, "")
    assert (
        f"job {queue}/0 did not end within 0.2 s\nhint: {queue}/0 goes on: `penstock job wait {queue}/0`" in late.stderr
    )
    late = patient("job", "run", "--queue", queue, "--array", "1-3", "--wait", "--timeout", "200ms", "--json", "true")
    hint = json.loads(late.stderr)["error"]["hint"]
    assert hint.startswith(f"{queue}/1-3 go on: `penstock job wait {queue}/1-3`; ")
    assert f"no pool runs jobs of {queue}: start one" in hint


@pytest.mark.long_except("KeyboardInterrupt")
@pytest.mark.parametrize("end", [KeyboardInterrupt, SystemExit])
def test_an_interrupted_wait_names_the_jobs(
    shell: Any, queue: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], end: type
) -> None:
    def interrupted(*_: object) -> None:
        raise end

    monkeypatch.setattr(results, "wait_for", interrupted)
    with penstock.connect(shell.endpoint) as client, pytest.raises(end):
        results.wait_for_submitted(client, client.submit_many(queue, [1, 2]), None)
    assert capsys.readouterr().err == f"{queue}/0-1 go on: `penstock job wait {queue}/0-1`\n"


@pytest.mark.long
@pytest.mark.slow
def test_list_is_filtered_by_status(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "-", stdin='{"x": 1}\n{"x": 2}\n{"x": 3}\n')
    assert shell.json("job", "cancel", f"{queue}/1") == [{"id": f"{queue}/1", "status": "cancelled"}]
    assert [row["id"] for row in shell.json("job", "list", queue, "--status", "queued")] == [f"{queue}/2", f"{queue}/0"]
    some, all_ = (shell("job", "list", queue, "--limit", limit) for limit in "23")
    assert (len(some.stdout.splitlines()), len(all_.stdout.splitlines())) == (2, 3)
    assert (some.stderr, all_.stderr) == (
        "there are more jobs than these 2: list them with --limit, such as --limit 20\n",
        "",
    )
    assert shell.json("job", "show", f"{queue}/1")[0]["status"] == "cancelled"


@pytest.mark.long
def test_a_cancelled_job_cannot_be_cancelled_again(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "1")
    shell.ok("job", "cancel", f"{queue}/0")
    assert shell("job", "cancel", f"{queue}/0").returncode == 2


@pytest.mark.long
def test_a_dead_job_is_retried_as_a_new_one(shell: Any, worked: str) -> None:
    shell("job", "submit", worked, '{"y": 7}', "--wait")
    assert shell.json("job", "retry", f"{worked}/0") == [{"id": f"{worked}/0", "retried_as": f"{worked}/1"}]
    assert shell.json("job", "show", f"{worked}/0")[0]["retried_as"] == f"{worked}/1"
    assert f"it was retried as {worked}/1" in shell.ok("job", "explain", f"{worked}/0")
    assert f"retried_as\t{worked}/1" in shell.ok("job", "show", f"{worked}/0")
    assert shell.json("job", "list", worked, "--status", "retried")[0]["retried_as"] == f"{worked}/1"
    assert shell.ok("job", "list", worked, "--oldest").split("\t")[8] == f"{worked}/1"
    shell("job", "wait", f"{worked}/1")
    assert f"job {worked}/0 failed" in shell("job", "result", f"{worked}/0").stderr
    assert f"job {worked}/1 failed" in shell("job", "result", f"{worked}/0", "--latest").stderr
    assert "--latest" in shell("job", "wait", f"{worked}/0").stderr
    assert shell("job", "wait", f"{worked}/0", "--latest").stdout.startswith(f"{worked}/1\tdead")
    table = shell("job", "result", f"{worked}/0", "--csv", "-")
    assert ("retried_as" in table.stdout, f"{worked}/1" in table.stdout, "--latest" in table.stderr) == (True,) * 3


@pytest.mark.long
def test_a_table_is_not_replaced_by_one_of_jobs_that_have_expired(shell: Any, worked: str, tmp_path: Path) -> None:
    shell("job", "submit", worked, '{"y": 7}', "--wait")
    save = ("job", "result", f"{worked}/0", "--csv", str(tmp_path / "table.csv"))
    assert "a row for each of 1 jobs: 1 dead" in shell(*save).stderr
    before = (tmp_path / "table.csv").read_text()
    shell.ok("job", "forget", f"{worked}/0")
    assert (shell(*save).returncode, (tmp_path / "table.csv").read_text()) == (3, before)


@pytest.mark.long
@pytest.mark.parametrize(("jobs", "retries"), [("0", ["3", "4"]), ("0-2", ["3-4", "5-6"])])
def test_the_same_command_retries_what_died_again(shell: Any, worked: str, jobs: str, retries: list[str]) -> None:
    shell("job", "submit", worked, "-", "--wait", stdin='{"y": 1}\n{"x": 1}\n{"y": 2}\n')
    for again in retries:
        assert shell.json("job", "retry", f"{worked}/{jobs}") == [
            {"id": f"{worked}/{jobs}", "retried_as": f"{worked}/{again}"}
        ]
        assert shell("job", "wait", f"{worked}/{again}").returncode == 1


def test_a_range_without_dead_jobs_says_that_nothing_was_retried(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "--array", "1-2")
    done = shell("job", "retry", f"{queue}/0-1")
    assert (done.returncode, done.stdout) == (0, f"{queue}/0-1\t-\n")
    assert "none of these jobs is dead" in done.stderr


@pytest.mark.long_except("show")
@pytest.mark.parametrize("verb", ["show", "wait", "result", "cancel", "retry", "explain", "log"])
def test_a_job_that_never_was_is_3(shell: Any, queue: str, verb: str) -> None:
    assert shell("job", verb, f"{queue}/77").returncode == 3


@pytest.mark.long_except("show")
@pytest.mark.parametrize("verb", ["show", "wait", "result", "cancel", "retry"])
def test_an_array_of_which_jobs_never_were_is_3(shell: Any, queue: str, verb: str) -> None:
    shell.ok("job", "submit", queue, "--array", "1-2")
    done = shell("job", verb, f"{queue}/0-3")
    assert (done.returncode, done.stdout) == (3, "")
    assert shell.json("job", "show", f"{queue}/0-1")[0]["statuses"] == {"queued": 2}


@pytest.mark.long_except("show")
@pytest.mark.parametrize("verb", ["show", "wait", "result", "cancel", "retry"])
def test_an_id_that_is_none_is_usage(shell: Any, verb: str) -> None:
    assert shell("job", verb, "seventyseven").returncode == 2


def test_the_series_of_forecasts_matter_to_no_other_queue(shell: Any, queue: str) -> None:
    done = shell("job", "submit", queue, "1", PENSTOCK_FORECAST_SERIES="no/such/file")
    assert (done.returncode, done.stdout) == (0, f"{queue}/0\n"), done.stderr


@pytest.mark.long
def test_arguments_of_the_forecast_are_checked_before_anything_is_sent(shell: Any) -> None:
    shell("queue", "create", "forecast")
    for arguments in ('{"assets": []}', '{"assets": [0], "window": 1}', '{"assests": [0]}', '{"assets": [100000]}'):
        done = shell("job", "submit", "forecast", arguments, "--tasks", "penstock.compute.forecast")
        assert done.returncode == 2, arguments
    assert shell.json("queue", "show", "forecast")[0]["next"] == 0
    # Without a pool of the demo, the queue may be the user's own.
    assert shell.ok("job", "submit", "forecast", '{"city": "Oslo"}') == "forecast/0\n"
    assert shell("job", "call", "forecast", '{"city": "Oslo"}', "--timeout", "300ms").returncode == 6


def test_a_tasks_module_without_a_task_for_the_queue_is_refused(shell: Any, queue: str) -> None:
    done = shell("job", "submit", queue, "{}", "--tasks", "penstock.compute.forecast")
    assert done.returncode == 2
    assert queue in done.stderr


@pytest.mark.long
def test_the_list_of_jobs_has_the_errors_of_dead_ones(shell: Any, worked: str) -> None:
    shell.ok("job", "submit", worked, "-", stdin='{"y": 7}\n{"x": 2}\n')
    shell("job", "wait", f"{worked}/0-1", "--timeout", "30s")
    assert [row["reason"] for row in shell.json("job", "list", worked, "--oldest")] == ["KeyError: no x", None]
    assert shell.ok("job", "list", worked, "--status", "dead").split("\t")[-1] == "KeyError: no x\n"
    assert shell.json("job", "list", worked, "--text", "no X", "--local")[0]["reason"] == "KeyError: no x"


@pytest.mark.long
def test_a_task_may_be_named_where_its_module_is_not_at_hand(shell: Any, patient: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, '{"x": 1}', "--task", "square")
    patient("job", "call", queue, '{"x": 1}', "--task", "square", "--timeout", "1s", "--keep")
    assert [shell.json("job", "show", f"{queue}/{n}")[0]["task"] for n in (0, 1)] == ["square", "square"]


def test_a_task_that_its_module_does_not_have_is_refused_with_those_it_has(shell: Any) -> None:
    done = shell(
        "job", "submit", "forecast", '{"assets": [1]}', "--task", "forcast", "--tasks", "penstock.compute.forecast"
    )
    assert done.returncode == 2
    assert "has no task 'forcast' for the queue 'forecast'" in done.stderr
    assert "the queue forecast has the tasks backtest, forecast" in done.stderr


@pytest.mark.long
def test_each_job_of_an_array_waits_for_its_own(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "--array", "0-2", "{}")
    assert shell("job", "submit", queue, "--array", "0-2", "{}", "--after-each", f"{queue}/0-1").returncode == 2
    shell.ok("job", "submit", queue, "--array", "0-2", "{}", "--after-each", f"{queue}/0-2")
    assert [shell.json("job", "show", f"{queue}/{n}")[0]["parents"] for n in (3, 5)] == [[f"{queue}/0"], [f"{queue}/2"]]


@pytest.mark.long
def test_a_slip_in_the_number_of_an_array_is_refused_at_once(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "--array", "1-20")
    slip = f"{queue}/0-99999999999999"
    for words in (("wait",), ("show",), ("result",), ("cancel",), ("retry",)):
        done = shell("job", *words, slip)
        assert done.returncode == 3, words
        assert f"job {queue}/99999999999999 does not exist" in done.stderr
    assert shell.json("job", "show", f"{queue}/0-19")[0]["statuses"] == {"queued": 20}
    assert shell("job", "show", f"{queue}/0-9999999999999999999").returncode == 2


@pytest.mark.long
@pytest.mark.slow
def test_a_job_is_shown_with_its_history(shell: Any, worked: str) -> None:
    shell("job", "submit", worked, '{"y": 7}', "--wait")
    lines = [line.split("\t") for line in shell.ok("job", "show", f"{worked}/0").splitlines()]
    assert ["status", "dead"] in lines
    assert ["error", "KeyError: no x"] in lines
    assert [line[2] for line in lines if line[0] == "history"][:2] == ["submitted", "leased"]
    assert ["arguments", '{"y": 7}'] in lines
    (row,) = shell.json("job", "show", f"{worked}/0")
    assert f" on {socket.gethostname()}:" in row["submitter"]
    assert ["submitter", row["submitter"]] in lines
    assert shell.ok("job", "list", worked).split("\t")[7] == row["submitter"]
    assert row["arguments"] == {"y": 7}
    assert row["history"][-1]["what"] in ("dead", "rejected")


@pytest.mark.long
def test_a_job_has_headers_as_a_message_does(shell: Any, queue: str) -> None:
    id = shell.ok("job", "submit", queue, "1", "--header", "from=ana", "--header", "a=1=2").strip()
    assert shell.json("job", "show", id)[0]["headers"] == {"from": "ana", "a": "1=2"}


@pytest.mark.long
@pytest.mark.slow
def test_a_job_that_does_not_run_is_explained(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "1")
    shell.ok("queue", "pause", queue)
    assert "paused" in [row["code"] for row in shell.json("job", "explain", f"{queue}/0")]
    assert shell.ok("job", "explain", f"{queue}/0").startswith("paused\t")
    assert shell.ok("job", "explain", queue).startswith("paused\t"), "of a queue, its oldest job that waits"


@pytest.mark.long
def test_a_job_that_cannot_be_cancelled_or_retried_holds_up_no_others(shell: Any, worked: str) -> None:
    name = f"{worked}-waits"
    shell.ok("queue", "create", name)
    shell.ok("job", "submit", name, "{}", "--array", "1-3")
    shell.ok("job", "cancel", f"{name}/0")
    done = shell("job", "cancel", f"{name}/0", f"{name}/1", f"{name}/77", f"{name}/2", "--json")
    assert (done.returncode, len(done.stdout.splitlines()), len(done.stderr.splitlines())) == (2, 2, 2)
    assert shell.json("job", "show", f"{name}/0-2")[0]["statuses"] == {"cancelled": 3}
    shell("job", "submit", worked, "-", "--wait", stdin='{"y": 1}\n{"x": 1}\n{"y": 2}\n')
    done = shell("job", "retry", *[f"{worked}/{number}" for number in (77, 0, 1, 2)])
    assert (done.returncode, done.stdout) == (3, f"{worked}/0\t{worked}/3\n{worked}/2\t{worked}/4\n")


@pytest.mark.long
@pytest.mark.slow
def test_several_jobs_are_cancelled_by_one_id(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "{}", "--array", "1-5")
    assert shell.json("job", "cancel", f"{queue}/1-3") == [{"id": f"{queue}/1-3", "status": "cancelled", "jobs": 3}]
    assert shell.json("job", "show", f"{queue}/0-4")[0]["statuses"] == {"queued": 2, "cancelled": 3}


@pytest.mark.long
def test_peek_and_pull_print_the_reason_of_a_dead_letter(shell: Any, worked: str) -> None:
    shell("job", "submit", worked, '{"y": "\u00e4"}', "--wait")
    dead = f"{worked}.dead"
    for row in (*shell.json("queue", "peek", dead), *shell.json("pull", dead)):
        assert row["headers"]["penstock-queue"] == worked
        assert row["headers"]["penstock-reason"] == "no x"
        assert row["key"] is None
    assert re.fullmatch(r"0\t-\t\(\d+ bytes\)\n", shell.ok("queue", "peek", dead))


@pytest.mark.long
def test_all_dead_jobs_of_a_queue_are_retried(shell: Any, worked: str) -> None:
    shell("job", "submit", worked, "-", "--wait", stdin='{"y": 1}\n{"x": 1}\n{"y": 2}\n')
    (row,) = shell.json("job", "retry", worked, "--all")
    assert row == {"queue": worked, "retried": 2, "retried_as": f"{worked}/3-4"}


@pytest.mark.long
def test_jobs_that_a_search_finds_are_cancelled_retried_and_forgotten(shell: Any, queue: str) -> None:
    for place in ("harbour", "sea"):
        shell.ok(
            "job", "submit", queue, "--array", "0-2", json.dumps({"place": place, "n": "{index}"}), "--task", place
        )
    assert shell.json("job", "cancel", queue, "--text", "harbour") == [{"queue": queue, "cancelled": 3}]
    with penstock.connect(shell.endpoint) as client, client.consumer(queue) as consumer:
        consumer.reject_many(consumer.receive_many(3, timeout=60)).wait()
    assert shell.json("job", "retry", queue, "--task", "harbour")[0]["retried"] == 0
    (row,) = shell.json("job", "retry", queue, "--task", "sea", "--since", "1h")
    assert time.time() * 1000 - row.pop("since_ms") == pytest.approx(3_600_000, abs=60_000)
    assert row == {"queue": queue, "retried": 3, "retried_as": f"{queue}/6-8"}
    assert shell.json("job", "forget", queue, "--submitter", "nobody") == [{"queue": queue, "forgotten": 0}]
    assert shell.json("job", "forget", queue, "--task", "sea") == [{"queue": queue, "forgotten": 3}]
    assert shell.json("job", "forget", f"{queue}/0-2") == [{"id": f"{queue}/0-2", "forgotten": 3}]
    assert [row["id"] for row in shell.json("job", "list", queue)] == [f"{queue}/{n}" for n in (8, 7, 6)]


def test_a_fresh_retry_is_another_job_for_its_task(shell: Any, queue: str) -> None:
    with penstock.connect(shell.endpoint) as client, client.consumer(queue) as consumer:

        def headers_of_retry(*words: str) -> dict[str, Any]:
            id = shell.json("job", "submit", queue, "1")[0]["id"]
            consumer.reject_many(consumer.receive_many(1, timeout=60)).wait()
            shell.ok("job", "retry", id, *words)
            message = consumer.receive(timeout=60)
            assert message is not None
            message.ack()
            return message.all_headers | {"of": id}

        retried = headers_of_retry()
        assert retried["penstock-first-job"] == retried["of"]
        assert "penstock-first-job" not in headers_of_retry("--fresh")


@pytest.mark.long
def test_what_waits_is_moved_to_another_queue(shell: Any, queue: str, name: str) -> None:
    shell.ok("queue", "create", f"{name}.b")
    shell.ok("push", queue, "-", stdin="a\nb\nc\n")
    assert shell.json("queue", "move", queue, f"{name}.b", "--limit", "2")[0]["moved"] == 2
    assert shell.ok("pull", f"{name}.b", "-n", "2", "--ack") == "a\nb\n"
    assert shell("queue", "move", queue, "nowhere").returncode == 3


def test_the_results_of_a_range_exit_1_if_one_job_has_failed(here: Any, worked: str) -> None:
    here.ok("job", "submit", worked, "-", stdin='{"y": 1}\n{"x": 3}\n')
    done = here("job", "result", f"{worked}/0-1", "--wait", "60s")
    assert (done.returncode, done.stdout) == (1, "null\n9\n")
    assert "no x" in done.stderr
    assert here("job", "result", f"{worked}/0-1", "--csv", "-", "--output").returncode == 2


@pytest.mark.parametrize("is_all", [False, True])
def test_a_retry_with_steps_of_another_input_names_its_options(shell: Any, queue: str, is_all: bool) -> None:
    with penstock.connect(shell.endpoint) as client:
        job = make_outdated_job(client, f"{queue}-parents", queue)
        words = ["job", "retry", *([queue, "--all"] if is_all else [job.id])]
        refused = shell(*words)
        assert refused.returncode != 0
        assert f"retry {job.id} with --fresh to run the steps again, or with --keep-steps" in refused.stderr
        (row,) = shell.json(*words, "--keep-steps")
        assert [*client.job(row["retried_as"]).describe().saved] == ["pay"]
