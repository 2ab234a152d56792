"""The client's side of the protocol, without I/O: what to send, when to repeat it, and to which node.

This package uses no clock and no socket, so simulations can run it against simulated nodes. Its main class is
`Session`. It imports no other package of `client`.
"""
