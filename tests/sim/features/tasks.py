"""Pulls for certain tasks, or with room for small jobs only, from two queues: nobody gets what it did not ask for, and
nothing that it could have had stays behind."""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from penstock.client.session.request import Request
from penstock.peers.commands import AppendMessages, SetProtocol
from penstock.protocol.wire import unpack_payload

from ..consumers import LeaseConsumer, Sender
from ..ledger import Delivery, Ledger, none_lost, one_at_a_time
from ..spans import credit, fresh, given_back, leases
from .feature import Feature, queue

QUEUES = MILL, FORGE = "mill", "forge"
KINDS = ("saw|0", "saw|8", "weld|0", "|0", "|8")  # a task, or none, and how many cores its job needs


class Customer(Sender):
    """The kind of a job is a part of its id, too. A batch may have several."""

    def send(self) -> None:
        kinds = self.random.choices(KINDS, k=self.random.choice((1, 1, 3, 8)))
        if self.random.random() < 0.5:
            kinds = kinds[:1] * len(kinds)
        ids = [f"{id}|{kind}" for id, kind in zip(self.fresh_ids(len(kinds)), kinds, strict=True)]
        headers = [_header_of(*kind.split("|")) for kind in kinds]
        self.publish(ids, headers=headers, queue=self.random.choice(QUEUES))


def _header_of(task: str, cores: str) -> dict[str, Any] | None:
    header: dict[str, Any] = {"penstock-task": task} if task else {}
    return header | ({"penstock-needs": [0, int(cores), 0, 0]} if int(cores) else {}) or None


class Shop(LeaseConsumer):
    """Has some of the tasks, and perhaps few cores."""

    queues = QUEUES
    ops = ("nack", "release", "extend", "forget", "ack", "ack", "ack", "ack")
    tasks: tuple[str | None, ...] = ()
    cores: int | None = None

    def ask(
        self, op: str, args: Mapping[str, Any], then: Callable[[Request], None], payload: bytes | None = None
    ) -> None:
        if op == "pull":
            names = sorted(QUEUES, key=lambda name: name != args["queue"])  # the one that it drew comes first
            args = {name: value for name, value in args.items() if name != "queue"}
            args["queues"] = [[name, "", list(self.tasks)] for name in names]
            if self.cores is not None:
                args["room"] = [None, self.cores, None, None, None]
        super().ask(op, args, then, payload)

    def _delivered(self, queue: str, request: Request) -> None:
        super()._delivered(request.body.get("queue", queue), request)


class Sawmill(Shop):
    tasks = ("saw",)


class Smithy(Shop):
    tasks = ("weld", None)
    cores = 4


class Factory(Shop):
    tasks = ("saw", "weld", None)


SHOPS = (Sawmill, Smithy, Factory)


def judge(ledger: Ledger) -> Iterator[str]:
    early = _early(ledger)
    for name in QUEUES:
        yield from one_at_a_time(ledger, name)
        yield from none_lost(ledger, name)
        waits = [*fresh(ledger, name), *given_back(ledger, name)]
        for lease, some in leases(ledger, name).items():
            shop = _shop_of(some[0])
            for delivery in some:
                if not _accepts(shop, delivery.id, early):
                    yield f"{delivery} was given to one who cannot do it"
            for span in waits if len(some) < credit(ledger, lease) else ():
                if span.since < lease < span.until and _accepts(shop, span.id, early):
                    yield f"lease {lease} took {len(some)} of {credit(ledger, lease)}, and left {name}/{span.offset}"


def _shop_of(delivery: Delivery) -> type[Shop]:
    return next(shop for shop in SHOPS if delivery.actor.startswith(shop.__name__.lower()))


def _early(ledger: Ledger) -> set[str]:
    """Jobs from before the cluster spoke protocol 2: their queues know only their tasks, not what they need."""
    found: set[str] = set()
    for entry in ledger.entries:
        if type(entry.command) is SetProtocol:
            break
        if type(entry.command) is AppendMessages and entry.command.queue in QUEUES:
            found.update(body.decode() for body in unpack_payload(entry.payload)[0])
    return found


def _accepts(shop: type[Shop], id: str, early: Collection[str]) -> bool:
    _, task, cores = id.split("|")
    return (task or None) in shop.tasks and (shop.cores is None or id in early or int(cores) <= shop.cores)


PULLS_FOR_TASKS = Feature(
    "pulls for tasks",
    tuple(queue(name, max_failures=None) for name in QUEUES),
    (Customer, Customer, Sawmill, Smithy, Factory),
    judge,
)
