"""A small computing centre on this machine: a login node and two compute nodes, with Slurm and ssh.

Each host is a process with namespaces of its own: network, host name, processes, /tmp and /run. All else is the file
system of this machine, as if the hosts shared it. Nothing has a name outside, so several sites can run at once. When
the test process ends, in whatever way, the kernel removes all of it but the directory.
"""

import contextlib
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Self

from kit.waiting import wait_until

HERE = Path(__file__).parent
ADDRESSES = {"head": "10.78.0.1", "n1": "10.78.0.2", "n2": "10.78.0.3"}
PACKAGES = {
    "munged": "munge",
    "slurmctld": "slurmctld",
    "slurmd": "slurmd",
    "srun": "slurm-client",
    "dropbear": "dropbear-bin",
    "ip": "iproute2",
}
SLURM_CONF = str(HERE / "slurm.conf")
RUN_S = 60.0
USER_ID = 4711  # of the account "guest", which has no rights


def why_not() -> str:
    """Why there can be no site on this machine; "" if there can."""
    if os.getuid() != 0:
        return "only root can make namespaces"
    missing = [package for program, package in PACKAGES.items() if shutil.which(program) is None]
    if missing:
        return f"needs the Debian packages {' '.join(missing)}"
    tried = subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, text=True, check=False)
    return tried.stderr.strip()


