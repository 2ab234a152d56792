"""Costly tests may move to the long tier, but CI must keep the tests that protect the core."""

import os
import re
import subprocess
import sys
import tomllib

import pytest
from kit import command_line
from kit.project import ROOT
from upgrade import keep
from upgrade.old_release import LAST, RELEASES

pytestmark = pytest.mark.slow

# Each string is a part of a test's id.
KEPT = (
    "tests/sim/test_sim.py::",
    "test_the_code_has_each_name_that_the_last_manual_shows",
    "tests/upgrade/test_last_clients.py::",
    f"test_a_cluster_is_upgraded_node_by_node_under_load[{LAST}]",
    *(f"test_everything_is_there_and_work_goes_on[{release}-" for release in RELEASES),
    *(f"sessions_still_know_their_answers[{release}-{how}]" for release in RELEASES for how in keep.FOLDERS),
    "test_a_reader_can_follow_the_page",
    "test_the_commands_of_the_manual_form_a_cluster_that_survives_the_loss_of_each_host",
    "test_jobs_are_computed_by_the_mpi_processes_and_each_keeps_its_own_outcome",
    "test_collective_jobs_run_with_open_mpi_on_one_host_and_on_several",
    "test_the_guide_leads_to_pools_on_two_nodes_and_to_jobs_that_use_both",
    "tests/web/test_browser.py::",
    "test_an_interrupted_study_is_reused_whole_and_continues",
    "test_the_table_of_a_generated_study_equals_the_control",
    *(f"examples/{name}/" for name in ("data_service", "food_orders", "forecast_office", "job_results", "log_queue")),
)


def is_run(name, ids):
    """Return whether a function, class, file, directory or scenario of `promises.toml` is among the tests."""
    if name.endswith(".txt"):
        return f"[{name.rpartition('/')[2].removesuffix('.txt')}" in ids
    return re.search(rf"{re.escape(name)}\b", ids) is not None


def collect(*arguments):
    command = [sys.executable, "-P", "-m", "pytest", "--collect-only", "-q", *arguments]
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=240)


@pytest.mark.long
def test_the_mark_alone_divides_the_long_tier():
    whole, parallel, alone = (
        re.findall(r"::.*", collect("--tier", "long", "-m", marks, "tests/faults/test_network.py"))
        for marks in ("", "not alone", "alone")
    )
    assert alone
    assert sorted(parallel + alone) == sorted(whole)


def test_ci_has_a_test_of_each_rule_guarantee_page_and_story():
    ids = collect("--tier", "all")
    rules = re.findall(r"^\*\*(\d+)\. ", (ROOT / "docs/internals/rules.md").read_text(), re.MULTILINE)
    manual = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    wanted = [*KEPT, *(f"::test_rule_{rule}_" for rule in rules), *re.findall(r"tested by (\S+/test_\S+\.py)", manual)]
    missing = [part for part in wanted if part not in ids]
    promises = tomllib.loads((ROOT / "tests/promises.toml").read_text())
    missing += [promise for promise, names in promises.items() if not any(is_run(name, ids) for name in names)]
    assert missing == []


@pytest.mark.parametrize(
    ("statement", "total"),
    [("pass", "2 passed"), ("assert 0", "1 failed, 1 passed"), ("os._exit(3)", "1 half did not finish, 1 passed")],
)
def test_make_test_ends_with_the_total_of_both_halves(tmp_path, statement, total):
    (tmp_path / "conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--tier')")
    (tmp_path / "test_first.py").write_text(f"import os\ndef test(): {statement}")
    (tmp_path / "test_second.py").write_text("def test(): pass")
    command = [sys.executable, "-P", ROOT / "tests/kit/halves.py", "test_first.py"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert done.stdout.splitlines()[-1].startswith(f"{total} in ")
    assert (done.returncode == 0) == (statement == "pass")


def test_a_forked_command_does_not_import_the_client_again(tmp_path):
    report = tmp_path / "imported"
    code = f"""
import sys, pathlib
before = set(sys.modules)
from penstock.client import Client, connect
pathlib.Path({str(report)!r}).write_text(" ".join(set(sys.modules) - before))
"""
    process = command_line.PROCESSES.Process(target=exec, args=(code, {}))
    process.start()
    process.join(60)
    assert report.read_text() == ""
