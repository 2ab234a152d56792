"""Executors and bundles run code on MPI ranks. The control is the same function under mpiexec."""

import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SOLVER = """
import sys
import numpy as np
from mpi4py import MPI

SCALE = 1

def solve(values):
    comm = MPI.COMM_WORLD
    sys.stdout.write(f"rank {comm.rank} of {comm.size}\\n")
    total = comm.allreduce(SCALE * float(np.sum(values[comm.rank :: comm.size])) * (comm.rank + 1))
    return (total, sys.argv[1:]) if comm.rank == 0 else (it for it in "this cannot be pickled")
"""
PREPARE = "import numpy as np, solver\nsolver.SCALE = 3\nvalues = np.arange(300_000.0)\n"


@pytest.mark.long
@pytest.mark.parametrize("ranks", [2, 3])
def test_a_function_gives_the_result_and_the_output_that_it_gives_under_mpiexec(desk, ranks):
    desk.write("solver.py", SOLVER)
    desk.write(
        "plain.py", PREPARE + "result = solver.solve(values)\nif type(result) is tuple: print(f'{result}\\n', end='')"
    )
    control = desk.run(Path(sys.executable).with_name("mpiexec"), "-n", str(ranks), sys.executable, "plain.py", "x")
    calls = f"""
import penstock
with penstock.Executor.local(max_workers=2) as executor:
    first = executor.options(ranks={ranks}).submit(solver.solve, executor.submit(np.copy, values)).result()
    second = executor.options(ranks={ranks}).submit(solver.solve, values).result()
    assert executor.submit(abs, -1).result() == 1
print(first)
print(second)
"""
    done = desk.run(sys.executable, desk.write("study.py", PREPARE + calls), "x")
    assert sorted(done.stdout.splitlines()) == sorted(control.stdout.splitlines() * 2)
    assert ("shares the 2 workers" in done.stderr) == (ranks == 3)


@pytest.mark.long
def test_errors_of_any_rank_reach_the_future_and_the_executor_goes_on(desk):
    desk.python("""
        import os, sys, penstock, pytest
        from concurrent.futures.process import BrokenProcessPool

        class Diverged(Exception): ...

        def solve(how):
            from mpi4py import MPI
            if MPI.COMM_WORLD.rank == 1 and how == "raise":
                raise Diverged(7)
            if how == "crash":
                os._exit(3)
            if how == "exit":
                sys.exit(0)
            return MPI.COMM_WORLD.allreduce(1)

        with penstock.Executor.local(max_workers=2) as executor:
            wide = executor.options(ranks=2)
            with pytest.raises(Diverged, match="7"):
                wide.submit(solve, "raise").result()
            with pytest.raises(BrokenProcessPool):
                wide.options(max_failures=1).submit(solve, "crash").result()
            assert [*wide.map(solve, ["exit", "", ""], chunksize=3)] == [None, 2, 2]
            with pytest.raises(penstock.InvalidArgument, match="can never fit on this machine"):
                executor.options(ranks=5000).submit(solve, "")
    """)


TASKS = """
from pathlib import Path
from penstock import task

@task(queue=QUEUE, name="add", ranks=2, bundle=BUNDLE)
def add(comm, x, y=10):
    Path("runs").open("a").write("add ")
    return comm.allreduce(FACTOR * x + y + (int(Path("data").read_text()) if comm.rank == 1 else 0))

@task(queue=QUEUE, name="squares", ranks=2, batch=True, bundle=BUNDLE)
def squares(comm, jobs):
    Path("runs").open("a").write("square " * len(jobs))
    comm.barrier()
    return [ValueError("odd") if job["x"] == 13 else [FACTOR * job["x"] ** 2, comm.rank] for job in jobs]

@task(queue=QUEUE, name="cubes", ranks=2, batch=True, bundle=BUNDLE)
def cubes(comm, jobs):
    return [job["x"] ** 3 for job in jobs]
"""


