"""A value is sent as it was at the call, even if the caller or its generator changes the same object later."""

import asyncio

import pytest

import penstock
from penstock.protocol import values
from penstock.protocol.headers import LABELS

pytestmark = pytest.mark.slow

COUNT = 20
NUMBERS = [*range(COUNT)]


@penstock.task(queue="sums")
def total(numbers: list[int]) -> int:
    return sum(numbers)


def refill(container, key=0):
    """Yield the same object for each number, with that number under `key`."""
    for number in NUMBERS:
        container[key] = number
        yield container


def receive_all(client):
    with client.consumer("q") as consumer:
        return [consumer.receive(60) for _ in NUMBERS]


@pytest.mark.parametrize(("method", "body"), [("send", b""), ("send_json", 1)])
@pytest.mark.parametrize("options", [{}, {"priority": 3}])
def test_each_message_keeps_its_nested_headers(timed, method, body, options):
    line, buffer = [0], bytearray(1)
    headers = {"origin": {"lines": (line,)}, "buffer": buffer}
    with timed.producer("q", linger="1h") as producer:
        for line[0] in NUMBERS:
            buffer[0] = line[0]
            getattr(producer, method)(body, headers, **options)

    received = [(message.headers["origin"], message.headers["buffer"]) for message in receive_all(timed)]
    assert received == [({"lines": [[number]]}, bytes([number])) for number in NUMBERS]


def test_each_message_of_an_async_producer_keeps_its_nested_headers(broker, timed):
    async def send():
        async with penstock.connect_async(broker.endpoints) as client, client.producer("q", linger="1h") as producer:
            for line in refill([0]):
                await producer.send_json(1, {"line": line})

    asyncio.run(send())
    assert [message.headers["line"][0] for message in receive_all(timed)] == NUMBERS


def test_send_json_does_not_pass_one_messages_headers_to_the_next(timed):
    with timed.producer("q") as producer:
        producer.send_json(0, {"content-type": "text/x-count"}, key="first")
        for number in NUMBERS[1:]:
            producer.send_json(number)

    first, *others = receive_all(timed)
    assert (first.headers, first.key) == ({"content-type": "text/x-count"}, "first")
    assert all(message.all_headers == {"content-type": "application/json"} for message in others)


def test_headers_that_contain_themselves_are_refused(timed):
    headers = {}
    headers["self"] = headers
    with pytest.raises(penstock.InvalidArgument, match="headers cannot be packed"):
        timed.submit("q", 1, headers=headers)


@pytest.mark.parametrize("method", ["send_many", "send_all"])
def test_a_generator_of_bodies_may_refill_one_buffer(timed, method):
    with timed.producer("q") as producer:
        getattr(producer, method)(refill(bytearray(1)))
    assert [message.body[0] for message in receive_all(timed)] == NUMBERS


def test_a_generator_of_headers_may_refill_one_dictionary(timed):
    with timed.producer("q") as producer:
        producer.send_many([b""] * COUNT, refill({}, "line"))
    assert [message.headers["line"] for message in receive_all(timed)] == NUMBERS


def test_a_transaction_keeps_the_nested_headers_of_each_message(timed):
    with timed.transaction() as transaction:
        for line in refill([0]):
            transaction.send("q", b"", headers={"line": line})
    assert [message.headers["line"][0] for message in receive_all(timed)] == NUMBERS


def test_a_generator_of_commands_may_refill_one_list(timed):
    def generate_commands():
        command = ["echo", ""]
        for command[1] in map(str, NUMBERS):
            yield command

    timed.submit_commands(generate_commands(), queue="q")
    assert [int(message.arguments["command"][1]) for message in receive_all(timed)] == NUMBERS


def test_generators_of_arguments_and_options_may_refill_one_object_even_if_the_queue_is_missing(timed):
    needs = ({"cores": number + 1} for number in NUMBERS)
    ids = map(str, NUMBERS)
    timed.submit_many("new", refill([0]), labels=refill({}, "line"), needs=needs, ids=ids, create=True)

    with timed.consumer("new") as consumer:
        messages = [consumer.receive(60) for _ in NUMBERS]
    assert [message.arguments[0] for message in messages] == NUMBERS
    assert [values.unpack(message.all_headers[LABELS])["line"] for message in messages] == NUMBERS


def test_a_generator_of_needs_may_refill_one_dictionary(timed):
    timed.submit_many("q", NUMBERS, needs=refill({}, "gpus"))
    assert len({repr(message.all_headers) for message in receive_all(timed)}) == COUNT


def test_a_generator_of_parents_may_refill_one_list(timed):
    timed.create_queue("parents")
    parents = timed.submit_many("parents", NUMBERS)

    def generate_parents():
        after = [None]
        for after[0] in parents:
            yield after

    children = timed.submit_many("q", NUMBERS, afters=generate_parents())
    parents[0].cancel()
    assert [children[0].status(), children[1].status()] == ["cancelled", "waiting"]


def test_a_generator_for_map_may_refill_one_list_for_a_task(broker, timed):
    results = timed.map(total, refill([0]), timeout=60)
    broker.run_tasks("sums", total)
    assert [*results] == NUMBERS


@pytest.mark.parametrize("pickled", [False, True])
def test_a_generator_for_map_may_refill_one_list_for_a_function(broker, timed, pickled):
    results = timed.map(sum, refill([0]), queue="q", pickled=pickled, timeout=60)
    broker.run_tasks("q", allow=["*"])
    assert [*results] == NUMBERS


@pytest.mark.parametrize("chunksize", [1, 5])
def test_a_generator_for_an_executor_may_refill_one_list(broker, timed, chunksize):
    with penstock.Executor(timed, queue="q") as executor:
        results = executor.map(sum, refill([0]), chunksize=chunksize, timeout=60)
        broker.run_tasks("q", allow=["*"])
        assert [*results] == NUMBERS


def test_a_generator_of_results_may_refill_one_list(timed):
    jobs = timed.submit_many("q", NUMBERS)
    with timed.consumer("q") as consumer:
        consumer.complete_many([consumer.receive(60) for _ in NUMBERS], refill([0]))
    assert jobs.results(timeout=60) == [[number] for number in NUMBERS]


def test_a_generator_of_outputs_may_refill_one_buffer(timed):
    timed.submit("sources", 1, create=True)
    with timed.consumer("sources") as consumer:
        consumer.receive(60).complete(None, outputs={"q": refill(bytearray(1))})
    assert [message.body[0] for message in receive_all(timed)] == NUMBERS
