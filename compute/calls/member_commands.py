"""Confines the commands of users who are not admins, in a pool that has a node's key.

`penstock up` keeps a file with the words that hide the node's secrets, and with the variables of a limited token.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from ...common.errors import NotFound
from ...protocol.access import ADMIN
from ...protocol.job_status import IN_HAND
from ..tasks.current_job import CurrentJob, Running

if TYPE_CHECKING:
    from ...client import Client

PASSED: Final = "PENSTOCK_PASSED_"  # `cli/local/hiding.py` removes this prefix from the names of variables.


class Confined(NamedTuple):
    words: list[str]
    variables: dict[str, str]

    def wrap(
        self, program: str, command: list[str], environment: Mapping[str, str]
    ) -> tuple[list[str], dict[str, str]]:
        """Return the words and variables to run. A variable such as LD_PRELOAD must act only after the hiding."""
        passed = {PASSED + name: value for name, value in environment.items()}
        own = {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
        return [*self.words, program, *command[1:]], {**own, **passed, PASSED: command[0]}


def find_confinement(path: str, job: CurrentJob, running: Running) -> Confined | None:
    """Return how to confine a job's command, or None if it runs with the rights of the pool."""
    if running.origin.read(lambda client: _is_of_admin(client, job.id)):
        return None
    with open(path, encoding="utf-8") as file:
        return Confined(*json.load(file))


def _is_of_admin(client: Client, id: str) -> bool:
    """Ask the broker, which keeps the user through retries, moves and schedules. An ended job is not trusted."""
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
