"""`Executor.cluster` on a real Slurm, as a user without rights."""

import os
import textwrap
from collections import Counter

import pytest
from hpc.site import Site, why_not
from kit.waiting import wait_until

pytestmark = pytest.mark.slow

# Call N notes each of its starts in the directory `runs`, and waits for the file `gate/N`. It looks through C, or else
# the study would record that file as an input.
STORY = """
import ctypes, os, socket, sys, time
import penstock

def simulate(number):
    os.symlink("started", f"runs/{time.time_ns()} {number} {socket.gethostname()}")
    job = penstock.current_job()
    while ctypes.CDLL(None).access(b"gate/%d" % number, 0):
        if job.ending:
            job.save("halfway")
            raise penstock.Interrupted
        time.sleep(0.05)
    return number**2

def solve(squares):
    from mpi4py import MPI
    hosts = MPI.COMM_WORLD.allgather(socket.gethostname())
    return MPI.COMM_WORLD.allreduce(sum(squares[MPI.COMM_WORLD.rank :: 4])), sorted(set(hosts))

with penstock.Executor.cluster("study", files=[], time="10m", cpus=2, max_nodes=2, idle="1h") as executor:
    squares = []
    for square in executor.map(simulate, range(int(sys.argv[1]))):
        print("confirmed", len(squares), flush=True)
        squares.append(square)
    print(*executor.options(ranks=4).submit(solve, squares).result())
    print(executor.submit(abs, -len(squares)).result(), "calls")
"""


@pytest.fixture
def guest(request):
    if reason := why_not():
        pytest.skip(reason)
    with Site(is_guest=True, settings=getattr(request, "param", "")) as site:
        yield site


def write(site, name, text):
    site.ok("head", f"cat > {name}", textwrap.dedent(text))


def open_gate(site, number):
    site.ok("head", f"mkdir -p runs gate && cd gate && touch $(seq 0 {number - 1})")


def read(site, name):
    return (site.home / name).read_text() if (site.home / name).exists() else ""


def jobs(site, state="all"):
    return site.ok("head", "squeue -h -o %i" + f" -t {state}" * (state != "all")).split()


def runs(site):
    return [name.split()[1:] for name in sorted(os.listdir(site.home / "runs"))]


def until_all_is_free(site):
    wait_until(lambda: not jobs(site), "Slurm to have no jobs")
    line = "pgrep -af '[p]enstock|[h]ydra' | grep -v '[h]ost.sh'"  # The checkout's path may contain "penstock".
    left = {}

    def have_exited():
        left.update({host: site.run(host, line).stdout for host in ("head", "n1", "n2")})
        return not any(left.values())

    try:
        wait_until(have_exited, "all processes to exit")
    except AssertionError as error:
        error.add_note(f"These processes are left: {left}")
        raise


def test_one_script_runs_on_a_laptop_in_a_batch_job_and_from_the_login_node(guest):
    write(guest, "run.py", STORY)
    open_gate(guest, 4)
    laptop = guest.run("head", "PATH=${PATH%%:*} python run.py 4")
    assert laptop.stdout.endswith("14 ['head']\n4 calls\n"), laptop.stderr
    assert "on this machine, since it has no Slurm or PBS" in laptop.stderr

    with guest.running("head", "sbatch --wait -N2 -c2 -o job.out --wrap 'python run.py 8'") as log:
        wait_until(lambda: len(runs(guest)) == 8, "four calls to run at once")
        assert Counter(host for _, host in runs(guest)[4:]) == {"n1": 2, "n2": 2}, (runs(guest), read(guest, "job.out"))
        assert guest.ok("head", "penstock look study job list functions --status running").count("\n") == 3
        assert "cannot change a study" in guest.run("head", "penstock look study job cancel functions/7").stderr
        open_gate(guest, 8)
        until_all_is_free(guest)
    assert read(guest, "job.out").endswith("140 ['n1', 'n2']\n8 calls\n"), read(guest, "job.out") + log.read_text()

    open_gate(guest, 10)
    with guest.running("head", "python run.py 16") as log:
        wait_until(lambda: "confirmed 9" in log.read_text() and len(runs(guest)) == 14, "two nodes to be busy")
        guest.ok("head", f"scancel {jobs(guest)[0]}")
        wait_until(lambda: len(runs(guest)) == 16, "a new allocation to take over")
        secrets = [read(guest, key).strip() for key in guest.home.glob("study/penstock-study/run/*/*.key")]
        public = guest.ok("head", f"scontrol write batch_script {jobs(guest)[-1]} -") + guest.ok("n1", "ps axww")
        assert [each in public for each in secrets] == [False, False]
        guest.ok("head", "kill -9 $(pgrep -f '^python run.py')")
        until_all_is_free(guest)
    assert "its unfinished calls start again" in log.read_text()

    open_gate(guest, 16)
    assert guest.ok("head", "python run.py 16").endswith("1240 ['n1', 'n2']\n16 calls")
    until_all_is_free(guest)
    counts = Counter(int(number) for number, _ in runs(guest))
    assert [counts[number] for number in range(10)] == [1] * 10
    write(
        guest,
        "local.py",
        STORY.replace("cluster(", "local(").replace(', time="10m", cpus=2, max_nodes=2, idle="1h"', ""),
    )
    assert "simulate: 16 reused, 0 to run" in guest.run("head", "python local.py 16").stderr