@pytest.mark.long
def test_a_study_runs_mpi_tasks_and_reuses_them_until_their_code_or_the_file_of_any_rank_changes(desk):
    def run(factor, data):
        desk.write("tasks.py", TASKS.replace("FACTOR", str(factor)).replace("BUNDLE", "False"))
        desk.write("data", str(data))
        (log := desk.directory / "runs").touch()
        earlier = log.read_text()
        desk.python(f"""
            import functools, os, time, penstock, pytest
            from tasks import add, cubes, squares

            def wait_for(path):
                for _ in range(2_000):
                    time.sleep(0.05 * (not os.path.exists(path)))

            with penstock.Executor.local("study", max_workers=2) as executor:
                assert executor.submit(functools.partial(add, 1), y=5).result() == 2 * ({factor} + 5) + {data}
                # Idle ranks could take each call as it arrives, and a batch of one has only the first rank.
                executor.options(ranks=2).submit(wait_for, gate := f"gate-{{os.getpid()}}")
                futures = [executor.submit(each, x=x) for each in (squares, cubes) for x in range(40)]
                os.mkdir(gate)
                with pytest.raises(ValueError, match="odd"):
                    futures.pop(13).result()
                found = [each.result() for each in futures]
                assert [it for it in found if type(it) is int] == [x**3 for x in range(40)]
                squared = [it for it in found if type(it) is list]
                assert [it for it, _ in squared] == [{factor} * x**2 for x in range(40) if x != 13]
                assert {{rank for _, rank in squared}} == {{0, 1}}
        """)
        runs = log.read_text().removeprefix(earlier).split()
        return runs.count("add"), runs.count("square")

    assert [run(1, 100), run(1, 100), run(1, 2000), run(30, 2000)] == [(2, 40), (0, 1), (2, 1), (2, 40)]


@pytest.mark.long
def test_mpi_tasks_and_functions_bring_their_code_to_a_shared_pool(desk):
    (desk.directory / "elsewhere").mkdir()
    desk.pool("--allow=*", "--ranks=2", cwd="elsewhere")
    desk.write("data", "100")
    for factor in (1, 30):
        desk.write("tasks.py", TASKS.replace("FACTOR", str(factor)).replace("BUNDLE", "True"))
        desk.write("plain.py", f"def size():\n    from mpi4py import MPI\n    return {factor} * MPI.COMM_WORLD.size")
        desk.python(f"""
            import penstock, plain
            from tasks import add, cubes, squares

            with penstock.connect() as client, penstock.Executor(queue=QUEUE) as executor:
                assert add.submit(client, 1).result(100) == 2 * ({factor} + 10) + 100
                arrays = [each.submit_many(client, [{{"x": x}} for x in range(9)]) for each in (squares, cubes)]
                assert [it for it, _ in arrays[0].results(100)] == [{factor} * x**2 for x in range(9)]
                assert arrays[1].results(100) == [x**3 for x in range(9)]
                assert executor.options(ranks=2).submit(plain.size).result(100) == 2 * {factor}
        """)


@pytest.mark.long
def test_a_call_fails_with_the_reason_if_mpi_does_not_start_and_other_calls_go_on(desk):
    desk.write("broken/mpi4py/__init__.py", "raise ImportError('libmpi.so is missing')")
    desk.python(
        """
        import penstock, pytest

        with penstock.Executor.local(max_workers=1) as executor:
            with pytest.raises(Exception, match="libmpi.so is missing"):
                executor.options(ranks=1).submit(abs, -1).result(100)
            assert executor.submit(abs, -2).result(100) == 2
        """,
        PYTHONPATH=str(desk.directory / "broken"),
    )


