"""Gives a process of a stage its host name and its planted bug. Python imports this module when it starts."""

import os
import socket

if host := os.environ.get("LAWS_HOST"):
    socket.gethostname = lambda: host

if bug := os.environ.get("LAWS_BUG"):
    from pkgutil import resolve_name

    from sim.planting import planted

    planting = planted(resolve_name(bug))
    planting.__enter__()  # The bug stays until the process exits.