def python(site, text, host="head"):
    write(site, "script.py", text)
    done = site.run(host, "python script.py")
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.mark.long
def test_a_call_continues_from_its_checkpoint_after_the_end_of_an_allocation(guest):
    done = python(
        guest,
        """
        import os, time, penstock

        def count():
            job = penstock.current_job()
            if job.saved:
                return job.saved, os.environ["SLURM_JOB_ID"]
            while not job.ending:
                time.sleep(0.05)
            job.save(os.environ["SLURM_JOB_ID"])
            raise penstock.Interrupted

        # The first allocation believes that it has 15 s until its calls must save.
        setup = "if mkdir first; then squeue() { echo $(($(date +%s) + 75)); }; fi"
        with penstock.Executor.cluster("study", cpus=1, max_nodes=1, setup=setup) as executor:
            print(*executor.submit(count).result())
        """,
    )
    assert done.stdout == "1 2\n"
    assert "did not succeed" not in guest.run("head", "penstock look study job stats functions/0").stdout
    until_all_is_free(guest)


@pytest.mark.long
def test_the_script_gets_the_real_reason_why_it_has_no_nodes(guest):
    done = python(
        guest,
        """
        import penstock, pytest

        def fails(reason, directory="study", stage={}, **settings):
            with penstock.Executor.cluster(directory, **settings) as executor:
                with pytest.raises(penstock.PenstockError, match=reason):
                    executor.options(**stage).submit(abs, -1).result()
                if stage:
                    assert executor.options(reuse=False).submit(abs, -2).result() == 2

        fails("invalid partition specified", options="--partition=nowhere")
        fails("can never start: the partition does not allow so much time", time="3h", cpus=1)
        fails("(?s)no pool has started.*no such module", setup="echo no such module; exit 3")
        fails("do the nodes see this directory", "/tmp/study")
        fails("ranks=9 needs 3 nodes of 4 ranks, and max_nodes is 2", stage={"ranks": 9}, max_nodes=2)
        with penstock.Executor.cluster("study", cpus=2, max_nodes=2, time="10m") as executor:
            for options in ({"ranks": 5}, {"cores": 3}, {"gpus": 1}, {"time_limit": "1h"}):
                with pytest.raises(penstock.InvalidArgument, match=[*options][0]):
                    executor.options(**options).submit(abs, -1)
        """,
    )
    assert "Traceback" not in done.stderr
    copies = guest.run("head", """srun -N2 python -c 'import penstock; penstock.Executor.cluster("study")'""")
    assert copies.stderr.count("start the script only once") == 2
    alone = guest.run("head", """salloc -Q -N2 python -c 'import penstock; penstock.Executor.local().shutdown()'""")
    assert "only one of this batch job's 2 nodes" in alone.stderr
    until_all_is_free(guest)


@pytest.mark.long
def test_the_script_says_if_the_nodes_cannot_reach_it(guest):
    python(
        guest,
        """
        import penstock, pytest

        with penstock.Executor.cluster("study", address="127.0.0.1") as executor:
            with pytest.raises(penstock.PenstockError, match="a firewall may keep the nodes from reaching"):
                executor.submit(abs, -1).result()
        """,
    )


WAITING = """
import sys, time, penstock
with penstock.Executor.cluster("study", cpus=4, max_nodes=3) as executor:
    list(executor.map(time.sleep, [500 + number for number in range(12)]))
"""


