"""Cells in a real Jupyter kernel get the answers that a plain loop in the same kernel gets."""

import os
import tempfile
import textwrap

import pytest
from kit.same_answer import LIMIT_S, Output

pytestmark = pytest.mark.slow

MODEL = "G = 9.81\ndef weight(mass): return G * mass\n"


@pytest.fixture
def cell(tmp_path):
    """Start a kernel in the test's directory, and return a function that runs a cell in it."""
    from jupyter_client.kernelspec import KernelSpecManager
    from jupyter_client.manager import KernelManager

    def run(code):
        streams = {"stdout": "", "stderr": ""}

        def collect(message):
            if message["msg_type"] == "stream":
                streams[message["content"]["name"]] += message["content"]["text"]
            elif message["msg_type"] == "update_display_data":
                streams["stdout"] += message["content"]["data"]["text/plain"] + "\n"

        reply = client.execute_interactive(textwrap.dedent(code), timeout=LIMIT_S, output_hook=collect)["content"]
        assert reply["status"] == "ok", f"{reply.get('ename')}: {reply.get('evalue')}\n{streams['stderr']}"
        return Output(**streams)

    (tmp_path / "model.py").write_text(MODEL)
    # The kernel sends the output of subprocesses to the notebook only if it does not find the variable of pytest.
    left_out = ("PYTEST_CURRENT_TEST", "PYTHONDONTWRITEBYTECODE")
    environment = {name: value for name, value in os.environ.items() if name not in left_out}
    with tempfile.TemporaryDirectory() as sockets:  # The test's own directory can be too long for a socket's path.
        manager = KernelManager(
            kernel_spec_manager=KernelSpecManager(kernel_dirs=[]),  # Only the Python of the tests remains.
            transport="ipc",
            ip=f"{sockets}/kernel",
            connection_file=f"{sockets}/kernel.json",
        )
        manager.start_kernel(cwd=tmp_path, env=environment | {"IPYTHONDIR": f"{sockets}/ipython"})
        client = manager.client()
        try:
            client.start_channels()
            client.wait_for_ready(LIMIT_S)
            yield run
        finally:
            client.stop_channels()
            manager.shutdown_kernel()


def compare(cell, function):
    """Check that the kernel's open executor agrees with a loop, and return what both print."""
    control = cell(f"print(list(map({function}, [1, 2])))")
    ours = cell(f"print(list(pool.map({function}, [1, 2])))")
    assert (ours.stdout, ours.stderr) == (control.stdout, "")
    return ours.stdout


@pytest.mark.long
def test_autoreload_of_a_constant(cell, tmp_path):
    cell("%load_ext autoreload\n%autoreload 2")
    cell("import model, penstock\npool = penstock.Executor.local(max_workers=1)")
    assert compare(cell, "model.weight") == "[9.81, 19.62]\n"
    later = (tmp_path / "model.py").stat().st_mtime + 2  # Autoreload and bytecode files go by this time.
    (tmp_path / "model.py").write_text(MODEL.replace("9.81", "1.62"))
    os.utime(tmp_path / "model.py", (later, later))
    assert compare(cell, "model.weight") == "[1.62, 3.24]\n"
    assert compare(cell, "lambda mass: mass + model.G") == "[2.62, 3.62]\n"
    cell("pool.shutdown()")


@pytest.mark.long
def test_a_module_value_changes_between_cells(cell):
    cell("import model, penstock\npool = penstock.Executor.local(max_workers=1)")
    for value in (9.81, 1.62, 9.81):
        cell(f"model.G = {value}")
        assert compare(cell, "model.weight") == f"{[value, 2 * value]}\n"
    cell("pool.shutdown()")


@pytest.mark.long
@pytest.mark.parametrize(
    "opening",
    [
        'with penstock.Executor.local("study", max_workers=1) as pool: fits = list(pool.map(work, range(3)))',
        'pool = penstock.Executor.local("study", max_workers=1); fits = list(pool.map(work, range(3)))',
    ],
    ids=["with", "left-open"],
)
def test_a_cell_with_a_study_and_a_class_runs_again(cell, opening):
    code = f"""
        from dataclasses import dataclass
        import penstock

        @dataclass
        class Fit:
            slope: int

        def work(x):
            return Fit(2 * x)

        {opening}
        print(fits == [work(x) for x in range(3)], {{type(fit) for fit in fits}} == {{Fit}})
    """
    for text, computed in [(code, 3), (code, 0), (code.replace("2 * x", "3 * x"), 3)]:
        output = cell(text)
        assert (output.stdout, output.computed, output.warnings) == ("True True\n", computed, "")
    cell("pool.shutdown()")


@pytest.mark.long
def test_an_edit_counts_only_once_autoreload_has_reloaded_the_module(cell, tmp_path):
    cell("%load_ext autoreload\n%autoreload 1")
    cell("""
        import model, os, pathlib, penstock

        def edit(value):
            later = os.stat("model.py").st_mtime + 2
            pathlib.Path("model.py").write_text(f"G = {value}\\ndef weight(mass): return G * mass\\n")
            os.utime("model.py", (later, later))

        pool = penstock.Executor.local(max_workers=1)
        pool.submit(model.weight, 1).result()
        edit(-1)
    """)
    assert compare(cell, "model.weight") == "[9.81, 19.62]\n"
    cell("edit(-2)")
    assert compare(cell, "model.weight") == "[9.81, 19.62]\n"
    cell("%aimport model")
    cell("edit(-3)")
    assert compare(cell, "model.weight") == "[-3, -6]\n"
    cell("pool.shutdown()")


@pytest.mark.long
def test_progress_is_one_line_that_the_notebook_updates(cell):
    shown = cell("""
        import penstock
        with penstock.Executor.local(max_workers=1) as pool:
            list(pool.map(abs, range(5), progress=True))
    """)
    assert ("5 of 5" in shown.stdout, shown.stderr) == (True, "")
