"""`Executor.cluster` with stand-ins for the commands of PBS, which run everything on this machine."""

import os
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SCRIPT = """
import os, penstock, pytest

def where():
    return os.environ["DATA_SET"], os.environ.get("FROM_SETUP"), os.getcwd()

settings = {"cpus": 1, "setup": "export FROM_SETUP=yes", "manager": "pbs", "address": "127.0.0.1"}
with penstock.Executor.cluster("study", **settings) as executor:
    assert executor.options(reuse=False).submit(where).result(100) == ("a 'b'", "yes", os.getcwd())
    assert executor.num_workers == WORKERS
"""


@pytest.fixture
def path(desk):
    stand_in = Path(__file__).parents[1] / "alloc" / "pbs.py"
    for name in ("qsub", "qselect", "qstat", "qdel"):
        line = f'exec "{sys.executable}" "{stand_in}" "{desk.directory}" {name} "$@"'
        desk.write(f"bin/{name}", f"#!/bin/sh\n{line}\n").chmod(0o700)
    desk.write("bin/pbsdsh", '#!/bin/sh\necho "$2" >>nodes-used\nshift 3\ncd /\nexec env -i "$@"\n').chmod(0o700)
    return f"{desk.directory}/bin:{os.environ['PATH']}"


def test_a_script_on_a_login_node_submits_a_job_that_gets_its_environment(desk, path):
    desk.python(SCRIPT.replace("WORKERS", "10"), PATH=path, DATA_SET="a 'b'")
    assert len([*desk.directory.glob("*.pbs")]) == 1
    assert desk.run(f"{desk.directory}/bin/qselect").stdout == ""


def test_a_script_in_a_job_starts_a_pool_on_each_node(desk, path):
    job = {"PBS_JOBID": "7.pbs", "PBS_NODEFILE": str(desk.write("nodes", "a\na\nb\nb\n")), "NCPUS": "2"}
    desk.python(SCRIPT.replace("WORKERS", "4"), PATH=path, DATA_SET="a 'b'", **job)
    assert sorted((desk.directory / "nodes-used").read_text().split()) == ["0", "2"]
