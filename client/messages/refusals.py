"""Tracking of a producer's refused batches whose errors the application has not seen."""

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final

from ...common.errors import AlreadyExists, PenstockError, is_duplicate
from .batch import Batch, Sender

REFUSED_MAX = 100  # the maximum number of refused batches to remember
REFUSAL_GRACE_MS = 1_000  # the time that the application has to look at a refusal
WARN_INTERVAL_MS = 60_000  # the time between two warnings about the same trouble
TAKEN_ID_HINT: Final = "the batch's other messages are not stored either: send each message with send(body, id=...)"

SENDER: Final = ContextVar("penstock_sender", default=Sender(0))  # noqa: B039  # The default never sends.


def find_sender(ident: int) -> Sender:
    """Return the sender for the calling thread or task, which has this identity."""
    if (sender := SENDER.get()).ident != ident:
        SENDER.set(sender := Sender(ident))
    return sender


def mark_error_seen(batch: Batch, index: int) -> None:
    """Note that the receipt of the message at `index` has raised the refusal of a batch."""
    batch.error_seen = True
    # The thread or task that has seen the error must not get it from `flush` again. That is the batch's only
    # sender, or if there are several, the caller.
    informed_sender = batch.senders[0] if len(batch.senders) == 1 else SENDER.get()
    informed_sender.refused.pop(batch, None)

    # `unseen` exists if only some messages were refused. It has their indexes, until their receipts raise.
    if batch.unseen is not None:
        batch.unseen.discard(index)
        if not batch.unseen:  # The messages of all other senders are stored.
            for sender in batch.senders:
                sender.refused.pop(batch, None)


def _list_hints(refused: Iterable[Batch]) -> list[str]:
    """Return the advice if a taken id has refused a whole `send_many`."""
    batches = (batch for batch in refused if is_duplicate(batch.error) and batch.size > 1)
    incomplete = (batch for batch in batches if not batch.is_repeat)
    return [TAKEN_ID_HINT] * any(batch.tracked is None or batch.tracked.is_atomic for batch in incomplete)


def _is_foreign(error: PenstockError | None) -> bool:
    return isinstance(error, AlreadyExists) and error.is_of_other_tenant


class Refusals:
    """A producer's refused batches whose errors the application has not seen yet.

    Only the first REFUSED_MAX batches are kept. The messages of further batches are just counted.
    """

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self._overflow_count = 0  # the number of refused messages whose batches were not kept
        self._unlogged: list[Batch] = []  # the batches for the next warning
        self._unlogged_overflow_count = 0  # the number of further messages for that warning

    def add(self, batch: Batch, count: int, is_logged: bool = False) -> None:
        """Record that `count` messages of a batch were refused. With `is_logged`, `describe_new` includes them."""
        batch.size = count  # From now on, `size` is the number of refused messages instead of their bytes.
        self._record_for_senders(batch)

        # Keep the batch for `flush`. Dropping the batches whose errors were seen makes room for it.
        self.batches = [earlier for earlier in self.batches if not earlier.error_seen]
        is_first_foreign = _is_foreign(batch.error) and not any(_is_foreign(earlier.error) for earlier in self.batches)
        if len(self.batches) < REFUSED_MAX or is_first_foreign:
            self.batches.append(batch)
        else:
            self._overflow_count += count

        # Keep it for the next warning too. That list has the latest batches, so the oldest is dropped and only counted.
        if is_logged:
            self._unlogged = [*(earlier for earlier in self._unlogged if not earlier.error_seen), batch]
            if len(self._unlogged) > REFUSED_MAX:
                self._unlogged_overflow_count += self._unlogged.pop(0).size

    def _record_for_senders(self, batch: Batch) -> None:
        shares = () if batch.tracked is None else batch.tracked.shares
        errors = {refusal.sender: refusal.error for share in shares for refusal in share.find_refusals()}
        batch.senders = [*dict.fromkeys(batch.senders)]
        for sender in batch.senders:
            if (error := errors.get(sender.number) if errors else batch.error) is not None:
                sender.refused[batch] = self, error
                if len(sender.refused) > REFUSED_MAX:
                    del sender.refused[next(iter(sender.refused))]

    def describe_new(self, queue: str) -> str:
        """Return a warning about the unseen refusals since the last call, or "" if there are none."""
        self.batches = [batch for batch in self.batches if not batch.error_seen]
        unseen = [batch for batch in self._unlogged if not batch.error_seen]
        self._unlogged = []
        count = self._unlogged_overflow_count + sum(batch.size for batch in unseen)
        self._unlogged_overflow_count = 0
        if not unseen:
            return ""
        return "; ".join([f"{count} messages for {queue!r} were refused: {unseen[-1].error}", *_list_hints(unseen)])

    def take_error(self, is_closing: bool) -> tuple[PenstockError | None, list[Batch]]:
        """Return the error for `flush` or `close` with the batches that it stands for, and forget them.

        The error is the first that the application has not seen, or None. Each thread or task must learn of the
        refusals of its own messages. So `flush` also reports those that were already raised in another thread or task,
        whereas `close` (`is_closing`) discards them.
        """
        errors_by_batch = {unseen: unseen.error for unseen in self.batches if not unseen.error_seen}
        self.batches = []

        # Add the refusals that this producer has recorded for the calling thread or task.
        caller_refusals = SENDER.get().refused
        for batch, (recorded_by, error) in [*caller_refusals.items()]:
            if recorded_by is self:
                del caller_refusals[batch]
                if not is_closing:
                    errors_by_batch.setdefault(batch, error)

        # The `size` of a refused batch is its number of refused messages.
        count = self._overflow_count + sum(batch.size for batch in errors_by_batch)
        self._overflow_count = 0
        self._unlogged = []
        self._unlogged_overflow_count = 0
        for batch in errors_by_batch:
            batch.error_seen = True

        # Return a copy of the first error, with a hint that sums up all refusals.
        if (first_error := next(iter(errors_by_batch.values()), None)) is None:
            return None, []
        if is_duplicate(first_error):  # A program may ignore duplicates, so they must not hide another tenant's id.
            first_error = next(filter(_is_foreign, errors_by_batch.values()), None) or first_error
        hints = [first_error.hint] if first_error.hint else []
        if count > 1:
            hints.append(f"{count} messages were refused since the last flush")
        hints += _list_hints(errors_by_batch)
        summary = type(first_error)(first_error.message, "; ".join(hints))
        if isinstance(summary, AlreadyExists):
            summary.is_of_other_tenant = _is_foreign(first_error)
        summary.retryable = first_error.retryable
        if all(error is not None and error._blames_input is False for error in errors_by_batch.values()):
            summary._blames_input = False
        return summary, [*errors_by_batch]
