"""Run records, statistics, timelines and notices, with a real broker and real pools."""

import csv
import json
import os
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.node_folder import ENDPOINT_FILE
from penstock.cli.local.private_daemon import wait_endpoint
from penstock.cli.local.processes import PENSTOCK, spawn, stop
from penstock.client.connection.operations import ask
from penstock.client.stats.reading import read_periods
from penstock.compute.process.process_table import find_family

pytestmark = pytest.mark.slow

HOG = """
import json, resource, time
began, data = time.perf_counter(), b"x" * 200_000_000
time.sleep(1)
peak = int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) * 1024
found = [time.perf_counter() - began, peak]
"""
TASKS = f"""
import asyncio, os, subprocess, sys, time
from penstock import task

@task(queue="work", memory="100MiB")
def hog(how: str):
    if how == "child":
        subprocess.run([sys.executable, "-c", {HOG!r}], check=True)
    elif how == "self":
        exec({HOG!r}, names := {{}})
        found = names["found"]
        names.clear()
        return found
    else:
        time.sleep(0.02)

@task(queue="work", max_failures=1)
def crash():
    data = b"x" * 200_000_000
    time.sleep(1.5)
    os.kill(os.getpid(), 9)

@task(queue="tiny", max_failures=1)
def tiny(index: int):
    return 1 / (index - 7)

@task(queue="work", batch=True)
def together(jobs):
    time.sleep(0.006)
    return [None] * len(jobs)

failed_calls = []

@task(queue="work", batch=True, max_failures=1)
def picky(jobs):
    if len(jobs) > 1 and not failed_calls:
        failed_calls.append(len(jobs))
        time.sleep(2)
        raise ValueError("the first call with several jobs fails")
    return [len(failed_calls)] * len(jobs)

@task(queue="work", concurrency=10)
async def waiting():
    await asyncio.sleep(0.1)
"""


