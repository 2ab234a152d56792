"""Due times that are moments: a message is not delivered before the wall clock of the primary shows its time."""

from collections.abc import Iterator

from ..consumers import LeaseConsumer, Sender
from ..ledger import Ledger, one_at_a_time
from .feature import Feature, queue

LETTERS = "letters"


class Writer(Sender):
    queue = LETTERS

    def send(self) -> None:
        due_ms = self.world.now_ms + self.random.choice((-1000, 30, 400, 3000))
        self.publish(self.fresh_ids(self.random.choice((1, 1, 3))), {"due_ms": max(0, due_ms)})


class Reader(LeaseConsumer):
    queues = (LETTERS,)
    ops = ("nack", "release", "forget", "ack", "ack", "ack")


def judge(ledger: Ledger) -> Iterator[str]:
    yield from one_at_a_time(ledger, LETTERS)
    # 0 means at once, also for a clock that was set to before 1970.
    due_ms = {id: asked.args["due_ms"] for asked in ledger.done("append", queue=LETTERS)
              if max(0, _wall_ms(ledger, asked.index)) < asked.args["due_ms"] for id in asked.ids}  # fmt: skip
    for delivery in ledger.deliveries:
        if delivery.queue == LETTERS and delivery.attempt == 1 and delivery.id in due_ms:
            wall_ms = _wall_ms(ledger, delivery.lease)
            if wall_ms < due_ms[delivery.id]:
                yield f"{delivery} was given at {wall_ms}, and is due at {due_ms[delivery.id]}"


def _wall_ms(ledger: Ledger, index: int) -> int:
    """What the wall clock of the primary showed at this entry."""
    return ledger.entries[index - 1].stamp_ms + ledger.wall_ahead_ms(index)


MOMENTS = Feature("moments", (queue(LETTERS, max_failures=None, retry_delay_ms=20),),
                  (Writer, Writer, Reader, Reader), judge)  # fmt: skip
