"""Lists and descriptions of jobs tell a plain message from packed arguments that have the same bytes."""

import pytest

from penstock.testing import Broker

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("fate", ["queued", "cancelled", "dead"])
@pytest.mark.parametrize(("body", "number"), [(b"7", 55), ("\N{CYRILLIC SMALL LETTER A}".encode(), -80)])
def test_a_short_message_is_not_shown_as_a_number(fate, body, number):
    with Broker() as broker, broker.connect() as client:
        client.create_queue("mixed", max_failures=1)
        client.producer("mixed").send(body).wait()
        client.submit("mixed", number)
        jobs = client.job_array("mixed/0-1")
        if fate == "cancelled":
            jobs.cancel()
        elif fate == "dead":
            with client.consumer("mixed") as consumer:
                consumer.receive(1).nack()
                consumer.receive(1).nack()

        rows = client.search_jobs("mixed", arguments=True).jobs
        assert {row.id: (row.status, row.arguments) for row in rows} == {
            "mixed/0": (fate, body),
            "mixed/1": (fate, number),
        }
        assert [job.describe().arguments for job in jobs] == [body, number]
