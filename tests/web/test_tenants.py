"""HTTP clients set tenants, and the console lists them."""

import pytest
from starlette.testclient import TestClient

import penstock

pytestmark = pytest.mark.slow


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


def test_a_tenant_gets_neither_the_id_nor_the_key_of_another(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("claimed")

    def post(query: str, **headers: str):
        return web.post(f"/v1/queues/claimed/{query}", json={}, headers=headers)

    assert post("jobs?tenant=acme&id=1").status_code == 201
    refusal = post("jobs?tenant=bolt&id=1")
    assert (refusal.status_code, "claimed/0" in refusal.text, "another tenant" in refusal.text) == (409, False, True)

    key = {"Idempotency-Key": "k"}
    replies = [post(f"jobs?tenant={tenant}", **key) for tenant in ("acme", "acme", "bolt")]
    assert [reply.status_code for reply in replies] == [201, 200, 422]
    assert "another tenant" in replies[2].text
