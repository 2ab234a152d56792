"""Recorded inputs beyond plain files: compiled code, shared outputs, unknown reads, and reuse on a shared broker."""

import os
import shutil
import subprocess
import sys
import sysconfig

import pytest

from penstock.capture.inputs.checks import find_present_distributions

pytestmark = pytest.mark.slow
needs_compiler = pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the reads of a process")

DATA = {"data/0.csv": "1,2", "data/1.csv": "3,4", "data/2.csv": "5,6"}
EXTENSION = """
    #include <Python.h>
    static PyObject *step(PyObject *self, PyObject *unused) { return PyLong_FromLong(STEP); }
    static PyMethodDef methods[] = {{"step", step, METH_NOARGS}, {NULL}};
    static PyModuleDef module = {PyModuleDef_HEAD_INIT, "kernel", NULL, -1, methods};
    PyMODINIT_FUNC PyInit_kernel(void) { return PyModule_Create(&module); }
"""
C_READER = """
    import ctypes
    def first_byte(name):
        libc, buffer = ctypes.CDLL(None), ctypes.create_string_buffer(100_000)
        descriptor = libc.open(name.encode(), 0)
        libc.read(descriptor, buffer, len(buffer)), libc.close(descriptor)
        return buffer.raw[0]
"""


def build(study, name, source, step):
    command = ["cc", "-shared", "-fPIC", f"-DSTEP={step}", "-I", sysconfig.get_path("include"), "-xc", "-", "-o", name]
    subprocess.run(command, input=source, text=True, cwd=study.ours, check=True)
    shutil.copy(study.ours / name, study.control)


@pytest.mark.long
@needs_compiler
@pytest.mark.parametrize(
    ("source", "script"),
    [
        (EXTENSION, "def work(x):\n    import kernel\n    return x + kernel.step()\n"),
        ("int step(void) { return STEP; }", "import model\ndef work(x): return model.shift(x)\n"),
    ],
    ids=["extension", "ctypes"],
)
def test_compiled_code_is_built_again(study, source, script):
    study.options = "files=[]"
    model = "import ctypes\ndef shift(x):\n    return x + ctypes.CDLL('./kernel.so').step()"
    build(study, "kernel.so", source, 1)
    study.start(script, {"model.py": model})
    build(study, "kernel.so", source, 2)
    assert "kernel.so" in study.check(computed=3).stderr
    study.check(computed=0)
    study.edit("files=[], ", "")
    undeclared = study.compare()
    assert (undeclared.computed, "your compiled code, which Penstock" in undeclared.stderr) == (3, True)


@pytest.mark.long
@needs_compiler
@on_linux
@pytest.mark.parametrize("call", ["ctypes.CDLL('libstep.so').step()", "subprocess.call(['./solver'])"])
def test_a_library_that_the_loader_finds_by_name_counts_with_its_place(desk, tmp_path_factory, call):
    desk.write("solver.c", "int step(void); int main(void) { return step(); }")
    script = f"""
        import ctypes, subprocess, penstock

        with penstock.Executor.local("study", files=[]) as executor:
            print(executor.submit(lambda: {call}).result())
    """
    first, second = tmp_path_factory.mktemp("lib"), tmp_path_factory.mktemp("lib")
    for step, directory in enumerate([first, first, second]):
        command = ["cc", "-shared", "-fPIC", "-xc", "-", "-o", directory / "libstep.so"]
        subprocess.run(command, input=f"int step(void) {{ return {step}; }}", text=True, check=True)
        if not step:
            desk.run("cc", "solver.c", f"-L{first}", "-lstep", "-o", "solver")
        assert desk.python(script, LD_LIBRARY_PATH=str(directory)).stdout == f"{step}\n"
    assert "1 reused" in desk.python(script, LD_LIBRARY_PATH=f"{second}:{first}").stderr


@pytest.mark.long
@needs_compiler
@on_linux
def test_a_library_in_the_search_path_of_a_program_is_built_again(study):
    study.options = "files=[]"
    source = "int step(void) { return STEP; }"
    build(study, "libstep.so", source, 1)
    command = ["cc", "-xc", "-", "-L.", "-lstep", "-Wl,-rpath,$ORIGIN", "-o", "solver"]
    subprocess.run(command, input=b"int step(void); int main(void) { return step(); }", cwd=study.ours, check=True)
    shutil.copy(study.ours / "solver", study.control)
    study.start("import subprocess\ndef work(x): return x + subprocess.call(['./solver'])\n")
    build(study, "libstep.so", source, 2)
    assert "libstep.so" in study.check(computed=3).stderr


