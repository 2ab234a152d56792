"""The service with FastStream, on a Redis stream with a consumer group. Its argument is the URL of Redis."""

import sys

import uvloop
from faststream import FastStream
from faststream.redis import RedisBroker, StreamSub

from .billing import Invoice, Order, make_invoice

broker = RedisBroker(sys.argv[1], logger=None)  # By default, FastStream logs two lines for each message.


@broker.subscriber(stream=StreamSub("orders", group="billing", consumer="first", max_records=500))
@broker.publisher(stream="invoices")
async def bill(order: Order) -> Invoice:
    return make_invoice(order)


if __name__ == "__main__":
    uvloop.run(FastStream(broker, logger=None).run())  # The command `faststream run` uses uvloop, too.
