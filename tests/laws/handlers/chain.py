"""Creates the queues and topics of a chain, sends its inputs, and collects its results."""

from random import Random

import penstock

from .history import History, Result
from .plan import PARTS, RESULTS, Link, choose_key
from .work import Item, RenamedItem

LIMIT = 20  # If the plan has limits, each queue that a handler sends to holds this many messages.
RECEIVE_S = 60


class Chain:
    """The user at both ends of a chain, who records the inputs and the results in `history`."""

    def __init__(self, history: History, client: penstock.Client) -> None:
        self._history = history
        self._plan = history.plan
        self._client = client
        self.shapes = [Item]  # Each input has one of these classes.
        self._random = Random(history.plan.seed)

    def create(self) -> None:
        """Create the sources and the queue of results."""
        ordering = {"ordered_by": "key"} if self._plan.keyed else {}
        limits = {"max_messages": LIMIT} if self._plan.has_limits else {}
        for link in self._plan.links:
            if link.group:
                self._client.create_topic(link.source, **ordering)
                self._client.create_group(link.source, link.group)
            elif link.index == 0:
                self._client.create_queue(link.source, **ordering)
            else:
                self._client.create_queue(link.source, **ordering, **limits)
        self._client.create_queue(RESULTS, **limits)

    def send(self, count: int, held_by: int | None = None) -> None:
        """Send the next inputs, and wait until the broker has confirmed them."""
        first = self._history.input_count
        with self._client.producer(self._plan.links[0].source) as producer:
            for number in range(first, first + count):
                producer.send_json(self._random.choice(self.shapes)(number, [], held_by), key=choose_key(number))
        self._history.input_count += count

    def count_unfinished(self) -> int:
        """Return the number of messages that the handlers have not settled.

        The sources are read in the direction in which messages move, so a message cannot escape the count.
        """
        return sum(self._count_unfinished_of(link) for link in self._plan.links)

    def is_full(self) -> bool:
        """Return whether the queue of results is so full that the outputs of one more call may not fit."""
        return self._client.describe(RESULTS).ready > LIMIT - PARTS

    def collect(self) -> None:
        """Move the results that are ready from their queue to the history."""
        remaining = self._client.describe(RESULTS).ready
        with self._client.consumer(RESULTS, prefetch=0) as consumer:
            while remaining > 0:
                messages = consumer.receive_many(min(remaining, 1000), timeout=RECEIVE_S)
                assert messages, f"{remaining} results are ready, but none was delivered"
                for message in messages:
                    item = message.json(Item | RenamedItem)
                    self._history.results.append(Result(item.number, tuple(item.path), message.key))
                consumer.ack_many(messages).wait()
                remaining -= len(messages)

    def _count_unfinished_of(self, link: Link) -> int:
        if link.group:
            return self._client.describe_group(link.source, link.group).lag
        queue = self._client.describe(link.source)
        return queue.ready + queue.leased + queue.delayed
