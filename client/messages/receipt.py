"""Receipts, which `send` and `ack` return immediately as a promise of the broker's reply."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from ...common.errors import PenstockError, Timeout, is_duplicate
from ...common.units import Duration
from ..connection.steps import Deadline, Steps, Wait
from .ack_batcher import Settlement
from .at_exit import announce_refusal
from .batch import Batch
from .held_acks import Hold
from .refusals import mark_error_seen


class BatchSender(Protocol):
    """The interface that a receipt needs from its producer."""

    def send_open(self) -> None:
        """Send the open batch without waiting for more messages."""


class Settler(Protocol):
    """The interface that a receipt needs from its consumer."""

    def _settle_until(self, ready: Callable[[], object], timeout_s: float | None) -> Steps[bool]:
        """Send the collected acks and other settlements now, and wait until `ready()`."""


class BaseReceipt:
    """The base class of `Receipt` and `AsyncReceipt`, which refers to one message in a batch."""

    __slots__ = ("__weakref__", "_batch", "_index", "_producer")

    def __init__(self, producer: BatchSender, batch: Batch, index: int) -> None:
        self._producer: Any = producer
        self._batch = batch
        self._index = index

    def done(self) -> bool:
        """Return whether the broker has answered. If so, `wait` returns or raises immediately."""
        tracked = self._batch.tracked
        if tracked is not None and not tracked.is_asked and tracked.lane.is_repeating:
            with self._producer._lock:
                tracked.hasten(is_final=True)
        return self._batch.done

    @property
    def offset(self) -> int | None:
        """The offset of the message once it is durable, and `None` before that or after a refusal."""
        return outcome if self._batch.done and isinstance(outcome := self._read_outcome(), int) else None

    @property
    def log_index(self) -> int:
        """The index of the broker's log entry that stores the batch, once the batch is durable."""
        return self._batch.log_index

    def _wait(self, timeout: Duration | None = None) -> Steps[int]:
        """Send the message's batch if it is still open, wait for the reply, and return the message's offset.

        Raises Timeout, or the broker's refusal.
        """
        if not self._batch.done:
            timeout_s = None if timeout is None else Deadline(timeout).timeout_s
            # A tracked batch is normally repeated after a refusal. Now that a caller waits, its next refusal is final.
            if (tracked := self._batch.tracked) is not None:
                with self._producer._lock:
                    tracked.hasten(is_final=True)
            elif not self._batch.sent:
                self._producer.send_open()
            if not (yield Wait(self.done, timeout_s)):
                raise make_timeout("the receipt of a message", timeout_s)

        batch = self._batch
        if batch.error is None and batch.tracked is None:  # The whole batch is stored, at consecutive offsets.
            return batch.offset + self._index
        return self._offset_or_raise()

    def _confirm(self) -> Steps[None]:
        """Wait for the reply, and raise a refusal. A taken id or key is left to the receipt and to `flush`."""
        tracked = self._batch.tracked
        if tracked is None:  # The message is stored already.
            return
        with self._producer._lock:
            tracked.hasten(is_final=True)
        yield Wait(self.done)
        part = tracked.find_part(self._index) if tracked.parts else None
        if part is not None and not is_duplicate(part.error):
            self._offset_or_raise()

    def _offset_or_raise(self) -> int:
        batch = self._batch
        if batch.error is None and batch.tracked is None:
            return batch.offset + self._index
        if isinstance(outcome := self._read_outcome(), int):
            return outcome
        with self._producer._lock:
            mark_error_seen(batch, self._index)
            announce_refusal(self._producer, outcome)
        raise outcome

    def _read_outcome(self) -> int | PenstockError:
        batch = self._batch
        tracked = batch.tracked
        if tracked is not None and tracked.parts:
            return tracked.report_outcome(self._index)
        if batch.outcomes:
            return batch.outcomes[self._index]
        return batch.error or batch.offset + self._index


class Receipt(BaseReceipt):
    """A thread-safe promise that a sent message or batch will be confirmed. `Producer.send` returns one."""

    __slots__ = ()

    def wait(self, timeout: Duration | None = None) -> int:
        """Wait until the message is durable, and return its offset. For a batch, return the first offset.

        Args:
            timeout: How long to wait. `None` waits as long as the client keeps retrying.

        Raises:
            Timeout: The broker did not confirm in time. The message may still arrive.
            PenstockError: The message was refused, for example with `NotFound`, `AlreadyExists`, `QueueFull`,
                `TooLarge`, `StorageFull`, `SessionExpired` or `Closed`.
        """
        if self._batch.done:
            return self._offset_or_raise()
        offset: int = self._producer._run(self._wait(timeout))
        return offset

    def result(self, timeout: Duration | None = None) -> int:
        """Do the same as `wait`, with the same `timeout`, under the name that jobs and futures use."""
        return self.wait(timeout)


class BaseAckReceipt:
    """The base class of `AckReceipt` and `AsyncAckReceipt`."""

    __slots__ = ("__weakref__", "_consumer", "_settlements")

    def __init__(self, consumer: Settler, settlements: Sequence[Settlement | Hold]) -> None:
        self._consumer: Any = consumer
        self._settlements = settlements

    def done(self) -> bool:
        """Return whether the broker has answered. If so, `wait` returns or raises immediately."""
        return all(settlement.done for settlement in self._settlements)

    def _wait(self, timeout: Duration | None) -> Steps[None]:
        """Wait until the broker has answered all settlements of this receipt, and raise the first error, or Timeout."""
        if not self.done():
            timeout_s = Deadline(timeout).timeout_s
            if not (yield from self._consumer._settle_until(self.done, timeout_s)):
                raise make_timeout("the acknowledgement", timeout_s)

        # Mark all errors as seen, so that `flush` does not raise them again. A `Hold` is an ack that had to wait for
        # earlier sends, and has settlements of its own.
        error: PenstockError | None = None
        for entry in self._settlements:
            for settlement in entry.settlements if isinstance(entry, Hold) else (entry,):
                settlement.error_seen = True
                error = error or settlement.error
        if error is not None:
            raise error


class AckReceipt(BaseAckReceipt):
    """A thread-safe promise that an ack, nack, reject, release, extension or completion will be confirmed."""

    __slots__ = ()

    def wait(self, timeout: Duration | None = None) -> None:
        """Wait until the operation is durable.

        Args:
            timeout: How long to wait. `None` waits as long as the client keeps retrying.

        Raises:
            LeaseLost: At least one of the messages was not leased to this consumer any more, so another consumer may
                have it.
            PenstockError: A message that was sent before this ack was refused for good, or for the client's
                `retry_for`. The ack is then not carried out.
            Timeout: The broker did not confirm in time.
        """
        return self._consumer._run(self._wait(timeout))  # type: ignore[no-any-return]  # whichever shell that is

    def settled(self, timeout: Duration | None = None) -> None:
        """Do the same as `wait`, with the same `timeout`."""
        return self.wait(timeout)


def make_timeout(subject: str, timeout_s: float | None) -> Timeout:
    """Return the Timeout error that says that `subject` did not arrive in time."""
    return Timeout(f"{subject} did not come within {timeout_s:g} s", "wait longer, or check whether the broker runs")