@pytest.mark.long
@needs_compiler
@on_linux
def test_a_command_that_chooses_its_own_directory_or_libraries_runs_again_after_a_build(desk):
    desk.write("solver.c", "int step(void); int main(void) { return step(); }")
    desk.write("run/wrapper.sh", 'export LD_LIBRARY_PATH="$(dirname "$0")/../lib"\n./solver')
    script = """
        import subprocess, penstock

        def run(command, env): return subprocess.call(command, shell=True, env=env)

        commands = ["./solver", "sh run/wrapper.sh", "cd run && LD_LIBRARY_PATH=$PWD/../lib ../solver"]
        with penstock.Executor.local("study", files=[]) as executor:
            print(*executor.map(run, commands, [{"LD_LIBRARY_PATH": "lib"}, None, None]))
    """
    for step in (1, 2):
        desk.write("lib/step.c", f"int step(void) {{ return {step}; }}")
        desk.run("cc", "-shared", "-fPIC", "lib/step.c", "-o", "lib/libstep.so")
        if step == 1:
            desk.run("cc", "solver.c", "-Llib", "-lstep", "-o", "solver")
        assert desk.python(script).stdout == f"{step} {step} {step}\n"
    assert "3 reused" in desk.python(script).stderr


@pytest.mark.long
@needs_compiler
@on_linux
def test_the_files_that_a_compiled_program_opens_by_itself_count(study):
    study.options = "files=[]"
    source, library = (
        """
        #include <dlfcn.h>
        #include <stdio.h>
        int step(void);
        int main(void) {
            int (*plugin)(void) = dlsym(dlopen("./plugin.so", RTLD_NOW), "step");
            return step() + plugin() + fgetc(fopen("INCAR", "r"));
        }
    """,
        "int step(void) { return STEP; }",
    )
    for name in ("libstep.so", "plugin.so"):
        build(study, name, library, 1)
    study.write("solver.c", source)
    command = ["cc", "solver.c", "-L.", "-lstep", "-ldl", "-Wl,-rpath,$ORIGIN/first:$ORIGIN", "-o", "solver"]
    subprocess.run(command, cwd=study.ours, check=True)
    shutil.copy(study.ours / "solver", study.control)
    study.start("import subprocess\ndef work(x): return x + subprocess.call(['./solver'])\n", {"INCAR": "a"})
    study.write("INCAR", "b")
    study.check(computed=3)
    build(study, "plugin.so", library, 2)
    study.check(computed=3)
    study.change(lambda copy: ((copy / "first").mkdir(), shutil.copy(copy / "plugin.so", copy / "first/libstep.so")))
    study.check(computed=3)
    study.write("solver.c", "")
    study.check(computed=0)


@pytest.mark.long
def test_a_library_without_metadata_is_changed_in_place(desk):
    script = """
        import penstock, physics

        with penstock.Executor.local("study") as executor:
            print(executor.submit(lambda: physics.gravity()).result())
    """
    desk.write("site-packages/physics/__init__.py", "from .earth import gravity")
    for value in (10, 9.81, 9.81):
        desk.write("site-packages/physics/earth.py", f"def gravity(): return {value}")
        done = desk.python(script, PYTHONPATH=f"{desk.directory}/site-packages")
        assert done.stdout == f"{value}\n"
    assert "1 reused" in done.stderr


@pytest.mark.long
def test_the_files_of_a_command_count_if_its_environment_has_bytes(desk):
    script = """
        import os, subprocess, penstock

        with penstock.Executor.local("study", files=[]) as executor:
            print(executor.submit(lambda: subprocess.call("sh solve.sh", shell=True, env=os.environb)).result())
    """
    for code in (1, 2):
        desk.write("solve.sh", f"exit {code}")
        assert desk.python(script).stdout == f"{code}\n"


