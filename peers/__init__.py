"""Replication between nodes: elections, the log and replica sync. No client imports this directory.

`commands.py` and `entry.py` define the entries of the log. `raft/` elects the primary and decides which entries are
committed, and `transport/` connects the nodes.

The `.pyi` files stand for modules that have moved to `common/` and `protocol/`. Their classes keep the old paths, so a
client's traceback can show `penstock.peers.errors` (see `common/moved.py`).

Start reading at `raft/core.py`.
"""

import typing as _typing

from ..common.lazy_names import lazy_names as _lazy_names

if not _typing.TYPE_CHECKING:  # Old paths such as `penstock.peers.errors` also work as attributes.
    __getattr__, __dir__ = _lazy_names(globals(), {})
