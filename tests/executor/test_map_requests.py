"""The calls of a `map` over a list travel together, and those of a generator do not wait for each other."""

import pytest

import penstock
from penstock.client.messages.producer import Producer
from penstock.executor.futures import reader

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def executor():
    with penstock.Executor.local(max_workers=2) as executor:
        yield executor


@pytest.fixture
def batches(monkeypatch):
    sizes, send = [], Producer._send
    monkeypatch.setattr(Producer, "_send", lambda self, batch: (sizes.append(len(batch.bodies)), send(self, batch)))
    monkeypatch.setattr(reader, "HOLD_BACK_S", 3600)
    return sizes


def test_a_short_map_is_one_request_with_a_job_for_each_call(executor, batches):
    for each in executor._submitter.readers.values():
        each.join()
    ids = [*executor.map(lambda _: penstock.current_job().id, range(32))]
    assert (batches, len({*ids})) == ([32], 32)


def test_a_call_starts_before_a_generator_makes_the_next_item(executor, batches):
    def items():
        yield -1
        assert batches == [1]
        yield -2

    assert [*executor.map(abs, items())] == [1, 2]


def test_the_executor_works_after_an_item_that_cannot_be_sent(executor, batches):
    with pytest.raises(penstock.InvalidArgument):
        executor.map(str, [1, (each for each in "ab")])
    assert [*executor.map(abs, [])] == []
    assert executor.submit(abs, -3).result(60) == 3
