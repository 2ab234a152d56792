"""The tests that CPython, mpi4py and loky have for their own executors pass with `penstock.Executor`.

They are no part of this project. CPython's tests come with Python or from Debian, and the Makefile fetches the others
(`make check`). They run in a process of their own, with a real pool. stdlib_executor.py, mpi4py_futures.py and
loky_executor.py say which are left out, and why.
"""

import os
import subprocess
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest
from kit.function_pool import function_pool

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
SOURCES = Path(sys.prefix) / "sources"  # see the Makefile
OWN_TESTS = Path(sysconfig.get_path("stdlib"), "test")
# The builds of conda-forge lack these tests. Those of Debian's older Python run on the newer ones too.
DEBIAN_TESTS = sorted(Path("/usr/lib").glob("python3.*/test"), reverse=True)
RANKS = 5
ROUNDS = 3  # these tests sleep for fractions of a second, so a busy machine may fail some of them once


@pytest.mark.long
@pytest.mark.parametrize(
    ("project", "folder", "words"),
    [
        ("mpi4py", "demo/futures", ["-p", "mpi4py_futures", "test_futures.py"]),
        ("loky", ".", ["-p", "loky_executor", str(HERE / "loky_executor.py")]),
    ],
    ids=["mpi4py", "loky"],
)
def test_the_tests_of_other_executors_pass(project: str, folder: str, words: list[str], tmp_path: Path) -> None:
    found = sorted(SOURCES.glob(f"{project}-*/"))
    if not found:
        pytest.skip("the sources of the other projects are fetched by `make check`")
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ncache_dir = {tmp_path / 'cache'}\n")
    python_path = os.pathsep.join([str(found[-1]), str(HERE)])
    command = [sys.executable, "-m", "pytest", "-q", "-c", str(tmp_path / "pytest.ini"), *words]
    with function_pool(tmp_path, RANKS, python_path) as endpoint:
        environment = {**os.environ, "PENSTOCK_ENDPOINT": endpoint, "PYTHONPATH": python_path}
        run_until_passed(command, found[-1] / folder, environment)


@pytest.mark.long
@pytest.mark.parametrize(
    ("project", "part"),
    # As one case, the tests of the standard library can exceed the time limit of a test on a busy machine.
    [
        ("loky", ""),
        ("stdlib", "TestExecutor"),
        ("stdlib", "TestDeadlock"),
        ("stdlib", "not (TestExecutor or TestDeadlock)"),
    ],
)
def test_the_tests_of_process_executors_pass_with_a_local_executor(project: str, part: str, tmp_path: Path) -> None:
    if project == "loky":
        directory = max(SOURCES.glob("loky-*/"))
    else:
        found = [each for each in (OWN_TESTS, *DEBIAN_TESTS) if any(each.glob("test_concurrent_futures*"))]
        if not found:
            pytest.skip("this Python lacks its executor tests: install the Debian package that .ci/packages names")
        directory = tmp_path / "site-packages"  # by this name, the tests count as installed and do not travel
        directory.mkdir()
        (directory / "test").symlink_to(found[0])
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ncache_dir = {tmp_path / 'cache'}\n")
    plugin = f"{project}_executor"
    command = [sys.executable, "-m", "pytest", "-q", "-c", tmp_path / "pytest.ini", "-p", plugin, HERE / f"{plugin}.py"]
    environment = {**os.environ, "LOCAL_EXECUTORS": "1", "PYTHONPATH": os.pathsep.join([str(directory), str(HERE)])}
    run_until_passed([*command, "-k", part], directory, environment)


def run_until_passed(command: Sequence[str | Path], directory: Path, environment: Mapping[str, str]) -> None:
    """Run pytest, and then only the tests that have failed, for at most `ROUNDS` rounds."""
    for number in range(ROUNDS):
        again = ["--last-failed"] if number else []
        ended = subprocess.run([*command, *again], cwd=directory, env=environment, capture_output=True, text=True)
        if ended.returncode == 0:
            break
    assert ended.returncode == 0, ended.stdout + ended.stderr
