"""A study computes a call again exactly when a file that the call depends on has changed."""

import os
import shutil

import pytest
from kit.same_answer import write_files

pytestmark = pytest.mark.slow

DATA = {"data/0.csv": "1,2", "data/1.csv": "3,4", "data/2.csv": "5,6"}
BY_INDEX = """
    def work(i):
        with open(f"data/{i}.csv") as file:
            return file.read()
"""
WITH_OUTPUTS = """
    import os
    from pathlib import Path

    def work(i):
        os.makedirs("out", exist_ok=True)
        return Path(f"out/{i}.txt").write_text(Path(f"data/{i}.csv").read_text()[::-1])
"""


@pytest.mark.long
def test_one_of_300_files_in_the_arguments_changes(study):
    script = """
        def total(path):
            with open(path) as file:
                return sum(map(int, file.read().split(",")))

        with Pool(max_workers=2) as pool:
            print(list(pool.map(total, [f"data/{i}.csv" for i in range(300)])))
    """
    study.start(script, {f"data/{i}.csv": f"{i},1" for i in range(300)}, calls=300)
    study.write("data/17.csv", "17,2")
    assert "total: 299 reused, 1 to run (changed: data/17.csv)" in study.check(computed=1).stderr


@pytest.mark.long
def test_a_name_is_built_from_an_index(study):
    study.start(BY_INDEX, DATA)
    study.write("data/0.csv", "7,8")  # The worker has read this file before it ran the other calls.
    study.write("data/2.csv", DATA["data/2.csv"])  # Only the time of this file changes.
    study.check(computed=1)


@pytest.mark.long
def test_a_file_is_changed_but_keeps_its_size_and_modification_time(study):
    def overwrite(copy):
        before = (copy / "data/1.csv").stat()
        (copy / "data/1.csv").write_text("9,9")
        os.utime(copy / "data/1.csv", ns=(before.st_atime_ns, before.st_mtime_ns))

    study.start(BY_INDEX, DATA)
    study.change(overwrite)
    study.check(computed=1)


@pytest.mark.long
def test_only_some_calls_read_a_file_that_a_global_names(study):
    script = """
        from pathlib import Path
        import numpy as np
        CALIBRATION = Path(__file__).parent / "calibration.txt"

        def work(x):
            return float(np.loadtxt(CALIBRATION).sum()) * x if x else 0.0
    """
    study.start(script, {"calibration.txt": "1 2"})
    study.write("calibration.txt", "1 5")
    study.check(computed=2)


@pytest.mark.long
def test_cached_loaders_open_their_files_in_the_first_call_only(study):
    loaders = """
        from pathlib import Path
        _offset = None

        def offset():
            global _offset
            if _offset is None:
                _offset = int(Path("offset.txt").read_text())
            return _offset
    """
    script = """
        import functools
        from pathlib import Path
        import loaders

        @functools.cache
        def gain():
            return int(Path("gain.txt").read_text())

        def work(x):
            return gain() * x + loaders.offset()
    """
    study.start(script, {"loaders.py": loaders, "gain.txt": "2", "offset.txt": "10"})
    study.write("gain.txt", "3")
    study.check(computed=3)
    study.write("offset.txt", "20")
    study.check(computed=3)


@pytest.mark.long
def test_the_initializer_reads_a_file(study):
    script = """
        from pathlib import Path

        def start():
            global WEIGHTS
            WEIGHTS = Path("weights.txt").read_text().split()

        def work(i):
            return WEIGHTS[i], len(WEIGHTS)

        with Pool(initializer=start) as pool:
            print(list(pool.map(work, range(3))))
    """
    study.start(script, {"weights.txt": "1 2 3"})
    study.write("weights.txt", "1 2 3 4")
    study.check(computed=3)


@pytest.mark.long
def test_a_module_that_the_call_imports_reads_a_file(study):
    script = """
        def work(x):
            import constants
            return x + constants.G
    """
    constants = "from pathlib import Path\nG = float(Path('g.txt').read_text())"
    study.start(script, {"constants.py": constants, "g.txt": "9.81"})
    study.write("g.txt", "1.62")
    study.check(computed=3)


@pytest.mark.long
def test_files_appear_in_and_disappear_from_listed_directories(study):
    script = """
        import glob, os
        from pathlib import Path

        def work(i):
            if i == 0:
                return sorted(glob.glob("night0/*.fits"))
            return sorted(os.listdir("night1") if i == 1 else map(str, Path("night2").rglob("*.fits")))
    """
    study.start(script, dict.fromkeys(["night0/a.fits", "night1/a.fits", "night1/b.fits", "night2/red/a.fits"], ""))
    study.write("night0/b.fits", "")
    study.write("night2/red/b.fits", "")
    study.check(computed=2)
    study.remove("night1/b.fits")
    study.check(computed=1)


