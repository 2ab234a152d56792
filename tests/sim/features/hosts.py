"""Pools on three hosts, of which one fails every job, and an operator who drains them: no job waits forever.

Two further hosts serve a queue of their own. One of them stays busy or drained to the end, so no retry may wait for it.
"""

from collections import Counter

from penstock.peers.commands import DrainPools, EndSession, LosePool, NotePool, Pull
from penstock.protocol.version import VERSION

from ..checks import Broken
from ..consumers import LATER_MS, Asker, LeaseConsumer, Sender
from ..ledger import DONE, none_lost, one_at_a_time
from .feature import Feature, queue

QUEUES = _, FAIR, KEYED = "bench", "fair-bench", "keyed-bench"
HOSTS = ("ash", "birch", "rotten")
REPORT_MS = 1_000
LONELY = "lonely-bench"
LONELY_KEYS = "abcadebfg"  # These are too few jobs to make a pool pause.
OPTIONS = {QUEUES[0]: {}, FAIR: {"fair_by": "tenant"}, KEYED: {"ordered_by": "key"}, LONELY: {"ordered_by": "key"}}
DENIED_MAX = 8  # A fault may end all pulls that a client has under way, so a few empty replies prove nothing.


class Student(Sender):
    """The last part of a job's id says how often the job fails, wherever it runs."""

    def send(self):
        name = self.random.choice(QUEUES)
        ids = [f"{id}|{self.random.choice((0, 0, 0, 1, 3))}" for id in self.fresh_ids(self.random.choice((1, 1, 4)))]
        headers = [{"penstock-key": self.random.choice("abcdef")} for _ in ids] if name == KEYED else None
        self.publish(ids, {"tenant": self.random.choice("xy")} if name == FAIR else {}, headers=headers, queue=name)


class Ash(LeaseConsumer):
    queues, host = QUEUES, HOSTS[0]
    ops = ("release", "extend", "forget", *["complete"] * 9)
    _report_ms = 0

    def act(self, now_ms):
        if now_ms >= self._report_ms and self.under_way < 8:
            self._report_ms = now_ms + REPORT_MS
            about = dict.fromkeys(("pid", "ranks", "busy", "in_hand", "done", "failed", "started_ms"), 1)
            about |= {"queues": self.queues, "host": self.host, "name": "p", "phase": "ready", "tasks": ""}
            about["runs"] = [(LONELY, "fit")] if LONELY in self.queues else []
            self.ask("pool_report", about | {"release": VERSION}, lambda request: None)
        return min(super().act(now_ms), max(self._report_ms, now_ms + 100))

    def fails(self, id, failures):
        return failures < int(id.rpartition("|")[2])

    def settle(self, plan, args):
        if plan["op"] != "complete":
            super().settle(plan, args)
            return
        for offset, id in enumerate(plan["ids"], plan["ranges"][0][0]):
            op = "nack" if self.fails(id, plan["failures"]) else "complete"
            super().settle(plan | {"op": op, "ids": [id], "ranges": [[offset, 1]]}, args | {"ranges": [[offset, 1]]})


class Birch(Ash):
    host = HOSTS[1]


class Rotten(Ash):
    host = HOSTS[2]

    def fails(self, id, failures):
        return True


class Hermit(Sender):
    """Sends one job for each letter of LONELY_KEYS, most after the storm. A job fails once, except on `Oak`."""

    @property
    def is_ready(self):
        return not self.is_alive or self._count_sent() == len(LONELY_KEYS)

    def _count_sent(self):
        return sum(it.op == "append" and it.queue == LONELY for it in self.world.ledger.asked)

    def act(self, now_ms):
        sent = self._count_sent()
        if now_ms >= self.due_ms and not self.under_way and sent < (len(LONELY_KEYS) if self.world.is_ending else 4):
            headers = [{"penstock-key": LONELY_KEYS[sent], "penstock-task": "fit"}]
            self.publish([f"{id}|1" for id in self.fresh_ids(1)], headers=headers, queue=LONELY)
            self.due_ms = now_ms + 500
        return now_ms + 500


