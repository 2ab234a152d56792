"""The messages between nodes, and the ZeroMQ sockets that carry them.

The broker calls this package from broker/daemon/peer_io.py. Start reading at `transport.py` (the sockets), then
`codec.py` (the message format). `node_identity.py` keeps out nodes that have lost their disk.
"""
