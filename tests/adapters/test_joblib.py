"""joblib with a real pool: results, errors, nested calls, and how many calls run at once."""

import importlib
import multiprocessing
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from kit.function_pool import function_pool
from kit.waiting import wait_until

import penstock
from penstock.client.jobs.functions import FUNCTIONS_QUEUE

joblib = pytest.importorskip("joblib", reason="`make check` installs joblib")
pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with function_pool(tmp_path_factory.mktemp("pool"), ranks=3) as started:
        yield started


@pytest.fixture
def backend(endpoint: str) -> Iterator[None]:
    importlib.import_module("penstock.adapters.joblib")
    with joblib.parallel_config(backend="penstock", endpoint=endpoint):
        yield


def parallel(function: Any, arguments: Any, **options: Any) -> Any:
    return joblib.Parallel(**options)(joblib.delayed(function)(each) for each in arguments)


@pytest.mark.long
@pytest.mark.usefixtures("backend")
def test_calls_run_in_the_pool_in_batches_and_any_objects_come_back(endpoint: str) -> None:
    class Model:
        def __init__(self, rate: int) -> None:
            self.rate = rate

    assert [model.rate for model in parallel(Model, range(300))] == list(range(300))
    assert sorted(parallel(abs, range(-9, 0), return_as="generator_unordered")) == list(range(1, 10))
    with penstock.connect(endpoint) as client:
        assert 0 < client.count_jobs(FUNCTIONS_QUEUE)["done"] < 300


@pytest.mark.usefixtures("backend")
def test_the_ranks_of_the_pools_decide_how_many_calls_run_at_once(endpoint: str) -> None:
    assert joblib.effective_n_jobs(-1) == 3
    assert joblib.effective_n_jobs(-2) == 2
    assert joblib.effective_n_jobs(7) == 7
    with pytest.raises(ValueError, match="no meaning"):
        parallel(abs, [1], n_jobs=0)
    with joblib.parallel_backend("penstock", endpoint=endpoint):
        assert joblib.effective_n_jobs() == 3


@pytest.mark.long
def test_large_arrays_lie_in_a_shared_folder_until_all_calls_have_ended(endpoint: str, tmp_path: Path) -> None:
    def describe(array: Any) -> tuple[str, float, list[str]]:
        return type(array).__name__, float(array.sum()), [path.name for path in tmp_path.glob("*/*")]

    importlib.import_module("penstock.adapters.joblib")
    large, small = np.ones(200_000), np.ones(3)
    with joblib.parallel_config(backend="penstock", endpoint=endpoint, temp_folder=str(tmp_path)):
        found = parallel(describe, [large, large, small, large])
    assert found == [("memmap", 200_000.0, ["0.npy"])] * 2 + [("ndarray", 3.0, ["0.npy"]), found[0]]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
@pytest.mark.usefixtures("backend")
def test_calls_within_a_call_run_on_its_rank() -> None:
    def total(count: int) -> int:
        import joblib

        return sum(joblib.Parallel(n_jobs=4)(joblib.delayed(abs)(each) for each in range(count)))

    assert parallel(total, range(8)) == [sum(range(count)) for count in range(8)]


@pytest.mark.long
@pytest.mark.usefixtures("backend")
def test_a_failure_is_raised_as_it_was_and_the_other_calls_are_cancelled(endpoint: str) -> None:
    class Lost(Exception):
        pass

    def work(seconds: int) -> None:
        import time

        if not seconds:
            raise Lost("in the woods")
        time.sleep(seconds)

    with pytest.raises(Lost, match="in the woods") as caught:
        parallel(work, [600, 600, 0])  # after a failure, joblib would submit no more
    assert isinstance(caught.value.__cause__, penstock.JobFailed)
    with pytest.raises(multiprocessing.TimeoutError):
        parallel(work, [600], timeout=0.1)
    with penstock.connect(endpoint) as client:
        wait_until(lambda: client.count_jobs(FUNCTIONS_QUEUE)["cancelled"] == 3, "the other calls to be cancelled")


@pytest.mark.long
def test_the_running_calls_of_a_failed_loop_free_their_workers_without_a_grace_period(tmp_path: Path) -> None:
    def hang_or_fail(hangs: bool) -> None:
        import time

        started = tmp_path / "started"
        if hangs:
            started.touch()
            time.sleep(600)
        for _ in range(6_000):
            if started.exists():
                raise KeyError("the other call is running")
            time.sleep(0.01)

    importlib.import_module("penstock.adapters.joblib")
    with (
        function_pool(tmp_path, ranks=2, cancel_grace_s=600) as endpoint,
        penstock.connect(endpoint) as client,
        joblib.parallel_config(backend="penstock", endpoint=endpoint, headers={"study": "a"}),
    ):
        with pytest.raises(KeyError):
            parallel(hang_or_fail, [True, False], n_jobs=2)
        wait_until(lambda: client.pools()[0].restarts == 1, "the worker of the hanging call to be replaced")
