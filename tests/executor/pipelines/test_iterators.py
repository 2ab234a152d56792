"""An iterator of parents has the same effect as a list, however often the option is read."""

import pytest

import penstock
from penstock.testing.fixtures import broker as broker

pytestmark = pytest.mark.slow


@penstock.task(queue="iterated")
def child(value=None):
    return value


@pytest.mark.long_except("list")
@pytest.mark.parametrize("form", [list, iter])
def test_every_job_waits_for_its_parents(broker, form):
    client = broker.connect()
    parents = [client.submit("parents", 1, create=True)]
    client.create_queue("iterated")
    twice = child.options(after=form(parents))
    twice.submit(client), twice.submit(client)
    child.options(afters=form([form(parents), form(parents)])).submit_many(client, [{}, {}])
    client.submit_many(child, [{}, {}], after=form(parents), gather=(child, {}, {"after": form(parents)}))
    first, second = (penstock.Executor(client, queue="iterated", **it) for it in ({}, {"after": form(parents)}))
    try:
        futures = first.options(after=form(parents)).submit(abs, 1), second.submit(abs, 1)
        assert all(each.job_id for each in futures)
        assert client.job_array("iterated/0-8").statuses() == {"waiting": 9}
    finally:
        first.shutdown(cancel_futures=True), second.shutdown(cancel_futures=True)
