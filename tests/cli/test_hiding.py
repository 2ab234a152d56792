"""The mounts that confine a command keep it from replacing what they protect."""

import subprocess
import sys
from pathlib import Path

import pytest

from penstock.cli.local import hiding

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs user namespaces")]


@pytest.mark.parametrize(
    ("script", "is_allowed"),
    [
        ("touch current/tasks.py", False),
        ("ln -sfn data current", False),
        ("mv releases old", False),
        ("mv secret old", False),
        ("echo code >missing/below/daemon.toml", False),
        ("mv missing old", False),
        ("mount -o remount,bind,rw releases/1", False),
        ("touch current/scratch/file", True),
        ("touch data/output new && mv new data", True),
        ("touch releases/note && ln releases/note data/note", True),
        ("umount secret/key; ls secret/key/etc", False),
    ],
)
def test_links_parents_and_missing_paths_are_protected(tmp_path: Path, script: str, is_allowed: bool) -> None:
    for name in "releases/1/scratch", "data", "secret/key":
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "current").symlink_to("releases/1")
    paths = [tmp_path / "secret/key", hiding.READ_ONLY, tmp_path / "current", tmp_path / "missing/below/daemon.toml"]
    paths += [hiding.WRITABLE, tmp_path / "current/scratch"]

    command = [sys.executable, "-I", "-S", hiding.__file__, *paths, "--", "/bin/sh", "-c", f"echo started; {script}"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.returncode == 0) == ("started\n", is_allowed), done.stderr
