"""A temporary broker for a command or a test. It runs in a temporary directory on a free port."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...common.errors import Timeout, Unauthenticated
from ...compute.process.process_table import describe_exit
from ..common.exit_codes import Refused
from .node_folder import ENDPOINT_FILE
from .processes import PENSTOCK, Started, spawn, stop

if TYPE_CHECKING:
    from ...compute.process.forked import Child

START_S: Final = 30.0  # Seconds to allow for startup, during which the broker reads its log.
POLL_S: Final = 0.005
CONNECT_S: Final = 5.0  # Seconds to allow for connecting once the broker is listening.


class DaemonEnded(Refused):
    """Raised when the broker exits before it starts listening. `exit_code` is the process's `Popen.returncode`."""

    def __init__(self, exit_code: int, hint: str) -> None:
        super().__init__(f"the broker {describe_exit(exit_code)}", hint)
        self.exit_code = exit_code


class PrivateDaemon(Started):
    """A context manager that runs a broker at `endpoint`.

    `settings` is the content of its daemon.toml, without `data` and `listen`. Without `folder`, a temporary directory
    is used and removed on exit. By default the broker listens on a free port, which changes at each restart.

    The broker is killed when the thread that started it exits, so start it from a thread that lives long enough.
    """

    def __init__(self, settings: str = "", folder: Path | None = None, listen: str = "tcp://127.0.0.1:*") -> None:
        self._is_temporary = folder is None
        self.folder = Path(tempfile.mkdtemp(prefix="penstock-")) if folder is None else folder
        self.data = self.folder / "data"
        self.log = self.folder / "daemon.log"
        self.endpoint = ""
        self._settings = settings
        self.listen = listen
        self.program: Sequence[str] = PENSTOCK  # The command line that runs `penstock`.
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def running(self) -> bool:
        """Whether the broker's process is alive."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        if self._process is None:
            raise Refused("the private broker is not running")
        return self._process.pid

    def start(self) -> None:
        """Start the broker and wait until it answers.

        Raise Refused, with the end of the log, if the broker exits, and Timeout if it does not answer in time.
        """
        self.await_start(self.launch())

    def await_start(self, process: subprocess.Popen[bytes]) -> None:
        """Wait until a process from `launch` answers. Raise the same errors as `start`."""
        self.endpoint = wait_endpoint(self.data / ENDPOINT_FILE, process, self.log)

    def launch(self) -> subprocess.Popen[bytes]:
        """Start the process without waiting."""
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.data / ENDPOINT_FILE).unlink(missing_ok=True)

        config = self.folder / "daemon.toml"
        # Rewrite the file only if it has changed, because a power loss soon after a write can leave it empty.
        if not config.exists() or config.read_text(encoding="utf-8") != self._settings:
            config.write_text(self._settings, encoding="utf-8")

        with self.log.open("ab") as log:
            arguments = ["serve", "--config", str(config), "--data", str(self.data), "--listen", self.listen]
            # With an empty NOTIFY_SOCKET, this broker does not report to systemd in place of its parent.
            self._process = spawn(arguments, log, self.program, {"NOTIFY_SOCKET": ""})
        return self._process

    def wait(self, timeout_s: float = START_S) -> int:
        """Wait for the broker to exit on its own and return its exit code. Raise Timeout after `timeout_s` seconds."""
        if self._process is None:
            raise Refused("the private broker is not running")
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired as error:
            raise Timeout(f"the broker did not end within {timeout_s:g} s", _read_log_tail(self.log)) from error

    def stop(self) -> int:
        """Stop the broker and return its exit code. `start` starts it again with the same data."""
        code = 0 if self._process is None else stop(self._process)
        self._process = None
        return code

    def kill(self) -> None:
        """Kill the process, as `kill -9` does."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        self._process = None

    def close(self) -> None:
        self.stop()
        if self._is_temporary:
            shutil.rmtree(self.folder, ignore_errors=True)


def wait_listening(file: Path, process: Child, log: Path | None = None, timeout_s: float = START_S) -> str:
    """Wait until the broker `process` has written its endpoint to `file`, which must be new. Returns the endpoint."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        if process.poll() is not None:
            raise DaemonEnded(process.returncode, _read_log_tail(log))
        endpoints = file.read_text(encoding="utf-8").split() if file.exists() else []
        if endpoints:
            return endpoints[0]
        time.sleep(POLL_S)
    raise Timeout(f"the broker did not listen within {timeout_s:g} s", _read_log_tail(log))


def wait_endpoint(file: Path, process: subprocess.Popen[bytes], log: Path | None = None) -> str:
    """Wait until the broker `process` has written its endpoint to `file` and answers there. Returns the endpoint."""
    from ...client import connect  # Imported late to keep startup fast.

    endpoint = wait_listening(file, process, log)
    try:
        # Connect with read_only, so that a node that is not the primary also counts as answering.
        with suppress(Unauthenticated), connect(endpoint, read_only=True, retry_for=CONNECT_S):
            pass  # A broker that refuses our login is still answering.
    except Timeout:
        if process.poll() is None:
            raise
        raise DaemonEnded(process.returncode, _read_log_tail(log)) from None
    return endpoint


def _read_log_tail(log: Path | None) -> str:
    return "" if log is None or not log.exists() else "; ".join(log.read_text(errors="replace").splitlines()[-3:])
