"""What clients did while the recorder ran, and whether a broker after a power cut still knows it."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import NamedTuple

import penstock

WORK = "work"  # a queue
LOG = "log"  # a topic; nobody consumes it, so nothing may be missing
LARGE = "large"  # a queue whose jobs have an argument that is stored in two parts
SIZES = (10, 10, 200, 3_000, 40_000)  # of messages
SENDERS = 4


def _large(name: bytes) -> bytes:
    return name + b" " + Random(name).randbytes(1_100_000)


class Fact(NamedTuple):
    """`name`: of a queue or topic, or the first bytes of a message."""

    kind: str  # "created", "published" or "acked"
    place: str
    name: bytes
    begun_ns: int
    confirmed_ns: int


class History:
    """Facts in the order in which they were confirmed."""

    def __init__(self, seed: int) -> None:
        self.random = Random(f"{seed} history")
        self.facts: list[Fact] = []
        self._count = 0

    def create(self, client: penstock.Client) -> None:
        for place, create in ((WORK, client.create_queue), (LOG, client.create_topic), (LARGE, client.create_queue)):
            begun_ns = time.monotonic_ns()
            create(place)
            self.facts.append(Fact("created", place, b"", begun_ns, time.monotonic_ns()))

    def work(self, client: penstock.Client, rounds: int) -> None:
        """In each round, publish some messages and acknowledge some."""
        name, begun_ns = b"%d" % len(self.facts), time.monotonic_ns()
        client.submit(LARGE, _large(name))
        self.facts.append(Fact("published", LARGE, name, begun_ns, time.monotonic_ns()))
        with client.consumer(WORK, prefetch=0) as consumer:
            for _ in range(rounds):
                place = self.random.choice((WORK, LOG))
                self.publish(client, place, self.random.choice((1, 1, 3)))
                if self.random.random() < 0.4 and (message := consumer.receive(timeout=0)) is not None:
                    begun_ns = time.monotonic_ns()
                    message.ack().wait()
                    name = message.body.split()[0]
                    self.facts.append(Fact("acked", WORK, name, begun_ns, time.monotonic_ns()))

    def publish(self, client: penstock.Client, place: str, count: int) -> None:
        names = [b"%d" % (self._count + number) for number in range(count)]
        self._count += count
        begun_ns = time.monotonic_ns()
        with client.producer(place) as producer:
            producer.send_many(
                [name + b" " + self.random.randbytes(self.random.choice(SIZES)) for name in names]
            ).wait()
        confirmed_ns = time.monotonic_ns()
        self.facts += [Fact("published", place, name, begun_ns, confirmed_ns) for name in names]

    def flood(self, client: penstock.Client, count: int) -> None:
        """Publish so many messages, each in an entry of its own."""
        names = [b"%d" % (self._count + number) for number in range(count)]
        self._count += count
        begun_ns = time.monotonic_ns()
        with client.producer(LOG) as producer:
            for receipt in [producer.send_many([name]) for name in names]:
                receipt.wait()
        confirmed_ns = time.monotonic_ns()
        self.facts += [Fact("published", LOG, name, begun_ns, confirmed_ns) for name in names]

    def send_together(self, endpoints: Sequence[str], count: int) -> None:
        """Let several clients publish `count` messages each. Every client waits for each of its confirmations."""

        def send_each(first: int) -> None:
            with penstock.connect(endpoints, retry_for=60) as client, client.producer(LOG) as producer:
                for number in range(first, first + count):
                    name = b"%d" % number
                    begun_ns = time.monotonic_ns()
                    producer.send(name).wait()
                    self.facts.append(Fact("published", LOG, name, begun_ns, time.monotonic_ns()))

        firsts = [self._count + sender * count for sender in range(SENDERS)]
        self._count += SENDERS * count
        with ThreadPoolExecutor(SENDERS) as threads:
            for sending in [threads.submit(send_each, first) for first in firsts]:
                sending.result()

    def violations(self, endpoints: Sequence[str], cut_ns: int, begun_ns: int) -> list[str]:
        """What the broker at `endpoints` has forgotten or made up, if its power was cut after `cut_ns`, at the latest
        in the write of `begun_ns`."""
        found = []
        with penstock.connect(endpoints, retry_for=60) as client:
            known = {info.name for info in [*client.list_queues(), *client.list_topics()]}
            created = {fact.place for fact in self._confirmed("created", cut_ns)}
            if missing := created - known:
                return [f"{missing} were created, and are missing"]
            leased = 0
            present: dict[str, set[bytes]] = {WORK: set(), LOG: set(), LARGE: set()}
            if WORK in known:
                leased = client.describe(WORK).leased
                present[WORK] = {message.body.split()[0] for message in client.peek(WORK, limit=1000)}
            if LOG in known:
                present[LOG] = {message.body.split()[0] for message in client.replay(LOG)}
            for message in client.peek(LARGE) if LARGE in known else ():
                present[LARGE].add(name := message.arguments.split()[0])
                if message.arguments != _large(name):
                    found.append(f"the large value {name!r} has changed")
        gone = {fact.name for fact in self._confirmed("acked", cut_ns)}
        may_be_gone = {fact.name for fact in self.facts if fact.kind == "acked" and fact.begun_ns <= begun_ns}
        for place, names in present.items():
            confirmed = {fact.name for fact in self._confirmed("published", cut_ns) if fact.place == place}
            if len(lost := confirmed - (may_be_gone if place == WORK else set()) - names) > (
                leased if place == WORK else 0
            ):
                found.append(f"{len(lost)} of {len(confirmed)} messages of {place} are lost: {sorted(lost)[:5]}")
        if again := gone & present[WORK]:
            found.append(f"{len(again)} messages were acknowledged, and come again: {sorted(again)[:5]}")
        return found

    def _confirmed(self, kind: str, cut_ns: int) -> list[Fact]:
        return [fact for fact in self.facts if fact.kind == kind and fact.confirmed_ns <= cut_ns]
