"""A pool never mixes two releases of Penstock."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from kit.project import ROOT, SHIPPED
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_for_log, wait_until

from penstock.compute.pool import installation
from penstock.protocol.version import VERSION

pytestmark = pytest.mark.slow

# ruff: noqa: F811

OLD, NEW = "98.9.0", "98.10.0"  # As text, the new version would come first.


def test_only_another_version_replaces_the_installation(tmp_path, monkeypatch):
    monkeypatch.setattr(installation, "POLL_S", 0)
    file = tmp_path / "version.py"
    file.write_text(f'VERSION = "{VERSION}"\n')
    watched = installation.Installation(str(file))
    watched.watch()
    file.write_text(f'# A comment.\nVERSION = "{VERSION}"\n')
    assert not watched.is_replaced()

    file.unlink()
    assert (watched.is_replaced(), watched.is_changing()) == (True, True)
    file.write_text(f'VERSION = "{VERSION}"\n')
    assert watched.is_replaced(), "a worker may be missing until the supervisor has noticed"
    assert (watched.is_still_replaced(), watched.is_replaced()) == (False, False)

    file.write_text(f'VERSION = "{NEW}"  # The next one.\n')
    assert (watched.is_still_replaced(), watched.is_changing(), watched.release) == (True, False, NEW)


def copy_penstock(target: Path, version: str) -> None:
    target.mkdir(parents=True)
    for name in SHIPPED:
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, target / name)
    set_version(target, VERSION, version)


def set_version(package: Path, old: str, new: str) -> None:
    file = package / "protocol/version.py"
    file.write_text(file.read_text().replace(f'VERSION = "{old}"', f'VERSION = "{new}"'))


def upgrade_every_module(package: Path) -> None:
    """Install a version whose modules fail in a process of the old version, as they may if they have changed."""
    check = f"\nassert getattr(__import__('penstock'), '__version__', {NEW!r}) == {NEW!r}, 'two releases are mixed'\n"
    for file in package.rglob("*.py"):
        file.write_text(file.read_text() + check)
    set_version(package, OLD, NEW)


def crash_worker_and_restart(shop, log, install) -> None:
    """Let one job run and another one end its worker while `install` upgrades Penstock."""
    held, crash = shop.hold("long"), shop.submit("crash", gate="crash")
    wait_until(lambda: "crash" in shop.starts(), "both jobs run")
    install()
    wait_for_log(log, f"another release of Penstock ({NEW}) was installed")
    later = shop.submit("where")
    shop.open("crash")
    wait_until(lambda: crash.describe().status == "dead", "the worker's death is noticed")
    shop.open("long")
    assert (held.result(60), later.result(60)["version"], sorted(shop.starts())) == (1, NEW, ["crash", "long"])
    shop.wait_for_phase("ready")
    assert [(pool["pid"], pool["release"]) for pool in shop.list_pools()] == [(shop.pools[-1].pid, NEW)]


@pytest.fixture
def package(shop):
    """A copy of Penstock, which the pools of `shop` import."""
    copy_penstock(shop.directory / "site/penstock", OLD)
    shop.environment["PYTHONPATH"] = str(shop.directory / "site")
    return shop.directory / "site/penstock"


def test_a_pool_finishes_its_jobs_and_restarts_with_the_new_release(shop, package):
    log = shop.start("--ranks=2")
    crash_worker_and_restart(shop, log, lambda: upgrade_every_module(package))


@pytest.mark.long
def test_a_pool_goes_on_with_its_code_if_the_same_release_returns(shop, package):
    shop.start()
    crash = shop.submit("crash", gate="crash")
    wait_until(shop.starts, "the job runs")
    shop.write("prices.py", "half written")
    package.rename(package.with_name("away"))
    shop.wait_for_phase("stopping")
    shop.open("crash")
    wait_until(lambda: crash.describe().status == "dead", "the worker's death is noticed")
    package.with_name("away").rename(package)
    assert shop.submit().result(60) == 1


@pytest.mark.long
def test_a_pool_whose_installation_is_gone_says_so_and_goes_on_working(shop, package):
    log = shop.start()
    shutil.rmtree(package)
    wait_for_log(log, "Penstock's files are missing")
    assert shop.submit().result(30) == 1


@pytest.mark.long
def test_a_pool_inside_a_program_finishes_its_job_and_exits(shop, package):
    program = shop.write("program.py", "import sys\nfrom penstock.cli.main import main\nmain(sys.argv[1:])")
    log = shop.start("--grace=0s", program=(sys.executable, str(program)))
    held = shop.hold("long")
    set_version(package, OLD, NEW)
    shop.wait_for_phase("stopping")
    shop.open("long")
    assert (shop.pools[0].wait(60), held.result(60)) == (1, 1)
    assert "start the program of this pool again" in log.read_text()


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    """Build a wheel of each version from a copy of this tree."""
    pytest.importorskip("hatchling")
    directory = tmp_path_factory.mktemp("wheels")
    for version in OLD, NEW:
        copy_penstock(directory / version, version)
        for name in "pyproject.toml", "hatch_build.py", "README.md", "LICENSE":
            shutil.copy(ROOT / name, directory / version)
        build = [sys.executable, "-P", "-m", "hatchling", "build", "--target=wheel", f"--directory={directory}"]
        subprocess.run(build, cwd=directory / version, check=True, capture_output=True)
    return {version: next(directory.glob(f"*-{version}-*.whl")) for version in (OLD, NEW)}


def make_environment(directory: Path, wheel: Path) -> None:
    """Create a virtual environment with this wheel, and with links to the other packages of the tests."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
    (packages,) = directory.glob("lib/*/site-packages")
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if "penstock" not in path.name and path.suffix != ".pth":
            os.symlink(path, packages / path.name)
    install_wheel(directory, wheel)


def install_wheel(environment: Path, wheel: Path) -> None:
    command = [environment / "bin/python", "-P", "-m", "pip", "install", "--no-deps", "--no-index", wheel]
    subprocess.run(command, check=True, capture_output=True)


@pytest.mark.long
def test_a_pool_restarts_after_pip_has_installed_another_version(shop, wheels):
    environment = shop.directory / "venv"
    make_environment(environment, wheels[OLD])
    log = shop.start("--ranks=2", program=(str(environment / "bin/penstock"),))
    assert [pool["release"] for pool in shop.list_pools()] == [OLD]
    crash_worker_and_restart(shop, log, lambda: install_wheel(environment, wheels[NEW]))


@pytest.mark.long
def test_a_restart_takes_the_virtual_environment_inside_the_new_release(shop, wheels):
    for number, version in (1, OLD), (2, NEW):
        shop.release(number, f"release-{number}")
        make_environment(shop.directory / f"release-{number}/.venv", wheels[version])
    shop.point_link("release-1")
    shop.start(cwd="current", program=(str(shop.directory / "current/.venv/bin/penstock"),))
    shop.point_link("release-2")
    shop.penstock("pool", "restart")
    shutil.rmtree(shop.directory / "release-1")
    release = shop.directory / "release-2"
    assert shop.submit("where").result(60) == {"directory": str(release), "prefix": f"{release}/.venv", "version": NEW}
    assert shop.submit().result(60) == 2
