"""Explains that a command may have missed jobs because of the user's rights."""

from typing import TYPE_CHECKING, Final

from ...protocol.access import EVERYTHING, MANAGE, PULL, READ, Grant, describe_scope, rights_on

if TYPE_CHECKING:
    from ...client import Client

READS_ALL: Final = frozenset([READ, PULL, MANAGE])


def describe_reading_limit(client: Client, queue: str | None) -> str:
    """Return why the client cannot read all jobs of a queue, or of all queues. Return "" if it can."""
    queue = queue or EVERYTHING
    identity = client.whoami()
    # The broker has no users, so there are no limits.
    if identity.user is None:
        return ""

    def reads_all(grants: tuple[str, ...]) -> bool:
        return not READS_ALL.isdisjoint(rights_on(queue, map(Grant.parse, grants)))

    # Both the user's own grants and the scope of the token must allow the reading.
    causes = []
    if not reads_all(identity.grants):
        causes.append(f"{identity.user} lacks the right read:{queue}")
    if identity.scope is not None and not reads_all(identity.scope):
        causes.append(describe_scope(identity.scope))
    if not causes:
        return ""

    limit = "you may not read all jobs" if queue == EVERYTHING else "you may read only your own jobs"
    return f"{limit}, because {' and '.join(causes)}"