@pytest.mark.long
def test_no_allocation_outlives_ctrl_c_and_strangers_cannot_connect(guest):
    write(guest, "run.py", WAITING)
    blocker = guest.ok("head", "sbatch --parsable -N2 --exclusive --wrap 'sleep 500'")
    with guest.running("head", "env --default-signal=INT python run.py") as log:
        wait_until(lambda: "waiting for a node: the slurm job 2 is pending" in log.read_text(), "a note")
        guest.ok("head", f"scancel {blocker}")
        wait_until(lambda: guest.ok("head", "penstock look study pool list").count("\n") == 1, "two pools")
        port = read(guest, "study/penstock-study/data/endpoint").rpartition(":")[2].strip()
        strangers = f"""
            import glob, penstock, pytest
            from penstock.common.sockets.curve import new_keys
            from penstock.protocol.users.addresses import Token

            token = Token.parse(open(*glob.glob("study/*/run/*/pools.key")).read())
            other_broker = token.address._replace(nodes={{"tcp://head:{port}": new_keys().public}})
            with pytest.raises(penstock.Unauthenticated, match="encrypted connections only"):
                penstock.connect("tcp://head:{port}")
            for wrong in (token._replace(secret=new_keys().secret), token._replace(address=other_broker)):
                with pytest.raises(penstock.Unauthenticated):
                    penstock.connect(token=str(wrong))
        """
        python(guest, strangers, "n1")
        assert len(jobs(guest, "pending")) == 1
        guest.ok("head", "kill -INT $(pgrep -f '^python run.py')")
        until_all_is_free(guest)
    assert not [*guest.home.glob("study/penstock-study/run/*")]


@pytest.mark.long
def test_pools_exit_when_all_processes_of_their_script_are_killed_and_the_next_run_cancels_the_rest(guest):
    write(guest, "run.py", WAITING)
    with guest.running("head", "python run.py"):
        wait_until(lambda: len(jobs(guest)) == 3, "three allocations")
        wait_until(lambda: guest.ok("head", "penstock look study pool list").count("\n") == 1, "two pools")
        guest.ok("head", f"scontrol hold {jobs(guest, 'pending')[0]}")
        guest.ok("head", "kill -9 $(pgrep -f '[e]xecutor.local.process') $(pgrep -f '^python run.py')")
        wait_until(lambda: jobs(guest) == ["3"], "the running pools to exit within a minute", 60)
    assert "shown as running were interrupted" in guest.run("head", "penstock look study job list").stderr
    python(guest, "import penstock; penstock.Executor.local('study').shutdown()")
    until_all_is_free(guest)


LIMITS = "JobAcctGatherType=jobacct_gather/linux\nJobAcctGatherFrequency=task=5\nJobAcctGatherParams=OverMemoryKill"


@pytest.mark.long
@pytest.mark.parametrize("guest", [LIMITS], indirect=True, ids=["OverMemoryKill"])
def test_a_call_that_exceeds_the_memory_of_its_allocation_says_so(guest):
    done = python(
        guest,
        """
        import time, penstock

        def grow(mebibytes):
            data = b"x" * (mebibytes << 20)
            time.sleep(100 * (mebibytes > 1))
            return len(data)

        with penstock.Executor.cluster("study", cpus=1, node_memory="300MiB", max_nodes=1) as executor:
            print(executor.submit(grow, 500).exception())
            assert executor.submit(grow, 1).result() == 1 << 20
        """,
    )
    assert "run out of memory: the Slurm job's memory limit is 300 MiB" in done.stdout


@pytest.mark.long
def test_an_mpi_call_can_use_all_cpus_of_a_batch_job_whose_nodes_differ(guest):
    script = """
        import penstock

        def size():
            from mpi4py import MPI
            return MPI.COMM_WORLD.size

        with penstock.Executor.cluster("study") as executor:
            print([executor.options(ranks=ranks).submit(size).result() for ranks in (3, 2)])
    """
    write(guest, "uneven.py", script)
    assert guest.ok("head", "salloc -Q -N2 -n3 python uneven.py") == "[3, 2]"
    until_all_is_free(guest)


