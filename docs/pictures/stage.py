"""What the pictures show: a real cluster of three nodes, with a pool and with clients that publish and consume."""

import os
import random
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

TENANTS = ("alder", "birch", "cedar", "elm", "fir", "hazel", "larch", "maple", "oak", "pine", "rowan", "willow")
FRAMES = 400
RANKS = 4
PAUSE_S = 0.1


@contextmanager
def stage() -> Iterator[list[str]]:
    """Yields the endpoints of a cluster that is at work, until the context ends."""
    here = str(Path(__file__).parent)
    sys.path.insert(0, here)
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (here, os.environ.get("PYTHONPATH"))))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="penstock-pictures-")))
        cluster = stack.enter_context(PrivateCluster(3))
        endpoints = cluster.endpoints
        client = stack.enter_context(penstock.connect(endpoints, name="studio"))
        _prepare(client)
        config = PoolConfig(tuple(endpoints), "render", "studio", RANKS, mpi=False, name="studio", state_dir=folder)
        pool = spawn_pool(config, log=folder / "pool.log")
        stack.callback(pool.stop)
        pool.wait_ready()
        ended = threading.Event()
        for work in (_publish, _consume):
            thread = threading.Thread(target=_run, args=(work, endpoints, ended))
            thread.start()
            stack.callback(thread.join)
        stack.callback(ended.set)
        yield endpoints


def _prepare(client: penstock.Client) -> None:
    for tenant in TENANTS:
        client.create_queue(f"mail.{tenant}", max_failures=1)
    client.create_queue("invoices")
    client.create_queue("thumbnails")
    client.create_topic("orders")
    client.create_queue("render")
    client.submit_many(
        "render", [{"frame": frame, "scene": "harbour"} for frame in range(FRAMES)], task="render_frame",
        max_failures=1,
    )  # fmt: skip
    with client.producer("invoices") as invoices:
        for number in range(2_340):  # nobody works on them
            invoices.send(b"%d" % number)


Work = Callable[[penstock.Client, threading.Event], None]


def _run(work: Work, endpoints: list[str], ended: threading.Event) -> None:
    with penstock.connect(endpoints, name=work.__name__.strip("_")) as client:
        work(client, ended)


def _publish(client: penstock.Client, ended: threading.Event) -> None:
    dice = random.Random(7)
    producers = {tenant: client.producer(f"mail.{tenant}") for tenant in TENANTS}
    orders, thumbnails = client.producer("orders"), client.producer("thumbnails")
    while not ended.wait(PAUSE_S):
        wave = 1 + 0.5 * (time.monotonic() % 20 > 10)
        for place, producer in enumerate(producers.values()):
            for _ in range(dice.randrange(int(wave * (place * 5 % 12 + 2)))):
                producer.send(b"Dear customer, ...")
        for _ in range(dice.randrange(8)):
            orders.send(b"{}")
            thumbnails.send(b"photo")


def _consume(client: penstock.Client, ended: threading.Event) -> None:
    dice = random.Random(8)
    consumers = [client.consumer(name) for name in (*(f"mail.{tenant}" for tenant in TENANTS), "thumbnails")]
    while not ended.is_set():
        for consumer in consumers:
            for message in consumer.receive_many(100, timeout=PAUSE_S / len(consumers)):
                if dice.random() < 0.0003:
                    message.reject(reason="the address does not exist")
                else:
                    message.ack()
