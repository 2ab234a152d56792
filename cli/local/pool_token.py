"""Creates the limited token of a confined pool.

A pool of daemon.toml gets its token from a process of its own, which imports the tasks to find their queues. Broken
tasks therefore cannot stop the broker. Usage: `python -m penstock.cli.local.pool_token ARGUMENTS_AS_JSON`
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...broker.config import Pool
from ...common.errors import AlreadyExists, NoQuorum, NotFound, PenstockError, Timeout
from ..common.exit_codes import Refused
from .node_folder import connect_with, node_token

if TYPE_CHECKING:
    from ...client import Client
    from ...compute.pool.config import PoolPlan

NAME: Final = "penstock-up"  # The name of the pool's user, role and token.
ROLE: Final = re.compile(f"{NAME}(-[0-9a-f]{{8}})?")  # Matches each role that `_choose_names` can return.
CONNECT_TIMEOUT_S: Final = 2.0
IMPORT_S: Final = 300.0


def make_node_pool_token(data: Path, key_file: Path, plan: PoolPlan, number: int = 0) -> str:
    """Create the queues and the user of a node's pool, and replace its token. Return "" if the broker is not ready.

    `data` is the node's data directory, and `key_file` has its keys. `number` tells the pools of one node apart.
    """
    from ...common.sockets.curve import read_keys

    own_token = node_token(data, key_file)
    if own_token is None:
        return ""
    with suppress(Timeout, NoQuorum), connect_with(own_token, CONNECT_TIMEOUT_S) as client:
        public_key = read_keys(key_file).public
        is_only_node = [*own_token.address.nodes.values()] == [public_key]
        role, token_name = _choose_names(public_key, number, is_only_node)
        return make_pool_token(client, plan, role, token_name)
    return ""


def _choose_names(public_key: str, pool_number: int, is_only_node: bool) -> tuple[str, str]:
    """Return the names of a pool's role and token. `public_key` is the key of the pool's node.

    All pools share one user. Each needs names of its own, or it would replace the rights and the token of another pool.
    """
    from ...common.sockets.curve import raw

    token_name = f"{NAME} {public_key[:16]}"
    if pool_number != 0:
        # A further pool of the node adds its number. `ROLE` allows only eight hex digits to identify both the node and
        # the pool, so the role has a hash of the token's name.
        token_name += f" {pool_number}"
        role = f"{NAME}-{sha256(token_name.encode()).hexdigest()[:8]}"
    elif is_only_node:
        role = NAME
    else:  # In a cluster, the start of the node's key tells the roles apart.
        role = f"{NAME}-{raw(public_key).hex()[:8]}"
    return role, token_name


def make_token_in_child(
    data: Path, key_file: Path, pool: Pool, tasks: str, number: int, python: str, directory: str,
    variables: Mapping[str, str],
) -> str:  # fmt: skip
    """Call `make_node_pool_token` for the module `tasks` of a pool, in another process. Raises Refused or OSError."""
    fields = {"endpoint": (), "queue": pool.queue, "tasks": tasks, "ranks": pool.ranks, "mpi": pool.mpi != "none"}
    fields |= {"allow": pool.allow, "allow_commands": pool.allow_commands}
    # The reply does not go to stdout, because the tasks may print.
    with tempfile.TemporaryFile() as reply:
        arguments = json.dumps([str(data.absolute()), str(key_file.absolute()), fields, number, reply.fileno()])
        try:
            exit_code = subprocess.call(
                [python, "-P", "-m", __name__, arguments], cwd=directory, env={**os.environ, **variables},
                stdin=subprocess.DEVNULL, pass_fds=[reply.fileno()], timeout=IMPORT_S,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise Refused(f"its tasks were not imported within {IMPORT_S:g} s") from None
        if exit_code:
            raise Refused("it has no token, and the reason is printed above")
        reply.seek(0)
        return reply.read().decode()


def list_handler_grants(plan: PoolPlan) -> list[str]:
    """Return the rights that the handlers of a pool need."""
    if not plan.handlers:
        return []
    from ...compute.tasks.handler_sources import list_grants  # Most pools never need this module.

    return list_grants(plan.handlers)


def make_pool_token(client: Client, plan: PoolPlan, role: str, name: str) -> str:
    """Create the queues of a pool, and return a token that may use only them. It replaces the token `name`."""
    from ...compute.pool.task_queues import prepare_queues, prepare_sources

    prepare_queues(client, plan.tasks)
    prepare_sources(client, plan.handlers)

    task_grants = [f"{right}:{queue}" for queue in plan.tasks for right in ("pull", "push")]
    grants = [*dict.fromkeys(task_grants + list_handler_grants(plan))]
    client.users.set_role(role, grants)
    with suppress(AlreadyExists):
        client.users.add(NAME, roles=[role])

    # Give the pool's user the roles of all hosts' pools. Look again after each change, because another host may add its
    # own role at the same time.
    while missing_roles := {
        known_role.name for known_role in client.users.roles() if ROLE.fullmatch(known_role.name)
    }.difference(user_roles := client.users.get(NAME).roles):  # The pool roles that exist, but that the user lacks.
        client.users.set_roles(NAME, [*user_roles, *missing_roles])

    with suppress(NotFound):
        client.users.revoke_token(name, NAME)
    return client.users.add_token(name, grants, user=NAME)


def _main() -> None:
    from ...compute.loading.task_module import add_cwd_to_path, names_user_modules
    from ...compute.pool.config import PoolConfig, plan_of_tasks

    data, key_file, fields, number, reply_fd = json.loads(sys.argv[1])
    config = PoolConfig.from_fields(fields)
    if names_user_modules(config.tasks, config.allow):
        add_cwd_to_path(first=True)
    try:
        token = make_node_pool_token(Path(data), Path(key_file), plan_of_tasks(config), number)
    except PenstockError as error:
        sys.exit(f"error: {error}")
    os.write(reply_fd, token.encode())


if __name__ == "__main__":
    _main()
