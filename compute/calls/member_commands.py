"""Confines the commands that were not submitted with an admin's full rights, in a pool that the broker has started.

Such a command never gets the pool's token. If the pool has a node's key, it creates a temporary token of the job's
user instead, whose scope is no wider than the key that submitted the job.
"""

import json
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from ...common.errors import PenstockError
from ...protocol.access import EVERYTHING, OF_ADMIN, OF_USER, PULL, PUSH
from ...protocol.log_lines import NOTE
from ..tasks.current_job import CurrentJob, Running
from .command_tokens import lend_token
from .confinement_rules import Rules, ask_submitter, list_code_paths
from .loaded_call import FinalError

if TYPE_CHECKING:
    from ..process.program_runner import Hiding

USER_SCOPE: Final = (f"{PUSH}:{EVERYTHING}", f"{PULL}:{EVERYTHING}")


class Confined(NamedTuple):
    hiding: Hiding
    variables: dict[str, str]


@contextmanager
def confine(rules_text: str, job: CurrentJob, running: Running) -> Iterator[Confined | None]:
    """Yield how to confine a job's command, or None if it runs with the rights of the pool.

    Raises FinalError if the command needs a confinement that this host cannot provide.
    """
    queue, _, offset = job.id.rpartition("/")
    submitter = running.origin.read(lambda client: ask_submitter(client, queue, int(offset)))
    if submitter.rights == OF_ADMIN:
        yield None
        return
    rules = Rules.parse(rules_text)
    if rules.problem:
        raise FinalError from rules.make_refusal()

    hidden = [*rules.hidden, running.origin.pool_directory]
    with suppress(FileNotFoundError), open(rules.secrets_file, encoding="utf-8") as file:
        hidden += json.load(file)
    hiding = rules.script, [[*filter(None, hidden)], [*rules.protected, *list_code_paths()], [tempfile.gettempdir()]]

    variables = {"PENSTOCK_TOKEN": "", "PENSTOCK_TOKEN_FILE": "", "PENSTOCK_CONTEXT": ""}
    with ExitStack() as stack:
        if rules.has_node_key and submitter.user is not None:
            # The broker limits each token to the rights of its user. Of a narrow key, only one right is certain.
            scope = USER_SCOPE if submitter.rights == OF_USER else (f"{PUSH}:{queue}",)
            token = lend_token(running.origin.client, submitter.user, scope)
            try:
                variables["PENSTOCK_TOKEN"] = stack.enter_context(token)
            except PenstockError as error:  # For example, the disk is full. Most commands need no token.
                job.log(f"{NOTE}the command has no token for the broker, because {error.message}")
        yield Confined(hiding, variables)
