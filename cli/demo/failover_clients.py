"""The producer and the consumer processes of `penstock demo failover`, and the history that each of them records.

A history is a file with one JSON list per event: [kind, at_s, ...]. Each line is written without a buffer, so nothing
is missing if the process is killed. Times are time.monotonic(), which all processes of a machine share.
`failover_check.py` computes from both histories what was lost or delivered twice.
"""

import json
import os
import time
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Final

from ...client import Consumer, Message, connect
from ...common.errors import LeaseLost, SessionExpired, Timeout
from ..local.processes import end_with_parent

QUEUE: Final = "failover"
RETRY_FOR: Final = "60s"
BATCH: Final = 10  # The number of messages per publish.
PACE_S: Final = 0.002  # Seconds to pause between a confirmation and the next publish.
RECEIVE_BATCH: Final = 200  # The maximum number of messages per receive.
BODY_BYTES: Final = 100  # The size of a message in bytes.


class History:
    """The file to which one process writes its events."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def add(self, kind: str, *numbers: object) -> None:
        """Record an event with the current time."""
        os.write(self._file, json.dumps([kind, time.monotonic(), *numbers]).encode() + b"\n")


def produce(endpoints: list[str], path: Path, stop: Event, parent_pid: int) -> None:
    """Publish numbered messages in small batches, and wait for the confirmation of each batch, until `stop` is set.

    Records ["sent", at, first, count], then ["confirmed", at, first, count, offset].
    """
    end_with_parent(parent_pid)
    history = History(path)
    first = 0
    client = connect(endpoints, retry_for=RETRY_FOR, name="failover producer")
    with client, client.producer(QUEUE) as producer:
        while not stop.is_set():
            history.add("sent", first, BATCH)
            offset = producer.send_many([_encode_body(first + index) for index in range(BATCH)]).wait()
            history.add("confirmed", first, BATCH, offset)
            first += BATCH
            time.sleep(PACE_S)
    history.add("end")


def consume(endpoints: list[str], path: Path, stop: Event, parent_pid: int) -> None:
    """Receive and ack messages until `stop` is set and the queue is empty.

    Records ["delivered", at, [[number, offset, attempt], ...]], then ["asked", at, numbers] when the acks are sent, and
    then their outcome ["acked" | "denied" | "unclear", at, numbers]. "denied": the acks had no effect. "unclear": some
    of them may have had an effect.
    """
    end_with_parent(parent_pid)
    history = History(path)
    client = connect(endpoints, retry_for=RETRY_FOR, name="failover consumer")
    with client, client.consumer(QUEUE, prefetch=RECEIVE_BATCH) as consumer:
        while True:
            messages = consumer.receive_many(RECEIVE_BATCH, timeout=0.2)
            if messages:
                _ack(consumer, messages, history)
            elif stop.is_set() and client.describe(QUEUE).unfinished == 0:
                break
    history.add("end")


def _ack(consumer: Consumer, messages: list[Message], history: History) -> None:
    """Ack the messages, and record their delivery, the request and its outcome in `history`. See `consume`."""
    numbers = [_decode_number(message.body) for message in messages]
    deliveries = [(number, message.offset, message.attempt) for number, message in zip(numbers, messages, strict=True)]
    history.add("delivered", deliveries)
    history.add("asked", numbers)

    try:
        consumer.ack_many(messages).wait()
    except LeaseLost:
        # It is unknown which acks took effect: one lost lease fails the request, and the client then acks the other
        # messages separately.
        history.add("denied" if len(messages) == 1 else "unclear", numbers)
    except SessionExpired, Timeout:
        history.add("unclear", numbers)
    else:
        history.add("acked", numbers)


def _encode_body(number: int) -> bytes:
    return number.to_bytes(8, "big") + bytes(BODY_BYTES - 8)


def _decode_number(body: bytes) -> int:
    return int.from_bytes(body[:8], "big")
