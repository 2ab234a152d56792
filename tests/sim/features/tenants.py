"""A fair queue: no job is lost or leased twice, and no tenant holds more jobs than its limit."""

from collections import Counter
from collections.abc import Iterator

from ..consumers import LeaseConsumer, Sender
from ..ledger import Ledger, none_lost, one_at_a_time
from ..spans import in_hand, leases
from .feature import Feature, queue

SHARES, LEASED_MAX = "fair", 2


class Customer(Sender):
    queue = SHARES

    def send(self) -> None:
        more = self.random.choice(({}, {}, {}, {"priority": 5}, {"delay_ms": 300}))
        tenant = self.random.choice(("big", "big", "big", "small", "tiny"))
        self.publish(self.fresh_ids(self.random.choice((1, 1, 3))), {"tenant": tenant, **more})


class Clerk(LeaseConsumer):
    queues = (SHARES,)
    ops = ("nack", "release", "extend", "forget", "ack", "ack", "ack", "ack", "ack")


def judge(ledger: Ledger) -> Iterator[str]:
    yield from one_at_a_time(ledger, SHARES)
    yield from none_lost(ledger, SHARES)
    tenant = {id: it.args["tenant"] for it in ledger.asked if it.op == "append" and it.queue == SHARES for id in it.ids}
    held = list(in_hand(ledger, SHARES))
    for lease in sorted(leases(ledger, SHARES)):
        for name, count in Counter(tenant[span.id] for span in held if span.since <= lease < span.until).items():
            if count > LEASED_MAX:
                yield f"when lease {lease} was granted, {name} held {count} jobs of {SHARES}, not {LEASED_MAX}"


TENANTS = Feature(
    "tenants",
    (queue(SHARES, max_failures=None, fair_by="tenant", max_leased_per_tenant=LEASED_MAX),),
    (Customer, Customer, Clerk, Clerk),
    judge,
)