WITH_SOLVER = """
    import multiprocessing, os, signal, subprocess, penstock

    def solve(how):
        command = f"echo early; touch started{how}; until test -e $(echo ga)te; do sleep 0.1; done; echo late"
        run = lambda: subprocess.run(command, shell=True, capture_output=True, text=True).stdout.split()[-1]
        if how == 4:
            signal.signal(signal.SIGTERM, lambda *_: None)
        if how in (0, 4):
            return run()
        if how > 5:
            context = multiprocessing.get_context("spawn" if how == 6 else "forkserver")
            (process := context.Process(target=subprocess.getoutput, args=[command])).start()
            return process.join() or process.exitcode
        if how == 5:
            lingering = f"trap 'echo partial; sleep 9' TERM; {command}"
            lines = subprocess.Popen(lingering, shell=True, stdout=subprocess.PIPE, text=True).stdout
            return next(lines) and next(lines).strip()
        if how == 1:
            return penstock.current_job().step("solver", run)
        return os.popen(command).read().split()[-1] if how == 2 else os.system(command)

    if __name__ == "__main__":
        with penstock.Executor.cluster("study", files=[], time="10m", cpus=4, max_nodes=1) as executor:
            print(*executor.map(solve, range(8)))
"""


@pytest.mark.long
def test_the_result_of_a_call_whose_subprocess_slurm_has_ended_is_not_kept(guest):
    write(guest, "solve.py", WITH_SOLVER)
    guest.ok("head", "sbatch -N2 -c4 --wrap 'python solve.py'")
    wait_until(lambda: len([*guest.home.glob("started*")]) == 8, "the solvers to start")
    guest.ok("head", f"scancel {jobs(guest)[0]}")
    until_all_is_free(guest)
    assert guest.ok("head", "touch gate && python solve.py").splitlines()[-1] == "late late late 0 late late 0 0"


@pytest.mark.long
def test_setup_applies_in_a_batch_job_too_and_decides_which_results_are_reused(guest):
    script = """
        import os, defaults, penstock

        def basis(): return os.environ["BASIS"] or defaults.BASIS

        with penstock.Executor.cluster("study", time="10m", cpus=1, setup="source basis.sh") as executor:
            print(executor.submit(basis).result(), executor.submit(abs, -1).result())
    """
    write(guest, "basis.py", script)
    write(guest, "defaults.py", "import os; BASIS = os.getenv('BASIS')")
    write(guest, "basis.sh", "source site.sh")
    write(guest, "site.sh", "export BASIS=$SIZE")

    def run(value, start=""):
        return guest.ok("head", f"SIZE={value} {start} python basis.py 2>&1")

    assert "small 1" in run("small")
    assert "basis: 1 reused" in run("small", "salloc -N1")
    changed = run("large", "salloc -N1")
    assert all(each in changed for each in ("large 1", "the setup of the nodes", "calls get defaults.BASIS from")), (
        changed
    )
    assert "basis: 1 reused" in run("large")
    local = "import penstock; penstock.Executor.local('study').submit(abs, -1).result()"
    assert "from a run with `setup`" in guest.ok("head", f'python -c "{local}" 2>&1')


@pytest.mark.long
@pytest.mark.parametrize(("start", "expected"), [("setsid", "whole"), ("nohup", "whole"), ("true", "saved")])
def test_a_solver_in_the_background_counts_as_a_subprocess_but_a_finished_one_does_not(guest, start, expected):
    script = """
        import os, pathlib, time, penstock

        def solve(start):
            job, output = penstock.current_job(), pathlib.Path(f"out-{start}")
            loop = "until test -e $(echo ga)te; do sleep 0.1; done"
            os.system(f"{start} sh -c 'trap \\"echo partial; exit\\" TERM; {loop}; echo whole' >{output} &")
            time.sleep(2)  # This is longer than the time for which the exit of a subprocess counts.
            os.symlink("yes", f"started {time.time_ns()}")
            while not (text := output.read_text().strip() or job.saved):
                if start == "true" and job.ending:
                    job.save("saved")
                    raise penstock.Interrupted
                time.sleep(0.05)
            return text

        with penstock.Executor.cluster("study", time="10m", cpus=1, max_nodes=1) as executor:
            print(executor.submit(solve, os.environ["START"]).result())
    """
    write(guest, "solve.py", script)
    guest.ok("head", f"START={start} python solve.py >printed 2>errors </dev/null &")
    wait_until(lambda: [*guest.home.glob("started*")], "the solver to start")
    guest.ok("head", f"scancel {(first := jobs(guest)[0])}")
    wait_until(lambda: first not in jobs(guest), "the allocation to end")
    guest.ok("head", "touch gate")
    wait_until(lambda: read(guest, "printed"), "the result")
    assert read(guest, "printed").strip() == expected


