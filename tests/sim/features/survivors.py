"""Batches of which a few messages or results stay behind. Thinning must not lose or change any of them."""

from penstock.protocol.wire import pack_payload, unpack_payload

from ..consumers import LeaseConsumer, Sender
from ..ledger import DONE, SETTLING
from .feature import Feature, queue

ORE, SLAG, METAL, NEWS = "ore", "ore.dead", "metal", "assays"
SIZE = 6


class Miner(Sender):
    """Sends batches, revives or removes some of their messages, changes options, and reads finished jobs."""

    queue = ORE

    def __init__(self, world, name):
        super().__init__(world, name)
        self.jobs = []

    def send(self):
        self.random.choice((self._submit, self._submit, self._announce))()
        self.random.choice((self._meddle, self._read))()

    def _submit(self):
        def sent(asked):
            if asked.fate == DONE:
                self.jobs += enumerate(asked.ids, asked.body["offset"])

        ids = self.fresh_ids(SIZE)
        self.publish(ids, then=sent, headers=[{"of": id} for id in ids])

    def _announce(self):
        ids = self.fresh_ids(SIZE)
        payload = pack_payload([id.encode() for id in ids], [{"of": id} for id in ids])
        self.do(
            "transact",
            {"send": [[NEWS, 2, {}], [METAL, SIZE - 3, {}], [METAL, 1, {"delay_ms": 4000}]]},
            payload=payload,
            ids=ids,
        )

    def _meddle(self):
        choice = self.random.choice
        job = {"queue": ORE, "offset": choice(self.jobs[-3 * SIZE :])[0] if self.jobs else 0}
        options = {"max_failures": choice((1, 3)), "max_kept_arguments": choice((0, 999))}
        op, args = choice(
            (
                ("job_cancel", job), ("job_rerun", job), ("job_forget", job | {"count": 3}),
                ("job_retry_dead", {"queue": ORE, "limit": 1}), ("move", {"queue": SLAG, "target": METAL, "limit": 1}),
                ("group_retry", {"topic": NEWS, "group": "lab", "limit": 1}),
                ("group_seek", {"topic": NEWS, "group": "lab", "start": "earliest"}),
                ("configure", {"name": ORE, "options": options}),
                ("configure", {"name": NEWS, "options": {"retention_messages": choice((3, 9))}}),
            )
        )  # fmt: skip
        self.do(op, args, queue=ORE)

    def _read(self):
        def listed(request):
            for row in request.body["jobs"] if request.error is None else ():
                if row["offset"] in known and row.get("body") not in (None, known[row["offset"]].encode()):
                    self.world.ledger.problems.append(f"{known[row['offset']]} was listed as {row}")

        def told(request):
            if request.error is None and request.body["status"] == "done" and request.data:
                (result,), _ = unpack_payload(request.data)
                if not result.startswith(f"{id}|".encode()):
                    self.world.ledger.problems.append(f"the result of {id} was read as {result!r}")

        if known := dict(self.jobs):
            offset, id = self.random.choice(self.jobs)
            self.ask("job_result", {"queue": ORE, "offset": offset}, told)
            self.ask("jobs", {"queue": ORE, "bodies": True, "order": "newest", "limit": 20}, listed)


class Smelter(LeaseConsumer):
    """Finishes all messages of a delivery but one, which it rejects, delays or leaves in its lease."""

    queues, credits, ops = (ORE, ORE, METAL), (SIZE, 2 * SIZE), ("complete", "complete", "ack")

    def settle(self, plan, args):
        ((first, count),), ids = plan["ranges"], plan["ids"]
        if count > 1 and not self.world.is_ending:
            at, op = self.random.randrange(count), self.random.choice(("reject", "nack", "release", None))
            if op:
                more = {"error": b"impure"} if op == "reject" else {"delay_ms": 4000}
                self.do(op, args | more | {"ranges": [[first + at, 1]]}, queue=plan["queue"], ids=[ids[at]])
            ranges = [some for some in ([first, at], [first + at + 1, count - at - 1]) if some[1]]
            args, plan = args | {"ranges": ranges}, plan | {"ranges": ranges, "ids": ids[:at] + ids[at + 1 :]}
        if plan["op"] == "complete" and plan["queue"] == ORE and self.random.random() < 0.3:
            outputs = [f"{id} refined" for id in plan["ids"]]
            bodies = [text.encode() for text in (*(f"{id}|" for id in plan["ids"]), *outputs)]
            payload = pack_payload(bodies, [None] * len(outputs) + [{"of": id} for id in outputs])
            self.do(
                "complete", args | {"outputs": [[METAL, len(outputs)]]}, payload=payload, queue=ORE, ids=plan["ids"]
            )
        else:
            super().settle(plan, args)


class Assayer(Smelter):
    queues, group, ops = (NEWS,), "lab", ("ack",)


class Sweeper(LeaseConsumer):
    """Leaves the dead letters alone until the end."""

    queues, credits, ops = (SLAG, f"{METAL}.dead", f"{NEWS}.dead"), (50,), ("ack",)

    def act(self, now_ms):
        return super().act(now_ms) if self.world.is_ending else now_ms + 1000


def judge(ledger):
    yield from ledger.problems
    sent, names = ledger.sent(ORE), (ORE, METAL, NEWS, *Sweeper.queues)
    for delivery in [it for it in ledger.deliveries if it.queue in names]:
        expected = sent.get(delivery.offset, delivery.id) if delivery.queue == ORE else delivery.id
        if not delivery.id == delivery.headers.get("of") == expected:
            yield f"{delivery} has the headers {delivery.headers}, and should be {expected}"
    ended = {id for asked in ledger.asked if asked.op in SETTLING and asked.op != "reject" for id in asked.ids}
    ended |= {
        sent.get(asked.args["offset"]) for asked in ledger.asked if (asked.op, asked.queue) == ("job_cancel", ORE)
    }
    yield from (f"{id} was accepted, but never finished" for id in sent.values() if id not in ended)


SURVIVORS = Feature(
    "survivors",
    (
        queue(ORE, retry_delay_ms=20), queue(METAL, retry_delay_ms=20),
        ("create", {"name": NEWS, "kind": "topic", "options": {"retention_messages": 9}}),
        ("group_create", {"topic": NEWS, "group": "lab", "start": "earliest"}),
    ),
    (Miner, Smelter, Smelter, Assayer, Sweeper),
    judge,
)  # fmt: skip