class Site:
    """A context manager. `home`: the home directory, the same one on all hosts.

    With `is_guest`, commands run as a user without rights. `settings` are added to the configuration of Slurm.
    """

    def __init__(self, is_guest: bool = False, settings: str = "") -> None:
        self._shared = Path(tempfile.mkdtemp(prefix="hpc"))
        self._shared.chmod(0o755)
        self._is_guest, self._conf = is_guest, SLURM_CONF
        if settings:
            self._conf = str(self._shared / "slurm.conf")
            Path(self._conf).write_text(f"{Path(SLURM_CONF).read_text()}{settings}\n")
            shutil.copy(HERE / "gres.conf", self._shared)
        self.home = self._shared / "home"
        self._hosts: dict[str, subprocess.Popen[bytes]] = {}
        self._pids: dict[str, str] = {}  # of the first process of each host

    def __enter__(self) -> Self:
        try:
            self._write_files()
            for name in ADDRESSES:
                self._start(name)
            self._connect()
            wait_until(
                lambda: self.run("head", "sinfo -h -N -t idle -p main").stdout.count("\n") == 2, "two idle nodes"
            )
        except BaseException:
            for log in self._shared.glob("*.log"):
                print(f"-- {log.name}\n{log.read_text()}")  # noqa: T201 (why)
            self._end()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end()

    def run(self, host: str, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Type a line of shell on a host."""
        words = self._typed(host, line)
        return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=RUN_S, check=False)

    def ok(self, host: str, line: str, stdin: str = "") -> str:
        """The output of a command that succeeds."""
        done = self.run(host, line, stdin)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    @contextlib.contextmanager
    def running(self, host: str, line: str) -> Iterator[Path]:
        """A program that runs until it is killed at the end of the `with`; the file with its output."""
        file = Path(tempfile.mkstemp(dir=self._shared, suffix=".log")[1])
        with file.open("wb") as log:
            process = subprocess.Popen(
                self._typed(host, f"exec {line}"), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield file
        finally:
            process.kill()
            process.wait()

    def wait_until_clean(self, *hosts: str, launchers: bool = True) -> None:
        """Wait until these hosts have no processes or temporary files of MPI and of pools.

        Set `launchers` to false if a launcher may have been killed during its start, when nobody knew its files yet.
        """
        line = "pgrep -af '[c]ompute.rank|[h]ydra|[o]rted'; "
        line += (
            "ls -d /dev/shm/* /tmp/penstock-rank-* /tmp/penstock-pool-*" + " /tmp/[h]ydra* /tmp/ompi.*/*" * launchers
        )

        def left() -> dict[str, str]:
            return {host: found for host in hosts if (found := self.run(host, line).stdout)}

        try:
            wait_until(lambda: not left(), "nothing to be left")
        except AssertionError as error:
            error.add_note(f"left: {left()}")
            raise

    def plug(self, node: str, state: str) -> None:
        """Set the network of a compute node "up" or "down"."""
        self._ip(f"link set {node} {state}")

    def _typed(self, host: str, line: str) -> list[str]:
        """The command that runs a line on a host, as if somebody had logged in there."""
        inside = ["nsenter", "--target", self._pids[host], "--mount", "--uts", "--ipc", "--net", "--pid"]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = [f"HOME={self.home}", f"PATH={path}", f"SLURM_CONF={self._conf}"]
        user = [f"--reuid={USER_ID}", f"--regid={USER_ID}", "--clear-groups"] if self._is_guest else []
        # No signal goes from here to a process there, but it can notice the end of nsenter, which is its parent.
        return [
            *inside,
            "setpriv",
            *user,
            "--pdeathsig",
            "KILL",
            "env",
            "-i",
            "-C",
            str(self.home),
            *variables,
            "sh",
            "-c",
            line,
        ]

    def _write_files(self) -> None:
        """What all hosts share."""
        (self.home / ".ssh").mkdir(mode=0o700, parents=True)
        (self._shared / "local").mkdir()
        hosts = ["127.0.0.1 localhost", *(f"{address} {name}" for name, address in ADDRESSES.items())]
        (self._shared / "hosts").write_text("\n".join([*hosts, ""]))
        users = [line.split(":") for line in Path("/etc/passwd").read_text().splitlines()]
        lines = [
            ":".join([*words[:5], str(self.home) if words[0] == "root" else words[5], *words[6:]]) for words in users
        ]
        lines.append(f"guest:x:{USER_ID}:{USER_ID}::{self.home}:/bin/sh")
        if self._is_guest:
            os.chown(self.home, USER_ID, USER_ID)
        (self._shared / "passwd").write_text("\n".join([*lines, ""]))
        munge_key = self._shared / "munge.key"
        munge_key.touch(mode=0o600)
        munge_key.write_bytes(secrets.token_bytes(64))
        for key in (self._shared / "host.key", self.home / ".ssh" / "id_dropbear"):
            done = subprocess.run(
                ["dropbearkey", "-t", "ed25519", "-f", str(key)], capture_output=True, text=True, check=True
            )
        (public,) = [line for line in done.stdout.splitlines() if line.startswith("ssh-")]
        (self.home / ".ssh" / "authorized_keys").write_text(f"{public}\n")

    def _start(self, name: str) -> None:
        seen = [str(folder) for folder in (HERE.parents[1], Path(sys.prefix), self._shared)]
        seen += [sys.base_prefix, str(Path(sys.executable).resolve().parents[1])]
        kinds = ["--net", "--uts", "--ipc", "--mount-proc", "--pid", "--fork", "--kill-child"]
        words = ["setpriv", "--pdeathsig", "KILL", "unshare", *kinds]
        words += [
            "sh",
            str(HERE / "host.sh"),
            name,
            ADDRESSES[name],
            str(self._shared),
            str(int(self._is_guest)),
            *seen,
        ]
        with (self._shared / f"{name}.log").open("wb") as log:
            env = os.environ | {"SLURM_CONF": self._conf}
            self._hosts[name] = process = subprocess.Popen(
                words, env=env, stdin=subprocess.PIPE, stdout=log, stderr=log
            )
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        self._pids[name] = wait_until(lambda: children.read_text().strip(), f"the first process of {name}")

    def _connect(self) -> None:
        """The network of the login node is a bridge, to which the others are plugged."""
        self._ip("link add eth0 type bridge")
        for node in ("n1", "n2"):
            self._ip(f"link add {node} master eth0 up type veth peer name eth0 netns {self._pids[node]}")
        for host in self._hosts.values():
            assert host.stdin is not None
            host.stdin.close()

    def _ip(self, line: str) -> None:
        words = ["nsenter", "--target", self._pids["head"], "--net", "ip", *line.split()]
        subprocess.run(words, check=True, capture_output=True)

    def _end(self) -> None:
        for host in self._hosts.values():
            host.kill()
            host.wait()
        shutil.rmtree(self._shared, ignore_errors=True)
