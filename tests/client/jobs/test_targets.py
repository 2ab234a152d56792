"""The client's methods take a task in place of a queue."""

from decimal import Decimal
from unittest.mock import Mock

import pytest

from penstock import InvalidArgument, task


@task(queue="halves", priority=4)
def half(amount: Decimal) -> Decimal:
    return amount / 2


def test_a_transaction_creates_the_queue_of_a_task_and_sends_its_options(broker, client):
    with client.transaction() as transaction:
        transaction.send(half, {"amount": Decimal(3)})
        transaction.send(half.options(priority=6), {"amount": Decimal(5)})
    assert [client.job(id).describe().priority for id in transaction.sent] == [4, 6]
    broker.run_tasks("halves", [half])
    assert [Decimal(client.job(id).result(0)) for id in transaction.sent] == [Decimal("1.5"), Decimal("2.5")]


@pytest.mark.parametrize(
    ("queue", "args", "name", "message"),
    [
        (half, 3, None, "the arguments of half are 3.*give a dictionary"),
        (half, {"x": 3}, None, "half has no argument 'x'"),
        (len, {}, None, "queue is .*give a task"),
        ("halves", {}, len, "task is .*give a task"),
        (half, {}, "half", "give a task"),
        ("other", {}, half, "the queue of half is not 'other'"),
    ],
)
def test_a_wrong_target_is_refused_before_anything_is_sent(client, queue, args, name, message):
    for send in (client.submit, client.call, client.transaction().send):
        with pytest.raises(InvalidArgument, match=message):
            send(queue, args, task=name)
    assert not client.list_queues()


def test_a_wrong_gather_job_is_refused_before_the_array_is_sent(client):
    with pytest.raises(InvalidArgument, match="priority"):
        half.submit_many(client, [{"amount": Decimal(1)}], gather=(half, {"amount": Decimal(1)}, {"priority": 77}))
    assert not client.list_queues()


def test_an_application_can_wrap_or_mock_the_client(broker, client):
    class Urgent:
        def submit(self, queue, args, **options):
            return client.submit(queue, args, **{**options, "priority": 9})

    job = half.submit(Urgent(), Decimal(3))
    assert job.describe().priority == 9
    broker.run_tasks("halves", [half])
    assert job.result(0) == Decimal("1.5")
    half.submit(mock := Mock(), Decimal(3))
    mock.submit.assert_called_once_with("halves", {"amount": "3"}, task="half", create={}, priority=4)


def test_a_paused_schedule_of_an_earlier_release_stays_paused_when_it_is_added_again(client):
    headers = {"penstock.typed": True, "penstock.only-task": True}
    client.create_queue("halves")
    client.schedules.add("daily", "halves", {"amount": "3"}, task="half", every="1d", priority=4, headers=headers)
    before = client.schedules.pause("daily")
    assert client.schedules.add("daily", half, {"amount": Decimal(3)}, every="1d", replace=True) == before


@pytest.mark.long
@pytest.mark.slow
def test_a_decimal_gets_the_digits_of_the_command_line(desk):
    desk.write(
        "shop.py",
        """
        from decimal import Decimal
        from penstock import task

        @task(queue=QUEUE)
        def loose(x: Decimal): return repr(x)

        @task(queue=QUEUE, typed=True)
        def typed(x: Decimal): return repr(x)
    """,
    )
    desk.pool("--tasks=shop", "--no-mpi")

    for name in "loose", "typed":
        for number in "1.10", "12345678901234567.89":
            done = desk.penstock("job", "submit", desk.queue, f'{{"x": {number}}}', "--task", name, "--wait")
            assert f"Decimal('{number}')" in done.stdout