class Oak(Ash):
    """Shows that the task works here. After that, it is too busy to pull, and in every other seed it is drained."""

    queues, host, ops = (LONELY,), "oak", ("complete",)
    _has_worked = False

    def fails(self, id, failures):
        if not self._has_worked and self.world.seed % 2:
            self.do("pool_drain", {"pool": self.host})
        self._has_worked = True
        return False

    def _pull(self, queue):
        if not self._has_worked:
            super()._pull(queue)


class Elm(Ash):
    """Complains if its pulls have stayed empty beside a new job that shares its key with no other job."""

    queues, host, ops = (LONELY,), "elm", ("complete",)

    def __init__(self, world, name):
        super().__init__(world, name)
        self._denied = Counter()

    def _pull(self, queue):
        ledger, denied = self.world.ledger, self._denied.copy()
        sent = ledger.sent(queue)

        def note(request):
            if request.error is None and request.body["lease"] is None:
                self._denied.update(sent.keys())
            known = len(ledger.deliveries)
            self._delivered(queue, request)
            for it in ledger.deliveries[known:]:
                is_alone = LONELY_KEYS.count(it.headers["penstock-key"]) == 1
                if is_alone and it.attempt == 1 and denied[it.offset] > DENIED_MAX:
                    raise Broken("hosts", f"{it} was denied to {denied[it.offset]} pulls, although its key was free")

        self.ask("pull", {"queue": queue, "messages": 3, "wait_ms": 200, "lease_ms": 5_000}, note)


class Caretaker(Asker):
    """Drains and resumes hosts at random. In the end, it resumes the good hosts."""

    _due_ms = _resumed = 0

    def act(self, now_ms):
        if self._resumed == 2:
            return LATER_MS
        if now_ms >= self._due_ms and not self.under_way:
            self._due_ms = now_ms + self.random.randrange(100, 1_500)
            if self.world.is_ending:
                self.do("pool_resume", {"pool": HOSTS[self._resumed]}, self._note_resumed)
            else:
                op = self.random.choice(("pool_drain", "pool_resume", "pool_resume"))
                self.do(op, {"pool": self.random.choice(HOSTS)})
        return max(self._due_ms, now_ms + 100)

    def _note_resumed(self, asked):
        self._resumed += asked.fate == DONE or asked.code in ("NotFound", "InvalidArgument")


def judge(ledger):
    for name in OPTIONS:
        yield from one_at_a_time(ledger, name)
        yield from none_lost(ledger, name)
    hosts, drained = {}, set()
    for entry in ledger.entries:
        match command := entry.command:
            case NotePool():
                hosts[command.session] = command.host
            case LosePool() | EndSession():
                hosts.pop(command.session, None)
            case DrainPools():
                pairs = {(name, host) for name, host, _ in command.drains}
                drained = drained | pairs if command.is_drained else drained - pairs
            case Pull() if (command.queue, hosts.get(entry.session)) in drained:
                yield f"entry {entry.index} leases jobs of {command.queue} to the drained host {hosts[entry.session]}"
    for name in KEYED, LONELY:
        yield from _check_order(ledger, name)


def _check_order(ledger, name):
    order, given = {}, ledger.given(name)
    for asked in sorted(ledger.done("complete", queue=name), key=lambda it: it.index):
        for offset in asked.offsets:
            key = given[offset][0].headers["penstock-key"]
            if order.get(key, -1) > offset:
                yield f"{name}/{offset} was completed after {name}/{order[key]}, which has the same key"
            order[key] = offset


HOSTS_OF_POOLS = Feature(
    "hosts",
    tuple(queue(name, max_failures=None, **options) for name, options in OPTIONS.items()),
    (Student, Ash, Birch, Rotten, Caretaker, Hermit, Oak, Elm),
    judge,
)
