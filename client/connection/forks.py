"""What a child of a fork has to do before it goes on. Windows knows no forks."""

from __future__ import annotations

import os
from collections.abc import Callable


def after_fork_in_child(act: Callable[[], object]) -> None:
    """Call this in each child from now on."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=act)
