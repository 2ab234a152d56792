"""Works out which rights the submitter of a job had, so that a pool can decide whether to confine the job.

From protocol 8 on, a session records whether its key is narrow, and each job and schedule gets the rights of the
session that adds it. Copies of a job keep these rights. Earlier jobs and schedules have only a user.
"""

from ...protocol.access import ADMIN, OF_ADMIN, OF_SCOPE, OF_USER, is_narrow_push
from ...protocol.scheduled import SUBMITTER_PREFIX
from ..queues.submitters import NAME_MAX, Submitter, rights_of, submitter_of, user_of
from .access import NODE_USER, AccessTable, Caller
from .schedules import Schedule, Schedules
from .sessions import Session


def classify_key(caller: Caller | None) -> str:
    """Return the `rights` of a new session. They are "" for a node's key, or if there are no users."""
    if caller is None or caller.user == NODE_USER:
        return ""
    is_narrow = caller.scope is not None and all(grant.right != ADMIN for grant in caller.scope)
    return OF_SCOPE if is_narrow else OF_USER


def find_submitter(access: AccessTable, schedules: Schedules, session: Session) -> Submitter:
    """Return the submitter of what a session with recorded rights adds now."""
    rights = OF_ADMIN if session.rights == OF_USER and session.user in access.admins else session.rights
    # The client that fills the gaps of a schedule submits the schedule's job, which a narrow token may have written.
    if rights != OF_SCOPE and session.client.startswith(SUBMITTER_PREFIX):
        name = session.client[:NAME_MAX]
        schedule_rights = {
            judge_schedule(access, schedule)
            for schedule in schedules.by_name.values()
            if f"{SUBMITTER_PREFIX}{schedule.name}"[:NAME_MAX] == name
        }
        if schedule_rights != {rights}:
            rights = OF_SCOPE
    return submitter_of(session.client, session.user, rights)


def judge_schedule(access: AccessTable, schedule: Schedule) -> str:
    """Return the rights that the next job of a schedule would have."""
    return judge_submitter(access, submitter_of("", schedule.user, schedule.rights), schedule.queue)


def judge_submitter(access: AccessTable, submitter: Submitter, queue: str) -> str:
    """Return OF_ADMIN, OF_USER or OF_SCOPE for a job in `queue`. A former admin never has OF_ADMIN."""
    user = user_of(submitter)
    rights = rights_of(submitter)
    if user == NODE_USER:
        return rights or OF_ADMIN
    if not rights:
        rights = OF_SCOPE if _has_narrow_token(access, user, queue) else OF_ADMIN
    return OF_USER if rights == OF_ADMIN and user not in access.admins else rights


def record_schedule_rights(access: AccessTable, schedules: Schedules) -> None:
    """Give rights to the schedules that have only a user, so that later tokens of that user do not affect them."""
    for schedule in schedules.by_name.values():
        if schedule.user != NODE_USER and not schedule.rights:
            schedule.rights = judge_schedule(access, schedule)


def _has_narrow_token(access: AccessTable, user: int, queue: str) -> bool:
    """Return whether a user has a narrow token that may push to a queue.

    Removed keys do not count. Their scope is unknown, and nearly every admin has ended a login.
    """
    return any(is_narrow_push(key.scope, queue) for key in access.keys.values() if key.user == user and key.scope)