class Site:
    """A broker with a destination for notices, and the directory of its tasks."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "measured.py").write_text(TASKS)
        config = f'[node]\ndata = "{folder}/data"\nlisten = "tcp://127.0.0.1:*"\n'
        (folder / "daemon.toml").write_text(config + "[notify.me]\ncommand = \"sh -c 'cat >> notices'\"\n")
        self.broker = spawn(["serve", "--config", str(folder / "daemon.toml")])
        self.endpoint = wait_endpoint(folder / "data" / ENDPOINT_FILE, self.broker)
        self.client = penstock.connect(self.endpoint)

    def pool(self, *options: str) -> subprocess.Popen[bytes]:
        variables = {"PYTHONPATH": str(self.folder)}
        return spawn(["pool", "start", "--no-mpi", "--endpoint", self.endpoint, *options], variables=variables)

    def cli(self, *words: str, code: int = 0) -> str:
        env = os.environ | {"PENSTOCK_ENDPOINT": self.endpoint}
        done = subprocess.run([*PENSTOCK, *words], env=env, capture_output=True, text=True, timeout=120)
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(tmp_path_factory.mktemp("runs"))
    for queue in ("work", "tiny", "commands"):
        site.client.create_queue(queue)
    pool = site.pool("--tasks", "measured", "--ranks", "1", "--name", "lab", "--allow-commands")
    yield site
    site.client.close()
    stop(pool)
    stop(site.broker)


def run_of(site: Site, task: str, **arguments: Any) -> tuple[penstock.Job, penstock.JobRun]:
    job = site.client.submit("work", arguments, task=task)
    job.wait(120)
    (run,) = job.describe().runs
    return job, run


@pytest.mark.long
def test_a_record_agrees_with_what_the_job_measures_itself(site: Site) -> None:
    job, run = run_of(site, "hog", how="self")
    seconds, peak = job.result()
    assert (run.status, run.pool, run.ranks, run.shared, run.over_memory) == ("done", "lab", (0,), False, True)
    assert run.memory_bytes == pytest.approx(peak, rel=0.05)
    assert seconds <= run.seconds < seconds + 1  # The upper bound allows for a stalled machine.
    # A busy machine can delay the worker between its clock and the job's, so the closest of a few runs counts.
    more = (run_of(site, "hog", how="self") for _ in range(5))
    assert any(1 <= it.seconds / done.result()[0] < 1.05 for done, it in chain([(job, run)], more))
    assert 0 < (run.cpu_seconds or 0) < run.seconds - 0.9
    assert (run_of(site, "hog", how="little")[1].memory_bytes or 0) < peak - 150e6, "the peak was reset"
    assert site.cli("job", "list", "work", "--task", "hog", "--sort", "memory").count("(over)") >= 1


@pytest.mark.long
def test_children_commands_and_crashed_jobs_are_measured(site: Site) -> None:
    assert 200e6 < (run_of(site, "hog", how="child")[1].memory_bytes or 0) < 330e6
    crashed = run_of(site, "crash")[1]
    assert (crashed.status, (crashed.memory_bytes or 0) > 200e6) == ("failed", True)
    job = site.client.submit_command([sys.executable, "-c", HOG + "print(peak)"])
    peak = int(job.result(120)["stdout"])
    assert job.describe().runs[0].memory_bytes == pytest.approx(peak, rel=0.05)


@pytest.mark.long_except("together")
@pytest.mark.parametrize("task", ["together", "waiting"])
def test_jobs_that_share_a_process_are_marked(site: Site, task: str) -> None:
    jobs = site.client.submit_many("work", [{}] * 60, task=task)
    jobs.wait(120)
    runs = [run for job in jobs for run in job.describe().runs]
    assert len(runs) == 60
    assert all(run.memory_bytes and run.seconds >= 0.006 for run in runs)
    # The pool decides how many jobs one call of a batch task gets, and a job that is alone in its call shares nothing.
    calls = Counter(run.started_at for run in runs)
    assert all(run.shared == (task == "waiting" or calls[run.started_at] > 1) for run in runs)


def test_a_failed_batch_call_does_not_count_for_the_next_call(site: Site) -> None:
    jobs = site.client.submit_many("work", [{}] * 60, task="picky")
    assert 1 in jobs.results(120), "a call has failed and was split"
    assert max(run.seconds for job in jobs for run in job.describe().runs) < 2


@pytest.mark.long
def test_a_study_has_statistics_a_timeline_and_a_notice(site: Site) -> None:
    assert "no destination 'you'" in site.cli("job", "submit", "tiny", "--array", "0-1", "--notify", "you", code=3)
    id = site.cli("job", "submit", "tiny", "--array", "0-499", "--notify", "me").strip()
    assert id == "tiny/0-499"
    notices = site.folder / "notices"
    wait_until(lambda: notices.exists() and "499 done, 1 dead" in notices.read_text(), "the notice", 120)
    site.client.job_array(id).retry().wait(120)
    stats = json.loads(site.cli("--json", "job", "stats", id))
    assert (stats["statuses"], stats["retried"]) == ({"done": 499, "dead": 1}, 1)
    assert stats["attempts"] == {"done": 499, "failed": 2}
    assert [(error["jobs"], error["example"]) for error in stats["errors"]] == [(1, "tiny/500")]
    assert 0 < stats["busy"] <= 1
    assert [(it["first"], it["count"]) for it in site.client._run(ask("job_arrays", queue="tiny"))["arrays"]] == [
        (0, 500)
    ]
    rows = [*csv.DictReader(site.cli("job", "result", "tiny/0-3", "--csv", "-").removeprefix("\ufeff").splitlines())]
    assert {(row["job.pool"], row["job.rank"]) for row in rows} == {("lab", "0")}

    site.cli("job", "timeline", id, "--out", str(file := site.folder / "night.html"))
    if shutil.which("chromium") is None:
        pytest.skip("there is no chromium on PATH: apt-get install chromium")
    api = pytest.importorskip("playwright.sync_api")
    with api.sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"]).new_page()
        errors: list[Any] = []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(file.as_uri())
        whole = page.locator("canvas").get_attribute("data-visible")
        page.get_by_text("Zoom in", exact=True).click()
        assert (errors, page.locator("canvas").get_attribute("data-visible") != whole) == ([], True)


def test_a_killed_pool_and_its_attempt_stay_on_record(site: Site) -> None:
    site.client.create_queue("doomed")
    pool = site.pool("--allow-commands", "--queue", "doomed", "--ranks", "1", "--name", "doomed")
    try:
        job = site.client.submit_command(["sleep", "600"], queue="doomed")
        wait_until(lambda: bool(job.describe().runs and site.client._run(read_periods(0, "doomed"))), "the start", 120)
        processes = find_family(pool.pid)
    finally:
        pool.kill()
        pool.wait()
    wait_until(lambda: site.client._run(read_periods(0, "doomed"))[-1].how == "lost", "the loss", 120)
    wait_until(lambda: [(run.status, run.ranks) for run in job.describe().runs] == [("lost", (0,))], "the attempt", 120)
    wait_until(lambda: not any(map(find_family, processes)), "the end of the pool's processes", 120)


@pytest.mark.long
def test_a_narrow_job_between_wide_jobs_is_not_leased_again_and_again(site: Site) -> None:
    site.client.create_queue("mixed")
    pool = site.pool("--allow-commands", "--queue", "mixed", "--ranks", "4", "--memory", "4GiB")
    try:
        needs = [{"memory": "4GiB"}] * 2 + [{}] + [{"memory": "4GiB"}] * 4
        jobs = site.client.submit_commands([["sleep", "0.5"]] * len(needs), needs=needs, queue="mixed")
        jobs.wait(120)
    finally:
        stop(pool)
    assert jobs[2].describe().attempt <= 3
