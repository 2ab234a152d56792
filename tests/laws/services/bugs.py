"""For each law, a bug in the synchronous client that breaks it."""

import time

from sim.planting import PlantedBug

SEND_MANY, ACK = "penstock:Producer.send_many", "penstock:Message.ack"


def send_twice(right, producer, bodies, **options):
    return right(producer, bodies * 2, **options)


def send_only_the_first(right, producer, bodies, **options):
    return right(producer, bodies[:1], **options)


def send_backwards(right, producer, bodies, **options):
    return right(producer, bodies[::-1], **options)


def remember_receipt(right, producer, bodies, **options):
    receipts[:] = [right(producer, bodies, **options)]
    return receipts[0]


def poll_for_receipt(right, message):
    if not receipts[0].done():
        time.sleep(1)
    return right(message)


receipts = []
FORWARDED = PlantedBug("a batch is cut short", 0, "", {SEND_MANY: send_only_the_first})
INNOCENT = PlantedBug("an ack rejects", 0, "", {ACK: lambda _, message: message.reject("planted")})
ORDER = PlantedBug("a batch is reversed", 0, "", {SEND_MANY: send_backwards})
ONCE = PlantedBug("a batch is doubled", 0, "", {SEND_MANY: send_twice})
FINISHES = PlantedBug("an ack postpones", 0, "", {ACK: lambda _, message: message.nack(delay="1h")})
PROMPT = PlantedBug("an ack polls for its sends", 0, "", {SEND_MANY: remember_receipt, ACK: poll_for_receipt})
DELAYED = PlantedBug("a delay is ignored", 0, "", {"penstock.client.messages.handlers:_find_delay_ms": lambda *_: None})
NEIGHBOURS = PlantedBug(
    "a limit is not recognized", 0, "", {"penstock.client.messages.large_messages:parse_body_limit": lambda *_: None}
)
