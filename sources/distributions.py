"""Finds the installed distributions and their versions."""

import os
import re
import sys
from contextlib import suppress


def canonicalize_name(distribution: str) -> str:
    return re.sub(r"[-_.]+", "_", distribution).lower()


def find_distributions() -> dict[str, str]:
    """Return the metadata directory of each installed distribution, by its canonical name."""
    directories: dict[str, str] = {}
    for directory in sys.path:
        with suppress(OSError, TypeError):
            for name in sorted(os.listdir(directory or ".")):
                if name.endswith((".dist-info", ".egg-info")):
                    # A name looks like "numpy-2.0.1.dist-info". The first directory in `sys.path` wins.
                    distribution = canonicalize_name(name.rpartition(".")[0].split("-")[0])
                    directories.setdefault(distribution, os.path.join(directory, name))
    return directories


def read_version(metadata: str) -> bytes:
    """Return the version of the distribution with this metadata directory, and its commit if it came from Git."""
    match = re.search(r'"commit_id": *"(\w+)"', read_metadata_file(metadata, "direct_url.json"))
    commit = match[1] if match else None
    stem = os.path.basename(metadata).rpartition(".")[0]  # such as "numpy-2.0.1"
    _, _, version = stem.partition("-")
    return os.fsencode(f"{version} {commit}")


def read_metadata_file(metadata: str, name: str) -> str:
    """Return the contents of a file in a metadata directory, or "" if the distribution does not have that file."""
    try:
        with open(os.path.join(metadata, name), encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
