"""The messages between nodes, and the ZeroMQ sockets that carry them.

The broker calls this package from broker/daemon/peer_io.py. Start reading at `transport.py` (the sockets), then
`codec.py` (the message format). `node_identity.py` keeps out nodes that have lost their disk.
"""

import typing as _typing

from ...common.lazy_names import lazy_names as _lazy_names

if not _typing.TYPE_CHECKING:  # Old paths such as `penstock.peers.transport.curve` also work as attributes.
    __getattr__, __dir__ = _lazy_names(globals(), {})
