"""No value of `if_exists` takes the job of another task that has the same id."""

import asyncio

import pytest

import penstock
from penstock import AlreadyExists
from penstock.client.session.request import Request

pytestmark = pytest.mark.slow

QUEUE = "shop"
with_each_value = pytest.mark.parametrize("if_exists", ["return", "join", "replace"])


@penstock.task(queue=QUEUE)
def bill(order):
    return order


@penstock.task(queue=QUEUE)
def deliver(order):
    return order


@penstock.task(queue="crates", bundle=True)
def measure(order):
    return order


@penstock.task(queue="crates", bundle=True)
def seal(order):
    return order


@with_each_value
def test_a_task_never_takes_the_job_of_another_task(client, if_exists):
    options = {"id": "order-42", "if_exists": if_exists}
    first = bill.options(**options).submit(client, 42)
    with pytest.raises(AlreadyExists, match="whose task is bill and not deliver") as refusal:
        deliver.options(**options).submit(client, 42)
    assert refusal.value.job == first.id
    assert "'deliver-order-42'" in refusal.value.hint
    assert (first.status(), client.describe(QUEUE).next) == ("queued", 1)

    for task in bill, f"{__name__}.bill":
        job = client.submit(QUEUE, {"order": 42}, task=task, **options)
        assert (job.id == first.id) == (if_exists != "replace")
    assert client.describe(QUEUE).ready == 1


@with_each_value
def test_the_asyncio_client_refuses_too(broker, client, if_exists):
    options = {"id": "order-42", "if_exists": if_exists}
    first = bill.options(**options).submit(client, 42)

    async def submit():
        async with penstock.connect_async(broker.endpoints) as async_client:
            with pytest.raises(AlreadyExists, match="whose task is bill"):
                await deliver.options(**options).submit(async_client, 42)
            return await bill.options(**options).submit(async_client, 42)

    assert (asyncio.run(submit()).id == first.id) == (if_exists != "replace")


@with_each_value
def test_an_array_is_refused_if_one_of_its_ids_belongs_to_another_task(client, if_exists):
    ids = [f"order-{number}" for number in range(1_500)]
    rows = [{"order": id} for id in ids]
    client.submit_many(bill, rows[:1_400], ids=ids[:1_400])
    deliver.options(id=ids[1_450]).submit(client, 1)
    with pytest.raises(AlreadyExists, match="'order-1450' is taken by job shop/1400"):
        client.submit_many(bill, rows, ids=ids, if_exists=if_exists)
    assert client.describe(QUEUE).next == 1_401


@with_each_value
def test_tasks_with_bundles_are_told_apart_by_their_own_names(client, if_exists):
    options = {"id": "order-42", "if_exists": if_exists}
    first = measure.options(**options).submit(client, 42)
    assert (measure.options(**options).submit(client, 42).id == first.id) == (if_exists != "replace")
    with pytest.raises(AlreadyExists, match=r"measure and not .*seal"):
        seal.options(**options).submit(client, 42)


@pytest.mark.parametrize("if_exists", ["join", "replace"])
def test_the_id_of_another_tasks_finished_job_is_free(broker, client, if_exists):
    bill.options(id="order-42").submit(client, 42)
    broker.run_tasks(QUEUE, [bill])
    assert deliver.options(id="order-42", if_exists=if_exists).submit(client, 42).status() == "queued"


def test_a_function_is_the_same_task_however_it_is_sent(client):
    options = {"ids": ["a"], "if_exists": "return", "create": True}
    client.map(abs, [1], **options)
    client.map(abs, [1], pickled=True, **options)
    assert client.describe("functions").next == 1


def test_a_repeated_replacement_with_once_returns_its_job(client):
    bill.options(id="order-42").submit(client, 1)
    replacing = bill.options(id="order-42", if_exists="replace", once="edit-2")
    assert replacing.submit(client, 2).id == replacing.submit(client, 2).id == "shop/1"


@with_each_value
def test_a_free_id_needs_a_single_request(client, monkeypatch, if_exists):
    bill.options(id="first", if_exists=if_exists).submit(client, 1)
    operations = []
    create_request = Request.__init__

    def record(request, op, *args, **kwargs):
        operations.append(op)
        create_request(request, op, *args, **kwargs)

    monkeypatch.setattr(Request, "__init__", record)
    bill.options(id="second", if_exists=if_exists).submit(client, 2)
    assert operations == ["append"]


def test_the_command_line_refuses_too(desk):
    submit = "job", "submit", desk.queue, "{}", "--id=order-42"
    desk.client.submit(desk.queue, {}, task="bill", id="order-42", create=True)
    for if_exists in "return", "join", "replace":
        done = desk.penstock(*submit, "--task=deliver", f"--if-exists={if_exists}", code=7)
        assert "whose task is bill and not deliver" in done.stderr
    assert desk.client.describe(desk.queue).next == 1


@pytest.mark.long
def test_http_refuses_a_taken_id_and_has_no_if_exists(broker, client):
    from starlette.testclient import TestClient

    from penstock.web.app import new_app
    from penstock.web.settings import Settings

    bill.options(id="order-42").submit(client, 42)
    settings = Settings(tuple(broker.endpoints), key="key", hosts=frozenset({"testserver"}))
    with TestClient(new_app(settings), headers={"Authorization": "Bearer key"}) as web:
        url = f"/v1/queues/{QUEUE}/jobs?task=deliver&id=order-42"
        assert web.post(url, json={"order": 42}).status_code == 409
        refusal = web.post(f"{url}&if_exists=replace", json={"order": 42})
    assert (refusal.status_code, "if_exists" in refusal.text) == (400, True)
    assert client.describe(QUEUE).next == 1
