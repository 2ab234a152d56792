"""Services that take requests from queues of the broker. No port is open, and a service needs no address.

    serve(client, {"stock": answering(order, cancel)})        # the service
    ask(client, "stock", "order", product="pizza")            # whoever may push to the queue `stock`

The changes of a request and its answer are one transaction. So each request is carried out once, even if the service is
killed: another process, or the same one after its restart, gets the request then, and the caller only waits longer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from pydantic import ValidationError, validate_call

import penstock

from .errors import Refused, told, wrong_arguments

__all__ = ["Refused", "Request", "answering", "ask", "serve"]

LEASE = "2s"  # if a service dies, others get its request after this time,
TAKEN = "1s"  # and what it had received for that is back in its queue before
PATIENCE = "1m"
TOLD = penstock.AlreadyExists, penstock.InvalidArgument, penstock.NotFound, penstock.QueueFull
log = logging.getLogger(__name__)


def ask(client: penstock.Client, service: str, request: str, /, **arguments: Any) -> Any:
    """Let a service carry out a request. Raises Refused, and Timeout if it was not carried out."""
    answer = client.call(service, {"request": request, "arguments": arguments}, timeout=PATIENCE)
    if "refused" in answer:
        raise Refused(**answer["refused"])
    return answer["answer"]


class Request:
    """A message of a service, and the transaction `t` in which the service must settle it."""

    def __init__(
        self, client: penstock.Client, message: penstock.Message, t: penstock.Transaction, stack: ExitStack
    ) -> None:
        self.client, self.message, self.t = client, message, t
        self._stack = stack
        self.words: dict[str, str] = {}

    def say(self, **words: str) -> None:
        """What the caller is told if the broker refuses this request, also at the end of the transaction: by the name
        of the error, such as NotFound="there is no queue 9"."""
        self.words |= words

    @property
    def user(self) -> str:
        """Who asks, as the broker has checked it."""
        return self.client.job(self.message.id).describe().user or "nobody"

    def receive(self, queue: str) -> penstock.Message | None:
        """The next message of another queue, to be settled in `t` as well. None: there is none."""
        message = self._stack.enter_context(self.client.consumer(queue, prefetch=0, lease=TAKEN)).receive(timeout=0)

        def give_back(_kind: object, error: BaseException | None, _trace: object) -> None:
            if error is not None and message is not None and not message.lost:
                message.release()

        self._stack.push(give_back)
        return message


def answering(*functions: Callable[..., Any]) -> Callable[[Request], None]:
    """Requests call these functions by name. Each gets the Request, and the arguments, whose types are checked."""
    known = {each.__name__: validate_call(each, config={"arbitrary_types_allowed": True}) for each in functions}

    def answer(request: Request) -> None:
        given = request.message.arguments
        if given["request"] not in known:
            raise Refused(f"there is no request {given['request']!r}, but {', '.join(known)}")
        request.t.complete(request.message, {"answer": known[given["request"]](request, **given["arguments"])})

    return answer


def serve(client: penstock.Client, work: Mapping[str, Callable[[Request], None]]) -> None:
    """Do the work of each queue, without end. Start as many such processes as you like."""
    with client.consumer([*work], prefetch=0, lease=LEASE) as messages:
        for message in messages:
            request = None
            try:
                with ExitStack() as stack, client.transaction() as t:
                    request = Request(client, message, t, stack)
                    work[message.queue](request)
            except Exception as error:
                if message.lost:  # the caller has given up, or this process was stopped for too long
                    log.info("%s belongs to nobody or to another process now", message.id)
                elif (reason := refusal(error, request.words if request else {})) is not None:
                    message.complete({"refused": reason.parts})
                else:  # it comes again, and after five times the caller gets JobFailed
                    if not isinstance(error, penstock.Conflict):  # somebody else has changed the same rows
                        log.exception("%s", message.id)
                    message.nack(error=error)


def refusal(error: Exception, words: Mapping[str, str]) -> Refused | None:
    """What the caller is told. None: trying again may help."""
    if isinstance(error, ValidationError):
        return wrong_arguments(error.errors())
    if isinstance(error, TOLD):
        return told(error, **words)
    return error if isinstance(error, Refused) else None
