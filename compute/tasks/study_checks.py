"""Checks what a call of a study is about to store for later runs."""

import json
from pathlib import Path

from ...sources.modules import stamp_of


def has_changed_file(listing: str) -> bool:
    """Return whether a declared file differs from its stamp in the file `listing`, which the executor has written."""
    try:
        stamps = json.loads(Path(listing).read_bytes())
    except FileNotFoundError:  # Without the stamps, nothing shows that the files are the same.
        return True
    return any([*stamp_of(stamp[0])] != stamp for stamp in stamps)