@pytest.mark.long
def test_a_study_notices_the_files_of_mpi_io(desk):
    script = """
        import os, sys, numpy as np, penstock

        def double():
            from mpi4py import MPI
            comm, value = MPI.COMM_WORLD, np.zeros(1)
            source = MPI.File.Open(comm, "in" + ".bin")
            source.Read_at_all(0, value)
            target = MPI.File.Open(comm, amode=MPI.MODE_CREATE | MPI.MODE_WRONLY, filename="out" + ".bin")
            target.Write_at_all(8 * comm.rank, 2 * value)
            source.Close(), target.Close()
            assert isinstance(MPI.FILE_NULL, MPI.File)

        np.full(1, float(sys.argv[1])).tofile("in.bin")
        if sys.argv[2:]:
            os.remove("out.bin")
        with penstock.Executor.local("study") as executor:
            executor.options(ranks=2).submit(double).result()
        print(np.fromfile("out.bin").tolist())
    """
    runs = [desk.run(sys.executable, desk.write("io_study.py", script), *words.split()) for words in ("1", "2", "2 rm")]
    assert [each.stdout for each in runs] == ["[2.0, 2.0]\n", "[4.0, 4.0]\n", "[4.0, 4.0]\n"]


@pytest.mark.long
def test_ranks_are_warned_if_they_expect_to_save_their_own_values(desk):
    script = """
        import sys, penstock

        def solve(is_own):
            from mpi4py import MPI
            job, share = penstock.current_job(), MPI.COMM_WORLD.rank * is_own
            job.step("share", lambda: share) if sys.argv[1] == "step" else [job.save(share) for _ in range(50)]

        with penstock.Executor.local("study") as executor:
            executor.options(ranks=2).submit(solve, False).result()
            print("second call", file=sys.stderr, flush=True)
            executor.options(ranks=2).submit(solve, True).result()
    """
    for how, warning in ("step", "runs only on the first rank"), ("save", "only the first rank's is stored"):
        first, second = desk.run(sys.executable, desk.write("saves.py", script), how).stderr.split("second call")
        assert (first, second.count(warning), "cannot identify" in second) == ("", 1, False)


@pytest.mark.long
def test_a_checkpoint_is_dropped_if_a_file_that_another_rank_has_read_has_changed(desk):
    script = """
        import penstock

        def simulate():
            from mpi4py import MPI
            comm, job = MPI.COMM_WORLD, penstock.current_job()
            if (saved := job.saved) is not None:
                return saved
            job.save(comm.bcast(open("k" + ".txt").read() if comm.rank == 1 else None, 1))
            raise RuntimeError("interrupted")

        with penstock.Executor.local("study") as executor:
            future = executor.options(ranks=2).submit(simulate)
            print(future.exception() or future.result())
    """
    printed = []
    for text in "old", "newer", None:
        text and desk.write("k.txt", text)
        printed += desk.run(sys.executable, desk.write("checkpoints.py", script)).stdout.split()
    assert printed == ["interrupted", "interrupted", "newer"]


GRID = """
from mpi4py import MPI

comm, SCALE, mine = MPI.COMM_WORLD, 1, []
rank, size = comm.rank, comm.size
if rank == 0:
    role = "root"
else:
    role = "worker"
for item in range(rank, 6, size):
    mine.append(item)

def own(): return comm.Get_rank()
def start():
    global started
    started = own()

class Domain:
    width = 12 // size
    def __init__(self): self.place = own()

start()
domain, total, options = Domain(), comm.allreduce(1), {"rank": own()}

def report(): return comm.gather([SCALE * rank, size, role, mine, started, domain.place, Domain.width, total, options])
"""


