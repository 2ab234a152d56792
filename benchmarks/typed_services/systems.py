"""Starts the broker of each system, stores the orders, and measures a service on it."""

import asyncio
from math import ceil

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

from .billing import Order
from .trial import WARM_UP_EVENTS, Measurement, time_service

ITEMS_PER_ORDER = 4
FASTSTREAM_SHARE = 1 / 50  # FastStream waits for two fsyncs for each event, so it gets fewer events.


def measure_handler(style: str, events: int) -> Measurement:
    """Measure a pool with one handler, whose style is "plain" or "async"."""
    return _measure_penstock(["-m", "penstock", "pool", "start", "--tasks", f"{__package__}.{style}_handler"], events)


def measure_loop(style: str, events: int) -> Measurement:
    """Measure a program that calls `Consumer.run` itself."""
    return _measure_penstock(["-m", f"{__package__}.{style}_loop"], events)


def measure_faststream(events: int) -> Measurement:
    """Measure FastStream on a Redis that confirms each write after an fsync, as Penstock does."""
    # Only this system needs these modules, which may not be installed.
    import redis
    from brokers.redis_streams import RedisStreams

    total = WARM_UP_EVENTS + ceil(events * FASTSTREAM_SHARE)
    server = RedisStreams()
    with server.running(), redis.Redis("127.0.0.1", server.port) as client:
        client.xgroup_create("orders", "billing", mkstream=True)
        url = f"redis://127.0.0.1:{server.port}"
        asyncio.run(_publish_with_faststream(url, total))
        return time_service(["-m", f"{__package__}.on_faststream", url], {}, lambda: client.xlen("invoices"), total)


async def _publish_with_faststream(url: str, total: int) -> None:
    """Store the orders in FastStream's own format."""
    from faststream.redis import RedisBroker

    broker = RedisBroker(url, logger=None)
    client = await broker.connect()
    async with client.pipeline(transaction=False) as pipeline:
        for number in range(total):
            await broker.publish(Order(number, ITEMS_PER_ORDER), stream="orders", pipeline=pipeline)
        await pipeline.execute()
    await broker.stop()


def _measure_penstock(arguments: list[str], events: int) -> Measurement:
    total = WARM_UP_EVENTS + events
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("orders")
        client.create_queue("invoices")
        with client.producer("orders") as producer:
            for number in range(total):
                producer.send_json(Order(number, ITEMS_PER_ORDER))
        variables = {"PENSTOCK_ENDPOINT": daemon.endpoint}
        return time_service(arguments, variables, lambda: client.describe("invoices").ready, total)
