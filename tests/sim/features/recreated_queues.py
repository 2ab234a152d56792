"""Queues are deleted and created again, while handles and children still refer to their jobs."""

from penstock.protocol import values
from penstock.protocol.headers import AFTER, FROM_PARENTS
from penstock.protocol.wire import pack_payload, unpack_payload

from ..clients import Client
from ..consumers import LATER_MS
from .feature import Feature


class Interrupted(Exception):
    """A fault has kept a request from succeeding, so the story starts again."""


def ask(op, payload=None, accepts="", **args):
    request = yield op, args, payload
    if request.error is not None and request.error.code != accepts:
        raise Interrupted
    return request


class Recreator(Client):
    """Repeats one story with two queues of its own, one request at a time."""

    is_replaceable = False
    is_ready = False

    def __init__(self, world, name):
        super().__init__(world, name)
        self._parents, self._children = f"{name}-parents", f"{name}-children"
        self._steps, self._reply, self._count = self._live(), None, 0

    def act(self, now_ms):
        if not self.under_way and not self.is_ready:
            try:
                op, args, payload = self._steps.send(self._reply)
            except StopIteration:
                self.is_ready = True
            else:
                self.ask(op, args, lambda request: setattr(self, "_reply", request), payload)
        return LATER_MS

    def _live(self):
        while True:
            try:
                for name in (self._parents, self._children):
                    yield from ask("delete", accepts="NotFound", name=name)
                if self.world.is_ending:
                    return
                yield from self._story()
            except Interrupted:
                continue

    def _story(self):
        handle, result = yield from self._new_parent()
        yield from ask("create", name=self._children, kind="queue")
        after, argument = [[self._parents, 0, 1]], values.ParentValue.of(f"{self._parents}/0", -1, None, False)
        payload = pack_payload([values.pack(argument), b"plain"], [{AFTER: after, FROM_PARENTS: True}, {AFTER: after}])
        yield from ask("append", payload, queue=self._children, count=2, after=after)
        yield from ask("job_forget", **handle)
        yield from ask("job_result", queue=self._children, offset=0, wait_ms=self.random.choice((0, 300, 1500)))
        held = yield from ask("job_result", accepts="NotFound", **handle)
        self._check("the held result", held.data and unpack_payload(held.data)[0], [result])
        if self.random.random() < 0.3:
            yield from ask("job_cancel", queue=self._children, offset=0, count=2)
            yield from self._await_status(self._parents, "expired")
            return
        yield from ask("delete", name=self._parents)
        yield from self._new_parent()
        for op in ("job_result", "job_forget"):
            self._check(f"{op} of an old handle", (yield from ask(op, accepts="NotFound", **handle)).body, {})
        yield from self._await_status(self._children, "cancelled")
        plain = yield from ask("job_result", queue=self._children, offset=1)
        self._check("a child that takes no result", plain.body["status"], "queued")

    def _new_parent(self):
        self._count += 1
        name, result = self._parents, b"result %d" % self._count
        yield from ask("create", name=name, kind="queue")
        stored = yield from ask("append", pack_payload([b"job"]), queue=name, count=1)
        lease = (yield from ask("pull", queue=name, messages=1)).body["lease"]
        yield from ask("complete", pack_payload([result]), lease=lease or 0, ranges=[[0, 1]])
        return {"queue": name, "offset": 0, "incarnations": [[name, stored.body["incarnation"]]]}, result

    def _await_status(self, queue, status):
        """Wait for the primary's housekeeping. If that never happens, the run fails because it cannot end."""
        while (yield from ask("job_result", queue=queue, offset=0)).body["status"] != status:
            pass

    def _check(self, what, found, expected):
        if found != expected:
            self.world.ledger.problems.append(f"{self.name}: {what} gave {found!r} instead of {expected!r} (rule 40)")


RECREATED_QUEUES = Feature("recreated queues", (), (Recreator, Recreator), lambda ledger: ledger.problems)
