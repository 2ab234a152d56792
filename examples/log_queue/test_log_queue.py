"""The conformance cases of the SDK, against a real broker."""

from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count
from pathlib import Path
from threading import Thread

import pytest
from shared.testing import free_port

import penstock
from log_queue import (
    Client,
    Consumer,
    Invalid,
    Mismatch,
    NoBroker,
    NoSuchConsumer,
    NoSuchProducer,
    NoSuchTopic,
    Producer,
    Stopped,
)
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

_numbers = count()


@pytest.fixture(scope="module")
def broker() -> Iterator[str]:
    with PrivateDaemon() as daemon:
        yield daemon.endpoint.removeprefix("tcp://")


@pytest.fixture
def client(broker: str) -> Iterator[Client]:
    with Client(broker) as client:
        yield client


@pytest.fixture
def missing() -> str:
    return f"topic-{next(_numbers)}"


@pytest.fixture
def topic(client: Client, missing: str) -> str:
    assert client.create_topic(missing)
    return missing


@pytest.fixture
def other(client: Client) -> str:
    name = f"other-{next(_numbers)}"
    client.create_topic(name)
    return name


# -- topics ------------------------------------------------------------------------------------------------------------


def test_create_topic_new(client: Client, missing: str) -> None:
    assert client.create_topic(missing) is True
    assert missing in client.list_topics()


def test_create_topic_existing(client: Client, topic: str) -> None:
    assert client.create_topic(topic) is False
    assert client.list_topics().count(topic) == 1


def test_a_queue_of_the_same_name_is_no_topic(client: Client, broker: str, missing: str) -> None:
    with penstock.connect(f"tcp://{broker}") as other:
        other.create_queue(missing)
        for use in (client.create_topic, client.register_producer, client.register_consumer):
            with pytest.raises(NoSuchTopic, match="is a queue"):
                use(missing)
        assert other.describe(missing).unfinished == 0


def test_the_list_shows_what_was_created_and_nothing_of_ours(client: Client, topic: str, other: str) -> None:
    assert {topic, other} <= set(client.list_topics())
    assert not [name for name in client.list_topics() if name.startswith("log-queue.")]


@pytest.mark.parametrize("name", ["my topic", "", "log-queue.producers"])
def test_a_name_that_no_topic_can_have_is_refused(client: Client, broker: str, name: str) -> None:
    for use in (client.create_topic, client.register_producer, lambda name: Producer(broker, [name])):
        with pytest.raises(Invalid, match="name"):
            use(name)


def test_producers_and_consumers_are_clients(broker: str, missing: str) -> None:
    for kind in (Producer, Consumer):
        with kind(broker) as member:
            assert member.create_topic(f"{missing}-{kind.__name__}") is True
            assert f"{missing}-{kind.__name__}" in member.list_topics()


# -- registration ------------------------------------------------------------------------------------------------------


def test_register_consumer_existing_topic(client: Client, topic: str) -> None:
    first, second = client.register_consumer(topic), client.register_consumer(topic)
    assert first != second


def test_register_consumer_missing_topic(client: Client, missing: str) -> None:
    with pytest.raises(NoSuchTopic, match=missing):
        client.register_consumer(missing)
    assert missing not in client.list_topics()


def test_register_producer_existing_topic(client: Client, topic: str) -> None:
    first, second = client.register_producer(topic), client.register_producer(topic)
    assert first != second


def test_register_producer_missing_topic(client: Client, missing: str) -> None:
    client.register_producer(missing)
    assert missing in client.list_topics()


def test_a_text_is_one_topic(broker: str, missing: str) -> None:
    producer, consumer = Producer(broker, missing), Consumer(broker, missing)
    assert [*producer.topic_id_map] == [*consumer.topic_id_map] == [missing]
    producer.stop()
    consumer.stop()


# -- enqueue -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def producer(broker: str, topic: str, other: str) -> Iterator[Producer]:
    producer = Producer(broker, [topic, other])
    yield producer
    producer.stop()


def test_enqueue(producer: Producer, client: Client, topic: str) -> None:
    reader = client.register_consumer(topic)
    assert producer.can_send()
    assert producer.send(topic, "hello") is True
    assert client.size(topic, reader) == 1


def test_enqueue_no_topic(producer: Producer, client: Client) -> None:
    assert producer.send("nowhere", "hello") is False
    assert isinstance(producer.error, NoSuchTopic)
    assert "nowhere" not in client.list_topics()


def test_enqueue_no_producer(producer: Producer, client: Client, topic: str) -> None:
    reader = client.register_consumer(topic)
    assert producer.send(topic, "hello", producer_id=999_999) is False
    assert isinstance(producer.error, NoSuchProducer)
    assert client.size(topic, reader) == 0


def test_enqueue_mismatch(producer: Producer, client: Client, topic: str, other: str) -> None:
    reader = client.register_consumer(topic)
    assert producer.send(topic, "hello", producer_id=producer.topic_id_map[other]) is False
    assert isinstance(producer.error, Mismatch)
    assert client.size(topic, reader) == 0


def test_a_topic_without_registration_is_named(broker: str, topic: str) -> None:
    with Producer(broker) as producer, Consumer(broker) as consumer:
        assert producer.send(topic, "hello") is False
        assert isinstance(producer.error, NoSuchProducer)
        assert f"not registered for {topic!r}" in str(producer.error)
        for read in (consumer.dequeue, consumer.size):
            with pytest.raises(NoSuchConsumer, match=f"not registered for {topic!r}"):
                read(topic)
        assert consumer.get_next() is None


