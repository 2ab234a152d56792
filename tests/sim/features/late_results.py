"""Pools that reclaim their ended leases, beside jobs that are replaced, run again, and given the options of tasks."""

from collections import Counter

from ..consumers import LeaseConsumer, Sender
from .feature import Feature, queue

QUEUES = PLAIN, FAIR = "nights", "fair-nights"


class Researcher(Sender):
    def __init__(self, world, name):
        super().__init__(world, name)
        self.jobs = []

    def send(self):
        name, what = self.random.choice(QUEUES), self.random.choice(("submit", "submit", "replace", "rerun", "declare"))
        if what == "declare":
            tasks = [["fit", {"priority": self.random.randrange(3), "retry_delay_ms": self.random.choice((0, 50))}]]
            self.do("tasks_declare", {"queue": name, "tasks": tasks}, queue=name)
            self.do("configure", {"name": FAIR, "options": {"fair_by": "tenant"}})
        elif what == "rerun" and self.jobs:
            name, offset = self.random.choice(self.jobs)
            self.do("job_rerun", {"queue": name, "offset": offset}, queue=name)
        else:
            count = 1 if what == "replace" else self.random.choice((1, 4))
            properties = {"ids": [self.random.choice("ab")], "replacing": True} if what == "replace" else {}
            self.publish(self.fresh_ids(count), properties, self._note, [{"penstock-task": "fit"}] * count, name)

    def _note(self, asked):
        if "offset" in asked.body:
            self.jobs.append((asked.queue, asked.body["offset"]))


class LatePool(LeaseConsumer):
    """Sends its results even if their lease or its session has ended, and reclaims the lease first."""

    queues = QUEUES
    ops = ("nack", "release", "forget", "reclaim", "reclaim", "reclaim", "complete")

    def act(self, now_ms):
        self._in_hand = [(due_ms, self.session.epoch, plan) for due_ms, _, plan in self._in_hand]
        return super().act(now_ms)

    def settle(self, plan, args):
        if plan["op"] != "reclaim":
            super().settle(plan, args)
            return
        ((first, count),) = plan["ranges"]

        def reclaimed(asked):
            for offset in {*_offsets(asked)} & {*range(first, first + count)}:
                self.later(1, plan | {"op": "complete", "ranges": [[offset, 1]], "ids": [plan["ids"][offset - first]]})

        jobs = [[first, count, plan["attempt"], plan["failures"]]]
        asked = {"queue": plan["queue"], "lease": plan["lease"], "jobs": jobs, "lease_ms": 1000}
        self.do("reclaim", asked, reclaimed, queue=plan["queue"])


def _offsets(asked):
    return [at for first, count in asked.body.get("ranges", ()) for at in range(first, first + count)]


def judge(ledger):
    for name in QUEUES:
        given, completed = ledger.given(name), [*ledger.done("complete", queue=name)]
        for offset, count in Counter(offset for asked in completed for offset in asked.offsets).items():
            if count > 1:
                yield f"{name}/{offset} was completed {count} times"
        for asked in completed:
            for delivery in (each for offset in asked.offsets for each in given[offset]):
                if delivery.lease > asked.index:
                    yield f"{delivery} was delivered after its completion"
                elif delivery.lease > asked.args["lease"] and delivery.actor != asked.actor:
                    yield f"a late result of {asked.actor} was accepted after {delivery}"
        for asked in ledger.done("job_rerun", queue=name):
            for old in given.get(asked.args["offset"], ()):
                for new in given.get(asked.body["offset"], ()):
                    if old.id != new.id:
                        yield f"{old} ran again as {new}"
        yield from _of_submitted(ledger, name, given)


def _of_submitted(ledger, name, given):
    appended = [*ledger.done("append", queue=name)]
    for asked in appended:
        first, id = asked.body["offset"], asked.args.get("ids")
        later = [each for each in appended if id and each.args.get("ids") == id and each.index > asked.index]
        is_replaced = later or (id and any(each.args.get("ids") == id for each in ledger.perhaps("append", queue=name)))
        if not is_replaced and not given.keys() >= {*range(first, first + len(asked.ids))}:
            yield f"some of {asked.ids} were never delivered"
        for successor in later:
            old, new = given.get(first), given.get(successor.body["offset"])
            if old and new and old[-1].lease > new[0].lease:
                yield f"{old[-1]} ran after its replacement {new[0]}"


LATE_RESULTS = Feature(
    "late results", tuple(queue(name, max_failures=None) for name in QUEUES), (Researcher, LatePool, LatePool), judge
)