@pytest.mark.long
def test_a_progress_file_that_all_calls_overwrite_does_not_prevent_reuse(study):
    study.start("""
        from pathlib import Path

        def work(i):
            Path("progress.txt").write_text(str(i))
    """)
    study.remove("progress.txt")
    study.check(computed=1)


@pytest.mark.long
def test_the_calls_whose_updates_of_a_shared_file_are_lost_run_again(study):
    study.start("""
        from pathlib import Path

        def work(i):
            table = Path("table.txt")
            rows = table.read_text().split() if table.exists() else []
            table.write_text(" ".join(sorted({*rows, str(i)}, reverse=True)))

        with Pool(max_workers=1) as pool:
            print(*pool.map(work, range(3)))
    """)
    study.write("table.txt", "1 0")
    study.check(computed=1)
    study.remove("table.txt")
    study.check(computed=3)
    study.check(computed=0)


@pytest.mark.long
def test_a_call_that_edits_its_input_in_place_sees_added_lines(study):
    script = """
        def work(i):
            with open(f"{i}.txt", "r+") as file:
                text = file.read()
                file.seek(0)
                file.write(text.upper())
    """
    study.start(script, {f"{i}.txt": "a\n" for i in range(3)})
    study.write("1.txt", "A\nb\n")
    study.check(computed=1)


@pytest.mark.long
def test_calls_that_take_turns_at_one_output_make_it_again(study):
    study.create("""
        from pathlib import Path

        def work(i):
            Path("out.txt").write_text(str(i))

        with Pool() as pool:
            for i in range(2):
                pool.submit(work, i).result()
                print(Path("out.txt").read_text())
    """)
    study.check(computed=2)
    study.check(computed=2)


@pytest.mark.long
def test_a_cache_of_files_that_arguments_name_is_not_used_after_a_change(study):
    script = """
        from pathlib import Path
        import loaders

        def work(path, x):
            return loaders.load(path) * x

        with Pool() as pool:
            for x in (1, 2):
                Path("gain.txt").write_text(str(10 * x))
                loaders.load.cache_clear()
                print(pool.submit(work, "gain.txt", x).result())
    """
    loaders = "import functools, pathlib\n@functools.cache\ndef load(path): return int(pathlib.Path(path).read_text())"
    study.start(script, {"loaders.py": loaders}, calls=2)


@pytest.mark.long
def test_a_cache_may_wrap_an_imported_decorator(study):
    script = """
        import functools
        from tools import doubled

        @functools.cache
        @doubled
        def series(n):
            return 1 if n < 2 else series(n - 1) + series(n - 2)

        def work(n):
            return series(n)

        with Pool() as pool:
            print(list(pool.map(work, [3, 60])))
    """
    tools = "import functools\ndef doubled(f): return functools.wraps(f)(lambda *args: 2 * f(*args))"
    study.start(script, {"tools.py": tools}, calls=2)
    study.edit("return 1 if", "return 3 if")
    study.check(computed=2)
    study.write("tools.py", tools.replace("2 *", "20 *"))
    study.check(computed=2)


@pytest.mark.long
@on_linux
def test_a_read_by_c_code_is_traced_to_a_constant_or_declared(study):
    study.options = "files=[]"
    script = """
        from reader import first_byte

        def table(i):
            return first_byte("table.bin")

        def work(i):
            return first_byte(f"{i}.bin")

        with Pool(max_workers=2) as pool:
            print(list(pool.map(table, range(3))))
    """
    study.start(script, {"reader.py": C_READER, **{f"{name}.bin": "a" * 50_000 for name in ("table", 0, 1, 2)}})
    study.write("table.bin", "b" * 50_000)
    study.check(computed=3)
    study.edit("map(table", "map(work")
    study.edit("files=[]", "files=['*.bin']")
    study.check(computed=3)
    study.write("1.bin", "b" * 50_000)
    study.check(computed=3)


@pytest.mark.long
def test_the_fonts_that_a_plot_keeps_open_cause_no_warning(study):
    pytest.importorskip("matplotlib")
    study.start("""
        import io
        from matplotlib.figure import Figure

        def work(i):
            figure = Figure()
            figure.subplots().set_title(f"$x^{i}$")
            figure.savefig(f"{i}.png")
            figure.savefig(io.BytesIO(), format="pdf")
    """)
    study.remove("1.png")
    study.check(computed=1)


