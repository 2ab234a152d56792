"""`Executor.cluster` with stand-ins for the commands of PBS, which run everything on this machine."""

import os
import shutil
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
    stand_in = Path(__file__).parents[2] / "alloc" / "pbs.py"
    for name in ("qsub", "qselect", "qstat", "qdel"):
        line = f'exec "{sys.executable}" "{stand_in}" "{desk.directory}" {name} "$@"'
        desk.write(f"bin/{name}", f"#!/bin/sh\n{line}\n").chmod(0o700)
    desk.write("bin/pbsdsh", '#!/bin/sh\necho "$2" >>nodes-used\nshift 3\ncd /\nexec env -i "$@"\n').chmod(0o700)
    return f"{desk.directory}/bin:{os.environ['PATH']}"


@pytest.mark.long
def test_a_script_on_a_login_node_submits_a_job_that_gets_its_environment(desk, path):
    desk.python(SCRIPT.replace("WORKERS", "10"), PATH=path, DATA_SET="a 'b'")
    assert len([*desk.directory.glob("*.pbs")]) == 1
    assert desk.run(f"{desk.directory}/bin/qselect").stdout == ""
    assert sum(file.stat().st_blocks * 512 for file in (desk.directory / "study").rglob("*")) < 2_000_000


@pytest.mark.long
def test_a_script_in_a_job_starts_a_pool_on_each_node(desk, path):
    job = {"PBS_JOBID": "7.pbs", "PBS_NODEFILE": str(desk.write("nodes", "a\na\nb\nb\n")), "NCPUS": "2"}
    desk.python(SCRIPT.replace("WORKERS", "4"), PATH=path, DATA_SET="a 'b'", **job)
    assert sorted((desk.directory / "nodes-used").read_text().split()) == ["0", "2"]


@pytest.mark.long
def test_calls_import_the_libraries_of_the_setup(desk, path):
    script = """
        import penstock

        def version():
            import physics
            return physics.VERSION

        setup = "export PYTHONPATH=$PWD/current/site-packages:$PYTHONPATH"
        with penstock.Executor.cluster("study", cpus=1, setup=setup, manager="pbs", address="127.0.0.1") as executor:
            print(executor.submit(version).result(100))
    """
    for number in (1, 2):
        desk.write(f"v{number}/site-packages/physics.py", f"VERSION = {number}")
        desk.write(f"v{number}/site-packages/physics-{number}.dist-info/METADATA", f"Name: physics\nVersion: {number}")
    (link := desk.directory / "current").symlink_to("v1")
    first = desk.python(script, PATH=path)
    assert (first.stdout, "another copy" in first.stderr) == ("1\n", False)
    assert "1 reused" in desk.python(script, PATH=path).stderr
    link.unlink()
    link.symlink_to("v2")
    other = desk.python(script, PATH=path, PYTHONPATH=f"{desk.directory}/v1/site-packages")
    assert (other.stdout, other.stderr.count("another copy of physics")) == ("2\n", 1)


@pytest.mark.long
def test_a_setup_that_selects_another_python_gets_a_warning(desk, path):
    desk.run(sys.executable, "-m", "venv", "--without-pip", "other")
    script = SCRIPT.replace("export FROM", ". other/bin/activate; export FROM").replace("WORKERS", "10")
    assert "other/bin/python, but calls run on" in desk.python(script, PATH=path, DATA_SET="a 'b'").stderr


