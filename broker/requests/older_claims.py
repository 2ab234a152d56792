"""Finds the tenants of the ids and `once` keys that an earlier protocol has stored without one.

The state machine cannot read the log, where a finished job has its tenant. So the primary checks these claims before
it replies. If nothing is left of the job, there is no result to protect, and the claim holds for every tenant, as it
did when it was made.
"""

from ...common.errors import InvalidArgument
from ...peers import commands as cmd
from ...protocol.job_status import JobStatus
from ...protocol.message_options import NO_TENANT
from ...protocol.queue_options import QUEUE
from ...protocol.version import KEEPING_PROTOCOL
from ..commands.publish import find_held_id
from ..queues.queue import Queue
from ..state.once import has_tenant_record
from ..state.sessions import Answer, refusal
from ..state.tenant_claims import check_key_tenants, is_foreign_id, list_batches, make_foreign_id_error, sort_tenants
from .job_codes import WORK_MAX
from .job_details import locate_message
from .kept_messages import KeptOptions
from .payload_reader import PayloadReader


class Claims:
    """Tells the tenants of ids and jobs for one request. It reads the log until the request's budget is used up."""

    def __init__(self, payloads: PayloadReader) -> None:
        self._payloads = payloads
        self._state = payloads.state
        self._kept_options = KeptOptions(payloads)
        self._read_work = 0

    def is_foreign(self, queue: Queue, id: str, tenant: str) -> bool:
        """Return whether an id is in use by a job of another tenant."""
        known_id = find_held_id(self._state, queue, id)
        if known_id is None:
            return False
        if known_id.tenant is None:
            return self._find_tenant(queue, known_id.offset) not in (None, tenant)
        return is_foreign_id(self._state, queue, known_id, tenant)

    def check_taken_ids(self, command: cmd.Command, answer: Answer) -> Answer:
        """Return `answer`, a refusal that names a job, or else the refusal of an id that another tenant holds."""
        for batch in list_batches(command):
            properties = batch.properties or {}
            if (queue := self._state.queues.get(batch.queue)) is None:
                continue
            for id in properties.get("ids", ()):
                if self.is_foreign(queue, id, properties.get("tenant", NO_TENANT)):
                    return refusal(make_foreign_id_error(id))
        return answer

    def check_repeat(self, command: cmd.Command, answer: Answer, user: int, once: str) -> Answer:
        """Return a refusal in place of the stored reply `answer` if it names the jobs of other tenants."""
        if "differs" not in answer.body or has_tenant_record(self._state, user, once):
            return answer

        # The reply has no names of queues, so its offsets are taken to be in the queues of the repeated request.
        offsets = [answer.body["offset"]] if "offset" in answer.body else answer.body.get("offsets", ())
        tenants = [
            self._find_tenant(queue, offset)
            for batch, offset in zip(list_batches(command), offsets, strict=False)
            if (queue := self._state.queues.get(batch.queue)) is not None and queue.kind == QUEUE
        ]
        try:
            if None not in tenants:
                check_key_tenants(once, sort_tenants(tenant or NO_TENANT for tenant in tenants), command)
        except InvalidArgument as error:
            return refusal(error)
        return answer

    def _find_tenant(self, queue: Queue, offset: int) -> str | None:
        """Return the tenant of a job, which may be `NO_TENANT`, or None if it is unknown."""
        state = self._state
        if state.protocol < KEEPING_PROTOCOL or self._read_work > WORK_MAX:
            return None

        work_before = state.work
        outcome = queue.outcomes.at(offset)
        dead_offset = outcome.dead_offset + offset - outcome.first if outcome and outcome.dead_offset >= 0 else None
        location = locate_message(self._payloads, queue, offset, dead_offset)
        tenant = self._kept_options.find_tenant(offset, location, outcome)
        self._read_work += state.work - work_before

        # A job that is done keeps its tenant with its result. Other jobs lose it with their message.
        has_result = outcome is not None and outcome.status == JobStatus.DONE and outcome.start >= 0
        has_message = location is not None or (outcome is not None and outcome.message is not None)
        return tenant or (NO_TENANT if has_result or has_message else None)
