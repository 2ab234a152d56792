"""The rules by which a pool that the broker has started treats the code of submitters who are not admins.

`cli/local/confinement.py` passes them to the pool in an environment variable.
"""

import json
import os
import site
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from ...common.errors import NotFound, PermissionDenied
from ...protocol.access import ADMIN, OF_ADMIN, OF_SCOPE, Grant, is_narrow_push
from ...protocol.job_status import IN_HAND

if TYPE_CHECKING:
    from ...client import Client

SAFE_SETUP = (
    "run these jobs in a pool of their own: `penstock pool start` with --allow or --allow-commands, as another system "
    "user and with a token for only their queue. The broker's own pool must then not serve that queue"
)
_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


class Rules(NamedTuple):
    """How to confine a command. If there is a `problem`, nothing can be confined, and the pool refuses such jobs."""

    script: str = ""  # The path of `hiding.py`.
    hidden: Sequence[str] = ()
    protected: Sequence[str] = ()
    secrets_file: str = ""  # If this file exists, it lists further paths to hide.
    has_node_key: bool = False  # Whether the pool may create tokens.
    problem: str = ""

    def to_text(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def parse(cls, text: str) -> Rules:
        if text.startswith("{"):
            return cls(**json.loads(text))
        # `penstock up` of 0.10.0, whose pool has restarted after an upgrade, names a file with a command line.
        with open(text, encoding="utf-8") as file:
            (_python, _isolated, _no_site, script, *paths, _end), _variables = json.load(file)
        return cls(script, paths, has_node_key=True)

    def make_refusal(self) -> PermissionDenied:
        return PermissionDenied(
            f"the pool on {socket.gethostname()} runs only the code that admins submit with their full rights, because "
            f"it cannot confine jobs ({self.problem})",
            SAFE_SETUP,
        )


class Submitter(NamedTuple):
    user: str | None
    rights: str  # OF_ADMIN, OF_USER or OF_SCOPE.


def ask_submitter(client: Client, queue: str, offset: int) -> Submitter:
    """Return who has submitted a job that the pool holds. Any other job has no user and the fewest rights.

    The broker is asked, because it keeps the submitter through retries, moves and schedules.
    """
    from ...client.connection.operations import ask

    with suppress(NotFound):
        info = client._run(ask("job_info", queue=queue, offset=offset))
        if info["status"] in IN_HAND:
            rights = info.get("rights") or _guess_rights(client, info["user"], info["submitter"], queue)
            return Submitter(info["user"], rights)
    return Submitter(None, OF_SCOPE)


def _guess_rights(client: Client, user: str | None, label: str, queue: str) -> str:
    """Return the rights of a submitter on a broker that does not report them: it has no users, or is of 0.10.0."""
    if user is None:  # The submitter had a node's key, or came before the first user.
        return OF_SCOPE if label.startswith("removed user ") else OF_ADMIN
    with suppress(PermissionDenied):
        scopes = ([*map(Grant.parse, token.scope or ())] for token in client.users.tokens(user))
        has_narrow_token = any(is_narrow_push(scope, queue) for scope in scopes)
        if ADMIN in client.users.get(user).roles and not has_narrow_token:
            return OF_ADMIN
    return OF_SCOPE


def list_code_paths() -> tuple[str, ...]:
    """Return the paths from which this process, or a new one like it, loads code. Some of them may not exist."""
    return _list_code_paths((*sys.path,), len(sys.modules))


@lru_cache(maxsize=1)
def _list_code_paths(search_path: tuple[str, ...], module_count: int) -> tuple[str, ...]:
    """Do the work of `list_code_paths`. `module_count` only outdates the cache."""
    paths = [*search_path, sys.prefix, sys.base_prefix, sys.executable, _PACKAGE, sys.pycache_prefix]
    # Python leaves these out of `sys.path` while they do not exist.
    paths.append(site.getusersitepackages() if site.ENABLE_USER_SITE else None)
    paths += filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    # An editable installation may add a finder instead of a directory, and a module may be a link.
    for name, module in [*sys.modules.items()]:
        spec = None if "." in name else getattr(module, "__dict__", {}).get("__spec__")
        if spec is not None and spec.has_location:
            for location in spec.submodule_search_locations or [spec.origin]:
                if os.path.islink(location) or os.path.dirname(location) not in search_path:
                    paths.append(location if os.path.exists(location) else None)
    # An editable installation may also put a name into `sys.path` that only its own hook understands.
    real_paths = (path for path in paths if path is not None and not str(path).endswith(".__path_hook__"))
    return (*dict.fromkeys(map(os.path.abspath, real_paths)),)