@pytest.mark.long
def test_a_waiting_mpi_call_moves_to_an_idle_node(guest):
    script = """
        import os, time, penstock

        def meet(number):
            os.makedirs(f"here/{number}", exist_ok=True)
            while len(os.listdir("here")) < 2:
                time.sleep(0.05)
            return os.environ["SLURM_JOB_ID"]

        with penstock.Executor.cluster("study", time="10m", cpus=2, max_nodes=2) as executor:
            print(len({*executor.options(ranks=2).map(meet, range(2), timeout=60)}))
    """
    write(guest, "meet.py", script)
    assert guest.ok("head", "python meet.py") == "2"


@pytest.mark.long
def test_the_script_says_that_an_mpi_call_is_waiting_for_an_ordinary_call(guest):
    script = """
        import logging, os, time, penstock

        def wait_for(name):
            for _ in range(1_200):
                if os.path.exists(name):
                    return name
                time.sleep(0.05)

        def block():
            os.mkdir("started")
            return wait_for("told")

        class Listener(logging.Handler):
            def emit(self, record):
                if "waiting for 2 nodes: an MPI call" in record.getMessage():
                    os.mkdir("told")

        logging.getLogger("penstock").addHandler(Listener())
        with penstock.Executor.cluster("study") as executor:
            first = executor.submit(block)
            wait_for("started")
            print(executor.options(ranks=2).submit(abs, -2).result(), first.result())
    """
    write(guest, "wide.py", script)
    assert "2 told" in guest.ok("head", "salloc -N2 python wide.py")


@pytest.mark.long
def test_a_task_with_all_ranks_gets_the_world_that_mpiexec_gets_in_the_batch_job(guest):
    script = """
        import penstock

        @penstock.task(queue="sizes", ranks="all")
        def size(comm): return comm.size

        with penstock.Executor.cluster("study") as executor:
            print("size", executor.submit(size).result())
    """
    write(guest, "run.py", script)
    lines = "mpiexec echo rank; python run.py"
    guest.ok("head", f"sbatch --wait -N2 --ntasks-per-node=2 -o job.out --wrap '{lines}'")
    printed = read(guest, "job.out").splitlines()
    assert (printed.count("rank"), "size 4" in printed) == (4, True), printed
    assert "the size of the nodes is not known" in guest.run("head", "python run.py").stderr


@pytest.mark.long
def test_a_call_that_is_wider_than_the_partition_fails_and_others_go_on(guest):
    script = """
        import os, penstock

        with penstock.Executor.cluster("study", cpus=1, time="10m") as executor:
            print(executor.options(ranks=3).submit(abs, -1).exception(50))
            print(executor.submit(os.system, "mpiexec true").result())
    """
    write(guest, "run.py", script)
    done = guest.run("head", "python run.py")
    # Slurm changes its reason for such a job after a moment, and the script may see either one.
    assert "its partition allows 2" in done.stdout or "so many nodes" in done.stdout, done.stderr
    assert (done.stdout.split()[-1], "does not get the whole batch job" in done.stderr) == ("0", True)


@pytest.mark.long
def test_each_rank_of_a_call_can_start_mpiexec_on_the_nodes_of_that_call(guest):
    script = """
        import subprocess, sys, penstock

        def launch():
            from mpi4py import MPI
            return MPI.COMM_WORLD.allgather(sorted(subprocess.getoutput("mpiexec -n 2 hostname").split()))

        if sys.argv[1:]:
            sys.stdout.write(f"{launch()}\\n")
        else:
            with penstock.Executor.cluster("study") as executor:
                print(executor.options(ranks=2).submit(launch).result())
    """
    write(guest, "run.py", script)
    control = guest.ok("head", "SLURM_OVERLAP=1 salloc -Q -N2 mpiexec -n 2 python run.py control").splitlines()[0]
    assert guest.ok("head", "salloc -Q -N2 python run.py") == control == str([["n1", "n2"]] * 2)


