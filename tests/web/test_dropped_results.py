"""The API and the console show results after a holiday, say why one is gone, and leave the rule of a queue alone."""

import re

import pytest

pytestmark = pytest.mark.slow

SAME_SITE = {"Sec-Fetch-Site": "same-origin"}
WHY = "because it keeps only 2 KiB of older results. To keep more: penstock queue configure old --keep-results 1GiB"
DAY_MS, GIB = 86_400_000, 1 << 30


def test_each_page_of_a_dropped_result_says_why(web, broker, client):
    client.create_queue("old", keep_results="2KiB")
    for _ in range(2):
        client.submit_many("old", range(2))
        with client.consumer("old", prefetch=0) as consumer:
            for message in consumer.receive_many(2, timeout=0):
                message.complete(7)
        broker.advance("21d")

    assert web.get("/v1/jobs/old/2/result").json()["value"] == 7
    assert WHY in web.get("/v1/jobs/old/0").json()["reason"]
    assert WHY in web.get("/v1/jobs/old/0/result").json()["error"]
    assert WHY in web.get("/v1/jobs/old/0/why").json()[0]["text"]
    for jobs, is_gone in (("0", True), ("0-3", True), ("2", False), ("2-3", False)):
        assert (WHY in web.get(f"/jobs/old/{jobs}").text) == is_gone


def test_a_job_that_outlived_its_ttl_is_not_called_dropped(web, broker, client):
    client.submit_many("brief", range(2), ttl="1s", create=True)
    broker.advance("1m")
    assert web.get("/v1/jobs/brief/0").json()["status"] == "expired"
    for path in ("/v1/jobs/brief/0", "/v1/jobs/brief/0/why", "/jobs/brief/0-1"):
        assert "outcome is no longer kept" not in web.get(path).text


def test_the_form_changes_only_the_options_that_were_edited(web, client):
    def save(**edits):
        form = dict(re.findall(r'<input id="option-\w+" name="(\w+)" value="([^"]*)"', web.get("/queues/form").text))
        assert {"keep_results", "result_ttl_ms"} <= form.keys()
        web.post("/queues/form/configure", data=form | edits, headers=SAME_SITE)
        info = client.describe("form")
        return info.options["max_failures"], info.result_ttl_ms, info.keep_results

    client.create_queue("form")
    assert save(max_failures="7") == (7, DAY_MS, GIB)
    assert save(keep_results="2GiB") == (7, DAY_MS, 2 * GIB)
    assert save(result_ttl_ms="2d") == (7, 2 * DAY_MS, None)
    assert "keep results</dt><dd>off</dd>" in web.get("/queues/form").text
    assert save(unset="result_ttl_ms") == (7, DAY_MS, GIB)


def test_put_and_patch_turn_keep_results_off_only_with_a_ttl(web):
    for method, options, rule in (
        ("PUT", {}, (DAY_MS, GIB)),
        ("PATCH", {"max_failures": 2}, (DAY_MS, GIB)),
        ("PATCH", {"result_ttl_ms": DAY_MS}, (DAY_MS, None)),
        ("PATCH", {"unset": ["result_ttl_ms"]}, (DAY_MS, GIB)),
        ("PUT", {"result_ttl_ms": 5000, "keep_results": 7}, (5000, 7)),
        ("PUT", {"result_ttl_ms": 5000}, (5000, None)),
        ("PUT", {"max_failures": 2}, (DAY_MS, GIB)),
    ):
        stored = web.request(method, "/v1/queues/rule", json=options).json()["options"]
        assert (stored["result_ttl_ms"], stored["keep_results"]) == rule
