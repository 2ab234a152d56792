"""Shared leases: whoever has the lease token settles the message, and who has pulled may be gone."""

from collections.abc import Iterator
from typing import Any

from penstock.peers.commands import Extend

from ..consumers import LeaseConsumer, Sender
from ..ledger import REFUSED, Ledger, none_lost, one_at_a_time
from .feature import Feature, queue

POST = "post"


class Customer(Sender):
    queue = POST


class Clerk(LeaseConsumer):
    """Gives each message to any of its colleagues, who settles it, perhaps late. Ends its session now and then."""

    queues = (POST,)
    shared = True

    def act(self, now_ms: int) -> int:
        if not self.world.is_ending and self.random.random() < 0.02:
            self.ask("bye", {}, lambda request: None)
        return super().act(now_ms)

    def later(self, later_ms: int, plan: dict[str, Any]) -> None:
        colleagues = [client for client in self.world.clients if isinstance(client, Clerk) and client.is_alive]
        LeaseConsumer.later(self.random.choice(colleagues), later_ms * self.random.choice((1, 1, 4)), plan)


def judge(ledger: Ledger) -> Iterator[str]:
    yield from one_at_a_time(ledger, POST)
    yield from none_lost(ledger, POST)
    ends_ms = {(delivery.lease, delivery.offset): delivery.ends_ms for delivery in ledger.deliveries}
    commands = [entry.command for entry in ledger.entries]
    extended = {lease for command in commands if isinstance(command, Extend) for lease in command.leases}
    for asked in ledger.asked:
        if asked.queue != POST or (asked.fate, asked.code) != (REFUSED, "LeaseLost") or not asked.index:
            continue
        lease, stamp_ms = asked.args["lease"], ledger.entries[asked.index - 1].stamp_ms
        for offset in asked.offsets:  # nobody else was told to settle it
            if lease not in extended and stamp_ms < ends_ms[lease, offset]:
                yield f"{asked.op} of {POST}/{offset} was refused at {asked.index}, before the end of lease {lease}"


SHARED_LEASES = Feature("shared leases", (queue(POST, max_failures=None),), (Customer, Clerk, Clerk, Clerk), judge)