@pytest.mark.long
def test_each_rank_keeps_what_a_module_derives_from_its_communicator(desk):
    desk.write("grid.py", GRID)
    plain = "import grid; grid.SCALE = 3; (it := grid.report()) and print(it)"
    control = desk.run(Path(sys.executable).with_name("mpiexec"), "-n", "2", sys.executable, "-c", plain)
    done = desk.python("""
        import sys, grid, numpy, penstock, pytest
        from grid import comm, size

        grid.SCALE, rank, generator = 3, comm.Get_rank(), numpy.random.default_rng()
        with penstock.Executor.local(max_workers=2) as executor:
            wide = executor.options(ranks=2)
            print(wide.submit(grid.report).result())
            assert wide.submit(lambda: comm.allreduce(grid.rank)).result() == 1
            wide.submit(lambda: penstock.current_job().save((1, comm.gather(comm.rank)))).result()
            for name, function in ("rank", lambda: rank), ("size", lambda: size):
                with pytest.raises(penstock.InvalidArgument, match=f"the script computes {name} with MPI"):
                    wide.submit(function).result()
            print("so far", file=sys.stderr)
            wide.submit(lambda: generator.random()).result()
    """)
    assert done.stdout == control.stdout
    (warning,) = done.stderr.partition("so far")[0].splitlines()
    assert "uses MPI as a single rank" in warning
    assert "seed them inside the function" in done.stderr


HIDDEN = """
import numpy as np, settings
from mpi4py import MPI

comm = MPI.COMM_WORLD
mine, state, mask, total = [], {}, np.zeros(4), np.zeros(1)
OPTIONS = {"step": 1}

def prepare(rank):
    global low
    low = state["rank"] = rank

def part(rank=comm.rank): return rank

np.random.seed(comm.rank)
sample, settings.PLACE = np.random.randint(1000), comm.rank
for item in range(4):
    if item % comm.size != comm.rank:
        continue
    mine.append(item)
mask[comm.rank :: comm.size] = 1
prepare(comm.rank)
comm.Allreduce(sendbuf=np.ones(1), recvbuf=total)

def report(): return comm.gather([sample, mine, mask, low, state, total, part(), settings.PLACE, OPTIONS])
"""


@pytest.mark.long
def test_values_that_depend_on_the_rank_in_hidden_ways_are_kept_in_a_module_and_get_a_warning_in_the_script(desk):
    desk.write("hidden.py", HIDDEN), desk.write("settings.py", "PLACE = None")
    start = "from hidden import OPTIONS, report\ndict.update(OPTIONS, step=2)\n"
    mpiexec = Path(sys.executable).with_name("mpiexec")
    control = desk.run(mpiexec, "-n", "2", sys.executable, "-c", start + "(it := report()) and print(it)")
    call = "import penstock\nwith penstock.Executor.local(ranks=2) as it: print(it.submit({}).result())"
    done = desk.python(start + call.format("report"))
    assert (done.stdout, "keeps its own" in done.stderr) == (control.stdout, True)
    assert "uses MPI as a single rank" in desk.python(HIDDEN + call.format("lambda: sample")).stderr


@pytest.mark.long
def test_a_change_that_the_ranks_may_miss_on_import_gets_a_warning(desk):
    desk.write("settings.py", "CELLS = 4")
    desk.write(
        "mesh.py",
        """
        import settings

        def world():
            from mpi4py.MPI import COMM_WORLD as comm
            return comm

        rank, step = world().rank, world().bcast(1 / settings.CELLS)
    """,
    )
    done = desk.python("""
        import mesh, penstock, settings

        settings.CELLS = 8
        setattr(mesh, "step", 0.5)
        with penstock.Executor.local(ranks=2) as executor:
            assert executor.submit(lambda: mesh.step and mesh.world().gather(mesh.rank)).result() == [0, 1]
    """)
    assert "the script changes settings.CELLS" in done.stderr
    assert "keeps its own mesh.step" in done.stderr


@pytest.mark.long
def test_a_rank_names_each_value_that_it_replaces_without_a_visible_reason(desk):
    desk.write("launched.py", "import os\nSCALE, NOISE = 1, os.getrandom(8)\ndef read(): return SCALE, NOISE")
    done = desk.python("""
        import launched, penstock

        launched.SCALE = 2
        with penstock.Executor.local(max_workers=2) as executor:
            assert executor.submit(launched.read).result() == launched.read()
            assert executor.options(ranks=2).submit(launched.read).result() == launched.read()
    """)
    assert "replaces its own launched.NOISE with" in done.stderr
    assert "SCALE" not in done.stderr


