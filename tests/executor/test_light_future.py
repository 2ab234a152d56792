import threading
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor, as_completed, wait

import pytest

from penstock.executor.futures.light_future import LightFuture


def test_it_starts_with_the_attributes_of_a_standard_future():
    light, standard = vars(LightFuture()), vars(Future())
    assert light | {"_condition": None} == standard | {"_condition": None}


def test_a_wait_times_out_and_leaves_the_future_usable():
    future = LightFuture()
    with pytest.raises(TimeoutError):
        future.result(0.001)
    future.set_result(3)
    assert future.result(0) == 3


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_all_waiting_threads_wake_up(is_cancelled):
    future = LightFuture()
    waiting = threading.Semaphore(0)

    def read():
        with future._condition:  # The main thread gets the lock only once this thread waits.
            waiting.release()
            try:
                return future.result(60)
            except CancelledError:
                return "cancelled"

    with ThreadPoolExecutor(3) as threads:
        readers = [threads.submit(read) for _ in range(3)]
        assert all(waiting.acquire(timeout=60) for _ in readers)
        future.cancel() if is_cancelled else future.set_result(7)
        assert [reader.result(10) for reader in readers] == ["cancelled" if is_cancelled else 7] * 3


def test_it_works_with_wait_and_as_completed():
    first, second = LightFuture(), LightFuture()
    first.set_result(1)
    assert wait([first, second], timeout=0) == ({first}, {second})
    completed = as_completed([first, second], timeout=60)
    assert next(completed) is first
    second.set_result(2)
    assert next(completed) is second
