"""Settings for all tests: tiers, the examples of hypothesis, a directory for logins, Ctrl-C, skips and clean-up."""

import gc
import os
import re
import shutil
import signal
import sys
import tempfile
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from kit.random_steps import SEARCH

# The idle threads of OpenBLAS otherwise spin for about 0.1 s in each process that imports NumPy.
os.environ.setdefault("OPENBLAS_THREAD_TIMEOUT", "10")
gc.set_threshold(10_000)  # With Python's default, collections take a twentieth of the time of the tests.

# The same examples in each run, so that a release cannot turn red by itself; `make drill-properties` tries new ones.
settings.register_profile(
    "fixed",
    max_examples=60,
    deadline=None,
    derandomize=True,
    database=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "search", max_examples=3000, deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("search" if SEARCH else "fixed")
if not SEARCH:
    # Hypothesis also draws constants from each module of the project that happens to be imported. Then the examples
    # would depend on the other tests of a run, and each process would parse a thousand files. No setting prevents that.
    providers._get_local_constants = providers.Constants

# Tests that CI may skip, by name, with the reason.
NO_HISTORY = "a shallow clone does not have the earlier releases"
NO_SECOND_USER = "only root can act as a second system user"
MAY_SKIP = {
    "test_a_second_user_gets_nothing_from_any_socket": NO_SECOND_USER,
    "test_a_listed_user_is_served_and_others_are_told_the_remedies": NO_SECOND_USER,
    "test_a_closed_socket_file_is_named_as_the_cause": NO_SECOND_USER,
    "test_the_kernel_names_the_user_of_an_open_connection_only": NO_SECOND_USER,
    "test_nodes_without_keys_admit_only_listed_users": NO_SECOND_USER,
    "test_a_daemon_listens_on_ipv6": "not every machine has IPv6",
    "test_a_group_works_through_a_year": NO_HISTORY,
    "test_a_cluster_is_upgraded_node_by_node_under_load": NO_HISTORY,
    "test_a_cluster_of_two_releases_survives_the_death_of_each_primary": NO_HISTORY,
    "test_new_commands_and_fields_are_known_to_need_a_new_protocol": NO_HISTORY,
    "test_a_release_with_the_same_disk_format_goes_on_with_the_data": NO_HISTORY,
    "test_only_new_calls_run_in_a_study_that_a_release_writes_with_this_python": NO_HISTORY,
    "test_clients_of_earlier_releases_work_with_this_daemon": NO_HISTORY,
    "test_a_client_that_knows_no_tuples_reads_lists_if_its_pool_is_told": NO_HISTORY,
    "test_this_client_works_with_a_daemon_of_an_earlier_release": NO_HISTORY,
    "test_programs_work_if_one_side_is_of_an_earlier_release": NO_HISTORY,
    "test_waiting_calls_run_and_are_reused_across_the_move_of_modules": NO_HISTORY,
    "test_with_users_calls_cannot_use_the_key_of_the_node_or_change_the_bundles_of_others": (
        "not every machine allows user namespaces"
    ),
    "test_each_pairing_of_releases_plays_with_its_own_broker": NO_HISTORY,
    "test_a_planted_bug_does_worse_than_the_last_release": NO_HISTORY,
    "test_a_schedule_of_the_ninth_release_gets_due_times_and_can_go_back": NO_HISTORY,
    "test_programs_and_tests_of_earlier_releases_pass": NO_HISTORY,
}


TIERS = {  # each test is in exactly one of the first three
    "quick": "(quick or not slow) and not long",
    "slow": "slow and not quick and not long",
    "long": "long",
    "all": "not long",
}
SLOW_FILE = re.compile(r"^pytestmark = (\[\s+)?.*\bpytest\.mark\.slow\b", re.MULTILINE)
HAS_FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        choices=TIERS,
        help="Run the tests of `make test`, `make test-slow` or `make test-long`. `all` is the first two.",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import a file that has no test of the chosen tier, because every process would pay for that."""
    tier = config.getoption("tier")
    if tier not in ("quick", "slow") or not collection_path.match("test_*.py"):
        return None
    text = collection_path.read_text()
    if tier == "slow":
        return None if "mark.slow" in text else True
    return True if SLOW_FILE.search(text) and "pytest.mark.quick" not in text else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply the mark `long_except`. A word that matches no case is an error, because CI would lose the test."""
    wanted, found = set(), set()
    for item in items:
        if mark := item.get_closest_marker("long_except"):
            name, _, case = item.nodeid.partition("[")
            matching = {(name, word) for word in mark.args if word in case}
            wanted |= {(name, word) for word in mark.args}
            found |= matching
            if not matching:
                item.add_marker(pytest.mark.long)
    if config.getoption("tier") and wanted - found:
        raise pytest.UsageError(f"long_except names no case: {sorted(wanted - found)}")


def pytest_configure(config: pytest.Config) -> None:
    """Choose the tier, and keep the tests away from the logins and settings of the person who runs them."""
    if tier := config.getoption("tier"):
        marks = config.option.markexpr
        config.option.markexpr = f"({TIERS[tier]}) and ({marks})" if marks else TIERS[tier]
    folder = os.environ["XDG_CONFIG_HOME"] = tempfile.mkdtemp(prefix="penstock-config-")
    config.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))
    # A script that starts the tests with `&` has them ignore Ctrl-C, and all programs that they start would, too.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # Linux shares the processors equally among sessions (see "autogroup" in sched(7)), and each broker and pool has its
    # own. In one common session, all tests and their commands together would get as much time as a single busy broker.
    if hasattr(config, "workerinput") and sys.platform == "linux":
        os.setsid()


def pytest_keyboard_interrupt(excinfo) -> None:
    """Pass Ctrl-C on to the processes of pytest-xdist, because the terminal does not reach their sessions."""
    if excinfo.type is KeyboardInterrupt and sys.platform == "linux" and "PYTEST_XDIST_WORKER" not in os.environ:
        for child in psutil.Process().children():
            with suppress(ProcessLookupError):  # The child has exited, or leads no process group.
                os.killpg(child.pid, signal.SIGINT)


def pytest_collection_finish() -> None:
    """Keep the garbage collector from visiting modules and tests, which stay until the end."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """With NO_SKIPS=1, a skipped test fails: otherwise a missing program could switch tests off unnoticed."""
    report = yield
    if os.environ.get("NO_SKIPS") and report.skipped and item.name.partition("[")[0] not in MAY_SKIP:
        report.outcome, report.longrepr = "failed", f"this test must not be skipped here: {report.longrepr}"
    _clean_up_after(item, report)
    return report


def _clean_up_after(item: pytest.Item, report: pytest.TestReport) -> None:
    """Empty the `tmp_path` of a test that has passed. A data directory takes 50 MB, so a run would leave 19 GB behind.

    The directory itself stays. With pytest's `tmp_path_retention_policy`, the next test could get the same path, and
    find what Python has cached about the modules in it.
    """
    if report.failed:
        item.stash[HAS_FAILED] = True
    if report.when != "teardown" or HAS_FAILED in item.stash:
        return

    if directory := item.funcargs.get("tmp_path"):
        shutil.rmtree(directory, ignore_errors=True)  # Some tests take away the right to delete a file.
        directory.mkdir(exist_ok=True)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Do the same for a whole file that is skipped. No other run would have its quick tests."""
    report = yield
    if os.environ.get("NO_SKIPS") and report.skipped:
        report.outcome, report.longrepr = "failed", f"this file must not be skipped here: {report.longrepr}"
    return report
