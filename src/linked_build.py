"""The build backend: that of setuptools, which finds the package at `src/penstock`.

That is a link to the root of the repository. git on Windows writes a link as a text file, so there it is made anew: as a
junction, for which Windows asks for no special right.
"""

from __future__ import annotations

import os
from pathlib import Path

from setuptools.build_meta import *  # noqa: F403

ROOT = Path(__file__).resolve().parents[1]
LINK = ROOT / "src" / "penstock"


def restore_link() -> None:
    if LINK.is_dir():
        return
    LINK.unlink()
    if os.name == "nt":
        import _winapi

        _winapi.CreateJunction(str(ROOT), str(LINK))
    else:
        LINK.symlink_to("..")


restore_link()