@pytest.mark.long
def test_a_batch_job_that_is_cancelled_keeps_the_output_of_subprocesses(guest):
    script = """
        import os, penstock

        with penstock.Executor.cluster("study") as executor:
            executor.submit(os.system, "echo not converged; sleep 500").result()
    """
    write(guest, "run.py", script)
    job = guest.ok("head", "sbatch --parsable -o job.out --wrap 'python run.py'")
    wait_until(lambda: "not converged" in read(guest, f"study/penstock-study/logs/job-{job}.log"), "the output")
    assert "penstock-study/logs" not in read(guest, "job.out"), "nothing has failed"
    guest.ok("head", f"scancel {job}")
    until_all_is_free(guest)
    assert "not converged" in read(guest, f"study/penstock-study/logs/job-{job}.log")


@pytest.mark.long
@pytest.mark.parametrize("guest", ["MpiDefault=none"], indirect=True)
def test_srun_in_a_call_has_the_options_of_the_batch_job_and_not_those_of_the_pool(guest):
    script = """
        import subprocess, penstock

        def launch():
            command = "srun -n 4 sh -c 'echo $SLURM_PROCID $(hostname) $PMI_SIZE $SLURM_CPUS_PER_TASK'"
            return sorted(subprocess.getoutput(command).splitlines())

        print(launch())
        with penstock.Executor.cluster("study") as executor:
            print(executor.submit(launch).result())
    """
    write(guest, "run.py", script)
    printed = guest.ok("head", "SLURM_MPI_TYPE=pmi2 salloc -Q -N2 --ntasks-per-node=2 python run.py")
    assert printed.splitlines() == [str(["0 n1 4", "1 n1 4", "2 n2 4", "3 n2 4"])] * 2
    script = """
        import os, penstock

        with penstock.Executor.cluster("study", cpus=1, max_nodes=2) as executor:
            for each in (executor, executor.options(ranks=2)):
                print(each.submit(os.getenv, "SLURM_MPI_TYPE").result())
    """
    write(guest, "login.py", script)
    assert guest.ok("head", "SLURM_MPI_TYPE=pmi2 python login.py").split() == ["pmi2"] * 2


@pytest.mark.long
@pytest.mark.parametrize(("option", "nodes"), [("", 1), ("--batch", 1), ("--batch", 2)])
def test_a_warning_signal_to_the_steps_or_the_batch_script_reaches_the_pool(guest, option, nodes):
    script = f"""
        import os, subprocess, time, penstock

        def solve(uses_srun):
            job = penstock.current_job()
            if os.environ["SLURM_JOB_ID"] != "1":
                return job.saved or "whole"
            if uses_srun:
                solver = "trap 'echo partial; exit' TERM; mkdir $(echo star)ted; sleep 500"
                return subprocess.run(["srun", "-n1", "sh", "-c", solver], capture_output=True).stdout
            os.symlink(".", "started")
            while not job.ending:
                time.sleep(0.05)
            job.save("saved")
            raise penstock.Interrupted

        with penstock.Executor.cluster("study", cpus=1, nodes={nodes}, max_nodes={nodes}) as executor:
            print("result", executor.submit(solve, {not option}).result())
    """
    write(guest, "run.py", script)
    with guest.running("head", "python run.py") as log:
        wait_until((guest.home / "started").exists, "the call to start")
        guest.ok("head", f"scancel --signal=TERM {option} 1")
        wait_until(lambda: "result " in log.read_text(), "the result")
        until_all_is_free(guest)
    assert f"result {'saved' if option else 'whole'}" in log.read_text()


@pytest.mark.long
def test_the_solvers_of_several_calls_run_at_once_and_on_all_nodes(guest):
    script = """
        import os, subprocess, sys, penstock
        from concurrent.futures import ProcessPoolExecutor

        def solve(launcher, place):
            meet = f"touch {place}/$(hostname)$$; until test $(ls {place} | wc -l) = 2; do sleep 0.1; done; hostname"
            return subprocess.check_output([*launcher.split(), "timeout", "40", "sh", "-c", meet], text=True).strip()

        def run(executor):
            for launcher in sys.argv[1:]:
                os.mkdir(place := os.urandom(4).hex())
                print(len({*executor.map(solve, [launcher] * 2, [place] * 2)}))

        if __name__ == "__main__":
            with penstock.Executor.cluster("study", cpus=2, max_nodes=1) as executor:
                run(executor)
                if "SLURM_JOB_ID" in os.environ:
                    run(executor.options(ranks=1))
                    run(ProcessPoolExecutor(2))
    """
    write(guest, "run.py", script)
    assert guest.ok("head", "salloc -Q -N2 python run.py 'srun -N1 -n1 --exact'").split() == ["2"] * 3
    assert guest.ok("head", "python run.py 'srun -n1' 'mpiexec -n 1'").split() == ["1"] * 2


