"""A batch task may return a NumPy array with one row for each job."""

import numpy as np
import pytest
from numpy.typing import NDArray

import penstock
from penstock.compute.tasks.result_error import ResultError, check_batch
from penstock.testing import Broker

ARRAYS = {
    "numbers": np.arange(3),
    "transposed": np.arange(6, dtype="f4").reshape(2, 3).T,
    "strings": np.array(["a", "bc", ""]),
    "objects": np.array([{"a": 1}, None, "b"]),
    "records": np.array([(1, 2), (3, 4), (5, 6)], "i4,f4"),
    "dates": np.arange(3).astype("M8[ns]"),
}


@pytest.mark.slow
@pytest.mark.parametrize("typed", [False, True])
@pytest.mark.parametrize("array", ARRAYS.values(), ids=ARRAYS)
def test_each_job_gets_its_row(array, typed):
    def validate(n: int): ...

    @penstock.task(queue="rows", name="rows", batch=True, typed=typed, validate=validate)
    def rows(jobs) -> NDArray[np.generic]:
        return array[[job["n"] for job in jobs]]

    with Broker() as broker:
        client = broker.connect()
        client.create_queue("rows")
        jobs = [rows.submit(client, n=n) for n in range(3)]
        broker.run_tasks("rows", rows)
        np.testing.assert_array_equal(np.array([job.result() for job in jobs]), array, strict=True)


@pytest.mark.slow
def test_a_call_of_an_executor_gets_its_row():
    @penstock.task(batch=True, name="pairs")
    def pairs(jobs):
        return np.array([[job["n"], 1] for job in jobs])

    with penstock.Executor.local(max_workers=1) as executor:
        assert executor.submit(pairs, n=7).result(60).tolist() == [7, 1]


def test_an_empty_share_may_be_an_empty_array():
    assert check_batch("rows", np.empty((0, 4)), 0) == []


@pytest.mark.parametrize("value", [np.array(1), np.ones((2, 1)), np.float64(1), {"score": [1]}, "a"])
def test_other_values_are_refused_without_a_misleading_example(value):
    with pytest.raises(ResultError, match=r"one row for each job$"):
        check_batch("rows", value, 1)


def follow_hint(results):
    with pytest.raises(ResultError) as caught:
        check_batch("rows", results, 2)
    return check_batch("rows", eval(str(caught.value).partition("such as ")[2]), 2)


@pytest.mark.slow
@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_the_hints_for_tables_work_as_printed(library):
    rows = [{"a": 1, "b": 2}, {"a": 3, "b": 4}]
    frame = pytest.importorskip(library).DataFrame(rows)
    assert (follow_hint(frame), follow_hint(frame["a"]), follow_hint(iter(rows))) == (rows, [1, 3], rows)


def test_a_tensor_gets_the_conversion_of_pytorch():
    with pytest.raises(ResultError, match=r"results\.detach\(\)\.cpu\(\)\.numpy\(\)$"):
        check_batch("rows", type("Tensor", (), {"detach": None})(), 1)
