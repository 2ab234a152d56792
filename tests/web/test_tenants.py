"""HTTP clients set tenants, and the console lists them."""

import pytest
from starlette.testclient import TestClient

import penstock


@pytest.mark.slow
def test_tenants_are_set_over_http_and_take_turns(web: TestClient) -> None:
    assert web.put("/v1/queues/turns", json={"fair_by": "tenant"}).status_code == 201
    for tenant in ("big", "big", "big", "small"):
        assert web.post(f"/v1/queues/turns/messages?tenant={tenant}", content=tenant).status_code == 201
    assert web.post("/v1/queues/turns/jobs?tenant=big", json={"n": 1}).is_success
    assert web.get("/v1/queues/turns").json()["tenants"] == [
        {"name": "big", "waiting": 4, "leased": 0},
        {"name": "small", "waiting": 1, "leased": 0},
    ]
    assert web.post("/v1/queues/turns/pull?limit=2").is_success
    assert [each["leased"] for each in web.get("/v1/queues/turns").json()["tenants"]] == [1, 1]


@pytest.mark.slow
def test_the_console_escapes_the_names_of_tenants(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("shown", fair_by="tenant")
    for tenant in ('"><script>', '"><script>', None):
        client.submit("shown", 1, tenant=tenant)
    page = web.get("/queues/shown").text
    assert '"><script>' not in page
    assert "&gt;&lt;script&gt;</th><td>2</td><td>0</td>" in page
    assert "no tenant" in page


def test_the_form_of_options_does_not_make_a_queue_fair_by_itself(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("unfair")
    assert 'name="fair_by"><option selected></option>' in web.get("/queues/unfair").text