def test_only_text_is_sent_and_everything_is_read(producer: Producer, broker: str, topic: str) -> None:
    assert producer.send(topic, 5) is False  # type: ignore[arg-type]
    assert isinstance(producer.error, Invalid)
    with penstock.connect(f"tcp://{broker}") as other, other.producer(topic) as bytes_of_others:
        bytes_of_others.send(b"caf\xe9", key="log").wait()
    with Consumer(broker, topic) as consumer:
        assert consumer.get_next() == "caf\\xe9"


def test_a_producer_that_was_stopped_sends_nothing(producer: Producer, topic: str) -> None:
    producer.stop()
    producer.stop()
    assert producer.can_send() is False
    assert producer.send(topic, "hello") is False
    assert isinstance(producer.error, Stopped)
    with pytest.raises(Stopped, match="this producer was stopped"):
        producer.register(topic)


def test_a_broker_that_is_gone_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with PrivateDaemon() as daemon:
        producer, consumer = Producer(daemon.endpoint, "news"), Consumer(daemon.endpoint, "news")
        daemon.kill()
        # Only now: on a busy machine, even a broker that runs may need longer to answer.
        monkeypatch.setattr("penstock.connect", partial(penstock.connect, retry_for="0.5s"))
        for each in (producer, consumer):
            monkeypatch.setattr(each._client._connection.session, "_retry_for_ms", 500)
        assert producer.can_send() is False
        assert producer.send("news", "hello") is False
        assert str(producer.error).startswith(f"no broker answers at {daemon.endpoint}")
        for use in (consumer.get_next, consumer.list_topics, partial(Client, daemon.endpoint)):
            with pytest.raises(NoBroker, match=daemon.endpoint):
                use()


@pytest.mark.parametrize("broker", ["127.0.0.1", "http://127.0.0.1", "127.0.0.1:99999"])
def test_a_wrong_address_is_explained(broker: str) -> None:
    with pytest.raises(Invalid, match="give HOST:PORT, such as 127"):
        Client(broker)


def test_another_web_server_is_not_taken_for_a_log_queue() -> None:
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        thread = Thread(target=server.handle_request, daemon=True)
        thread.start()
        with pytest.raises(Invalid, match="is not a log queue"):
            Client(f"http://127.0.0.1:{server.server_port}")
        thread.join()


@pytest.mark.parametrize("scheme", ["", "http://"])
def test_an_address_where_nothing_listens_is_named(scheme: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("log_queue.address.PATIENCE_S", 0)
    with free_port() as port, pytest.raises(NoBroker, match=f"no broker answers at {scheme}127.0.0.1:{port}"):
        Client(f"{scheme}127.0.0.1:{port}")


def test_a_missing_token_file_is_not_blamed_on_the_address(
    broker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PENSTOCK_TOKEN_FILE", str(tmp_path / "missing"))
    with pytest.raises(Invalid, match="cannot read PENSTOCK_TOKEN_FILE"):
        Client(broker)


# -- dequeue -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def consumer(broker: str, topic: str, other: str) -> Iterator[Consumer]:
    consumer = Consumer(broker, [topic, other])
    yield consumer
    consumer.stop()


def test_dequeue(producer: Producer, consumer: Consumer, topic: str) -> None:
    for word in ("one", "two"):
        producer.send(topic, word)
    assert consumer.size(topic) == 2
    assert [consumer.dequeue(topic) for _ in range(3)] == ["one", "two", None]
    assert consumer.size(topic) == 0


def test_dequeue_no_topic(consumer: Consumer) -> None:
    with pytest.raises(NoSuchTopic, match="nowhere"):
        consumer.dequeue("nowhere")


def test_dequeue_no_consumer(consumer: Consumer, producer: Producer, topic: str) -> None:
    producer.send(topic, "hello")
    with pytest.raises(NoSuchConsumer, match="999999"):
        consumer.dequeue(topic, consumer_id=999_999)
    assert consumer.size(topic) == 1


def test_dequeue_mismatch(consumer: Consumer, producer: Producer, topic: str, other: str) -> None:
    producer.send(topic, "hello")
    with pytest.raises(Mismatch, match=other):
        consumer.dequeue(topic, consumer_id=consumer.topic_id_map[other])
    with pytest.raises(Mismatch):
        consumer.size(topic, consumer_id=consumer.topic_id_map[other])
    assert consumer.size(topic) == 1


def test_a_consumer_of_a_missing_topic_is_none(broker: str, missing: str) -> None:
    with pytest.raises(NoSuchTopic):
        Consumer(broker, [missing])


def test_every_consumer_sees_every_message(producer: Producer, broker: str, topic: str) -> None:
    producer.send(topic, "before")
    consumers = [Consumer(broker, [topic]) for _ in range(2)]
    producer.send(topic, "after")
    assert [[each.dequeue(topic), each.dequeue(topic)] for each in consumers] == [["before", "after"]] * 2
    for each in consumers:
        each.stop()


def test_get_next_takes_turns_over_all_topics(producer: Producer, consumer: Consumer, topic: str, other: str) -> None:
    for number in range(2):
        producer.send(topic, f"{topic} {number}")
        producer.send(other, f"{other} {number}")
    found = [consumer.get_next() for _ in range(5)]
    assert found == [f"{topic} 0", f"{other} 0", f"{topic} 1", f"{other} 1", None]


@pytest.mark.parametrize("names_topics", [False, True])
def test_another_process_goes_on_under_the_same_id(
    producer: Producer, consumer: Consumer, broker: str, topic: str, names_topics: bool
) -> None:
    producer.send(topic, "one")
    producer.send(topic, "two")
    assert consumer.dequeue(topic) == "one"
    consumer.stop()
    successor = Consumer(broker, [topic] if names_topics else None, topic_id_map=consumer.topic_id_map)
    assert successor.dequeue(topic) == "two"
    successor.stop()