@pytest.mark.long
def test_results_from_before_a_setup_was_added_get_a_warning(desk, path):
    script = """
        import penstock

        with penstock.Executor.cluster("study", cpus=1, setup="A=1", manager="pbs", address="127.0.0.1") as executor:
            print(*executor.map(abs, range(3)), *executor.map(hex, range(3)))
    """
    desk.python("import penstock; print(*penstock.Executor.local('study').map(abs, range(3)))")
    for _ in range(2):
        printed = desk.python(script, PATH=path).stderr
        assert "abs are reused from a run without `setup`" in printed
        assert "hex are reused from" not in printed
        assert "cannot see" not in printed


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("modulecmd"), reason="Environment Modules is not installed")
def test_results_follow_the_scripts_and_modules_that_a_setup_really_loads(desk, path):
    setup = "set -u; mkdir -p site; cd $_; . ./main.sh; cd .."
    script = f"""
        import os, penstock

        with penstock.Executor.cluster("study", cpus=1, setup={setup!r}, manager="pbs", address="127.0.0.1") as it:
            print(it.submit(lambda: os.environ["MESH"] + os.environ["SOLVER"]).result(100))
    """
    desk.write("site/main.sh", '. "$(dirname "$BASH_SOURCE")/mesh.sh"; eval "$(modulecmd bash load fixed/1)"')
    desk.write("site/mesh.sh", "export MESH=a")
    desk.write("modules/fixed/1", "#%Module\nmodule load solver")
    variables = {"PATH": path, "MODULEPATH": f"{desk.directory}/modules"}
    job = {"PBS_JOBID": "7.pbs", "PBS_NODEFILE": str(desk.write("nodes", "a\n")), "NCPUS": "1"}
    for name, text, place in [
        ("modules/solver/1", "#%Module\nsetenv SOLVER 1", {}),
        ("site/mesh.sh", "export MESH=b", job),
        ("modules/solver/2", f"#%Module\nsource {desk.write('common.tcl', 'setenv SOLVER 3')}", job),
        ("common.tcl", "setenv SOLVER 2", job),
        ("modules/fixed/2", "#%Module\n", {}),
    ]:
        desk.write(name, text)
        done = desk.python(script, **variables, **place)
        assert done.stdout == desk.run("bash", "-c", f"{setup}; echo $MESH$SOLVER", **variables).stdout
    assert (done.stdout, "1 reused" in done.stderr) == ("b2\n", True)
    assert "cannot see all inputs of `setup`" in done.stderr


@pytest.mark.long
def test_a_copy_of_a_project_checks_its_own_setup_files(desk, path):
    script = """
        import os, penstock

        setup = "cd site; . ./mesh.sh; cd .."
        with penstock.Executor.cluster("study", cpus=1, setup=setup, manager="pbs", address="127.0.0.1") as executor:
            print(executor.submit(lambda: os.environ["MESH"]).result(100))
    """
    desk.write("first/main.py", script)
    desk.write("first/site/mesh.sh", "export MESH=a")

    def run(project):
        return desk.run("sh", "-c", f'cd {project} && exec "$0" main.py', sys.executable, PATH=path)

    assert run("first").stdout == "a\n"
    desk.run("cp", "-a", "first", "copy")
    assert "1 reused" in run("copy").stderr
    desk.write("copy/site/mesh.sh", "export MESH=b")
    assert run("copy").stdout == "b\n"


@pytest.mark.long
def test_a_variable_that_the_script_changes_overrides_the_setup_and_a_cut_line_says_so(desk, path):
    script = """
        import os, penstock

        with penstock.Executor.cluster("study", cpus=1, setup="TOL=9", manager="pbs", address="127.0.0.1") as executor:
            for os.environ["TOL"] in "2123":
                print(executor.submit(lambda: os.environ["TOL"]).result(100))
            executor.submit(print, *range(3_000)).result(100)
    """
    done = desk.python(script, PATH=path, TOL="2")
    assert done.stdout.startswith("9\n1\n2\n3\n0 1 2")
    assert done.stdout.endswith("the rest of this line is in the pool's log\n")
    assert "both the script and `setup` set TOL" in done.stderr


@pytest.mark.long
def test_a_variable_that_both_the_script_and_a_tool_of_the_setup_set_gets_a_warning_in_each_run(desk, path):
    desk.write("bin/tool", "#!/bin/sh\necho export TOL=9 'SOLVER_PATH=/tool:$SOLVER_PATH' 'MESH_PATH=/tool:$MESH_PATH'")
    script = """
        import os, penstock

        os.environ.update(TOL="1", SOLVER_PATH="/own")
        setup = 'eval "$(sh bin/tool)"'
        with penstock.Executor.cluster("study", cpus=1, setup=setup, manager="pbs", address="127.0.0.1") as executor:
            os.environ["MESH_PATH"] += ":/own"
            print(executor.submit(lambda: os.environ["TOL"]).result(100))
    """
    for count in "0 reused", "1 reused":
        printed = desk.python(script, PATH=path, MESH_PATH="/usual").stderr
        assert count in printed
        assert "`setup` replaces the script's value of TOL" in printed
        assert "`setup` puts directories before the script's in SOLVER_PATH" in printed
        assert "lose what `setup` has added to MESH_PATH" in printed


