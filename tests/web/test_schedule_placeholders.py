"""A schedule that is put over HTTP may have a placeholder for a time only if the request calls it literal."""

import pytest
from starlette.testclient import TestClient

import penstock

pytestmark = pytest.mark.slow


def test_a_time_placeholder_is_refused_unless_it_is_literal(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("dated")
    schedule = {"queue": "dated", "cron": "@daily", "args": {"day": "{date}"}}
    refusal = web.put("/v1/schedules/dated", json=schedule)
    assert (refusal.status_code, "literal is '{date}'" in refusal.text) == (422, True)
    assert web.put("/v1/schedules/dated", json=schedule | {"literal": ["{date}"]}).status_code == 200
    client.schedules.remove("dated")
