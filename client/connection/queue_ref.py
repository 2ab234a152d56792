"""Ties requests to one queue, so that they never reach a later queue with the same name."""

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from ...common.errors import InvalidArgument
from ...protocol.incarnations import INCARNATION, INCARNATIONS
from ..session.request import Request
from .steps import AllOf, Steps, raise_in

log = logging.getLogger("penstock")


def make_stale_key_error(queue: str) -> InvalidArgument:
    """Return the refusal of a request whose idempotency key was used for another queue, or for a deleted one."""
    error = InvalidArgument(
        f"nothing is sent to {queue}, since this key of once was used for another queue, or before {queue} was deleted",
        "use another key",
    )
    error._blames_input = False
    return error


def warn_of_stale_key(queue: str) -> None:
    """Log that a transaction or a redelivered message's output was skipped, although its first queue is gone."""
    log.warning("%s", make_stale_key_error(queue))


class Holder(Protocol):
    """An object that stores job offsets. `_terms` is the `Terms.count` at which the offsets were last checked."""

    _connection: Any
    _terms: int

    def _check_kept(self) -> Steps[None]:
        """Raise NotFound if a restore has lost the jobs, and otherwise update `_terms`."""


class QueueRef:
    """The queue or topic that a handle means. See `protocol/incarnations.py`.

    The `incarnation` is a string that tells the queue from an earlier or later queue with the same name. It is None for
    a name that a person has typed, and then means the queue that answers the first request.
    """

    __slots__ = ("incarnation", "name")

    def __init__(self, name: str, incarnation: str | None = None) -> None:
        self.name = name
        self.incarnation = incarnation

    @classmethod
    def of_reply(cls, name: str, body: Mapping[str, Any]) -> QueueRef:
        """Return the queue in which a request has stored new jobs, given the body of the reply."""
        return cls(name, body.get(INCARNATION, ""))

    @classmethod
    def of_parent(cls, name: str, incarnations: Iterable[Any] | None) -> QueueRef:
        """Return the queue of a job's parent, given the job's property `incarnations`."""
        return cls(name, dict(incarnations or ()).get(name, ""))

    @property
    def args(self) -> dict[str, Any]:
        """The argument that ties a request to this queue."""
        return {INCARNATIONS: ((self.name, self.incarnation),)}

    def ask(self) -> Steps[None]:
        """Learn the incarnation if it is unknown. Raises NotFound if the queue was deleted."""
        reply = yield Request("job_status", {"queue": self.name, "offsets": [], **self.args})
        self.incarnation = reply.body.get(INCARNATION, self.incarnation)

    def tie[T](self, steps: Steps[T], holder: Holder | None = None) -> Steps[T]:
        """Run the generator `steps`, and make its requests about this queue raise NotFound if it was deleted.

        To *tie* a request is to add the queue's incarnation to its arguments. An unknown incarnation is taken from the
        first reply. The requests also raise NotFound, in place of any reply, if a restore has lost the jobs of
        `holder`.
        """
        try:
            step = next(steps)
            while True:
                # Tie the step's requests that are about this queue, unless they are tied already.
                tied_request = None  # The first request of this step that is about this queue.
                for request in _list_requests(step):
                    args = request.args
                    if (args.get("queue") or args.get("topic")) == self.name and INCARNATIONS not in args:
                        tied_request = tied_request or request
                        request.args = {**args, **self.args}

                try:
                    # If a restore may have happened (the holder is stale), check the holder's jobs before the request,
                    # and again after it. In an outage (not `stands`), a read skips the first check, because only the
                    # request itself knows how long the caller wants to wait. A request that changes something
                    # (`counted`) never skips it.
                    if (
                        tied_request
                        and holder is not None
                        and _is_stale(holder)
                        and (tied_request.counted or holder._connection.stands)
                    ):
                        yield from holder._check_kept()
                    step_result = yield step  # The caller carries out the step. Its outcome goes back into `steps`.
                    if tied_request and holder is not None and _is_stale(holder):
                        yield from holder._check_kept()
                except BaseException as error:
                    step = raise_in(steps, error)
                else:
                    if self.incarnation is None and tied_request is not None:
                        self.incarnation = tied_request.body.get(INCARNATION)
                    step = steps.send(step_result)
        except StopIteration as stop:
            result: T = stop.value
            return result


def _list_requests(step: object) -> Sequence[Request]:
    """Return the requests that a step sends."""
    if isinstance(step, Request):
        return (step,)
    return step.requests if type(step) is AllOf else ()


def _is_stale(holder: Holder) -> bool:
    """Return whether the broker's term has changed since the holder's jobs were checked, as it does in a restore."""
    return bool(holder._terms != holder._connection.session.terms.count)
