"""Merges single jobs that wait to be sent into one `append` request (decision 54).

The broker sees an ordinary batch. If it refuses the batch, nothing was stored, and the session sends each job again by
itself, so that each job gets its own reply. Later writes wait until then (`window.py`), so that the order stays.
"""

from copy import copy
from typing import Any, Final

from msgpack import Packer

from ...protocol.headers import TASK
from .request import PatientRequest, Request

BYTES_MAX: Final = 256 << 10
JOBS_MAX: Final = 1_000
SMALL_BYTES: Final = 512  # The broker always keeps the arguments of a cancelled job up to this size.
SIZE_STEP: Final = 256
WORTHWHILE_JOBS: Final = (
    8  # Fewer jobs are sent singly if further requests would have to wait for their merged request.
)
DEADLINE_SPREAD_MS: Final = (
    100  # The jobs of a request time out together, so they must have been submitted within this time.
)


class Submission(PatientRequest):
    """The request for one job. Jobs are merged if they agree in `sort` and in all arguments apart from `ids`."""

    __slots__ = ("packed", "sort")

    def __init__(self, args: dict[str, Any], body: bytes, header: dict[str, Any] | None) -> None:
        pack = Packer().pack
        self.packed = packed = pack(body), pack(header)
        payload = b"\x92\x91%b%b" % packed if header is None else b"\x92\x91%b\x91%b" % packed
        # The broker applies a task's priority only to a batch of one task, and judges a batch by its average size.
        task = None if header is None or "priority" in args else header.get(TASK)
        size = len(payload)
        self.sort = task, 0 if size <= SMALL_BYTES else (size - 1) // SIZE_STEP
        Request.__init__(self, "append", args, payload)


class Merged(Request):
    """One request for the jobs of several submissions."""

    __slots__ = ("_bytes", "members")

    def __init__(self, first: Submission) -> None:
        Request.__init__(self, "append", first.args, deadline_ms=first.deadline_ms)
        self.last_ms = first.last_ms
        self.patience_ms = first.patience_ms
        self.members = [first]
        self.asked_ms = first.asked_ms
        self._bytes = len(first.payload or b"")

    def add(self, job: Submission, max_batch: int, max_message: int) -> bool:
        """Add a job if it fits the other jobs and the broker's limits, and return whether it does."""
        size = self._bytes + len(job.payload or b"")
        count = len(self.members)
        # Refuse the job unless it has the same arguments (its "ids" are replaced for the comparison), has the same
        # task and size class (`sort`), stays within the limits, and has about the same deadline.
        if (
            self.args != ({**job.args, "ids": self.args.get("ids")} if "ids" in job.args else job.args)
            or job.sort != self.members[0].sort
            or size > BYTES_MAX or size > max_message or count >= JOBS_MAX or count >= max_batch
            or not 0 <= (job.deadline_ms or 0) - (self.deadline_ms or 0) <= DEADLINE_SPREAD_MS
        ):  # fmt: skip
            return False
        self.members.append(job)
        self._bytes = size
        return True

    def seal(self) -> Request:
        """Return the request to send: this merged request, or the job's own request if there is only one job.

        No job may be added afterwards.
        """
        members = self.members
        if len(members) == 1:
            return members[0]

        ids = {"ids": [job.args["ids"][0] for job in members]} if "ids" in self.args else {}
        self.args = {**self.args, "count": len(members), **ids}

        # Join the packed parts into the MessagePack array [bodies, headers], without packing them again. The byte 0x92
        # starts an array of two items, and 0xC0 is nil. If no job has headers, a single nil replaces their list.
        bodies, headers = zip(*[job.packed for job in members], strict=True)
        array_header = Packer().pack_array_header(len(members))
        is_headerless = headers.count(b"\xc0") == len(headers)
        self.payload = b"".join(
            [b"\x92", array_header, *bodies, *(headers[:1] if is_headerless else (array_header, *headers))]
        )
        return self

    def distribute(self) -> list[Submission]:
        """Give each submission its part of the reply, or a copy of the error, and return the submissions."""
        for index, job in enumerate(self.members):
            if self.error is None:
                job.body = {**self.body, "offset": self.body["offset"] + index, "count": 1}
            else:
                job.error = copy(self.error)
            job.sequence = self.sequence
            job.done = True
        return self.members
