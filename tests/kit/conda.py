"""Other builds and versions of Python, from conda-forge."""

import shutil
import subprocess
from pathlib import Path

import pytest


def create_python(folder: Path, wanted: str) -> Path:
    """Install a Python in the subdirectory `conda`, and return its interpreter."""
    if not shutil.which("micromamba"):
        pytest.skip("there is no micromamba, which installs from conda-forge")
    # micromamba keeps its downloads in its root. A root of its own disturbs nobody, and leaves nothing behind.
    create = [
        "micromamba",
        "create",
        "--yes",
        "--quiet",
        "--root-prefix",
        folder / "root",
        "--prefix",
        folder / "conda",
    ]
    subprocess.run([*create, "--override-channels", "--channel", "conda-forge", wanted], check=True)
    return folder / "conda" / "bin" / "python"
