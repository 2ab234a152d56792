"""A simulation that checks that each message is read once and in order, whichever process crashes.

Run it with `penstock simulate log_queue/simulation.py`. If a consumer is killed during `dequeue`, the message that it
was receiving may be lost. No other message may be missing.
"""

import time

from penstock.testing import invariant, process, setup

from .client import Client
from .consumer import Consumer
from .producer import Producer

MESSAGES = [f"message {number}" for number in range(6)]
BROKER = "127.0.0.1:7470"
sent: dict[str, bool] = {}  # Whether each message was confirmed. False means that it may or may not have arrived.
ids: dict[str, int] = {}  # The consumer's saved `topic_id_map`, which survives its crashes.
read: list[str | None] = []  # The messages that were read. None marks a `dequeue` call that did not return.


@setup
def create_topic() -> None:
    Client(BROKER).create_topic("news")


@process
def producer() -> None:
    producer = Producer(BROKER, ["news"])
    for message in MESSAGES:
        if message not in sent:
            sent[message] = False
            sent[message] = producer.send("news", message)


@process
def consumer() -> None:
    consumer = Consumer(BROKER, topic_id_map=ids)
    if not ids:
        consumer.register("news")
        ids.update(consumer.topic_id_map)
    while True:
        read.append(None)
        read[-1] = consumer.dequeue("news")
        if read[-1] is None:
            read.pop()
            time.sleep(1)


@invariant
def each_message_is_read_once() -> None:
    found = [message for message in read if message is not None]
    assert found == sorted(set(found))
    missing = [message for message, is_sent in sent.items() if is_sent and message not in found]
    assert len(missing) <= read.count(None)