@pytest.mark.long
@pytest.mark.parametrize(("name", "ranks"), [("USR1", 0), ("INT", 0), ("URG", 0), ("USR1", 4), ("USR2", 4)])
def test_a_solver_that_a_warning_signal_stops_runs_exactly_once_more(guest, name, ranks):
    solver = f"""
        import os, signal, sys, time

        signal.signal(signal.SIG{name}, lambda *_: (os.write(1, b"partial"), os._exit(0)))
        os.mkdir(f"started-{{os.urandom(4).hex()}}")
        time.sleep(500 * (sys.argv[1] == "1"))
        print("whole")
    """
    script = f"""
        import signal, subprocess, penstock

        def solve(has_handler):
            if has_handler:
                signal.signal(signal.SIG{name}, lambda *_: None)
            is_first = penstock.current_job().attempt == 1
            return subprocess.check_output(["python", "solver.py", str(int(is_first))], text=True).strip()

        with penstock.Executor.cluster("study") as executor:
            print("result", *{{*executor.options(ranks={ranks or None}).map(solve, {[True] + [False] * (not ranks)})}})
    """
    write(guest, "solver.py", solver)
    write(guest, "run.py", script)
    guest.ok("head", f"sbatch -N{2 if ranks == 4 else 1} -c2 -o job.out --wrap 'python run.py'")
    wait_until(lambda: len([*guest.home.glob("started-*")]) == (ranks or 2), "the solvers to start")
    guest.ok("head", f"scancel --signal={name} 1")
    until_all_is_free(guest)
    printed = read(guest, "job.out")
    assert "result whole\n" in printed, printed
    is_lost = name == "USR2" and "an attempt is lost" in printed  # The launcher of MPICH dies of this signal.
    assert is_lost or f"SIG{name} has reached a subprocess" in printed, printed
    assert len([*guest.home.glob("started-*")]) == 2 * (ranks or 2)


@pytest.mark.long
@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_a_value_is_not_reused_if_its_call_has_handled_a_signal_itself(guest, name):
    script = f"""
        import ctypes, itertools, operator, os, signal, subprocess, time, penstock

        def iterate(how):
            if os.environ["SLURM_JOB_ID"] != "1" or penstock.current_job().attempt > 1:
                return "whole"
            if how == "shell":
                subprocess.run("mkdir $(echo star)ted-shell; sleep 500", shell=True, check=True)
            if how == "gil":  # No other thread runs while this handler is installed.
                libc, number = ctypes.PyDLL(None), signal.SIG{name}
                libc.PyOS_getsig.restype = ctypes.c_void_p
                before = ctypes.c_void_p(libc.PyOS_getsig(number))
                steps = [(libc.signal, number, libc.getpid), (libc.sleep, 2), (libc.symlink, b".", b"started-gil")]
                list(itertools.starmap(operator.call, [*steps, (libc.sleep, 10), (libc.signal, number, before)]))
                return "partial"
            libc, stops = ctypes.CDLL(None), []
            if how == "c":
                libc.signal(signal.SIG{name}, libc.getpid)
            else:
                before = signal.signal(signal.SIG{name}, lambda *_: stops.append(1))
            time.sleep(2)  # Workers sample the handlers of calls that take some time.
            os.symlink(".", f"started-{{how}}")
            if how == "c":
                libc.sleep(10)
            else:
                while not stops:
                    time.sleep(0.01)
                signal.signal(signal.SIG{name}, before)
            return "partial"

        def solve(how): return penstock.current_job().step("all", iterate, how) if how == "step" else iterate(how)

        with penstock.Executor.cluster("study", files=[]) as executor:
            print("result", *executor.map(solve, ["python", "c", "gil", "step", "shell"]))
    """
    write(guest, "run.py", script)
    guest.ok("head", "sbatch -N2 -c3 -o job.out --wrap 'python run.py'")
    wait_until(lambda: len([*guest.home.glob("started-*")]) == 5, "the calls to start")
    guest.ok("head", "scancel 1" if name == "TERM" else f"scancel --signal={name} 1")
    until_all_is_free(guest)
    if name != "TERM":
        printed = read(guest, "job.out")
        assert (printed.count("may have stopped early"), "partial whole" in printed) == (4, True), printed
    assert guest.ok("head", "salloc -Q python run.py") == "result" + " whole" * 5
