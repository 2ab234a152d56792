"""A fixed story with a broker and a pool. Its answers have the keys that code alone does not tell: those of --json, of
replies, events and metrics.

It is the same for all releases: commands, options and requests that one does not know are left out there. So add to it
what is new, and change nothing that is there.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from .promises import Promise, one_module
from .raw_requests import Requests
from .recorder import Recorder

PATIENCE_S = 60.0
DESTINATION = '[notify.me]\ncommand = ["cat"]\n'
STUDY = "import penstock\nwith penstock.Executor.local('study') as executor: executor.submit(abs, -1).result()"


def scenario() -> Iterator[Promise]:
    """What all answers had, in the end."""
    daemons = one_module("penstock.cli.local.private_daemon", "penstock.cli.private")
    recorder = Recorder()
    with tempfile.TemporaryDirectory() as home:
        os.environ |= {"HOME": home, "XDG_CONFIG_HOME": f"{home}/.config", "PENSTOCK_STATE_DIR": f"{home}/pools"}
        os.environ["PYTHONPATH"] = os.pathsep.join([os.environ.get("PYTHONPATH", ""), str(Path(__file__).parents[1])])
        with daemons.PrivateDaemon(folder=Path(home) / "daemon") as daemon:
            os.environ["PENSTOCK_ENDPOINT"] = daemon.endpoint
            with Requests(daemon.endpoint) as requests:
                _queues(recorder)
                _jobs(recorder, requests)
                _topics(recorder, requests)
                _others(recorder, requests)
                _pool(recorder, Path(home))
                _figures(recorder, requests)
            daemon.stop()
            for line in (f"check --data {daemon.data}", f"backup {home}/backup --data {daemon.data}"):
                recorder.command(line)
        if recorder.knows("study"):  # Releases before 0.4.0 refuse a destination in their settings.
            with daemons.PrivateDaemon(DESTINATION, Path(home) / "studies") as daemon:
                os.environ["PENSTOCK_ENDPOINT"] = daemon.endpoint
                with Requests(daemon.endpoint) as requests:
                    recorder.request(requests, "hello", counted=False, version=1, client="scenario")
                    _fair_queue(recorder, requests)
                    _notices(recorder, requests)
                    _spreadsheet(recorder, Path(home))
                    _records_and_reruns(recorder, requests, Path(home))
                    _drain_pool(recorder, requests)
                    _report_failing_pool(recorder, requests)
                    _plan_retries(recorder, requests)
                    _fill_schedule(recorder)
            _study_directory(recorder, Path(home))
        if recorder.knows("login"):  # the first release had no users
            with daemons.PrivateDaemon("[security]\nauth = true\n", Path(home) / "secure") as daemon:
                os.environ["PENSTOCK_ENDPOINT"] = daemon.endpoint
                _users(recorder, daemon.data)
    for promise in recorder.promises:
        yield Promise(promise.subject.replace(home, "HOME"), *promise.traits)


def _queues(recorder: Recorder) -> None:
    for line in (
        "status",
        "queue create mails --max-messages 5 --max-failures 3 --retry-delay 1s --retry-backoff exponential --rate 9/s",
        "queue create mails",
        "queue create spare",
        "push mails hello --priority 5 --header color=red",
        "push mails hello --id one --ttl 1h",
        "push mails hello --id one",
        "push mails later --delay 1h",
        "queue peek mails",
        "queue list",
        "queue show mails",
        "queue show nobody",
        "queue configure mails --max-messages 3 --overflow reject",
        "push mails hello",
        "pull mails --ack",
        "pull spare --wait 0s",
        "queue pause mails",
        "queue resume mails",
        "queue move mails spare",
        "queue purge spare --yes",
        "queue delete spare --yes",
        "queue delete spare --yes",
        "queue create --wrong-option mails",
    ):
        recorder.command(line)


def _jobs(recorder: Recorder, requests: Requests) -> None:
    """Jobs in each state: this plays the consumer."""

    def do(op: str, bodies: list[Any] | None = None, **args: Any) -> dict[str, Any]:
        return recorder.request(requests, op, bodies, **args)

    def read(op: str, **args: Any) -> dict[str, Any]:
        return recorder.request(requests, op, counted=False, **args)

    read("hello", version=1, client="scenario")
    read("ping")
    do("create", name="work", kind="queue", options={"max_failures": 2, "retry_delay_ms": 3_600_000})
    do("create", name="work", kind="queue")
    for number in range(6):
        recorder.command(f"job submit work {number} --task crunch --key k{number}")
    recorder.command("job submit work --array 1-3 --task crunch")
    recorder.command("job submit work 7 --delay 1h")
    recorder.command("job submit work 8 --after work/3")
    done, failed, dead, cancelled, held = (read("pull", queue="work", messages=1, lease_ms=600_000) for _ in range(5))
    do("job_progress", lease=held["lease"], offset=4, progress=0.5, text="half")
    do("job_log", lease=held["lease"], offset=4, lines=["one", "two"])
    do("extend", leases=[held["lease"]], lease_ms=600_000)
    error = {"type": "ValueError", "message": "wrong", "traceback": "Traceback: ValueError: wrong", "rank": 0}
    do("complete", [{"answer": 42}], lease=done["lease"], ranges=[[0, 1]])
    do("complete", [{"answer": 42}], lease=done["lease"], ranges=[[0, 1]])
    do("nack", lease=failed["lease"], ranges=[[1, 1]], reason="ValueError: wrong", error=_packed(error))
    do("reject", lease=dead["lease"], ranges=[[2, 1]], reason="ValueError: wrong", error=_packed(error))
    for line in (
        "job cancel work/3",
        "job cancel work/3",
        "job list work",
        *(
            f"job list work --status {status}"
            for status in ("done", "dead", "failed", "running", "queued", "cancelled")
        ),
        *(f"job show work/{offset}" for offset in range(12)),
        *(f"job explain work/{offset}" for offset in range(12)),
        "job show work/99",
        "job result work/0",
        "job result work/2",
        "job result work/3",
        "job result work/5 --wait 0s",
        "job log work/4",
        "job wait work/0",
        "job wait work/2",
        "queue show work",
        "queue show work.dead",
        "queue demand work",
        "job retry work/2",
        "job retry work/0",
        "job retry --dead --queue work",
        "job retry work",
    ):
        recorder.command(line)
    read("job_status", queue="work", offsets=[*range(13)])
    for offset in (0, 1, 2, 4, 5):
        read("job_info", queue="work", offset=offset)
        read("job_explain", queue="work", offset=offset)
        read("job_result", queue="work", offset=offset, wait_ms=0)
    read("jobs", queue="work", limit=100)
    read("outcomes", queue="work", after=0, limit=100)
    read("job_counts", queue="work")
    do("release", lease=cancelled["lease"], ranges=[[3, 1]])
    do("release", lease=held["lease"])
    do("job_retry_dead", queue="work")
    do("job_cancel", queue="work", offset=0, count=20)
    do("job_forget", queue="work", offset=5)
    recorder.command("job forget work/0")
    do("call", [1], queue="work", count=1, wait_ms=1)
    do("append", [1, 2], queue="work", count=2)
    do("append", [1, 2], queue="nobody", count=2)
    do("move", queue="work", target="mails")
    do("purge", name="work")
    for op in ("pause", "resume"):
        do(op, name="work")


def _packed(value: Any) -> bytes:
    import msgpack

    return bytes(msgpack.packb(value))


def _topics(recorder: Recorder, requests: Requests) -> None:
    for line in (
        "topic create ticks --retention-messages 100 --max-failures 1",
        "push ticks one",
        "push ticks two --key k",
        "push ticks three",
        "group create ticks readers",
        "group create ticks readers",
        "group create ticks late --start latest",
        "pull ticks --group readers --ack",
        "topic list",
        "topic show ticks",
        "topic replay ticks",
        "group list ticks",
        "group show ticks readers",
        "group seek ticks readers --start earliest",
        "topic configure ticks --retention 1d",
    ):
        recorder.command(line)
    lease = recorder.request(requests, "pull", counted=False, queue="ticks", group="readers", messages=2)["lease"]
    recorder.request(requests, "ack", lease=lease, ranges=[[0, 1]])
    recorder.request(requests, "nack", lease=lease, ranges=[[1, 1]], reason="wrong")
    recorder.request(requests, "describe", counted=False, name="ticks", group="readers")
    recorder.request(requests, "read", counted=False, topic="ticks")
    recorder.request(requests, "peek", counted=False, name="ticks", group="readers", limit=5)
    recorder.request(requests, "group_create", topic="ticks", group="more")
    recorder.request(requests, "group_seek", topic="ticks", group="more", start="latest")
    recorder.request(requests, "group_delete", topic="ticks", group="more")
    for line in ("group show ticks readers", "group retry ticks readers", "topic trim ticks --before 1 --yes",
                 "group delete ticks late --yes"):  # fmt: skip
        recorder.command(line)


def _others(recorder: Recorder, requests: Requests) -> None:
    for line in (
        "schedule add nightly --queue work --cron '0 3 * * *' --task crunch --tz Europe/Berlin",
        "schedule add often '[1]' --queue work --every 1h --no-overlap",
        "schedule add often --queue work --every 1h",
        "schedule run often",
        "schedule list",
        "schedule show often",
        "schedule pause often",
        "schedule resume often",
        "schedule remove often --yes",
        "table create rows --max-rows 10",
        "table put rows a 1",
        "table put rows a 1 --version 99",
        "table get rows a",
        "table get rows b",
        "table add rows counter 2",
        "table scan rows",
        "table list",
        "table show rows",
        "table export rows",
        "table rm rows a",
        "cluster status",
        "cluster snapshot",
        "cluster remove 7 --yes",
        "node list",
        "client list",
        "health",
        "address",
        "whoami",
        "context list",
    ):
        recorder.command(line)
    for op, args in (
        ("list", {}), ("describe", {"name": "work"}), ("cluster", {}), ("status", {}),
        ("schedules", {}), ("schedule", {"name": "nightly"}), ("snapshot", {}), ("overview", {}), ("clients", {}),
        ("pools", {}), ("demand", {"queues": ["work"]}), ("whoami", {}), ("rows_scan", {"table": "rows"}),
    ):  # fmt: skip
        recorder.request(requests, op, counted=False, **args)


def _pool(recorder: Recorder, home: Path) -> None:
    """Jobs that a real pool runs, as users do."""
    recorder.command("queue create sums --max-failures 1")
    recorder.command(
        f"pool start --tasks released.example_tasks --ranks 1 --name adders --detach --log {home}/pool.log"
    )
    try:
        _until(lambda: _is_measured(recorder))
        for line in (
            "job submit sums '[[1, 2]]' --wait",
            "job submit sums '[[]]' --wait",
            "job call sums '[[1, 2]]'",
            "job submit sums '[[1]]' --array 1-3 --wait",
            "job show sums/0",
            "job show sums/1",
            "job log sums/0",
            "job result sums/0",
            "job result sums/1",
            "job list sums",
            "pool list",
            "pool status",
            "node list",
            "pool restart adders",
            "pool restart nobody",
        ):
            recorder.command(line)
    finally:
        recorder.command("pool stop adders")


def _is_measured(recorder: Recorder) -> bool:
    """Whether the pool works, and has told the broker what its processes use, which takes two reports."""
    code, pools, _ = recorder.run("pool list")
    if code:  # the first release had no reports
        pools = recorder.run("pool status")[1]
    workers = [worker for pool in pools for worker in pool.get("workers", ())]
    return [pool["phase"] for pool in pools] == ["ready"] and all(each["cpu_percent"] is not None for each in workers)


def _until(holds: Callable[[], Any]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < end, "the pool is not ready"
        time.sleep(0.05)


def _figures(recorder: Recorder, requests: Requests) -> None:
    """What monitoring reads."""
    for line in ("metrics", "metrics --queues '*'", "status", "events --after earliest --number 1000 --timeout 1s",
                 "events --after 0 --number 1000 --timeout 1s", "top --once"):  # fmt: skip
        recorder.command(line)
    recorder.request(requests, "watch", counted=False, patterns=["*"], limit=1000)
    recorder.request(requests, "delete", name="work")
    recorder.request(requests, "bye")


def _fair_queue(recorder: Recorder, requests: Requests) -> None:
    """Use tenants, replace a job, and declare the options of a task."""
    for line in (
        "queue create fair --fair-by tenant --max-leased-per-tenant 2",
        "queue configure fair --max-kept-arguments 2KiB",
        "job submit fair --array 1-3 --tenant acme",
        "job submit fair 1 --tenant bolt --id report",
        "job submit fair 2 --tenant bolt --id report --if-exists replace",
        "push fair hello --tenant bolt",
        "schedule add yearly --queue fair --every 365d --tenant acme",
        "schedule show yearly",
        "queue show fair",
        "job show fair/3",
        "job show fair/4",
        "job explain fair/4",
        "job list fair",
        "status --all",
    ):
        recorder.command(line)
    recorder.request(requests, "tasks_declare", queue="fair", tasks=[["urgent", {"priority": 7}]])
    for op, args in (
        ("describe", {"name": "fair"}),
        ("job_find", {"queue": "fair", "ids": ["report", "free"], "reuse_ms": 3_600_000}),
        ("job_info", {"queue": "fair", "offset": 4, "message": True}),
        ("job_explain", {"queue": "fair", "offset": 4, "jobs": [[0, 5]]}),
    ):
        recorder.request(requests, op, counted=False, **args)


def _notices(recorder: Recorder, requests: Requests) -> None:
    for line in (
        "job notify fair/0-2 --to me",
        "job notify fair/0-2 --to me --off",
        "job notify fair/0-2 --to nobody",
        "job submit fair 3 --notify me",
        "queue notify fair --dead --to me",
        "queue notify fair --dead --to me --off",
    ):
        recorder.command(line)
    recorder.request(requests, "destinations", counted=False)
    for to in ("me", "nobody"):
        recorder.request(requests, "job_notify", queue="fair", jobs=[[0, 3]], to=to)
        recorder.request(requests, "queue_notify", queue="fair", to=to)


def _spreadsheet(recorder: Recorder, home: Path) -> None:
    """Run the rows of a CSV file in a pool, as the jobs sums/0-5. The last job dies."""
    rows = [f"s{number},[{number}]" for number in range(5)]
    (home / "rows.csv").write_text("\n".join(["sample,numbers", *rows, "empty,[]", ""]))
    recorder.command("queue create sums --max-failures 1")
    recorder.command(
        f"pool start --tasks released.example_tasks --ranks 1 --name adders --detach --log {home}/pool.log"
    )
    try:
        _until(lambda: _is_measured(recorder))
        submit = f"job submit sums --from {home}/rows.csv --label sample --type numbers=json"
        for line in (f"{submit} --dry-run", submit, "job wait sums/0-5", "pool status --check"):
            recorder.command(line)
    finally:
        recorder.command("pool stop adders")
    recorder.command(f"job run --from {home}/rows.csv --dry-run --json -- echo {{sample}}")


def _records_and_reruns(recorder: Recorder, requests: Requests, home: Path) -> None:
    """Read what the pool has recorded about sums/0-5, and submit some of these jobs again."""
    for line in (
        "job stats sums/0-5",
        "job stats sums/0-99",
        f"job timeline sums/0-5 --out {home}/timeline.html",
        "job list sums --sort duration",
        "job show sums/0",
        "job result sums/0-4",
        "job debug sums/0 --tasks released.example_tasks",
        "job debug sums/99",
        "job retry sums/0-1 --status done --cores 1 --memory 1GiB --time-limit 1h",
        "events --after earliest --number 1000 --timeout 1s",
    ):
        recorder.command(line)
    jobs = {"queue": "sums", "offset": 0, "count": 6}
    for op, args in (
        ("job_codes", jobs),
        ("job_runs", jobs),
        ("job_arrays", {"queue": "sums"}),
        ("job_info", {"queue": "sums", "offset": 2, "message": True}),
        ("pool_history", {}),
        ("rates", {"name": "sums"}),
        ("watch", {"patterns": ["*"], "limit": 1000, "newest": True}),
    ):
        recorder.request(requests, op, counted=False, **args)
    recorder.request(requests, "job_rerun", queue="sums", offset=2, cores=1)


def _drain_pool(recorder: Recorder, requests: Requests) -> None:
    """Drain and resume the pool of the queue sums, which has stopped."""
    for word in ("drain", "resume"):
        for name in ("adders", "nobody"):
            recorder.command(f"pool {word} {name}")
    for op in ("pool_drain", "pool_resume"):
        recorder.request(requests, op, pool="adders")


def _report_failing_pool(recorder: Recorder, requests: Requests) -> None:
    """Report a failed start often enough for the status to list the pool."""
    for started_ms in (1, 2, 3):
        failure = {"host": "node1", "tasks": "missing", "started_ms": started_ms, "why": "the import has failed"}
        recorder.request(requests, "pool_failure", counted=False, **failure)
    recorder.request(requests, "status", counted=False)


def _plan_retries(recorder: Recorder, requests: Requests) -> None:
    """Ask what a retry of the dead job sums/5 would do, and whether the job is later than a term."""
    for op, args in (
        ("job_retry_plan", {"offset": 5}),
        ("job_retry_dead_plan", {"limit": 10}),
        ("job_status", {"offsets": [5], "term_ms": 0}),
    ):
        recorder.request(requests, op, counted=False, queue="sums", **args)


def _fill_schedule(recorder: Recorder) -> None:
    """Submit two past times of a schedule, and list their rows."""
    for line in (
        "queue create reports",
        "schedule add daily --queue reports --cron '0 3 * * *' --tz UTC --task report",
        "schedule run daily --since 3d --until 1d",
        "schedule results daily",
        "schedule results nothing",
        "cluster status --wait",
    ):
        recorder.command(line)


def _study_directory(recorder: Recorder, home: Path) -> None:
    subprocess.run([sys.executable, "-c", STUDY], cwd=home, check=True, timeout=PATIENCE_S)
    for line in (
        f"study show {home}/study",
        f"study show {home}/nothing",
        f"study results {home}/study",
        f"study results {home}/nothing",
        f"study prune {home}/study --older-than 30d",
        f"study prune {home}/study --all",
    ):
        recorder.command(line)


def _users(recorder: Recorder, data: Path) -> None:
    address = recorder.command(f"address --data {data}")[0]["address"]
    code, _, errors = recorder.run(f"login {address} --user admin --password-stdin", (data / "admin.login").read_text())
    assert code == 0, errors
    for line, stdin in (
        ("user add ana --role manager --password-stdin", "four random words"),
        ("user add ana --password-stdin", "four random words"),
        ("user list", ""),
        ("user show ana", ""),
        ("user disable ana", ""),
        ("user enable ana", ""),
        ("role set watcher 'see:*'", ""),
        ("role list", ""),
        ("role remove watcher --yes", ""),
        ("token add nightly --of ana --ttl 1d", ""),
        ("token list ana", ""),
        ("token revoke nightly --of ana", ""),
        ("whoami", ""),
        ("context list", ""),
        ("client list", ""),
        ("audit list", ""),
        ("user remove ana --yes", ""),
        ("logout", ""),
    ):
        recorder.command(line, stdin)
