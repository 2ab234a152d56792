"""The warnings about a study reach the terminal, unless the script has configured Penstock's own logger."""

import pytest

from penstock.capture.inputs.commands import find_command_inputs
from penstock.capture.inputs.record import JOB_SIZE

pytestmark = pytest.mark.slow


@pytest.mark.long_except("logging.basicConfig()-1")
@pytest.mark.parametrize(
    ("statement", "count"),
    [
        ("logging.basicConfig()", 1),
        ("logging.basicConfig(filename='run.log')", 1),
        ("logging.basicConfig(level='ERROR')", 1),
        ("logging.config.dictConfig({'version': 1})", 1),
        ("logging.getLogger('penstock').addHandler(logging.FileHandler('run.log'))", 0),
        ("logging.disable()", 0),
    ],
)
def test_a_general_logging_configuration_hides_no_warning(desk, statement, count):
    done = desk.python(f"""
        import logging.config, subprocess, penstock

        with penstock.Executor.local("study", max_workers=1) as executor:
            {statement}
            for _ in range(2):
                [*executor.options(gpus=99).map(subprocess.getoutput, ["true"])]
    """)
    assert [done.stderr.count(it) for it in ("the calls run anyway", "a later run will compute")] == [count] * 2


@pytest.mark.parametrize(
    ("command", "is_unsized"),
    [
        ("mpiexec solver", True),
        ("cd run && /usr/bin/srun --mpi=pmi2 solver | head -n 3", True),
        ("mpirun -np 4 solver", False),
        ("srun --mpi=pmi2 \\\n -n4 solver", False),
        ("solver # without mpiexec here", False),
    ],
)
def test_a_launcher_without_a_number_is_found_in_commands_and_scripts(tmp_path, command, is_unsized):
    (script := tmp_path / "run.sh").write_text(command)
    found = [JOB_SIZE in find_command_inputs("os.system", (it,))[2] for it in (command, f"sh {script}")]
    assert found == [is_unsized] * 2


@pytest.mark.long
def test_a_call_that_expects_the_whole_batch_job_gets_a_warning_there(desk):
    script = """
        import os, penstock

        with penstock.Executor.local("study", max_workers=1, files=[]) as executor:
            executor.submit(os.system, "echo $SLURM_NTASKS {}").result()
    """
    job = {"SLURM_JOB_ID": "7"}
    runs = [desk.python(script.format(number), **more) for number, more in [(1, {}), (1, job), (2, job), (2, {})]]
    assert [it.stderr.count("does not get the whole batch job") for it in runs] == [0, 1, 1, 1]


@pytest.mark.long
@pytest.mark.slow
def test_a_result_has_a_warning_if_its_solver_went_on_after_a_signal(desk):
    script = """
        import os, subprocess, penstock

        def solve(): return subprocess.getoutput(f"kill -USR1 {os.getpid()}; sleep 2; echo early")

        with penstock.Executor.local("study", files=[]) as executor:
            print(executor.submit(solve).result())
    """
    for number in range(2):
        done = desk.python(script)
        assert (done.stdout, "0 reused" in done.stderr) == ("early\n", True)
        assert done.stderr.count(f"a subprocess of job functions/{number}, which may have stopped early") == 1
