"""The README's tour, a restart, a crash and a backup, with the oldest libraries and with other versions of Python.

The other tests run with the newest libraries on one Python. The Pythons here come from conda-forge, like those of most
people on clusters. They are built for old systems and lack functions that other builds have. The commit HEAD is
installed, without uncommitted changes.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

import pytest
from kit.conda import create_python
from kit.function_pool import function_pool
from kit.project import PYPROJECT, ROOT
from kit.waiting import wait_until
from release.tour import clean, play, run

from penstock.cli.local.ports import ReservedPorts

pytestmark = pytest.mark.slow

SUPPORTED = re.findall(r"Python :: (3\.\d+)$", "\n".join(PYPROJECT["project"]["classifiers"]), re.MULTILINE)
NOBODY = 65534
ANNOTATED = """
from typing import TYPE_CHECKING
from penstock import task

if TYPE_CHECKING:
    from collections.abc import Sequence
    from mpi4py.MPI import Comm

@task(queue="total")
def total(values: Sequence[int]) -> int:
    return sum(values)

@task(queue="spread", batch=True, ranks="all")
def spread(comm: Comm, jobs: Sequence[dict]) -> list:
    return [comm.size for _ in jobs]
"""
CALLS = """
import functools, re, sys, penstock

@functools.cache
def rate(): return RATE

def start():
    global RATE
    RATE = 3

class Point:
    def __init__(self, x): self.x = rate() * x

with penstock.Executor.local(max_workers=1, initializer=start) as executor:
    assert [(type(point), point.x) for point in executor.map(Point, [1, 2])] == [(Point, 3), (Point, 6)]
print("Python {}.{}".format(*sys.version_info))
with penstock.Executor(pickled=True) as executor:
    future = executor.submit(lambda: 6)
    error = future.exception(60)
    print(re.search("the call .* runs Python [0-9.]+", str(error))[0] if error else future.result())
"""


def install(folder: Path, python: Path, *options: str) -> dict[str, str]:
    """Install a clone into a new environment, and return the variables of a shell that uses it."""
    uv, clone, venv = [sys.executable, "-m", "uv", "--quiet"], folder / "clone", folder / "venv"
    subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
    subprocess.run([*uv, "venv", "--python", python, venv], check=True)
    # Naming pyproject.toml makes sure that uv counts the dependencies of the package as direct ones.
    wanted = ["--requirements", "pyproject.toml", "--extra", "mpi", "--extra", "web", "."]
    subprocess.run([*uv, "pip", "install", "--python", venv, *options, *wanted], cwd=clone, check=True)
    shutil.rmtree(clone)
    return clean(venv / "bin") | {"HOME": str(folder)}


def use(environment: Mapping[str, str], place: Path) -> None:
    """Follow the README, and then check that its data survives a restart, a crash and a backup."""
    place.mkdir()
    play(environment, place)
    (place / "annotated.py").write_text(ANNOTATED)
    ports = ReservedPorts()
    environment = {**environment, "PENSTOCK_ENDPOINT": ports.endpoint(), "PENSTOCK_TIMEOUT": "60s"}
    listen = ["--listen", environment["PENSTOCK_ENDPOINT"]]

    def penstock(arguments: str) -> str:
        return run(f"penstock {arguments}", environment, place)

    up = ["penstock", "up", "--no-web", "--tasks", "annotated", *listen]
    with subprocess.Popen(up, env=environment, cwd=place) as broker:
        try:
            wait_until(lambda: "spread" in penstock("queue list"), "the pool")
            assert penstock("""job submit total '{"values": [1, 2]}' --wait""") == "3\n"
            assert penstock("job submit spread {} --wait") == "2\n"
            assert penstock("job drain total") == "3\n"
            penstock("topic create prices --retention 7d")
            penstock("push prices 'EUR 1.08'")
            penstock("demo failover --kills 3")
        finally:
            broker.terminate()
    for data in ("penstock-data", "penstock-data", "copy"):  # after a stop, after a crash, and from the backup
        with subprocess.Popen(["penstock", "serve", "--data", data, *listen], env=environment, cwd=place) as daemon:
            try:
                assert penstock("job result total/0") == "3\n"
                if not (place / "copy").exists():
                    penstock("push prices 'before the crash'")
                    penstock("backup copy")
                assert re.findall("EUR|crash", penstock("topic replay prices")) == ["EUR", "crash"]
            finally:
                daemon.kill()
        penstock(f"check --data {data}")
    ports.close()


@pytest.mark.long
def test_the_lowest_versions_of_the_libraries_that_are_allowed(folder: Path) -> None:
    environment = install(folder, Path(sys.executable), "--resolution", "lowest-direct")
    (lowest,) = [each.partition(">=")[2] for each in PYPROJECT["project"]["dependencies"] if each.startswith("lmdb")]
    assert run("python -c 'import lmdb; print(lmdb.__version__)'", environment, folder).startswith(lowest)
    use(environment, folder / "place")


@pytest.fixture(
    scope="module", params=["python", *(pytest.param(f"python={each}", marks=pytest.mark.long) for each in SUPPORTED)]
)
def other_python(request, tmp_path_factory):
    """Install Penstock on a Python. Several tests share it, because a single test would come near the time limit."""
    folder = tmp_path_factory.mktemp("python")
    yield install(folder, create_python(folder, request.param))
    shutil.rmtree(folder)


@pytest.mark.long
def test_calls_on_the_newest_python_and_each_supported_one(other_python, folder):
    environment = other_python
    (folder / "place").mkdir()
    (folder / "place" / "calls.py").write_text(CALLS)
    with function_pool(folder, 1) as endpoint:  # this pool runs on the Python of the tests
        said = run("python calls.py", environment | {"PENSTOCK_ENDPOINT": endpoint}, folder / "place").splitlines()
    ours = "Python {}.{}".format(*sys.version_info)
    assert said[1] == ("6" if said[0] == ours else f"the call was pickled by {said[0]}, and its pool runs {ours}")


@pytest.mark.long
def test_the_tour_on_the_newest_python_and_each_supported_one(other_python, folder):
    use(other_python, folder / "place")


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("version", [SUPPORTED[0], SUPPORTED[-1]])
def test_make_test_passes_without_root_on_the_oldest_and_the_newest_python(version):
    with tempfile.TemporaryDirectory() as name:  # Another user could not reach pytest's own directories.
        home, account = Path(name), {}
        python = create_python(home, f"python={version}")
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, home / "clone"], check=True)
        if os.geteuid() == 0:
            subprocess.run(["chown", "-hR", f"{NOBODY}:{NOBODY}", home], check=True)
            account = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        kept = {key: value for key, value in clean(python.parent).items() if not key.startswith(("PYTEST", "MAKE"))}
        environment = kept | {"HOME": name, "NO_SKIPS": "1"}
        subprocess.run(["make", "test", f"PYTHON={python}"], cwd=home / "clone", env=environment, check=True, **account)
