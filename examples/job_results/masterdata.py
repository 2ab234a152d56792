"""The master data service, which stores the records of all jobs and results that are waiting in the queues.

The queue service sends a message whenever a user pushes or pulls a record, and this service replies. Each message has
an envelope (see `messages.py`), which both sides validate. The reply is sent after the records and the queue have been
updated in one transaction.
"""

from collections.abc import Callable
from typing import Any

from shared.errors import Refused
from shared.requests import Request, serve

import penstock

from .messages import RecordHandedOut, RecordKept, RecordWanted, ToMasterdata, ToQueue, to_masterdata, to_queue
from .record_queue import RecordQueue

MAILBOX = "masterdata"  # The queue on which this service receives messages from the queue service.
PATIENCE = "20s"
Tell = Callable[[penstock.Client, ToMasterdata], ToQueue]


def tell(client: penstock.Client, told: ToMasterdata) -> ToQueue:
    """Send a message to the master data service and return the reply.

    Raises Refused if the service rejects the message, and Timeout if it does not reply.
    """
    answer = client.call(MAILBOX, told.model_dump(mode="json"), timeout=PATIENCE)
    if "refused" in answer:
        raise Refused(**answer["refused"])
    return to_queue.validate_python(answer)


def run(client: penstock.Client) -> None:
    """Answer messages from the queue service forever. You can run several copies and kill any of them."""
    serve(client, {MAILBOX: answer})


def answer(request: Request) -> None:
    told = to_masterdata.validate_python(request.message.arguments)
    if told.user != request.user:  # Any user who may push can send messages here, but not in another user's name.
        raise Refused(f"{request.user} speaks for {told.user}", "give your own name", 403)
    request.t.complete(request.message, keep(request.client, told).model_dump(mode="json"))


def keep(client: penstock.Client, told: ToMasterdata) -> ToQueue:
    """Apply a push or pull message to the records and the queue, and return the reply. May raise Refused."""
    envelope: dict[str, Any] = {"queue": told.queue, "user": told.user, "request": told.request}
    if isinstance(told, RecordWanted):
        found = RecordQueue(client, told.kind, told.queue, told.user).pull(told.request)
        return RecordHandedOut(**envelope, record=found)
    record, kind = told.record, "jobs" if told.message == "job pushed" else "results"
    if record.username != told.user:
        raise Refused(f"username is {record.username}, but {told.user} pushes", "give your own name", 403)
    RecordQueue(client, kind, told.queue, told.user).push(record.job_id, record.model_dump(mode="json"), told.request)
    return RecordKept(**envelope, job_id=record.job_id)