@pytest.mark.long
def test_the_script_hears_of_an_exit_handler_that_a_node_cuts_off(desk, path):
    script = """
        import atexit, time, penstock

        def work(): atexit.register(time.sleep, 100)

        with penstock.Executor.cluster("study", cpus=1, manager="pbs", address="127.0.0.1") as executor:
            executor.submit(work).result(100)
    """
    assert "its output may be incomplete" in desk.python(script, PATH=path).stderr


@pytest.mark.long
def test_the_number_of_all_ranks_counts_for_reuse(desk, path):
    done = desk.python(
        """
        import penstock

        @penstock.task(queue="sizes", ranks="all")
        def size(comm): return comm.size

        for workers in 1, 2:
            with penstock.Executor.local("study", max_workers=workers) as executor:
                assert executor.submit(size).result(100) == workers
        with penstock.Executor.cluster("study", cpus=1, nodes=2, manager="pbs", address="127.0.0.1") as executor:
            assert executor.submit(size).result(100) == 2
            assert executor.options(ranks=1).submit(size).result(100) == 1
        """,
        PATH=path,
    )
    assert (done.stderr.count("2 reused"), done.stderr.count("the 2 ranks of one allocation")) == (1, 1)


@pytest.mark.long
def test_only_the_exception_of_a_failed_call_names_the_log(desk, path):
    script = """
        import subprocess, penstock

        with penstock.Executor.cluster("study", cpus=1, manager="pbs", address="127.0.0.1") as executor:
            error = executor.submit(subprocess.run, "echo not converged; exit 4", shell=True, check=True).exception(100)
        assert (type(error), error.returncode) == (subprocess.CalledProcessError, 4)
        print(error.__notes__[-1].rpartition(" is in ")[2])
    """
    done = desk.python(script, PATH=path)
    assert "not converged" in Path(done.stdout.strip()).read_text()
    assert "logs" not in done.stderr


def test_a_job_uses_its_ncpus_and_names_the_settings_that_it_ignores(desk, path):
    desk.write("bin/qstat", "#!/bin/sh\nprintf 'Job Id: 7.pbs\\n    exec_host = a/0*2+\\n\\ta/1\\n'")
    job = {"PBS_JOBID": "7.pbs", "PBS_NODEFILE": str(desk.write("nodes", "a.site\n")), "NCPUS": "1"}
    script = (
        'import penstock; penstock.Executor.cluster("study", cpus=32, options="-q big", address="127.0.0.1").shutdown()'
    )
    printed = desk.python(script, PATH=path, **job).stderr
    assert "runs 3 workers in this batch job, which has 1 node of 3 CPUs" in printed
    assert "only on a login node: cpus, options" in printed


@pytest.mark.long
def test_a_pool_that_dies_is_replaced_although_pbsdsh_reports_success(desk, path):
    desk.write("bin/pbsdsh", '#!/bin/sh\nshift 3\n"$@"\nexit 0\n')
    script = """
        import os, penstock

        def kill_the_pool_twice():
            if len(os.listdir("kills")) < 2:
                os.mkdir(f"kills/{os.getpid()}")
                os.kill(os.getppid(), 9)
            return 7

        os.mkdir("kills")
        settings = {"nodes": 2, "max_nodes": 2, "setup": "export PBS_NODEFILE=$PWD/two", "address": "127.0.0.1"}
        with penstock.Executor.cluster("study", cpus=1, manager="pbs", **settings) as executor:
            assert executor.submit(kill_the_pool_twice).result(100) == 7
    """
    desk.write("two", "a\nb\n")
    assert "has died, and is replaced" in desk.python(script, PATH=path).stderr


@pytest.mark.long
def test_the_nodes_run_the_hooks_of_a_task_and_share_its_rate(desk, path):
    script = """
        import time, penstock

        FACTOR = 1

        @penstock.around_worker
        def load():
            global FACTOR
            FACTOR = 10
            yield

        @penstock.task(rate="2/s")
        def scale(x):
            return x * FACTOR, time.monotonic()

        with penstock.Executor.cluster("study", manager="pbs", address="127.0.0.1") as executor:
            results, starts_s = zip(*executor.map(scale, range(16), timeout=100))
        assert results == (*range(0, 160, 10),)
        assert max(starts_s) - min(starts_s) > 5  # With a limit for each of the two nodes, this would be 3.5.
    """
    job = {"PBS_JOBID": "7.pbs", "PBS_NODEFILE": str(desk.write("nodes", "a\nb\n")), "NCPUS": "1"}
    desk.python(script, PATH=path, **job)
