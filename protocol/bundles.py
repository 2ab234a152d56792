"""The names by which clients, pools and the broker refer to code. See docs/internals/decisions/0051-bundles.md.

A bundle is the code of a submitting program, stored in a table that belongs to the queue of its jobs. A version is a
short digest of the source files of a bundle or a pool.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from .access import TABLE_SUFFIX
from .headers import BUNDLE
from .limits import OWNER_MAX, VALUE_MAX

SCRIPT_MODULE: Final = "__penstock_script__"  # The name of a script in the bundle of one of its tasks.
TABLE_OPTIONS: Final = {"max_value": VALUE_MAX}
# The owner in the row keys of code that a client without a user stores. It is not a valid user name.
NO_USER: Final = "@"
VERSION_LENGTH: Final = 10
# What a pool declares about its code is kept among its queue's task options, under this prefix and the version.
DECLARED_CODE: Final = "penstock.code."
DECLARED_RATE: Final = "penstock.rate"  # Likewise, this row has the rate limit that a task has declared for its queue.

_REFERENCE: Final = re.compile(
    rf"([^/]{{1,230}})/([^/]{{1,230}})/([0-9a-f]{{12}})/([0-9a-f]{{32}})/((?:[0-9a-f]{{{VERSION_LENGTH}}})?)"
)
_POOL_LOCATION: Final = re.compile(r" on \S+:\d+(, code .*)?$")
_POOL_NAME: Final = re.compile(rf", code ([0-9a-f]{{{VERSION_LENGTH}}})( or bundles)?$")


class Reference(NamedTuple):
    """The location of a stored code bundle. `program` is a random id of the executor or client that stored it.

    `version` is empty if the bundle contains only the digests of its modules. A pool then runs its own files.
    """

    queue: str
    user: str
    program: str
    digest: str
    version: str

    @property
    def table(self) -> str:
        return self.queue + TABLE_SUFFIX

    def prefix(self, digest: str) -> str:
        """Return the key prefix of the table rows that store the bundle or large value with the hash `digest`."""
        return f"{self.user}/{self.program}/{digest}/"

    def __str__(self) -> str:
        return "/".join(self)


def reference_in(headers: Mapping[str, Any] | None) -> Reference | None:
    """Return the bundle that a job's headers refer to, or None if they have no valid reference."""
    text = headers.get(BUNDLE) if headers else None
    match = _REFERENCE.fullmatch(text) if type(text) is str else None
    return None if match is None else Reference(*match.groups())


def pool_client_name(name: str, host: str, pid: int, version: str, runs_bundles: bool) -> str:
    """Return a pool's client name. It includes the code version, so that every job outcome records that version."""
    code = f", code {version}{' or bundles' if runs_bundles else ''}"
    location = f" on {host[:50]}:{pid}"
    return f"pool {name}"[: OWNER_MAX - len(location) - len(code)] + location + code


def is_pool_name(client: str) -> bool:
    """Return whether a client has the name of a pool, of any release."""
    return client.startswith("pool ") and _POOL_LOCATION.search(client) is not None


def is_pool_on(client: str, host: str) -> bool:
    """Return whether a client has the name of a pool on this host."""
    return client.startswith("pool ") and f" on {host[:50]}:" in client


@lru_cache(maxsize=1_000)
def code_of_owner(owner: str | None) -> tuple[str | None, bool]:
    """Return (code version, whether the pool also runs code sent with jobs), parsed from a pool's client name."""
    match = _POOL_NAME.search(owner or "")
    return (None, False) if match is None else (match[1], bool(match[2]))