@pytest.mark.long
def test_optional_files_appear_and_disappear(study):
    script = """
        import os
        from pathlib import Path

        def work(i):
            try:
                note = Path(f"notes/{i}.txt").read_text()
            except FileNotFoundError:
                note = None
            return note, os.path.exists(f"masks/{i}.txt"), Path(f"flags/{i}.txt").is_file()

        with Pool() as pool:
            print(list(pool.map(work, range(4))))
    """
    study.start(script, {"flags/2.txt": ""}, calls=4)
    study.write("notes/0.txt", "cloudy")
    study.write("masks/1.txt", "")
    study.remove("flags/2.txt")
    study.check(computed=3)


@pytest.mark.long
def test_an_sqlite_database_changes(study):
    study.options = "files=[]"
    create = """
        import sqlite3
        sqlite3.connect("stars.db").executescript("create table stars (mass); insert into stars values (1), ({});")
    """
    script = """
        import contextlib, sqlite3

        def work(x):
            with contextlib.closing(sqlite3.connect("stars.db")) as db:
                return x + db.execute("select sum(mass) from stars").fetchone()[0]
    """
    study.prepare(create.format(2))
    study.start(script)
    study.prepare(create.format(3))
    study.check(computed=3)


HDF5 = """
    import h5py
    for i, value in {}.items():
        with h5py.File(f"{{i}}.h5", "w") as file:
            file["x"] = [value] * 20_000
"""


@pytest.mark.long
def test_an_hdf5_file_is_named_inside_an_argument(study):
    script = """
        from pathlib import Path

        def work(run):
            import h5py
            with h5py.File(run["path"]) as file:
                return int(file["x"][:].sum())

        with Pool() as pool:
            print(list(pool.map(work, [{"path": Path(f"{i}.h5")} for i in range(3)])))
    """
    study.prepare(HDF5.format({0: 1, 1: 2, 2: 3}))
    study.start(script)
    study.prepare(HDF5.format({1: 7}))
    study.check(computed=1)


@pytest.mark.long
def test_a_read_by_c_code_is_noticed_or_causes_one_warning(study):
    script = """
        def work(i):
            import h5py
            with h5py.File(f"{i}.h5") as file:
                return int(file["x"][:].sum())
    """
    study.prepare(HDF5.format({0: 1, 1: 2, 2: 3}))
    study.create(script)
    warnings = study.compare().warnings
    study.prepare(HDF5.format({1: 7}))
    if warnings:
        assert warnings.count("files=") == 1, warnings
        study.edit("max_workers=1", "max_workers=1, files=['*.h5']")
        study.check(computed=3)
    else:
        study.check(computed=1)


@pytest.mark.long
def test_pyarrow_and_polars_read_files_in_the_arguments(study):
    create = """
        import polars
        for name, value in {}.items():
            polars.DataFrame(dict(x=[value, 1])).write_parquet(name)
    """
    script = """
        def work(path):
            if path == "a.parquet":
                import pyarrow.parquet
                return pyarrow.parquet.ParquetFile(path).read().to_pydict()
            import polars
            return polars.scan_parquet(path).sum().collect().item()

        with Pool() as pool:
            print(list(pool.map(work, ["a.parquet", "b.parquet", "c.parquet"])))
    """
    study.prepare(create.format({"a.parquet": 1, "b.parquet": 2, "c.parquet": 3}))
    study.start(script)
    study.prepare(create.format({"a.parquet": 7, "b.parquet": 8}))
    study.check(computed=2)


@pytest.mark.long
def test_a_subprocess_has_files_on_its_command_line(study):
    study.options = "files=[]"
    script = """
        import subprocess

        def work(i):
            return subprocess.check_output(["sh", "solver.sh", f"data/{i}.csv"], text=True)
    """
    study.start(script, {**DATA, "solver.sh": 'tr , + < "$1"'})
    study.write("data/1.csv", "7,8")
    study.check(computed=1)
    study.edit("+", "x", "solver.sh")
    study.check(computed=3)


@pytest.mark.long
def test_deleted_and_overwritten_outputs_are_made_again(study):
    study.start(WITH_OUTPUTS, DATA)
    study.remove("out/0.txt")
    study.write("out/2.txt", "bad")
    study.check(computed=2)
    study.check(computed=0)


@pytest.mark.long
def test_an_output_is_renamed_into_place(study):
    script = """
        import os
        from pathlib import Path

        def work(i):
            Path(f"{i}.partial").write_text(str(i * i))
            os.replace(f"{i}.partial", f"{i}.txt")
    """
    study.start(script)
    study.remove("1.txt")
    study.check(computed=1)


@pytest.mark.long
def test_going_back_to_an_earlier_parameter_restores_its_outputs(study):
    script = """
        import sys
        from pathlib import Path
        SIGMA = float(sys.argv[1])

        def work(i):
            Path(f"{i}.txt").write_text(str(i + SIGMA))
    """
    study.arguments = ["0.5"]
    study.start(script)
    for sigma in ("0.7", "0.5"):
        study.arguments = [sigma]
        study.check(computed=3)


