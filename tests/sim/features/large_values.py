"""Bodies and results that are sent in parts: none is cut short or lost, and none stays longer than its job needs it."""

from hashlib import md5

from penstock.protocol.large_values import Ref, ids_in, pack_stub
from penstock.protocol.wire import pack_payload, unpack_payload

from ..consumers import LeaseConsumer, Sender
from ..ledger import DONE
from .feature import Feature, queue

ARRAYS = "fields"


def upload(client, name, data, claim, then):
    """Send `data` in parts of a few bytes, and call `then` with its reference. Give up if a request fails."""
    ref, size = Ref(f"-/{md5(name.encode()).hexdigest()}", len(data)), client.random.choice((4, 9, 100))

    def sent(asked):
        if asked.fate == DONE and asked.body["stored"] == ref.size:
            then(ref)
        elif asked.fate == DONE:
            send(asked.body["stored"])

    def send(at):
        args = {"queue": ARRAYS, "id": ref.id, "size": ref.size, "start": at, **claim}
        client.do("value_put", args, sent, pack_payload([data[at : at + size]]), queue=ARRAYS)

    send(0)


class Uploader(Sender):
    """Submits jobs whose bodies are values, and reads their results. Sometimes two jobs share a value."""

    def __init__(self, world, name):
        super().__init__(world, name)
        self.jobs, self.released = [], []

    @property
    def is_ready(self):
        """Whether the primary has deleted the bodies that this client has released. Their jobs must finish first."""
        states = [host.machine.node.context.state for host in self.world.primaries() if host.machine is not None]
        return not any(state.values.get(id) for state in states for id in self.released)

    def send(self):
        (id,), epoch = self.fresh_ids(1), self.session.epoch
        count = self.random.choice((1, 1, 2))

        def submit(ref):
            def submitted(asked):
                if asked.fate == DONE:
                    self.jobs.append((asked.body["offset"], id))
                elif asked.code == "NotFound" and self.jobs and epoch == self.session.epoch:  # The queue exists.
                    self.world.ledger.problems.append(f"the value of {id} was deleted while it was claimed")
                self.do("value_release", {"ids": [ref.id]}, released)

            def released(asked):
                if asked.fate == DONE and epoch == self.session.epoch:
                    self.released.append(ref.id)

            payload = pack_payload([pack_stub([ref])] * count)
            self.do("append", {"queue": ARRAYS, "count": count}, submitted, payload, queue=ARRAYS, ids=[id] * count)

        upload(self, id, id.encode(), {}, submit)
        if self.jobs:
            offset, earlier = self.random.choice(self.jobs)
            self._read_result({"queue": ARRAYS, "offset": offset}, earlier)

    def _read_result(self, job, id):
        def told(request):
            if request.error is None and request.body["status"] == "done":
                if ids := ids_in(unpack_payload(request.data)[0][0]):
                    self.ask("value_read", {**job, "id": ids[0]}, read)
                else:  # The session began before the nodes had agreed on their protocol.
                    read(request)

        def read(request):
            if request.error is None or request.error.code == "NotFound":
                result = request.error or unpack_payload(request.data)[0][0]
                if result != f"the result of {id}".encode():
                    self.world.ledger.problems.append(f"the result of {id} was read as {result!r}")

        self.ask("job_result", job, told)


class Solver(LeaseConsumer):
    """Gets the inline form of each body, and stores each result as a value."""

    queues, credits = (ARRAYS,), (1,)
    ops = ("nack", "release", "forget", "complete", "complete", "complete")

    def settle(self, plan, args):
        if plan["op"] != "complete":
            super().settle(plan, args)
            return
        (id,), offset = plan["ids"], plan["ranges"][0][0]

        def complete(ref):
            self.do("complete", args, payload=pack_payload([pack_stub([ref])]), queue=ARRAYS, ids=[id])

        claim = {"job": [offset, plan["lease"]]}
        upload(self, f"{offset} {plan['lease']}", f"the result of {id}".encode(), claim, complete)


def judge(ledger):
    yield from ledger.problems
    given = ledger.given(ARRAYS)
    for asked in ledger.done("append", queue=ARRAYS):
        for offset, id in enumerate(asked.ids, asked.body["offset"]):
            if {delivery.id for delivery in given.get(offset, ())} != {id}:
                yield f"{id} was delivered as {[*map(str, given.get(offset, ()))]}"


LARGE_VALUES = Feature(
    "large values", (queue(ARRAYS, max_failures=None, max_kept_arguments=0),), (Uploader, Solver, Solver), judge
)
