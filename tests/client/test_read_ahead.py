"""Reading results in order takes few requests, and never gives a result that the client has removed."""

import pytest

import penstock
from penstock.client.jobs import read_ahead
from penstock.testing import Broker


@pytest.fixture
def finished(monkeypatch):
    """Yield handles for 200 finished jobs, of which job 50 is dead, and the operations of later requests."""
    for name in ("FRESH_S", "PROMPT_S"):
        monkeypatch.setattr(read_ahead, name, 600)
    with Broker() as broker, broker.connect() as client:
        client.submit_many("q", range(200), create=True)
        with client.consumer("q") as consumer:
            for _ in range(200):
                message = consumer.receive(timeout=60)
                message.reject("no") if message.offset == 50 else message.complete(-message.offset)
        jobs, asked, do = [client.job(f"q/{n}") for n in range(200)], [], client._connection.do
        monkeypatch.setattr(client._connection, "do", lambda request: asked.append(request.op) or do(request))
        yield client, jobs, asked


@pytest.mark.slow
def test_results_in_order_are_fetched_ahead(finished):
    _, jobs, asked = finished
    assert [job.wait() == "done" and job.result() for job in jobs] == [n != 50 and -n for n in range(200)]
    assert len(asked) < 20
    with pytest.raises(penstock.JobFailed, match="no"):
        jobs[50].result()


def test_a_forgotten_result_is_not_returned(finished):
    client, jobs, asked = finished
    assert [job.result() for job in jobs[:4]] == [0, -1, -2, -3]
    assert "outcomes" in asked
    client.job_array("q/4-4").forget()
    with pytest.raises(penstock.NotFound):
        jobs[4].result()
