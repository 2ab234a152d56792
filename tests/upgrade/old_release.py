"""The code of released versions, out of the history of the repository."""

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

import penstock

ROOT = Path(__file__).parents[2]
# The releases, oldest first. Their disk formats are 5 to 12. Programs and data of all of them keep working.
PREVIEW, FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH = "preview", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"
SEVENTH, EIGHTH, NINTH, TENTH = "0.7.0", "0.8.0", "0.9.0", "0.10.0"
RELEASES: Final = {
    PREVIEW: "4962d58879a43d9cb514c9919e16b16cd24ecec4",
    FIRST: "b930a650d562170f641744357b3f918b32b55a68",
    SECOND: "098e4cbf4b21d02f482e02dfdf0158f40a1827d7",
    THIRD: "65c4f22ae8c72c015e4256895f0eb71ff05c59c0",
    FOURTH: "283ae9cdcdf49cd499750e702c285d6419b14fa1",
    FIFTH: "bae0d847544e11879175736840228f8d80ac436e",
    SIXTH: "6d580c194c14c5db36c9bfaeb4a3b99b8cc9b65f",
    SEVENTH: "9718c5c74846cbb3faf5e81add9b185d53360402",
    EIGHTH: "e97ad128424668fb648d28aa2b87b5c5138b22ab",
    NINTH: "0fcf15a43cbe3707f466006f45e190f65f3585d7",
    TENTH: "fd3a3e772658c687f705c2707d9faa7c24172a17",
}
# Use this for "the release before the working tree's version", and a name from above for one particular release.
LAST = [version for version in RELEASES if version != penstock.__version__][-1]
# This version is not released yet, so its code is the working tree. It needs a data directory in the tests as soon as
# it has a disk format of its own.
NEXT = "0.11.0"


class OldRelease:
    """A release, named by its version or its commit. With `path` in PYTHONPATH, Python imports it as `penstock`."""

    def __init__(self, folder: Path, version: str) -> None:
        self.version = version
        self.path = folder / "links"
        self.path.mkdir(parents=True)
        code = ROOT if version == NEXT else _shared_code(version)
        (self.path / "penstock").symlink_to(code, target_is_directory=True)
        metadata = self.path / "penstock-0.1.0.dist-info" / "METADATA"  # the preview reads its version there
        metadata.parent.mkdir()
        metadata.write_text("Metadata-Version: 2.1\nName: penstock\nVersion: 0.1.0\n")

    @property
    def program(self) -> Sequence[str]:
        """The command line that starts `penstock`."""
        return "env", f"PYTHONPATH={self.path}", sys.executable, "-m", "penstock.cli"


def extract(version: str, target: Path) -> None:
    """Write the files of a release into a new directory."""
    target.mkdir(parents=True)
    with subprocess.Popen(["git", "archive", RELEASES.get(version, version)], cwd=ROOT, stdout=subprocess.PIPE) as git:
        subprocess.run(["tar", "x", "-C", target, "--exclude=src/penstock"], stdin=git.stdout, check=True)


def _shared_code(version: str) -> Path:
    """Return the code of a release. All tests share one copy, so that Python compiles it only once."""
    code = Path(sys.prefix, "releases", RELEASES.get(version, version))
    if not code.exists():
        code.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=code.parent) as draft:
            extract(version, Path(draft, "code"))
            try:
                Path(draft, "code").rename(code)
            except OSError:
                if not code.exists():  # otherwise another test was faster
                    raise
    return code


def unpack_release(folder: Path, version: str) -> OldRelease:
    """For a test: skips it in a checkout without this part of the history."""
    known = ["git", "cat-file", "-e", f"{RELEASES[version]}^{{commit}}"]
    if subprocess.run(known, cwd=ROOT, capture_output=True, check=False).returncode:
        pytest.skip(f"this checkout has no history with the release {version}: git fetch --unshallow")
    return OldRelease(folder, version)
