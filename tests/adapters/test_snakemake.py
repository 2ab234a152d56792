"""Snakemake with the plugin in plugins/snakemake, beside a real pool."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kit.examples import blocks, commands
from kit.function_pool import function_pool
from kit.waiting import wait_until

import penstock

PACKAGES = Path(sys.prefix) / "snakemake"  # of snakemake.txt: some of them do not go with those of developers
PLUGIN = Path(__file__).parents[2] / "plugins" / "snakemake"

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not PACKAGES.exists(), reason="`make check` installs snakemake")]

LIMIT_S = 120
# Each job writes into `ran` that it runs, and waits for a file before it ends.
WORKFLOW = """
rule part:
    output: "part{n}.txt"
    shell: "echo {wildcards.n} >> ran; until [ -e gate{wildcards.n} ]; do sleep 0.05; done; echo done > {output}"

rule half:
    output: "half.txt"
    threads: workflow.cores * 0.002 if "share" in config else 1
    shell: "echo {threads} > {output}"

rule wide:
    output: "wide.txt"
    threads: 500
    shell: "touch {output}"

rule bad:
    output: "bad.txt"
    shell: "echo no such gene; exit 3"
"""


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with function_pool(tmp_path_factory.mktemp("pool"), 2, programs=True) as endpoint:
        yield endpoint


@pytest.fixture
def client(endpoint: str) -> Iterator[penstock.Client]:
    with penstock.connect(endpoint) as client:
        yield client


def environment(endpoint: str, folder: Path) -> dict[str, str]:
    path = f"{PACKAGES}:{PLUGIN}"
    return {**os.environ, "PYTHONPATH": path, "PENSTOCK_ENDPOINT": endpoint, "XDG_CACHE_HOME": str(folder)}


@contextmanager
def snakemake(endpoint: str, folder: Path, *words: str) -> Iterator[subprocess.Popen[str]]:
    (folder / "Snakefile").write_text(WORKFLOW)
    command = [sys.executable, "-m", "snakemake", *words, "--executor", "penstock", "--jobs", "9", "--nolock"]
    with (
        (folder / "log").open("a") as log,
        subprocess.Popen(
            command, cwd=folder, env=environment(endpoint, folder), stdout=log, stderr=log, text=True, umask=0o007
        ) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def lines(path: Path) -> list[str]:
    return sorted(path.read_text().splitlines()) if path.exists() else []


@pytest.mark.long
def test_the_tests_of_snakemake_for_plugins_pass(endpoint: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "--basetemp", str(tmp_path / "tests")]
    file = Path(__file__).with_name("snakemake_workflows.py")
    ran = subprocess.run(
        [*command, str(file)], env=environment(endpoint, tmp_path), capture_output=True, text=True, timeout=LIMIT_S
    )
    assert "2 passed" in ran.stdout, ran.stdout[-5_000:]


@pytest.mark.long
def test_jobs_outlive_snakemake_and_each_runs_once(endpoint: str, client: penstock.Client, tmp_path: Path) -> None:
    """The second Snakemake finds what the first one has left. Of its own jobs, one fails, and Ctrl-C ends the other."""
    ran, log, records = tmp_path / "ran", tmp_path / "log", tmp_path / ".snakemake" / "auxiliary" / "penstock"
    with snakemake(endpoint, tmp_path, "part1.txt", "part2.txt") as killed:
        wait_until(lambda: lines(ran) == ["1", "2"], "both jobs to run")
        killed.kill()
    running = client.jobs("commands", status="running")
    (tmp_path / "gate1").touch()
    wait_until(lambda: sorted(job.status() for job in running) == ["done", "running"], "one of them to end")
    with snakemake(
        endpoint, tmp_path, "part1.txt", "part2.txt", "part3.txt", "bad.txt", "--keep-going", "--rerun-incomplete"
    ) as second:
        wait_until(lambda: "goes on as commands/" in log.read_text(), "the other one to be found")
        (tmp_path / "gate2").touch()
        wait_until(lambda: lines(ran) == ["1", "2", "3"] and "exit code 1" in log.read_text(), "the others to run")
        (printed,) = (tmp_path / ".snakemake" / "penstock_logs").iterdir()
        assert str(printed) in log.read_text()
        assert "no such gene" in printed.read_text()
        wait_until(lambda: "Finished jobid" in log.read_text(), "the end of the second one to be noticed")
        second.send_signal(signal.SIGINT)
        assert second.wait(LIMIT_S) != 0
    assert lines(ran) == ["1", "2", "3"]
    assert sorted(job.status() for job in client.jobs("commands")[-4:]) == ["cancelled", "dead", "done", "done"]
    targets = [target for path in records.iterdir() for target in json.loads(path.read_text())[0]]
    assert '["part", [["n", "3"]]]' not in targets  # the next Snakemake must not look for what was cancelled
    assert '["part", [["n", "2"]]]' not in targets


# -- without a workflow --------------------------------------------------------------------------------------------


class Job:
    """What the plugin asks of a job of Snakemake."""

    def __init__(self, number: int = 1, command: str = "true", threads: int = 1, **resources: int | str) -> None:
        self.number, self.shellcmd, self.threads, self.resources = number, command, threads, resources
        self.input: list[str] = []

    def is_group(self) -> bool:
        return False

    def get_target_spec(self) -> list[SimpleNamespace]:
        return [SimpleNamespace(rulename="part", wildcards_dict={"n": str(self.number)})]


def plugin(monkeypatch: pytest.MonkeyPatch, module: str) -> Any:
    monkeypatch.syspath_prepend(PACKAGES)
    monkeypatch.syspath_prepend(PLUGIN)
    return import_module(f"snakemake_executor_plugin_penstock.{module}")


def test_the_workflow_of_the_page_runs(endpoint, tmp_path):
    page = "integrations/snakemake.md"
    (workflow,) = [block.text for block in blocks(page) if block.language == "text"]
    (tmp_path / "Snakefile").write_text(workflow)
    start, run, show = commands(page)
    assert start.startswith("penstock up --allow-commands")
    command = [sys.executable, "-m", *run.split()]
    subprocess.run(command, cwd=tmp_path, env=environment(endpoint, tmp_path), timeout=LIMIT_S, check=True)
    assert subprocess.check_output(show.split(), cwd=tmp_path) == b"1\n2\n"


@pytest.mark.long
def test_a_mistyped_queue_costs_no_earlier_output(endpoint: str, tmp_path: Path) -> None:
    (tmp_path / "part1.txt").write_text("earlier")
    words = "part1.txt", "--forcerun", "part", "--penstock-queue", "comands"
    with snakemake(endpoint, tmp_path, *words) as process:
        assert process.wait(LIMIT_S) == 1
    assert "there is no queue or topic 'comands'" in (tmp_path / "log").read_text()
    assert (tmp_path / "part1.txt").read_text() == "earlier"


@pytest.mark.long
def test_a_job_gets_its_threads_and_umask_and_a_rule_that_fits_no_pool_is_named(endpoint, client, tmp_path):
    with snakemake(endpoint, tmp_path, "half.txt", "wide.txt", "--config", "share=1", "--cores", "1000"):
        try:
            wait_until(lambda: lines(tmp_path / "half.txt"), "the narrow job", LIMIT_S)
            wait_until(lambda: "fits no pool" in (tmp_path / "log").read_text(), "the warning", LIMIT_S)
        finally:
            client.jobs("commands", status="queued").cancel()
    assert (lines(tmp_path / "half.txt"), (tmp_path / "half.txt").stat().st_mode & 0o777) == (["2"], 0o660)
    assert re.search("Rule wide fits no pool: it needs 500 cores.*--max-threads", (tmp_path / "log").read_text())


def test_resources_become_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    needs_of = plugin(monkeypatch, "needs").needs_of
    found = needs_of(Job(threads=4, mem_mb=2_000, runtime=60, gpu=1))
    assert found == {"cores": 4, "memory": 2_000_000_000, "gpus": 1, "time_limit": 3_660}
    assert set(needs_of(Job(mem_mb="<TBD>")).values()) == {None}


def test_a_record_tells_what_was_submitted_until_the_work_changes(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    records = plugin(monkeypatch, "records")
    first = records.Records(tmp_path)
    begun, known = first.keep(Job(1)), first.submitted(first.keep(Job(2)), "commands/2")
    (tmp_path / "torn.json").write_text('[["')
    later = records.Records(tmp_path)
    assert later.overlapping(Job(2)) == {known}
    assert later.keep(Job(1)) == begun  # perhaps it was submitted: then the broker knows this id
    assert later.keep(Job(1, "false")).id != begun.id
    assert later.keep(Job(2)).id != known.id
    assert len([*tmp_path.glob("*.json")]) == 3
