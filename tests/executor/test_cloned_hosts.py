"""A pool on a clone of the program's disk uses what the program has sent, and a pool on the same disk the originals."""

import os
import pickle
import socket
import subprocess
import sys

import numpy
import pytest
from upgrade.old_release import LAST, unpack_release

import penstock
from penstock.capture.objects import pickling
from penstock.common.system import file_system

SCRIPT = """
    import sys, penstock
    from penstock.client.code import program

    def scale(x):
        return x * int(open("factor.txt").read())

    if sys.argv[1] == "clone":  # The inodes are equal, but the program is on another host's own disk.
        program.identify_disk = lambda path: ("original", "another kernel", 1, False)
    with penstock.Executor(queue=QUEUE, files=["factor.txt"]) as executor, penstock.connect() as client:
        client.create_queue(QUEUE, exist_ok=True)
        client.pause(QUEUE)
        future = executor.submit(scale, 10)
        future.job_id
        open("factor.txt", "w").write("5")  # Only this copy is on the pool's disk.
        client.resume(QUEUE)
        print(future.result(60))
"""


@pytest.mark.long
@pytest.mark.slow
def test_only_a_clone_gets_the_files_of_the_program(desk):
    desk.write("script.py", SCRIPT)
    desk.pool("--allow=*", "--no-mpi")
    for disk, result in ("clone", "30\n"), ("shared", "50\n"):
        desk.write("factor.txt", "3")
        assert desk.run(sys.executable, "script.py", disk).stdout == result


@pytest.mark.parametrize(
    ("change", "is_same"),
    [
        ({}, True),
        ({"host": "container"}, True),
        ({"device": -1}, False),
        ({"host": "clone", "kernel": "other"}, False),
        ({"kernel": "before the reboot", "device": -1}, True),
        ({"host": "client of this file server", "kernel": "other", "device": -1, "is_shared": True}, True),
    ],
)
def test_a_memory_map_uses_the_file_only_on_the_program_s_disk(tmp_path, monkeypatch, change, is_same):
    array = numpy.memmap(tmp_path / "file", float, "w+", shape=4)
    disk = dict(zip(("host", "kernel", "device", "is_shared"), file_system.identify_disk(tmp_path), strict=True))
    assert (disk["host"], disk["device"]) == (socket.gethostname(), tmp_path.stat().st_dev)
    monkeypatch.setattr(pickling, "identify_disk", lambda path: tuple((disk | change).values()))
    named = pickling.dump(array, pickling.Findings(False, True)).data
    if is_same:
        pickle.loads(named)[0] = 7
        assert array[0] == 7
    else:
        with pytest.raises(penstock.InvalidArgument, match="does not see that file"):
            pickle.loads(named)


@pytest.mark.slow
def test_the_last_release_still_maps_the_file(tmp_path):
    array = numpy.memmap(tmp_path / "file", float, "w+", shape=4)
    variables = os.environ | {"PYTHONPATH": str(unpack_release(tmp_path / "old", LAST).path)}
    command = [sys.executable, "-P", "-c", "import pickle, sys; pickle.load(sys.stdin.buffer)[0] = 7"]
    subprocess.run(command, input=pickling.dump(array, pickling.Findings(False, True)).data, env=variables, check=True)
    assert array[0] == 7
