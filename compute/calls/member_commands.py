"""Confines the commands of users who are not admins, in a pool that has a node's key.

`penstock up` keeps a file with the command line that hides the node's secrets, and the variables of a limited token.
"""

import json
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from ...common.errors import NotFound
from ...protocol.access import ADMIN
from ...protocol.job_status import IN_HAND
from ..tasks.current_job import CurrentJob, Running

if TYPE_CHECKING:
    from ...client import Client
    from ..process.program_runner import Hiding


class Confined(NamedTuple):
    hiding: Hiding
    variables: dict[str, str]


def find_confinement(path: str, job: CurrentJob, running: Running) -> Confined | None:
    """Return how to confine a job's command, or None if it runs with the rights of the pool."""
    if running.origin.read(lambda client: _is_of_admin(client, job.id)):
        return None
    with open(path, encoding="utf-8") as file:
        argv, variables = json.load(file)
    _python, _isolated, _no_site, script, *paths, _end = argv
    return Confined((script, paths), variables)


def _is_of_admin(client: Client, id: str) -> bool:
    """Return whether the job with this id was submitted by an admin, or without a user.

    The broker is asked, because it keeps the user through retries, moves and schedules. The result is False if the job
    is not leased or running any more, or if its user was removed.
    """
    from ...client.connection.operations import ask

    queue, _, offset = id.rpartition("/")
    with suppress(NotFound):
        info = client._run(ask("job_info", queue=queue, offset=int(offset)))
        if info["status"] not in IN_HAND:
            return False
        if info["user"] is None:  # The submitter had a node's key, or came before the first user.
            return not info["submitter"].startswith("removed user ")
        return ADMIN in client.users.get(info["user"]).roles
    return False