@pytest.mark.long
def test_a_study_without_pickled_results_checks_files_too(study):
    script = """
        from pathlib import Path

        def work(i):
            return Path(f"data/{i}.csv").read_text()

        with Pool(pickled_results=False) as pool:
            print(list(pool.map(work, range(3))))
    """
    study.start(script, DATA)
    study.write("data/1.csv", "7,8")
    study.check(computed=1)


@pytest.mark.long
def test_declared_files_are_not_opened_while_they_are_unchanged(study):
    script = """
        import sys
        from pathlib import Path

        def work(i):
            return Path(f"data/{i}.csv").read_text()

        opened = []
        sys.addaudithook(lambda event, args: event == "open" and ".csv" in str(args[0]) and opened.append(args[0]))
        with Pool(files=["data"]) as pool:
            print(list(pool.map(work, range(3))))
        Path("opened.log").write_text(str(len(opened)))
    """
    study.start(script, DATA)
    assert (study.ours / "opened.log").read_text() == "0"
    study.write("data/1.csv", "7,8")
    study.check(computed=3)


TASKS = """
    import functools, os
    from pathlib import Path
    from penstock import task

    @functools.cache
    def unit():
        return Path("unit.txt").read_text()

    def read(i):
        return Path(f"data/{i}.csv").read_text() + unit()

    @task(queue=QUEUE, reuse=True)
    def plain(i):
        return read(i)

    @task(queue=QUEUE, reuse=True, concurrency=4)
    async def awaited(i):
        return read(i)

    @task(queue=QUEUE, reuse=True, concurrency=4)
    def threaded(i):
        return read(i)

    @task(queue=QUEUE, reuse=True, batch=True)
    def batch(jobs):
        return [read(job["i"]) for job in jobs]

    @task(queue=QUEUE, reuse=True)
    def login():
        return len(os.environ["LAB_LOGIN"])
"""
CALLS = {
    "tasks": """
        import lab, penstock
        for task in (lab.plain, lab.awaited, lab.threaded, lab.batch):
            print(task.submit_many(penstock.connect(), [{"i": i} for i in range(3)]).results(60))
    """,
    "executors": """
        import lab, penstock
        for options in ({}, {"pickled": True}, {"pickled_results": True}, {"bundle": True, "version": "1"}):
            with penstock.Executor(queue=QUEUE, reuse=True, **options) as executor:
                print(list(executor.map(lab.read, range(3))))
    """,
}


@pytest.mark.long
@pytest.mark.parametrize("kind", CALLS)
def test_a_shared_broker_reuses_results_only_while_their_files_are_unchanged(desk, kind):
    for name, text in {**DATA, "unit.txt": "m", "lab.py": TASKS}.items():
        desk.write(name, text)
    desk.pool("--tasks", "lab", "--allow", "*")

    def check(expected, counts):
        done = desk.python(CALLS[kind])
        assert done.stdout == f"{expected}\n" * 4
        assert len(done.stderr.splitlines()) == 4, done.stderr
        assert counts in done.stderr.splitlines()[0]
        return done.stderr

    check(["1,2m", "3,4m", "5,6m"], "0 reused, 3 to run")
    assert check(["1,2m", "3,4m", "5,6m"], "3 reused").count("3 reused, 0 to run") == 4
    desk.write("data/1.csv", "7,8")
    check(["1,2m", "7,8m", "5,6m"], "2 reused, 1 to run (changed: data/1.csv)")
    desk.write("unit.txt", "km")
    check(["1,2km", "7,8km", "5,6km"], "0 reused, 3 to run (changed: unit.txt)")
    assert check(["1,2km", "7,8km", "5,6km"], "3 reused").count("3 reused, 0 to run") == 4


@pytest.mark.long
def test_a_variable_that_only_the_pool_has_does_not_prevent_reuse(desk):
    desk.write("lab.py", TASKS)
    desk.environment["LAB_LOGIN"] = "secret"
    desk.pool("--tasks", "lab")
    del desk.environment["LAB_LOGIN"]
    script = """
        import lab
        jobs = [lab.login.enqueue() for _ in range(2)]
        print(jobs[1].result(60), jobs[1].offset, jobs[1].describe().saved)
    """
    assert desk.python(script).stdout == "6 0 ()\n"
    again = desk.python(script)
    assert (again.stdout, again.stderr) == ("6 0 ()\n", "")


