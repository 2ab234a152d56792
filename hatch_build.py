"""The build hook for editable installations. Wheels and source distributions do not need it.

The root of the repository is the package, but Python and type checkers look for a directory called `penstock`. So the
hook creates `.editable/penstock/`, with a link to each file and directory that a wheel would contain.
"""

import os
import shutil
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class EditableLinks(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            return
        root = Path(self.root)
        package = root / ".editable" / "penstock"
        if package.exists():
            shutil.rmtree(package)  # removes the links, and does not follow them
        package.mkdir(parents=True)
        for name in self.build_config.only_include.values():
            _link(root / name, package / name)


def _link(target: Path, link: Path) -> None:
    if sys.platform != "win32":
        link.symlink_to(os.path.relpath(target, link.parent))
    elif target.is_dir():  # on Windows, symbolic links need a special right, but junctions and hard links do not
        import _winapi

        _winapi.CreateJunction(str(target), str(link))
    else:
        link.hardlink_to(target)