@pytest.mark.long
def test_a_hidden_change_of_a_value_that_each_rank_keeps_gets_a_warning(desk):
    desk.write("grid.py", GRID)
    done = desk.python("""
        import sys, grid, penstock

        def change(options): options["step"] = 2

        with penstock.Executor.local(max_workers=2, ranks=2) as executor:
            change(grid.options)
            executor.submit(grid.report).result()
    """)
    assert "grid.options" in done.stderr


@pytest.mark.long
def test_each_rank_keeps_the_logging_and_the_variables_that_a_module_derives_from_the_rank(desk):
    module = """
        import logging, os, numpy
        from mpi4py import MPI

        rank = MPI.COMM_WORLD.rank
        logging.basicConfig(filename=f"{rank}.log", filemode="w", format=f"[{rank}] %(message)s")
        os.environ.setdefault("RANK", str(rank))
        numpy.set_printoptions(precision=rank + 1)

        def work(): logging.warning("I am %s", os.environ["RANK"])
    """
    desk.write("ranked.py", module)
    done = desk.python(
        "import penstock, ranked\nwith penstock.Executor.local(ranks=2) as it: it.submit(ranked.work).result()"
    )
    warning = done.stderr.replace("penstock:", "[0]")  # The script is rank 0 too, and logs its warnings.
    logs = [(desk.directory / f"{rank}.log").read_text().replace(warning, "") for rank in (0, 1)]
    assert logs == ["[0] I am 0\n", "[1] I am 1\n"]
    assert done.stderr.count("replaces its own") == 1


@pytest.mark.long
def test_ranks_run_the_exit_handlers_of_a_module_and_log_as_the_script_says(desk):
    module = """
        import atexit, logging, os
        from mpi4py import MPI

        rank, size, log = MPI.COMM_WORLD.rank, MPI.COMM_WORLD.size, logging.getLogger(__name__)
        log.addHandler(logging.NullHandler())

        @atexit.register
        def leave(): os.mkdir(f"{rank} of {size}")

        def work(): log.info("rank %d works", rank)
    """
    desk.write("library.py", module)
    done = desk.python("""
        import library, logging, penstock

        logging.basicConfig(level="INFO")
        with penstock.Executor.local(ranks=2) as executor:
            executor.submit(library.work).result()
    """)
    assert sorted(path.name for path in desk.directory.glob("? of ?")) == ["0 of 1", "0 of 2", "1 of 2"]
    assert all(each in done.stderr for each in ("rank 0 works", "rank 1 works", "as rank 0 of 1")), done.stderr


@pytest.mark.long
def test_exit_handlers_get_a_warning_even_if_their_module_does_not_use_mpi_on_import(desk):
    desk.write("report.py", "from atexit import register\nregister(print)")
    desk.write("solver.py", "import report\ndef work(): return 1")
    script = "import penstock, solver\nwith penstock.Executor.local(ranks=2) as it: it.submit(solver.work).result()"
    assert "as rank 0 of 1" in desk.python(script).stderr


@pytest.mark.long
@pytest.mark.parametrize("save", ["job.save(total)", "job.step('sum', lambda: total)"])
def test_no_rank_saves_a_value_after_a_signal_has_reached_the_subprocess_of_another_rank(desk, save):
    done = desk.python(f"""
        import os, subprocess, penstock

        def solve():
            from mpi4py import MPI

            job, comm = penstock.current_job(), MPI.COMM_WORLD
            command = f"mkdir tried 2>/dev/null && echo 4 && kill {{os.getpid()}} $$; echo 10"
            total = job.saved or comm.allreduce(comm.rank and int(subprocess.getoutput(command)))
            return {save} or total

        with penstock.Executor.local(ranks=2) as executor:
            print(executor.submit(solve).result())
    """)
    assert (done.stdout, "SIGTERM has reached a subprocess" in done.stderr) == ("10\n", True)