@pytest.mark.long
def test_the_files_of_all_ranks_of_a_collective_job_count(desk):
    pytest.importorskip("mpi4py")
    tasks = """
        from pathlib import Path
        from penstock import task

        @task(queue=QUEUE, reuse=True, ranks=2)
        def both(comm):
            return comm.gather(Path(f"data/{comm.rank}.csv").read_text())
    """
    for name, text in {**DATA, "lab.py": tasks}.items():
        desk.write(name, text)
    desk.pool("--tasks", "lab", "--ranks=2")
    script = "import lab; job = lab.both.enqueue(); print(job.offset, job.result(60))"
    assert [desk.python(script).stdout for _ in range(2)] == ["0 ['1,2', '3,4']\n"] * 2
    desk.write("data/1.csv", "7,8")
    assert desk.python(script).stdout == "1 ['1,2', '7,8']\n"


@pytest.mark.long
def test_the_script_of_a_subprocess_names_files_modules_and_variables(study):
    study.options = "files=[]"
    script = """
        import subprocess, sys

        def work(x):
            return subprocess.check_output([sys.executable, "solver.py", str(x)], text=True)
    """
    solver = """
        import os, sys
        import units
        print(sys.argv[1], open("input/mesh.txt").read(), units.SCALE, os.environ["LAB_MODE"])
    """
    study.environment["LAB_MODE"] = "fast"
    study.start(script, {"solver.py": solver, "units.py": "SCALE = 1", "input/mesh.txt": "coarse"})
    study.write("input/mesh.txt", "fine")
    study.check(computed=3)
    study.write("units.py", "SCALE = 1000")
    study.check(computed=3)
    study.environment["LAB_MODE"] = "exact"
    study.check(computed=3)


@pytest.mark.long
def test_a_module_that_only_a_pickle_names_is_edited(study):
    script = """
        import pickle
        from pathlib import Path

        def work(x):
            return pickle.loads(Path("model.pickle").read_bytes())().predict(x)
    """
    files = {"models.py": "class Model:\n    def predict(self, x): return 2 * x", "model.pickle": "cmodels\nModel\n."}
    study.start(script, files)
    study.edit("2 * x", "30 * x", "models.py")
    study.check(computed=3)


@pytest.mark.long
def test_a_resolved_link_a_cached_line_and_variables_with_a_prefix_count(study):
    script = """
        import linecache, os
        from pathlib import Path

        def work(i):
            if i == 0:
                return (Path("current").resolve() / "data.txt").read_text()
            if i == 1:
                return {name: value for name, value in os.environ.items() if name.startswith("LAB_")}
            return linecache.getline("lines.txt", 2)
    """
    study.change(lambda copy: (copy / "current").symlink_to("old"))
    study.start(script, {"old/data.txt": "old", "new/data.txt": "new", "lines.txt": "a\nb\n"})
    study.remove("current")
    study.change(lambda copy: (copy / "current").symlink_to("new"))
    study.check(computed=1)
    study.environment["LAB_MODE"] = "exact"
    study.check(computed=1)
    study.write("lines.txt", "a\nc\n")
    study.check(computed=1)


@pytest.mark.long
def test_a_plugin_that_is_found_as_a_subclass_is_edited(study):
    files = {
        "base.py": "class Model: pass\ndef work(x): return [each().predict(x) for each in Model.__subclasses__()]",
        "linear.py": "import base\nclass Linear(base.Model):\n    def predict(self, x): return 2 * x",
    }
    study.start("import linear\nfrom base import work\n", files)
    study.edit("2 * x", "30 * x", "linear.py")
    study.check(computed=3)


@pytest.mark.long
def test_a_command_overwrites_an_output_that_the_call_reads(study):
    study.options = "files=[]"
    script = """
        import subprocess
        from pathlib import Path

        def work(i):
            subprocess.run(["sort", "-o", f"{i}.out", f"{i}.in"], check=True)
            return Path(f"{i}.out").read_text()
    """
    study.start(script, {f"{i}.in": "b\na\n" for i in range(3)})
    study.write("1.in", "d\nc\n")
    study.check(computed=1)
    study.check(computed=0)


