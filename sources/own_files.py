"""Recognizes the files that Penstock keeps in a study directory."""

import os
from pathlib import Path
from typing import Final

OWN: Final = "penstock-study"  # Penstock's subdirectory of a study; the user may keep other files beside it
LOCK: Final = "lock"


def is_of_study(path: str) -> bool:
    """Return whether a path is among Penstock's own files in a study, which are never the inputs of a call."""
    candidates = (Path(path), *Path(path).parents) if OWN in path else ()
    # A directory of the user may have the same name, but it has no lock file.
    return any(candidate.name == OWN and os.path.isfile(candidate / LOCK) for candidate in candidates)
