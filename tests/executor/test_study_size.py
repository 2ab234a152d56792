"""A closed study is small, and neither a crash while it shrinks nor a full disk loses a result."""

import json
import os
import sys

import pytest
from faults.disk import fill_at_once, fill_to_the_last_byte, small_disk
from upgrade.old_release import NINTH, OldRelease

from penstock.common.system import system

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not system.CAN_PREALLOCATE, reason="this system reserves no disk space"),
]

SMALL_BYTES = 2_000_000
SCRIPT = """
import os, sys, penstock

def repeat(letter, count):
    return letter * count

directory, calls, count = sys.argv[1:]
with penstock.Executor.local(directory, max_workers=1, reuse=os.environ.get("MAX_AGE", True)) as executor:
    letters = [chr(33 + number % 90) + str(number) for number in range(int(calls))]
    futures = [executor.submit(repeat, letter, int(count)) for letter in letters]
    assert [future.result() for future in futures] == [letter * int(count) for letter in letters]
"""
# This kills the broker just before or after it shortens one of its files.
KILLER = """
import os, signal

def kill_around(truncate):
    def call(file, size):
        path = os.readlink(f"/proc/self/fd/{file}") if isinstance(file, int) else str(file)
        name, moment = os.environ["KILL_AT"].split()
        is_closing = os.path.basename(path) == name and size < 2_000_000
        if is_closing and moment == "after":
            truncate(file, size)
        if is_closing:
            open("killed", "w").close()
            os.kill(os.getpid(), signal.SIGKILL)
        truncate(file, size)
    return call

os.truncate, os.ftruncate = kill_around(os.truncate), kill_around(os.ftruncate)
"""


def run_study(desk, directory="study", calls=3, count=1, **options):
    """Run a study that checks its own results, and return what it has printed to stderr."""
    script = desk.write("study.py", SCRIPT)
    return desk.run(sys.executable, script, directory, str(calls), str(count), **options).stderr


def occupied_bytes(directory):
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*"))


def count_results(desk, directory):
    return json.loads(desk.penstock("study", "show", directory, "--json").stdout)["results"]


def fill(disk):
    fill_at_once(disk / f"filler-{len(os.listdir(disk))}")
    fill_to_the_last_byte(disk / "filler")


def free(disk):
    for path in disk.glob("filler*"):
        path.unlink()


@pytest.mark.long
def test_a_closed_study_is_small_and_its_results_are_reused(desk):
    for reused in 0, 3:
        assert f"{reused} reused" in run_study(desk)
        assert occupied_bytes(desk.directory / "study") < SMALL_BYTES


@pytest.mark.long
def test_the_directory_of_resumed_commands_is_small(desk):
    desk.penstock("job", "run", "--local", "--resume", "state", "--", "echo", ":::", "a", "b", "c")
    assert occupied_bytes(desk.directory / "state") < SMALL_BYTES


@pytest.mark.long
def test_a_large_study_keeps_its_reserves_until_it_is_pruned(desk):
    run_study(desk, calls=2_000, count=7_000)
    data = desk.directory / "study/penstock-study/data"
    status = (data / "data.mdb").stat()
    assert status.st_size > 48 << 20
    assert status.st_blocks * 512 > status.st_size + (8 << 20)
    assert (data / "reserve").stat().st_size == 16 << 20

    desk.penstock("study", "prune", "study", "--older-than", "1ms")
    assert occupied_bytes(desk.directory / "study") < 5_000_000


@pytest.mark.long
def test_an_open_study_has_its_whole_reserves_again(desk):
    run_study(desk)
    desk.python("""
        import os, penstock
        with penstock.Executor.local("study", max_workers=1):
            for name in "reserve", "data.mdb":
                assert os.stat(f"study/penstock-study/data/{name}").st_blocks * 512 >= 16 << 20, name
    """)


@pytest.mark.long
@pytest.mark.parametrize("step", ["data.mdb before", "data.mdb after", "reserve before", "reserve after"])
def test_a_crash_while_a_study_shrinks_loses_nothing(desk, step):
    desk.write("killer/sitecustomize.py", KILLER)
    run_study(desk, PYTHONPATH=str(desk.directory / "killer"), KILL_AT=step)
    assert (desk.directory / "killed").exists()

    desk.penstock("check", "--data", "study/penstock-study/data")
    assert "3 reused" in run_study(desk)
    assert occupied_bytes(desk.directory / "study") < SMALL_BYTES


@pytest.mark.long
def test_a_study_of_a_release_before_small_studies_shrinks(desk):
    run_study(desk, calls=4, PYTHONPATH=str(OldRelease(desk.directory / "old", NINTH).path))
    assert occupied_bytes(desk.directory / "study") > 16 << 20

    assert "4 reused" in run_study(desk, calls=4, MAX_AGE="1d")
    assert occupied_bytes(desk.directory / "study") < SMALL_BYTES


@pytest.mark.long
@pytest.mark.parametrize("calls", [3, 1_000])
def test_a_small_study_can_be_read_and_pruned_on_a_full_disk(desk, calls):
    with small_disk(desk.directory / "disk", 600 << 20) as disk:
        run_study(desk, "disk/study", calls=calls, count=1_000)
        fill(disk)
        assert count_results(desk, "disk/study") == calls

        pruned = desk.penstock("study", "prune", "disk/study", "--older-than", "1d", "--json")
        assert json.loads(pruned.stdout)["deleted"] == 0
        fill(disk)
        assert count_results(desk, "disk/study") == calls


@pytest.mark.long
def test_all_results_of_a_small_study_can_be_deleted_on_a_full_disk(desk):
    with small_disk(desk.directory / "disk", 600 << 20) as disk:
        run_study(desk, "disk/study", calls=1_000, count=1_000)
        fill(disk)
        pruned = desk.penstock("study", "prune", "disk/study", "--older-than", "1ms", "--json")
        assert json.loads(pruned.stdout)["deleted"] == 1_000


@pytest.mark.long
@pytest.mark.parametrize("is_shrunk", [True, False])
def test_a_study_that_has_used_up_its_reserve_says_that_the_disk_is_full(desk, is_shrunk):
    release = {} if is_shrunk else {"PYTHONPATH": str(OldRelease(desk.directory / "old", NINTH).path)}
    with small_disk(desk.directory / "disk", 600 << 20) as disk:
        run_study(desk, "disk/study", **release)
        fill(disk)
        assert "StorageFull" in run_study(desk, "disk/study", calls=4, code=1)

        (disk / "study/penstock-study/data/reserve").unlink(missing_ok=True)
        fill(disk)
        assert f"the disk of the study in {disk}/study is full" in run_study(desk, "disk/study", code=1)
        refused = desk.penstock("study", "prune", "disk/study", "--all", code=1).stderr
        assert "free 2 MiB" in refused
        assert "Traceback" not in refused
        assert count_results(desk, "disk/study") == 3

        filler = disk / "filler-1"
        os.truncate(filler, filler.stat().st_size - (2 << 20))
        desk.penstock("study", "prune", "disk/study", "--older-than", "1d")

        free(disk)
        assert "3 reused, 1 " in run_study(desk, "disk/study", calls=4, MAX_AGE="1d")
