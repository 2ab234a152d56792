"""Two obvious services in a row lose nothing through kills, outages, bad messages and a queue that is too small."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
from kit.waiting import wait_until

import penstock

from .cluster import Cluster
from .workers import daemon_at

pytestmark = pytest.mark.slow

WITH_THREADS = """
import sys, penstock
with penstock.connect(sys.argv[1], retry_for=None) as client:
    with client.consumer("first") as consumer, client.producer("second") as producer:
        for message in consumer:
            assert message.body != b"bad for threads", "a bad message"
            producer.send(message.body * 200 if message.body == b"grows" else message.body)
            message.ack()
"""
WITH_ASYNCIO = """
import asyncio, sys, penstock
async def serve():
    async with penstock.connect_async(sys.argv[1], retry_for=None) as client:
        producer = await client.producer("third")
        async for message in client.consumer("second"):
            assert message.body != b"bad for asyncio", "a bad message"
            await producer.send(message.body)
            await message.ack()
asyncio.run(serve())
"""
BAD = {b"bad for threads", b"bad for asyncio", b"grows"}


class Service:
    def __init__(self, code, endpoint, log):
        self._command, self._log = [sys.executable, "-P", "-c", code, endpoint], log
        self.start()

    def start(self):
        with self._log.open("w") as file:
            self._process = subprocess.Popen(self._command, stderr=file)

    def supervise(self):
        if self._process.poll() is not None:
            assert "AssertionError: a bad message" in self._log.read_text()
            self.start()

    def kill(self):
        self._process.kill()
        self._process.wait()

    close = kill


def read_all(client, queue):
    found = set()
    with client.consumer(queue, prefetch=0) as consumer:
        while client.describe(queue).ready:
            found.update(message.body for message in consumer.receive_many(10_000, timeout=60))
    return found


@pytest.mark.long_except("1-1000-0")
@pytest.mark.parametrize(("nodes", "count", "outage_s"), [(1, 1_000, 0), (1, 10_000, 65), (3, 10_000, 65)])
def test_the_obvious_services_lose_nothing(tmp_path, nodes, count, outage_s):
    random = Random(int(os.environ.get("PENSTOCK_SEED", "0")))
    bodies = random.sample([*(b"%d" % n for n in range(count)), *sorted(BAD)], count + len(BAD))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))  # The path of a socket must be short.
        broker = stack.enter_context(daemon_at(folder) if nodes == 1 else Cluster(folder))
        daemons = {1: broker} if nodes == 1 else broker.nodes
        endpoint = broker.endpoint if nodes == 1 else ",".join(broker.endpoint)
        client = stack.enter_context(penstock.connect(endpoint, retry_for=60))
        for name, limits in ("first", {}), ("second", {"max_messages": 100, "max_message": 500}), ("third", {}):
            client.create_queue(name, **limits)
        services = [
            stack.enter_context(closing(Service(code, endpoint, tmp_path / f"{at}.log")))
            for at, code in enumerate([WITH_THREADS, WITH_ASYNCIO])
        ]

        def supervise_until(condition, what):
            wait_until(lambda: [service.supervise() for service in services] and condition(), what, 200)

        faults = random.sample([*services, "primary", "all"], 4)
        for step, fault in enumerate(faults):
            client.pause("second")
            client.producer("first").send_all(bodies[step :: len(faults)])
            supervise_until(lambda: (it := client.describe("second")).ready + it.leased >= 99, "a full queue")
            client.resume("second")
            victims = {"all": [*daemons.values()], "primary": [daemons[client.cluster().primary]]}.get(fault, [fault])
            for victim in victims:
                victim.kill()
            time.sleep(outage_s if fault == "all" else 0)
            for victim in victims:
                victim.start()
        supervise_until(
            lambda: not any(it.ready + it.leased + it.delayed for it in map(client.describe, ("first", "second"))),
            "empty queues",
        )
        assert read_all(client, "first.dead") | read_all(client, "second.dead") == BAD
        assert read_all(client, "third") == {*bodies} - BAD
