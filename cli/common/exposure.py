"""Names the users who can act as admin, because a pool with a node's key runs the code that they choose."""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from ...common.errors import PermissionDenied
from ...protocol.access import ADMIN, PUSH, Grant, rights_on

if TYPE_CHECKING:
    from ...client import Client


def warn_of_exposure(client: Client, pool: str, queues: Collection[str]) -> Iterator[str]:
    """Yield a warning if users other than admins may push to `queues`, whose `pool` runs code with the node's key.

    Yield nothing if the client may not list the users and roles, which only admins may.
    """
    try:
        roles = {role.name: role.grants for role in client.users.roles()}
        users = client.users.list()
    except PermissionDenied:
        return

    names = []
    for user in users:
        grants = [Grant.parse(grant_text) for role in user.roles for grant_text in roles.get(role, ())]
        if not user.disabled and ADMIN not in user.roles and any(PUSH in rights_on(queue, grants) for queue in queues):
            names.append(user.name)

    if names:
        yield (
            f"{', '.join(sorted(names))} can act as admin, because {pool} runs any allowed code from "
            f"{', '.join(sorted(queues))} with the node's key: run that pool under another system user, with a token"
        )
