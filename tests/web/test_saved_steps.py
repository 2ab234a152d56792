"""HTTP and the console refuse a retry whose saved steps came from another input, and name their own choices."""

from urllib.parse import unquote

import pytest
from kit.saved_steps import make_outdated_job

import penstock

from .conftest import PASSWORD

pytestmark = pytest.mark.slow

SAME_SITE = {"Sec-Fetch-Site": "same-origin"}
CHOICES = pytest.mark.parametrize(("choice", "saved"), [("fresh", []), ("keep_steps", ["pay"])])


@pytest.fixture
def job(client):
    yield make_outdated_job(client, "amounts", "payments")
    for queue in ("payments", "amounts"):
        client.delete(queue)


def list_saved(client):
    return [*client.job("payments/1").describe().saved]


@CHOICES
@pytest.mark.parametrize("path", ["/v1/jobs/payments/0/retry", "/v1/queues/payments/retry-dead"])
def test_the_api_names_its_parameters(web, client, job, path, choice, saved):
    refusal = web.post(path)
    assert refusal.is_client_error
    assert "with ?fresh=true to run the steps again, or with ?keep_steps=true" in refusal.json()["detail"]
    assert web.post(f"{path}?{choice}=true").is_success
    assert list_saved(client) == saved


@CHOICES
@pytest.mark.parametrize(
    ("path", "form"),
    [
        ("/jobs/payments/0/retry", {}),
        ("/jobs", {"do": "retry", "queue": "payments", "offset": "0"}),
        ("/queues", {"do": "retry", "name": "payments", "confirmed": "1"}),
    ],
)
def test_the_console_names_its_buttons(web, client, job, path, form, choice, saved):
    refusal = web.post(path, data=form, headers=SAME_SITE)
    error = unquote(refusal.headers["set-cookie"])
    page = web.get(f"/jobs/{job.id}").text
    for label in ("Retry from the start", "Retry with saved steps"):
        assert label in error
        assert label in page
    web.post(f"/jobs/{job.id}/retry", data={choice: "1"}, headers=SAME_SITE)
    assert list_saved(client) == saved


def test_results_are_compared_only_for_a_user_who_may_read_them(lab):
    job = make_outdated_job(lab.admin, "secret-amounts", "own-payments", new_result=1)
    lab.admin.users.set_role("payer", ["manage:own-payments"])
    lab.admin.users.add("payer", PASSWORD, ["payer"])
    with penstock.connect(lab.address, "payer", PASSWORD) as payer:
        with pytest.raises(penstock.InvalidArgument, match="you may not read its results"):
            payer.retry_dead("own-payments")
        assert payer.job(job.id).describe().retried_as is None
    assert [*job.retry().describe().saved] == ["pay"]
    for queue in ("own-payments", "secret-amounts"):
        lab.admin.delete(queue)
    lab.admin.users.remove("payer")
    lab.admin.users.remove_role("payer")
