"""An idempotency key outlives a purge, so a repeated submission warns if its jobs will never run."""

import pytest

from penstock.common.errors import PermissionDenied, Timeout
from penstock.testing import Broker


@pytest.fixture
def client():
    with Broker() as broker, broker.connect() as client:
        client.create_queue("renders")
        yield client


def submit(client):
    return client.submit("renders", {"frame": 1}, once="monday").id


def submit_many(client):
    return client.submit_many("renders", [{"frame": 1}, {"frame": 2}], once="monday").id


@pytest.mark.parametrize("fill", [submit, submit_many])
def test_only_a_key_of_expired_jobs_gets_a_warning(client, fill, caplog):
    first = fill(client)
    assert (fill(client), caplog.messages) == (first, [])

    client.purge("renders")
    assert fill(client) == first
    assert [first in message and "purged" in message for message in caplog.messages] == [True]


def test_the_warning_does_not_invite_a_repetition_of_finished_work(client, caplog):
    job = client.job(submit(client))
    with client.consumer("renders") as consumer:
        consumer.complete_many([consumer.receive()], ["picture"]).wait()
    job.forget()

    submit(client)
    (warning,) = caplog.messages
    assert "may have finished" in warning
    assert "only if" in warning


@pytest.mark.parametrize("error", [PermissionDenied, Timeout])
def test_only_a_repetition_looks_up_its_jobs_and_survives_a_failure(client, error, monkeypatch):
    lookups = []

    def fail(*arguments):
        lookups.append(arguments)
        raise error("the lookup has failed", "try again")

    monkeypatch.setattr("penstock.client.jobs.array_reading._make_ranges_request", fail)
    first = submit_many(client)
    assert not lookups
    assert (submit_many(client), len(lookups)) == (first, 1)