@pytest.mark.long
def test_polars_without_files_causes_no_warning(study):
    study.start("import polars\ndef work(x): return polars.DataFrame({'a': [x]}).sum().item()\n")


def test_a_study_warns_if_the_script_changes_its_directory_after_the_first_call(study):
    study.create("""
        import os
        with Pool() as pool:
            pool.submit(abs, 1).result()
            os.chdir("..")
            pool.submit(abs, 2).result()
    """)
    assert study.run(study.ours).warnings.count("calls still run in") == 1


@pytest.mark.long
def test_a_result_is_not_reused_if_the_path_finds_another_program(desk):
    script = """
        import subprocess, penstock

        def solve(command): return subprocess.check_output(command, shell=type(command) is str, text=True).strip()

        with penstock.Executor.local("study", files=[]) as executor:
            print(*executor.map(solve, [["solver"], "true && A=1 solver | cat", ["nice", "solver"], "sh wrapper.sh"]))
    """
    desk.write("wrapper.sh", "if true; then solver; fi")
    for version in "12":
        desk.write(f"v{version}/solver", f"#!/bin/sh\necho {version}")
        (desk.directory / f"v{version}/solver").chmod(0o755)
    runs = [desk.python(script, PATH=f"{desk.directory}/v{version}:/usr/bin:/bin") for version in "122"]
    assert [each.stdout for each in runs] == ["1 1 1 1\n", "2 2 2 2\n", "2 2 2 2\n"]
    assert "4 reused" in runs[2].stderr


@pytest.mark.long
def test_the_counts_say_how_many_calls_continue_from_a_checkpoint(desk):
    script = """
        import os, penstock

        def fail(saves):
            if os.system("true") or saves:
                penstock.current_job().save(1)
            raise ValueError

        with penstock.Executor.local("study", files=[]) as executor:
            [executor.submit(fail, saves).exception() for saves in (True, False)]
    """
    assert desk.python(script).stderr == "penstock: fail: 0 reused, 0 run, 2 failed\n"
    assert "2 failed, 1 of them with values saved earlier\n" in desk.python(script).stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("link", "name"),
    [("symlink(os.path.abspath('data'), target)", "/0.csv"), ("link('data/0.csv', target)", "")],
    ids=["directory", "file"],
)
def test_an_input_that_is_linked_into_a_temporary_directory_counts(study, link, name):
    script = f"""
        import os, pathlib, tempfile

        def work(i):
            with tempfile.TemporaryDirectory() as directory:
                target = directory + "/input"
                os.{link}
                return pathlib.Path(target + "{name}").read_text()
    """
    study.start(script, DATA)
    study.write("data/0.csv", "7,8")
    study.check(computed=3)


@pytest.mark.long
def test_an_array_in_fortran_order_is_another_argument(study):
    study.create("""
        import numpy as np

        with Pool() as pool:
            print(pool.submit(np.ravel, np.array([[1, 2], [3, 4]], order="C"), "K").result())
    """)
    study.check(computed=1)
    study.edit('"C"', '"F"')
    study.check(computed=1)


@pytest.mark.long
def test_the_file_behind_an_external_link_of_hdf5_counts(desk):
    h5py = pytest.importorskip("h5py")
    script = """
        import h5py, penstock

        with penstock.Executor.local("study") as executor:
            print(executor.submit(lambda: h5py.File("all.h5")["x"][0]).result())
    """
    with h5py.File(desk.directory / "all.h5", "w") as file:
        file["x"] = h5py.ExternalLink("part.h5", "x")
    for value in (1, 2):
        with h5py.File(desk.directory / "part.h5", "w") as file:
            file["x"] = [value]
        assert desk.python(script).stdout == f"{value}\n"


def test_a_library_that_is_upgraded_between_two_lookups_is_noticed(tmp_path, monkeypatch):
    old = tmp_path / "physics-1.dist-info"
    old.mkdir()
    os.utime(tmp_path, (0, 0))  # Only a directory that has settled is cached.
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    assert find_present_distributions()["physics"] == str(old)

    new = old.rename(tmp_path / "physics-2.dist-info")
    os.utime(tmp_path, (1, 1))
    assert find_present_distributions()["physics"] == str(new)
