"""Checks what a call of a study is about to store for later runs."""

import json
import logging
from functools import cache
from pathlib import Path
from typing import Any

from ...capture.code.modules import stamp_of

log = logging.getLogger("penstock")


def has_changed_file(listing: str) -> bool:
    """Return whether a declared file differs from its stamp in the file `listing`, which the executor has written."""
    try:
        stamps = json.loads(Path(listing).read_bytes())
    except FileNotFoundError:  # Without the stamps, nothing shows that the files are the same.
        return True
    return any([*stamp_of(stamp[0])] != stamp for stamp in stamps)


def warn_of_changed_types(value: Any, restored: Any) -> None:
    """Warn once for each type in `value` that is different in `restored`, its copy after packing and unpacking.

    Users may not expect that, because an executor's results keep all types.
    """
    pairs = [(value, restored)]
    while pairs:
        original, copy = pairs.pop()
        if type(original) is not type(copy):
            _warn(type(original).__name__, type(copy).__name__)
        elif type(original).__name__ == "ndarray" and original.flags.f_contiguous and not copy.flags.f_contiguous:
            _warn("array in Fortran order", "an array in C order")
        elif type(original) is dict:
            pairs += zip(original.items(), copy.items(), strict=False)
        elif type(original) in (list, tuple):
            pairs += zip(original, copy, strict=False)


@cache
def _warn(original_type: str, restored_type: str) -> None:
    log.warning(
        "a saved %s comes back as %s: convert it when you read it, or save pickle.dumps(value)",
        original_type,
        restored_type,
    )