@pytest.mark.long
def test_a_second_stage_reads_the_outputs_of_the_first(study):
    script = """
        from pathlib import Path

        def clean(i):
            Path(f"clean-{i}.txt").write_text(Path(f"data/{i}.csv").read_text().replace(",", " "))

        def total(i):
            return sum(map(int, Path(f"clean-{i}.txt").read_text().split()))

        with Pool() as pool:
            list(pool.map(clean, range(3)))
            print(list(pool.map(total, range(3))))
    """
    study.start(script, DATA, calls=6)
    study.write("data/1.csv", "7,8")
    study.check(computed=2)


@pytest.mark.long
def test_logs_and_temporary_files_are_no_dependencies(study):
    script = """
        import logging, os, tempfile
        from pathlib import Path

        def work(i):
            logging.basicConfig(filename="calls.log", format="%(message)s")
            logging.warning(i)
            with tempfile.TemporaryDirectory() as scratch:
                Path(scratch, "mesh").write_text(str(i))
                Path("scratch.txt").write_text(Path(scratch, "mesh").read_text())
            text = Path("scratch.txt").read_text()
            os.remove("scratch.txt")
            return text
    """
    study.start(script)
    assert (study.ours / "calls.log").read_text() == "0\n1\n2\n"
    study.remove("calls.log")
    study.check(computed=0)
    assert not (study.ours / "calls.log").exists()


@pytest.mark.long
def test_a_copied_project_keeps_its_results_and_checks_its_own_files(study):
    study.start(WITH_OUTPUTS, DATA)
    study.ours = shutil.copytree(study.ours, study.ours.with_name("copied"), copy_function=shutil.copy)
    study.check(computed=0)
    study.write("data/1.csv", "7,8")
    study.check(computed=1)


@pytest.mark.long
def test_a_checkpoint_is_dropped_if_its_input_has_changed(study):
    script = """
        from pathlib import Path

        def work(i):
            job = penstock.current_job()
            if job.saved is not None:
                return "continued", job.saved
            job.save(Path(f"data/{i}.csv").read_text())
            raise RuntimeError("out of time")

        with Pool() as pool:
            for future in [pool.submit(work, i) for i in range(2)]:
                print(future.exception() or future.result())
    """
    study.create(script, DATA)
    assert study.run(study.ours).stdout == "out of time\nout of time\n"
    study.write("data/1.csv", "7,8")
    assert study.run(study.ours).stdout == "('continued', '1,2')\nout of time\n"
    assert study.run(study.ours).stdout == "('continued', '1,2')\n('continued', '7,8')\n"


@pytest.mark.long
def test_checking_10_000_unchanged_files_opens_none_of_them(study, tmp_path):
    script = """
        import sys
        from pathlib import Path

        def work(i):
            return sum(int(Path(f"../frames/{i}-{j}.frame").read_text()) for j in range(100))

        opened = []
        sys.addaudithook(lambda event, args: event == "open" and ".frame" in str(args[0]) and opened.append(args[0]))
        with Pool() as pool:
            print(sum(pool.map(work, range(100))))
        Path("opened.log").write_text(str(len(opened)))
    """
    write_files(tmp_path / "frames", {f"{i}-{j}.frame": str(j) for i in range(100) for j in range(100)})
    for path in (tmp_path / "frames").iterdir():
        os.utime(path, (1e9, 1e9))  # The time of a file that was just written proves nothing about its content.
    study.start(script, calls=100)
    assert (study.control / "opened.log").read_text() == "10000"
    assert (study.ours / "opened.log").read_text() == "0"


@pytest.mark.long
@pytest.mark.parametrize("files", [[], ["wing"]])
def test_the_files_of_penstock_are_no_inputs_if_a_call_names_the_study_directory(desk, files):
    script = f"""
        import subprocess, penstock

        def solve(case): return subprocess.check_output(["sh", "-c", "cat $0/mesh", case], text=True)

        with penstock.Executor.local("wing", files={files}) as executor:
            print(executor.submit(solve, "wing").result())
    """
    write_files(desk.directory, {"wing/mesh": "coarse"})
    assert ["1 reused" in desk.python(script).stderr for _ in range(2)] == [False, True]
    write_files(desk.directory, {"wing/mesh": "fine"})
    assert desk.python(script).stdout.strip() == "fine"


@pytest.mark.long
def test_a_directory_of_the_user_is_an_input_even_if_it_is_called_penstock_study(desk):
    script = """
        import subprocess, penstock

        def solve(case): return subprocess.check_output(["sh", "-c", "cat $0/mesh", case], text=True)

        with penstock.Executor.local("penstock-study", files=[]) as executor:
            print(executor.submit(solve, "penstock-study/data").result())
    """
    for mesh in ("coarse", "fine"):
        write_files(desk.directory, {"penstock-study/data/mesh": mesh})
        assert desk.python(script).stdout.strip() == mesh


@pytest.mark.long
def test_a_file_that_a_submitted_function_of_a_library_reads_is_an_input(desk):
    script = """
        import penstock, subprocess

        with penstock.Executor.local("study", max_workers=1, files=[]) as executor:
            print(executor.submit(subprocess.getoutput, "cat data.txt").result())
    """
    for text in ("first", "second"):
        desk.write("data.txt", text)
        assert desk.python(script).stdout == f"{text}\n"
