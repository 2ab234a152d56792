"""Keeps data directories of a release for the tests of all later ones. This makes the file again:

    PYTHONPATH=tests .venv/bin/python -P -m upgrade.keep 0.1.0

It runs the code of the release, out of the history, and writes tests/upgrade/0.1.0.tar.xz with three directories. One
was
left by a clean stop. The others were left by a kill: one with changes behind its checkpoint, and, since 0.1.0, with
users; one with a log only. Beside each lies `seen.json`: what a client of the same release reads when its broker has
started again on the directory.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

from .content import PASSWORD
from .old_release import FIRST, PREVIEW, SECOND, THIRD, OldRelease

HERE: Final = Path(__file__).parent
STOPPED, KILLED, LOGGED = FOLDERS = "stopped", "killed", "logged"
NOT_KEPT: Final = {"lock.mdb", "daemon.lock", "endpoint", "reserve"}  # each start makes them again
SETTINGS: Final = '[limits]\nsession_timeout = "5s"\n'  # else the leases of a client that is gone last for a minute
WITH_USERS: Final = "[security]\nauth = true\n"
FAILING_DESTINATION: Final = '[notify.me]\ncommand = ["false"]\n'  # Its notices stay unsent.


class Kept(NamedTuple):
    """A data directory as an earlier release has left it. `seen`: what that release reads there."""

    version: str
    how: str
    seen: dict[str, Any]
    at_ms: int  # when its broker ended
    tokens: dict[str, str]  # of users, by name

    @property
    def settings(self) -> str:
        return SETTINGS + (WITH_USERS if self.tokens else "")


def has_studies(version: str) -> bool:
    """Return whether a release has study directories, and the features that `studies.py` uses."""
    return version not in (PREVIEW, FIRST, SECOND, THIRD)


def archive_of(version: str) -> Path:
    return HERE / f"{version}.tar.xz"


def unpack(version: str, how: str, data: Path) -> Kept:
    """Put the directory of this release at `data`."""
    with tarfile.open(archive_of(version)) as archive:
        archive.extractall(data.parent, [m for m in archive if m.name.startswith(how)])
    (data.parent / how / "data").rename(data)
    return Kept(version, how, **json.loads((data.parent / how / "seen.json").read_text()))


def main() -> None:
    (version,) = sys.argv[1:]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        old = OldRelease(folder / "old", version)
        for how in FOLDERS:
            _keep(old, how, folder / how)
        with tarfile.open(archive_of(version), "w:xz", preset=9) as archive:
            for how in FOLDERS:
                archive.add(folder / how, how, filter=without_owner)


def _keep(old: OldRelease, how: str, folder: Path) -> None:
    has_users = how == KILLED and old.version != PREVIEW
    password = folder.parent / "password"
    password.write_text(PASSWORD)
    os.environ["PENSTOCK_ADMIN_PASSWORD_FILE"] = str(password)
    settings = SETTINGS + (WITH_USERS if has_users else "") + (FAILING_DESTINATION if has_studies(old.version) else "")
    daemon = PrivateDaemon(settings, folder.parent / f"{how}-daemon")
    daemon.program = old.program
    with daemon:
        tokens = {"": _admin(daemon)} if has_users else {}
        with _client(old, "log" if how == LOGGED else "fill", daemon, tokens.get("")) as filler:
            assert filler.stdout is not None
            tokens = json.loads(filler.stdout.readline())
            daemon.stop() if how == STOPPED else daemon.kill()
            at_ms = time.time_ns() // 1_000_000
        shutil.copytree(daemon.data, folder / "data", ignore=shutil.ignore_patterns(*NOT_KEPT))
        daemon.start()
        with _client(old, "read", daemon, tokens.get("admin")) as reader:
            assert reader.stdout is not None
            seen = json.loads(reader.stdout.read())
    (folder / "seen.json").write_text(json.dumps({"seen": seen, "at_ms": at_ms, "tokens": tokens}, indent=1))


def _admin(daemon: PrivateDaemon) -> str:
    """A token of the first user."""
    return penstock.login((daemon.data / "address").read_text().strip(), "admin", PASSWORD)


@contextmanager
def _client(old: OldRelease, command: str, daemon: PrivateDaemon, token: str | None) -> Iterator[subprocess.Popen[str]]:
    words = [sys.executable, "-P", "-m", "upgrade.old_client", command, daemon.endpoint, *([token] if token else [])]
    env = os.environ | {"PYTHONPATH": f"{old.path}{os.pathsep}{HERE.parent}"}
    with subprocess.Popen(words, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        yield client
        client.kill()  # it still has its leases


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    main()
