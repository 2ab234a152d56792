"""Every option works or is refused at every entry point, as the table of the reference says."""

import inspect
import json
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
from kit.desk import Desk

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.jobs import support
from penstock.compute.tasks.task import TaskOptions

HERE = Path(__file__).parent
ENTRIES = {
    "submit": ["task.enqueue", "task.aenqueue", "client.submit"],
    "array": ["task.submit_many", "client.map", "client.map partial", "job submit"],
    "call": ["client.call", "job call"],
    "executor": ["executor.submit", "executor partial"],
    "local": ["local.submit", "local.map", "local partial"],
    "transaction": ["transaction.send"],
    "schedule": ["schedules.add", "schedule add"],
    "outbox": ["django"],
    "by name": ["http"],
}
DESTINATIONS = {
    "submit": support.JOB,
    "array": support.ARRAY,
    "call": support.CALL,
    "executor": support.EXECUTOR,
    "local": support.LOCAL,
    "transaction": support.TRANSACTION,
    "schedule": support.SCHEDULE,
    "outbox": support.OUTBOX,
}
OF_TASKS = {*inspect.signature(penstock.task).parameters, "async"} - {"function", "unknown"}
# The options that only save time, where they have no effect. `files` only declares the inputs for `reuse`.
WITHOUT_EFFECT = {
    **dict.fromkeys(("call", "transaction", "schedule", "outbox", "by name"), ("reuse", "version", "files")),
    "local": ("concurrency",),
}


def read_refusals():
    """Return the options that the reference lists for each kind of entry point. Its rows have the order of ENTRIES."""
    lines = (HERE.parents[1] / "docs/reference/entry-points.md").read_text().splitlines()
    _, *cells = (line.split(" | ")[1] for line in lines if line.startswith("| "))
    return {kind: {*re.findall(r"`(\w+)`", cell)} for kind, cell in zip(ENTRIES, ["", *cells, ""], strict=True)}


def test_the_reference_shows_the_table_that_the_client_uses():
    options = OF_TASKS | {*TaskOptions.__annotations__}
    refusals = read_refusals()
    for kind, destination in DESTINATIONS.items():
        assert refusals[kind] == {option for option in options if (destination, option) in support.REFUSALS}, kind


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    directory = shutil.copytree(HERE / "project", tmp_path_factory.mktemp("matrix"), dirs_exist_ok=True)
    with PrivateDaemon() as daemon, closing(Desk(directory, daemon)) as desk:
        desk.environment["CUDA_VISIBLE_DEVICES"] = "0"
        desk.pool("--tasks=lab", "--tasks=travelling", "--allow=*", queue=False)
        desk.write(
            "travelling.py", (directory / "travelling.py").read_text().replace("of the pool", "of the submitter")
        )
        yield desk


@pytest.mark.long_except("submit-task.enqueue")
@pytest.mark.slow
@pytest.mark.parametrize(("column", "entry"), [(column, entry) for column in ENTRIES for entry in ENTRIES[column]])
def test_each_option_of_a_task_works_or_is_refused(project, column, entry):
    project.run(sys.executable, "probe.py", entry)
    found = json.loads((project.directory / f"{entry}.json").read_text())
    expected = dict.fromkeys(OF_TASKS, "yes")
    expected |= dict.fromkeys(OF_TASKS & read_refusals()[column], "refused")
    expected |= dict.fromkeys(WITHOUT_EFFECT.get(column, ()), "no effect")
    if column == "by name":  # The submitter has no code, so it can only mean the pool's.
        expected["bundle"] = "the copy of the pool"
    if column == "local":  # A private pool needs neither the queue nor the name.
        for option in ("queue", "name"):
            del expected[option], found[option]
    assert found == expected
