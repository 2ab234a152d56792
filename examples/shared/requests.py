"""Services that receive their requests through the broker's queues, so they need no port or address.

    serve(client, {"stock": answering(order, cancel)})        # in the service
    ask(client, "stock", "order", product="pizza")            # in any client that may push to the queue `stock`

A request's changes and its response are committed in one transaction, so each request takes effect once, even if the
service is killed. In that case, another process or the restarted service receives the request, and the caller only has
to wait longer.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from pydantic import ValidationError, validate_call

import penstock

from .errors import Refused, told, wrong_arguments

__all__ = ["Refused", "Request", "answering", "ask", "serve"]

LEASE = "2s"  # If a service dies, its request is delivered again after this time.
TAKEN = "1s"  # This lease is shorter, so that messages from `Request.receive` are back in their queue by then.
PATIENCE = "1m"
TOLD = penstock.AlreadyExists, penstock.InvalidArgument, penstock.NotFound, penstock.QueueFull
log = logging.getLogger(__name__)


def ask(client: penstock.Client, service: str, request: str, /, **arguments: Any) -> Any:
    """Send a request to a service and return the response.

    Raises Refused if the service rejects the request, and Timeout if the request is not handled in time.
    """
    answer = client.call(service, {"request": request, "arguments": arguments}, timeout=PATIENCE)
    if "refused" in answer:
        raise Refused(**answer["refused"])
    return answer["answer"]


class Request:
    """A message that a service has received, and the transaction `t` in which the service must complete or ack it."""

    def __init__(
        self, client: penstock.Client, message: penstock.Message, t: penstock.Transaction, stack: ExitStack
    ) -> None:
        self.client, self.message, self.t = client, message, t
        self._stack = stack
        self.words: dict[str, str] = {}

    def say(self, **words: str) -> None:
        """Set the messages that the caller sees if the broker rejects this request, even if that happens on commit.

        The keywords are exception names, such as NotFound="there is no queue 9".
        """
        self.words |= words

    @property
    def user(self) -> str:
        """The name of the user who sent the request, as authenticated by the broker."""
        return self.client.job(self.message.id).describe().user or "nobody"

    def receive(self, queue: str) -> penstock.Message | None:
        """Return the next message of another queue, or None if it is empty. Ack the message in `t` as well."""
        message = self._stack.enter_context(self.client.consumer(queue, prefetch=0, lease=TAKEN)).receive(timeout=0)

        def give_back(_kind: object, error: BaseException | None, _trace: object) -> None:
            if error is not None and message is not None and not message.lost:
                message.release()

        self._stack.push(give_back)
        return message


def answering(*functions: Callable[..., Any]) -> Callable[[Request], None]:
    """Return a handler that dispatches each request to one of `functions` by name.

    The function receives the Request, followed by the request's arguments, which are validated against its type hints.
    """
    known = {each.__name__: validate_call(each, config={"arbitrary_types_allowed": True}) for each in functions}

    def answer(request: Request) -> None:
        given = request.message.arguments
        if given["request"] not in known:
            raise Refused(f"there is no request {given['request']!r}, but {', '.join(known)}")
        request.t.complete(request.message, {"answer": known[given["request"]](request, **given["arguments"])})

    return answer


def serve(client: penstock.Client, work: Mapping[str, Callable[[Request], None]]) -> None:
    """Handle messages forever, using the handler that `work` has for each queue. Several processes may do this."""
    with client.consumer([*work], prefetch=0, lease=LEASE) as messages:
        for message in messages:
            request = None
            try:
                with ExitStack() as stack, client.transaction() as t:
                    request = Request(client, message, t, stack)
                    work[message.queue](request)
            except Exception as error:
                if message.lost:  # The caller gave up, or this process was paused until its lease expired.
                    log.info("%s belongs to nobody or to another process now", message.id)
                elif (reason := refusal(error, request.words if request else {})) is not None:
                    message.complete({"refused": reason.parts})
                else:  # The request is retried. After five failures, the caller gets JobFailed.
                    # A conflict only means that another transaction changed the same rows, so it is not logged.
                    if not isinstance(error, penstock.Conflict):
                        log.exception("%s", message.id)
                    message.nack(error=error)


def refusal(error: Exception, words: Mapping[str, str]) -> Refused | None:
    """Return the Refused exception to send to the caller, or None if the request should be retried."""
    if isinstance(error, ValidationError):
        return wrong_arguments(error.errors())
    if isinstance(error, TOLD):
        return told(error, **words)
    return error if isinstance(error, Refused) else None
