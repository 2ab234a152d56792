"""Every option works, warns or is refused at every entry point, as the tables of the reference say."""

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
    "array": ["task.submit_many", "client.map", "job submit"],
    "call": ["client.call", "job call"],
    "executor": ["executor.submit"],
    "local": ["local.submit", "local.map", "local partial"],
    "transaction": ["transaction.send"],
    "schedule": ["schedules.add", "schedule add"],
    "outbox": ["django"],
    "by name": ["http"],
}


def table(title):
    """Return the cells of a table of the reference, by option and column."""
    section = (HERE.parents[1] / "docs/reference/entry-points.md").read_text().split(f"## {title}")[1].split("##")[0]
    head, *rows = (line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| "))
    return {name: dict(zip(head[1:], row[1:], strict=True)) for row in rows for name in re.findall(r"\w+", row[0])}


OF_TASKS, OF_JOBS = table("Options of a task"), table("Options of a job")


def test_every_option_has_a_row_and_every_column_has_an_entry_point():
    assert {*OF_TASKS} == {*inspect.signature(penstock.task).parameters, "async"} - {"function", "unknown"}
    assert {*OF_JOBS} == {*TaskOptions.__annotations__} - {*OF_TASKS}
    assert [*OF_TASKS["queue"]] == [*ENTRIES]


def test_the_reference_shows_the_table_that_the_client_uses():
    for option, cells in OF_JOBS.items():
        for column, cell in cells.items():
            gap = support.GAPS.get((getattr(support, column.replace("submit", "job").upper()), option))
            assert cell == ("yes" if gap is None else "refused" if gap[0] else "warns"), (option, column)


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
def test_each_option_of_a_task_works_or_warns_or_is_refused(project, column, entry):
    project.run(sys.executable, "probe.py", entry)
    found = json.loads((project.directory / f"{entry}.json").read_text())
    assert found.keys() == OF_TASKS.keys()
    expected = {option: cells[column] for option, cells in OF_TASKS.items() if cells[column] != "not needed"}
    assert {option: found[option] for option in expected} == expected
