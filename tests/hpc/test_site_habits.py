"""Job arrays, GPUs, a busy controller and mixed calls on a real Slurm."""

import pytest
from hpc.test_executor import guest as guest
from hpc.test_executor import jobs, python, read, write
from kit.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_the_last_element_of_an_array_is_told_from_its_siblings(guest):
    id = guest.ok("head", "sbatch --parsable -a 1-3 -t 9 --wrap 'sleep $((SLURM_ARRAY_TASK_ID * 99 - 99))'")
    wait_until(lambda: len(jobs(guest, "running")) == 2 and jobs(guest, "completed"), "the first element to end")
    guest.ok("head", f"scontrol update job={id}_2 TimeLimit=2")
    script = f"""
        import time
        from penstock.alloc.manager import run_program
        from penstock.alloc.slurm import Slurm
        from penstock.broker.storage.batch_jobs import has_ended

        assert not has_ended("slurm {id} 0 hpc")
        assert int(Slurm().query_end_time(run_program, "{id}")) > time.time() + 300
        run_program(["scancel", "{id}_3"])
        assert has_ended("slurm {id} 0 hpc")
    """
    python(guest, script)


GPUS = """
import os, socket, sys, time, penstock

def place(number=None):
    if number is not None:
        os.mkdir(f"started/{number}")
        while len(os.listdir("started")) < int(sys.argv[1]):
            time.sleep(0.05)
    return f"{socket.gethostname()}:{os.environ['CUDA_VISIBLE_DEVICES']}"

def places():
    from mpi4py import MPI
    return MPI.COMM_WORLD.gather(place())

os.mkdir("started")
with penstock.Executor.cluster("study") as executor:
    print("plain", *sorted(executor.map(place, range(int(sys.argv[1])))))
    print("ranks", *sorted(executor.options(ranks=int(sys.argv[1])).submit(places).result()))
"""


@pytest.mark.long
@pytest.mark.parametrize("options", ["--ntasks-per-node=2 --gpus-per-task=1", "-c2 --gpus=4", "--gpus=3"])
def test_calls_get_the_gpus_of_the_job(guest, options):
    write(guest, "run.py", GPUS)
    is_even = options != "--gpus=3"
    guest.ok("head", f"sbatch -N2 {options} -o out --wrap 'python run.py {4 if is_even else 2}; touch ended'")
    guest.ok("head", "for _ in $(seq 250); do [ -e ended ] || sleep 0.2; done")  # `sbatch --wait` polls too rarely.
    even, uneven = ["plain n1:0 n1:1 n2:0 n2:1", "ranks n1:0 n1:1 n2:0 n2:1"], ["1 to 2 GPUs", "ranks n1:0 n2:0"]
    assert all(text in read(guest, "out") for text in (even if is_even else uneven)), read(guest, "out")


@pytest.mark.long
def test_every_stage_of_a_pipeline_hears_why_there_are_no_nodes(guest):
    script = """
        import penstock

        cases = {"invalid partition": {"options": "-p none"}, "no such module": {"setup": "echo no such module; false"}}
        for reason, settings in cases.items():
            with penstock.Executor.cluster("study", time="10m", cpus=1, **settings) as executor:
                first = executor.submit(abs, -1)
                assert reason in str(executor.submit(str, executor.submit(float, first)).exception())
                assert reason in str(executor.submit(int, first).exception())
    """
    python(guest, script)


@pytest.mark.long
@pytest.mark.parametrize("first", ["/usr/bin/sbatch", "true"])
def test_a_first_sbatch_that_times_out_leads_to_exactly_one_job(guest, first):
    stand_in = f"""\
        #!/bin/sh
        rm "$0"; {first} "$@" >/dev/null
        echo "sbatch: error: Batch job submission failed: Socket timed out on send/recv operation" >&2; exit 1
    """
    write(guest, "sbatch", stand_in)
    script = """
        import os, penstock

        os.chmod("sbatch", 0o700)
        os.environ["PATH"] = os.getcwd() + ":" + os.environ["PATH"]
        with penstock.Executor.cluster("study", time="10m", cpus=1) as executor:
            assert executor.submit(abs, -1).result() == 1
    """
    assert "Socket timed out" in python(guest, script).stderr
    assert len(guest.ok("head", "squeue -h -t all -o %i").split()) == 1


@pytest.mark.long
def test_an_mpi_call_moves_to_a_node_that_becomes_idle(guest):
    script = """
        import os, socket, time, penstock

        def until(is_true):
            end = time.monotonic() + 45
            while not is_true():
                assert time.monotonic() < end
                time.sleep(0.05)

        def hold(number):
            os.mkdir(name := f"held/{socket.gethostname()}-{number}")
            until(lambda: not os.path.exists(name))

        def release(names):
            for name in names:
                os.rmdir(f"held/{name}")

        os.mkdir("held")
        with penstock.Executor.cluster("study") as executor:
            plain = [executor.submit(hold, number) for number in range(4)]
            until(lambda: len(os.listdir("held")) == 4)
            first, long, *of_n2 = sorted(os.listdir("held"))
            release([first])
            wide = executor.options(ranks=2).submit(socket.gethostname)
            until(wide.running)
            release(of_n2)
            print("ran on", wide.result())
            release([long])
    """
    write(guest, "run.py", script)
    guest.run("head", "sbatch --wait -N2 -c2 -o out --wrap 'python run.py'")
    assert "ran on n2" in read(guest, "out")