@pytest.mark.long
def test_the_exit_of_a_subprocess_does_not_interrupt_compiled_code(desk):
    desk.python("""
        import ctypes, subprocess, penstock

        def pause():
            with subprocess.Popen(["sleep", "0.1"]):
                return ctypes.CDLL(None).usleep(500_000)

        with penstock.Executor.local() as executor:
            assert [it.submit(pause).result() for it in (executor, executor.options(ranks=1))] == [pause()] * 2
    """)


@pytest.mark.long
def test_ranks_that_have_cached_a_file_are_replaced_when_it_changes(desk):
    done = desk.python("""
        import functools, pathlib, penstock

        @functools.cache
        def mesh(): return int(open("mesh.txt").read())

        def scale(x):
            from mpi4py.MPI import COMM_WORLD
            return COMM_WORLD.allreduce(x * mesh() if COMM_WORLD.rank else 0)

        @penstock.task(queue="meshes", ranks=2, batch=True)
        def scale_all(comm, jobs): return [job["x"] * mesh() for job in jobs]

        with penstock.Executor.local("study", max_workers=2) as executor:
            for value in "12":
                pathlib.Path("mesh.txt").write_text(value)
                print(*executor.options(ranks=2).map(scale, [1, 2]))
            for value in "34":
                pathlib.Path("mesh.txt").write_text(value)
                print(*(it.result() for it in [executor.submit(scale_all, x=x) for x in (1, 2)]))
    """)
    assert done.stdout == "1 2\n2 4\n3 6\n4 8\n"


@pytest.mark.long
def test_an_initializer_can_store_the_rank_in_a_global(desk):
    done = desk.python("""
        import penstock
        from mpi4py import MPI

        def prepare():
            global rank
            rank = MPI.COMM_WORLD.rank

        with penstock.Executor.local(ranks=2, initializer=prepare) as executor:
            print(executor.submit(lambda: MPI.COMM_WORLD.gather(rank)).result())
    """)
    assert done.stdout == "[0, 1]\n"


@pytest.mark.long
def test_a_file_that_only_another_rank_reads_on_import_counts(desk):
    desk.write("part0", "1")
    desk.write(
        "mesh.py",
        """
        import penstock
        from mpi4py.MPI import COMM_WORLD

        PART = int(open(f"part{COMM_WORLD.rank}").read())
        def total(): return COMM_WORLD.allreduce(PART)

        @penstock.task(queue="meshes", ranks=2, batch=True)
        def totals(comm, jobs): return [total()] * len(jobs)
    """,
    )
    script = """
        import mesh, penstock

        for study, function in ("call", mesh.total), ("batch", mesh.totals):
            with penstock.Executor.local(study, ranks=2) as executor:
                print(executor.submit(function).result())
    """
    for value in (2, 7, 7):
        desk.write("part1", str(value))
        assert (done := desk.python(script)).stdout == f"{1 + value}\n" * 2
    assert done.stderr.count("1 reused") == 2


@pytest.mark.long
def test_a_first_rank_that_saves_alone_says_what_it_is_waiting_for(desk):
    done = desk.python("""
        import os, sys, time, penstock

        class Listener:
            flush = sys.stderr.flush

            def write(self, text):
                if "all ranks must call `save`" in text:
                    os.mkdir("told")

        def solve():
            from mpi4py.MPI import COMM_WORLD
            from penstock.compute.tasks import rank_values

            rank_values.WARN_AFTER_S, end = 0, time.monotonic() + 60
            while COMM_WORLD.rank and not os.path.exists("told") and time.monotonic() < end:
                time.sleep(0.02)
            penstock.current_job().save(1)
            return os.path.exists("told")

        sys.stderr = Listener()
        with penstock.Executor.local(ranks=2) as executor:
            print(executor.submit(solve).result())
    """)
    assert done.stdout == "True\n"


@pytest.mark.long
def test_the_warnings_about_an_mpi_call_are_repeated_when_its_result_is_reused(desk):
    script = """
        import penstock
        from mpi4py.MPI import COMM_WORLD

        with penstock.Executor.local("study", ranks=2) as executor:
            executor.submit(sum, range(COMM_WORLD.rank, 10, COMM_WORLD.size)).result()
    """
    for count in "0 reused", "1 reused":
        printed = desk.python(script).stderr
        assert (count in printed, printed.count("uses MPI as a single rank")) == (True, 1)


