"""The digests by which a program tells whether a shared pool still has the environment of a stored result.

A pool reports them to the broker, which passes them on with each lookup. The pool's workers put its `PoolDigests` into
their records. All variables share one digest, because a digest for each would let users guess a weak password.
"""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple

from ..protocol.limits import LIBRARIES_MAX
from .ambient import VOLATILE, read_ambient
from .distributions import find_distributions, read_version

POOL_DIGESTS: Final = "PENSTOCK_POOL_DIGESTS"  # This variable gives workers the fields of `PoolDigests`, with spaces.
# These variables differ for each start of a service and in each terminal. The digest omits them, so a call that reads
# one runs again. A missing name costs only time.
OF_SESSION: Final = re.compile(
    r"(MEMORY_PRESSURE|GNOME_TERMINAL|KONSOLE|KITTY|VSCODE)_|(INVOCATION_ID|JOURNAL_STREAM|SYSTEMD_EXEC_PID|WATCHDOG_PID"
    r"|SHLVL|I?TERM_SESSION_ID|WINDOWID|TMUX|TMUX_PANE|STY|GPG_TTY|DBUS_SESSION_BUS_ADDRESS)$"
)
_ENCODING_VARIABLES: Final = ("LANG", "LC_ALL", "LC_CTYPE", "PYTHONUTF8")


class PoolDigests(NamedTuple):
    """The digests of what stays the same while a pool runs."""

    time_zone: str
    encoding: str
    variables: str


def digest_pool(worker_variables: Mapping[str, str]) -> PoolDigests:
    """Return the digests of the pool in this process, which adds `worker_variables` to its workers' environment."""
    ambient = read_ambient()
    variables = sorted({**os.environ, **worker_variables}.items())
    return PoolDigests(
        _digest([ambient.time_zone, worker_variables.get("TZ")]),
        _digest([ambient.encoding, *map(worker_variables.get, _ENCODING_VARIABLES)]),
        _digest([(name, value) for name, value in variables if not (VOLATILE.match(name) or OF_SESSION.match(name))]),
    )


def read_pool_digests() -> tuple[str, ...]:
    """Return the fields of `PoolDigests` for the pool that has started this process, or () if it is private."""
    return tuple(os.environ.get(POOL_DIGESTS, "").split())


def digest_library(name: str, version: bytes) -> str:
    return _digest([name, version])[:10]


def digest_libraries() -> str:
    """Return a digest for each distribution that is installed now, with spaces between them."""
    directories = [directory for directory in sys.path if isinstance(directory, str)]
    return _digest_installed(tuple(map(_read_modification_time, directories)))


@lru_cache(maxsize=1)
def _digest_installed(modification_times: Sequence[int]) -> str:
    """Return the result of `digest_libraries`. The argument only makes the cache expire."""
    distributions = sorted(find_distributions().items())[:LIBRARIES_MAX]
    return " ".join(digest_library(name, read_version(metadata)) for name, metadata in distributions)


def _read_modification_time(directory: str) -> int:
    try:
        return os.stat(directory or ".").st_mtime_ns
    except OSError:  # `sys.path` may name directories that do not exist.
        return 0


def _digest(value: object) -> str:
    return sha256(ascii(value).encode()).hexdigest()[:16]
