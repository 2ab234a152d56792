"""Arrays: no result expires until `result_ttl_ms` after the last job."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from penstock.peers import commands as cmd

from ..consumers import LeaseConsumer, Sender
from ..ledger import DONE, Asked, Ledger, none_lost, one_at_a_time
from .feature import Feature, queue

if TYPE_CHECKING:
    from ..world import World

SWEEP, TTL_MS = "sweep", 500
KEPT_BYTES = 5 << 10  # The newest five results stay beyond their TTL.


class Scientist(Sender):
    """Submits arrays with a late last job, and declares some of its batches as larger, overlapping arrays."""

    queue = SWEEP

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self._batches: list[list[int]] = []

    def send(self) -> None:
        args = {"array": self.random.random() < 0.6, "delay_ms": [0, 0, self.random.choice((0, 2000, 7000))]}
        self.publish(self.fresh_ids(3), args, self._submitted)

    def _submitted(self, asked: Asked) -> None:
        if asked.fate == DONE:
            self._batches.append([asked.body["offset"], asked.body["count"]])
            if self.random.random() < 0.3:
                self.do("job_keep", {"queue": SWEEP, "jobs": self._batches[-3:]}, queue=SWEEP)


class Computer(LeaseConsumer):
    queues = (SWEEP,)
    ops = ("nack", "release", "forget", "complete", "complete", "complete", "complete")


def judge(ledger: Ledger) -> Iterator[str]:
    yield from one_at_a_time(ledger, SWEEP)
    yield from none_lost(ledger, SWEEP)
    ended = {offset: asked.index for asked in ledger.done("complete", queue=SWEEP) for offset in asked.offsets}
    forgotten: dict[int, int] = {}
    for entry in reversed(ledger.entries):
        command = entry.command
        if type(command) is cmd.ForgetJobs and command.queue == SWEEP:
            forgotten |= dict.fromkeys(range(command.offset, command.offset + command.count), entry.index)
        elif type(command) is cmd.ForgetOutcomes and command.queue == SWEEP:
            forgotten |= {offset: entry.index for offset, index in ended.items() if index <= command.entry_index}
    arrays = [(it.index, it.args["jobs"]) for it in ledger.done("job_keep", queue=SWEEP)]
    arrays += [(it.index, [(it.body["offset"], 3)]) for it in ledger.done("append", queue=SWEEP) if it.args["array"]]
    for declared, ranges in arrays:
        jobs = [offset for first, count in ranges for offset in range(first, first + count)]
        last_ms = max([ledger.entries[ended[job] - 1].stamp_ms for job in jobs if job in ended], default=0)
        for job in jobs:
            if (index := forgotten.get(job, 0)) > declared and ledger.entries[index - 1].stamp_ms < last_ms + TTL_MS:
                yield f"{SWEEP}/{job} was forgotten at {index}, before its array {ranges} had expired"


ARRAYS = Feature(
    "arrays",
    (
        queue(
            SWEEP,
            max_failures=None,
            retry_delay_ms=20,
            retry_delay_max_ms=200,
            result_ttl_ms=TTL_MS,
            keep_results=KEPT_BYTES,
        ),
    ),
    (Scientist, Scientist, Computer, Computer),
    judge,
)
