"""Gives a process of a stage its host name and its planted bug. Python imports this module when it starts."""

import os
import socket

if host := os.environ.get("LAWS_HOST"):
    socket.gethostname = lambda: host

if bug := os.environ.get("LAWS_BUG"):
    from pkgutil import resolve_name

    from sim.planting import planted

    try:
        planting = planted(resolve_name(bug))
        planting.__enter__()  # The bug stays until the process exits.
    except Exception as error:  # Python would only print it, and run without the bug.
        raise SystemExit(f"{bug} cannot be planted: {error!r}") from error
