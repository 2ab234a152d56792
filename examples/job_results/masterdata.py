"""The masterdata: they keep the records of all jobs and results that wait in the queues.

The queues tell them by a message who has pushed or wants a record, and they answer by another one. Each has an envelope
(`messages.py`), which both sides check. The answer comes when the records and the queue are changed, both at once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shared.errors import Refused
from shared.requests import Request, serve

import penstock

from .messages import RecordHandedOut, RecordKept, RecordWanted, ToMasterdata, ToQueue, to_masterdata, to_queue
from .record_queue import RecordQueue

MAILBOX = "masterdata"  # where the messages of the queues arrive
PATIENCE = "20s"
Tell = Callable[[penstock.Client, ToMasterdata], ToQueue]


def tell(client: penstock.Client, told: ToMasterdata) -> ToQueue:
    """A queue tells the masterdata something, and gets their answer. Raises Refused, and Timeout if there is none."""
    answer = client.call(MAILBOX, told.model_dump(mode="json"), timeout=PATIENCE)
    if "refused" in answer:
        raise Refused(**answer["refused"])
    return to_queue.validate_python(answer)


def run(client: penstock.Client) -> None:
    """Answer the queues without end. There may be several such processes, and each may be killed."""
    serve(client, {MAILBOX: answer})


def answer(request: Request) -> None:
    told = to_masterdata.validate_python(request.message.arguments)
    if told.user != request.user:  # whoever may push can write to the masterdata, but not in the name of others
        raise Refused(f"{request.user} speaks for {told.user}", "give your own name", 403)
    request.t.complete(request.message, keep(request.client, told).model_dump(mode="json"))


def keep(client: penstock.Client, told: ToMasterdata) -> ToQueue:
    """Change the records and the queue as a message says. Raises Refused."""
    envelope: dict[str, Any] = {"queue": told.queue, "user": told.user, "request": told.request}
    if isinstance(told, RecordWanted):
        found = RecordQueue(client, told.kind, told.queue, told.user).pull(told.request)
        return RecordHandedOut(**envelope, record=found)
    record, kind = told.record, "jobs" if told.message == "job pushed" else "results"
    if record.username != told.user:
        raise Refused(f"username is {record.username}, but {told.user} pushes", "give your own name", 403)
    RecordQueue(client, kind, told.queue, told.user).push(record.job_id, record.model_dump(mode="json"), told.request)
    return RecordKept(**envelope, job_id=record.job_id)
