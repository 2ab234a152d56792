"""Lets the client wait for a broker on a busy machine."""

import pytest

import penstock
from penstock.client.connection import steps
from penstock.client.jobs import idle
from penstock.client.messages import prefetch
from penstock.client.tables import rows

LATE_S = 10
PATIENT_S = 25.0


def allow_late_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    """When a timeout is over, the client waits one more second for the last answer. One fsync may take longer."""
    monkeypatch.setattr(steps, "LATE_MS", LATE_S * 1000)
    monkeypatch.setattr(idle, "EXPLAIN_TIMEOUT_S", LATE_S)
    monkeypatch.setattr(prefetch, "LAST_REPLY_TIMEOUT_S", LATE_S)
    monkeypatch.setattr(rows, "BEHIND_MAX_S", LATE_S)


def set_retry_for(client: penstock.Client, seconds: float) -> None:
    """For an outage: a `retry_for` that is short from the start would also limit the time to connect."""
    session = client._connection.session
    assert session._retry_for_ms
    session._retry_for_ms = round(seconds * 1000)
