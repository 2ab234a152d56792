"""A client that closes does not report the end of its own session."""

from contextlib import suppress

import penstock
from penstock.testing import Broker


def test_a_request_that_follows_the_bye_causes_no_warning(caplog):
    with Broker() as broker, broker.connect() as client:
        client._run(client._connection.bye())
        for _ in range(2):
            with suppress(penstock.SessionExpired):
                client.create_queue("late", exist_ok=True)
        assert client._connection.session.epoch == 2
    assert "session ended" not in caplog.text
