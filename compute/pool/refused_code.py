"""Refuses the code of submitters who are not admins, in a pool that the broker has started but cannot confine."""

import logging
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from ...common.errors import PenstockError
from ...protocol.access import OF_ADMIN
from ...protocol.headers import TASK, client_header, pool_option
from ..calls.confinement_rules import Rules, ask_submitter
from ..protocol.frames import unpack
from ..protocol.job_errors import pack_error

if TYPE_CHECKING:
    from ...client import Client, Message
    from .kept_results import PoolConsumer

log = logging.getLogger("penstock")

REASON: Final = "cannot be confined"
RETRY_S: Final = 1.0


def refuse_code(
    rules: Rules, client: Client, consumer: PoolConsumer, messages: Sequence[Message],
    short_names: Mapping[tuple[str, str], str],
) -> list[Message]:  # fmt: skip
    """Reject the jobs that would need a confinement, and return the others.

    `short_names` maps a queue and the full name of a task to the pool's name for that task.
    """
    accepted = []
    for message in messages:
        name = client_header(message.all_headers, TASK) or ""
        try:
            brings_code = pool_option(short_names.get((message.queue, name), name))
            may_run = not brings_code or ask_submitter(client, message.queue, message.offset).rights == OF_ADMIN
        except PenstockError as error:
            log.warning("a job goes back to %s, because its submitter is unknown: %s", message.queue, error)
            consumer.release_many([message], RETRY_S, "")
            continue

        if may_run:
            accepted.append(message)
        else:
            refusal = rules.make_refusal()
            consumer.reject_many([message], reason=REASON, error=unpack(pack_error(refusal.code, str(refusal), None)))
    return accepted
