"""Adapts suggested commands to `penstock look`, whose broker is gone when the user types them."""

import os
import re
import shlex
from typing import Final

LOOKED_AT: Final = "PENSTOCK_LOOKED_AT"  # `penstock look` sets this variable to its directory.
_READ_COMMAND: Final = r"\bpenstock (?=(job|queue) (debug|explain|list|log|result|show|stats|status|timeline)\b)"


def adapt_suggested_commands(text: str) -> str:
    """Return a message in which the commands that read jobs work in the user's shell."""
    directory = os.environ.get(LOOKED_AT)
    return re.sub(_READ_COMMAND, lambda _: f"penstock look {shlex.quote(directory)} -- ", text) if directory else text
