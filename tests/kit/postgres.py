"""A PostgreSQL server for one test. It listens only on a socket in its own directory."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from .waiting import wait_until


@contextmanager
def postgres() -> Iterator[tuple[str, Any]]:
    """Yield the directory of the socket, and a connection in autocommit mode."""
    psycopg = pytest.importorskip("psycopg")
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if found is None:
        pytest.skip("it needs PostgreSQL")
    programs, user = Path(found).resolve().parent, "nobody" if os.getuid() == 0 else None  # it refuses to run as root

    def connect():
        with suppress(psycopg.OperationalError):
            return psycopg.connect(host=directory, user="postgres", autocommit=True)
        return None

    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        if user is not None:
            shutil.chown(directory, user)
        data, how = ["-D", f"{directory}/data"], {"user": user, "cwd": directory}
        subprocess.run([programs / "initdb", *data, "-U", "postgres", "-N"], capture_output=True, check=True, **how)
        with subprocess.Popen([programs / "postgres", *data, "-k", directory, "-h", "", "-F"], **how) as server:
            try:
                with wait_until(connect, "PostgreSQL has started") as connection:
                    yield directory, connection
            finally:
                server.send_signal(signal.SIGINT)