@pytest.mark.long
def test_a_constant_of_a_script_that_runs_only_in_the_first_task_reaches_all_ranks(desk):
    done = desk.python("""
        import os, penstock

        if os.environ.get("SLURM_PROCID", "0") == "0":
            SIZE = 3
            with penstock.Executor.local(ranks=2) as executor:
                print(executor.submit(lambda: SIZE).result())
    """)
    assert done.stdout == "3\n"


@pytest.mark.long
def test_a_rank_from_a_variable_is_each_ranks_own_in_a_module_and_is_refused_in_the_script(desk):
    desk.write("parts.py", "import os\nPART = int(os.getenv('PMI_RANK') or os.getenv('OMPI_COMM_WORLD_RANK', 0))")
    definitions = """
        import os, parts, penstock
        from parts import PART

        rank = int(os.environ.get("PMI_RANK", 0))

        def gather():
            from mpi4py.MPI import COMM_WORLD
            return COMM_WORLD.allgather(parts.PART)
    """
    desk.write("plain.py", definitions + "\n        if (found := gather()) and not PART: print(found)")
    control = desk.run(Path(sys.executable).with_name("mpiexec"), "-n", "2", sys.executable, "plain.py")
    calls = """
        with penstock.Executor.local(max_workers=2) as executor:
            print(executor.options(ranks=2).submit(gather).result())
            for function in lambda: PART, lambda: rank:
                assert executor.submit(function).result() == 0
                try:
                    executor.options(ranks=2).submit(function)
                except penstock.InvalidArgument as error:
                    print(error.message.partition(" with MPI")[0])
    """
    assert (
        desk.python(definitions + calls).stdout
        == f"{control.stdout}the script computes PART\nthe script computes rank\n"
    )


@pytest.mark.long
@pytest.mark.parametrize("logs", ["", "logging.basicConfig(filename='run.log')"])
def test_the_warnings_of_ranks_appear_once_in_each_run_despite_much_output(desk, logs):
    desk.write("launched.py", "import sys\nPART = sys.modules.get('mpi4py.MPI') is None\ndef read(): return PART")
    script = f"""
        import launched, logging, penstock
        {logs}

        def solve():
            from mpi4py.MPI import COMM_WORLD
            penstock.current_job().save(COMM_WORLD.rank)
            print(*range(3_000 * COMM_WORLD.rank), sep="\\n")
            return launched.read()

        with penstock.Executor.local("study", ranks=2) as executor:
            executor.submit(solve).result()
    """
    for is_reused in False, True:
        done = desk.python(script)
        counts = [done.stderr.count(it) for it in ("replaces its own launched.PART", "only the first rank's is stored")]
        assert (done.stdout == "", counts) == (is_reused, [1, 1]), done.stderr


@pytest.mark.long
def test_a_value_from_a_function_that_reads_the_rank_from_a_variable_gets_a_warning(desk):
    desk.write("parts.py", "import os\ndef part(): return int(os.environ.get('PMI_RANK', 0))")
    script = "import penstock, parts\nwith penstock.Executor.local(ranks=2) as it: it.submit(abs, parts.part())"
    assert "if `it.submit(abs, parts.part())` depends on the rank" in desk.python(script).stderr


@pytest.mark.long
def test_a_script_that_has_not_imported_mpi_is_not_told_that_it_uses_mpi(desk):
    done = desk.python("""
        import sys, penstock

        def size():
            from mpi4py import MPI
            return MPI.COMM_WORLD.size

        if sys.argv[1:]:
            print(size())
        with penstock.Executor.local(max_workers=2) as executor:
            print(executor.options(ranks=2).submit(size).result())
    """)
    assert (done.stdout, done.stderr) == ("2\n", "")
