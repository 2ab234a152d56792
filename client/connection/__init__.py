"""The transport of requests to a node, and of replies back.

`Connection` is for threads, and `AsyncConnection` is for an event loop. Both drive an `IoLoop`, which connects the
session to a socket. The module `operations` has the requests behind each client method, written as generators
("steps"). This package may import the sibling packages `session` and `types`.
"""
