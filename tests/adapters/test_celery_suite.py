"""A short selection of Celery's own integration tests, none of which needs Redis. `make test-celery` runs them all."""

import runpy
from pathlib import Path

import pytest

pytest.importorskip("celery", reason="`make check` installs celery")
suite = runpy.run_path(str(Path(__file__).with_name("celery_suite.py")))
if not suite["SOURCE"].exists():
    pytest.skip("`make check` downloads the sources of Celery", allow_module_level=True)

pytestmark = pytest.mark.slow

SELECTION = [
    "test_tasks.py::test_tasks::test_basic_task",
    "test_tasks.py::test_tasks::test_fail",
    "test_canvas.py::test_chain::test_simple_chain",
    "test_canvas.py::test_chain::test_complex_chain",
    "test_canvas.py::test_result_set::test_result_set",
    "test_canvas.py::test_group::test_nested_group",
    "test_canvas.py::test_chord::test_group_chain",
    "test_canvas.py::test_chord::test_error_propagates_from_chord2",
    "test_canvas.py::test_chord::test_error_propagates_to_chord_from_chain",
]


@pytest.mark.long
def test_a_selection_of_celerys_tests_passes() -> None:
    done = suite["run"]([f"t/integration/{name}" for name in SELECTION], capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f" {len(SELECTION)} passed" in done.stdout.splitlines()[-1], done.stdout
