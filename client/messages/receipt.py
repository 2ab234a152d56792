"""Receipts, which `send` and `ack` return immediately as a promise of the broker's reply."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from ...common.errors import PenstockError, Timeout
from ...common.units import Duration
from ..connection.steps import Deadline, Steps, Wait
from .ack_batcher import Settlement
from .batcher import Batch


class BatchSender(Protocol):
    """The interface that a receipt needs from its producer."""

    def send_open(self) -> None:
        """Send the open batch without waiting for more messages."""


class Settler(Protocol):
    """The interface that a receipt needs from its consumer."""

    def settle_until(self, ready: Callable[[], object], timeout_s: float | None) -> Steps[bool]:
        """Send the collected acks and other settlements now, and wait until `ready()`."""


class BaseReceipt:
    """The base class of `Receipt` and `AsyncReceipt`, which refers to one message in a batch."""

    __slots__ = ("_batch", "_index", "_producer")

    def __init__(self, producer: BatchSender, batch: Batch, index: int) -> None:
        self._producer: Any = producer
        self._batch = batch
        self._index = index

    def done(self) -> bool:
        """Return whether the broker has answered. If so, `wait` returns or raises immediately."""
        return self._batch.done

    @property
    def offset(self) -> int | None:
        """The offset of the message once it is durable, and `None` before that or after a refusal."""
        return self._batch.offset + self._index if self._batch.done and self._batch.error is None else None

    @property
    def log_index(self) -> int:
        """The index of the broker's log entry that stores the batch, once the batch is durable."""
        return self._batch.log_index

    def result(self, timeout: Duration | None = None) -> Steps[int]:
        """Return the generator that implements `wait`. For internal use; call `wait` instead."""
        if not self._batch.done:
            timeout_s = None if timeout is None else Deadline(timeout).timeout_s
            if not self._batch.sent:
                self._producer.send_open()
            if not (yield Wait(self.done, timeout_s)):
                raise timed_out("the receipt of a message", timeout_s)
        return self._answer()

    def _answer(self) -> int:
        batch = self._batch
        if batch.error is not None:
            batch.error_seen = True
            raise batch.error
        return batch.offset + self._index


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
            return self._answer()
        offset: int = self._producer._run(self.result(timeout))
        return offset


class BaseAckReceipt:
    """The base class of `AckReceipt` and `AsyncAckReceipt`."""

    __slots__ = ("_consumer", "_settlements")

    def __init__(self, consumer: Settler, settlements: list[Settlement]) -> None:
        self._consumer: Any = consumer
        self._settlements = settlements

    def done(self) -> bool:
        """Return whether the broker has answered. If so, `wait` returns or raises immediately."""
        return all(settlement.done for settlement in self._settlements)

    def settled(self, timeout: Duration | None = None) -> Steps[None]:
        """Return the generator that implements `wait`. For internal use; call `wait` instead."""
        if not self.done():
            timeout_s = Deadline(timeout).timeout_s
            if not (yield from self._consumer.settle_until(self.done, timeout_s)):
                raise timed_out("the acknowledgement", timeout_s)
        error: PenstockError | None = None
        for settlement in self._settlements:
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
            Timeout: The broker did not confirm in time.
        """
        return self._consumer._run(self.settled(timeout))  # type: ignore[no-any-return]  # whichever shell that is


def timed_out(what: str, timeout_s: float | None) -> Timeout:
    """Return the Timeout error that says that `what` did not arrive in time."""
    return Timeout(f"{what} did not come within {timeout_s:g} s", "wait longer, or check whether the broker runs")
