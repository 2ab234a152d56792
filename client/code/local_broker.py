"""Starts the private broker and pool of `Executor.local` in a child process."""

from __future__ import annotations

import atexit
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from hashlib import sha256
from pathlib import Path

from ...peers.errors import InvalidArgument, PenstockError
from ...peers.job_needs import NEED_OPTIONS, pack_needs
from ...peers.units import size_text
from ..jobs.spec import JobSpec
from ..jobs.support import warn_once
from .study import DATA, has_earlier_results, lock

PROGRAM = "penstock.cli.local.private_pool"
OPENED = "opened"  # The file that shows that a study is ready for new calls.
LOOK_S = 0.01


class LocalBroker:
    """A private broker at `endpoint`, with a pool of `ranks` ranks. Both exit whenever this process does.

    If `prints` is true, the worker processes write to this process's stdout and stderr. It is false if those streams
    were replaced, as in a notebook; the executor then prints the jobs' logs instead.

    `study` is a directory that keeps the broker's data. `secrets` is a temporary directory for what must not be
    kept. With 0 `ranks`, there is no pool.
    """

    def __init__(self, ranks: int | None, jobs_per_process: int | None, study: Path | None = None) -> None:
        if os.name == "nt":
            raise InvalidArgument(
                "Executor.local() needs Linux or macOS",
                'connect to a broker in WSL 2 or on a Linux host: Executor("tcp://HOST:7470")',
            )
        self.prints = sys.stdout is sys.__stdout__ and sys.stderr is sys.__stderr__
        self.environment = dict(os.environ)
        self.study = study
        self._pid = os.getpid()
        self._is_closing = False
        locks = [] if study is None else [lock(study)]
        self.has_earlier_results = study is not None and has_earlier_results(study)
        answer, answering = os.pipe()
        settings = {
            "parent": self._pid, "answer": answering, "ranks": ranks, "jobs_per_process": jobs_per_process,
            "prints": self.prints, "path": [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)],
            "study": study and str(study / DATA), "locks": locks,
        }  # fmt: skip
        with open(answer, "rb") as pipe:
            try:
                self._process = subprocess.Popen(
                    [sys.executable, "-P", "-m", PROGRAM, json.dumps(settings)],
                    stdin=subprocess.DEVNULL,
                    pass_fds=[answering, *locks],
                    start_new_session=True,  # Ctrl-C reaches only this program, which then cancels its calls
                )
            finally:
                for descriptor in (answering, *locks):
                    os.close(descriptor)
            atexit.register(self.close)
            try:
                reply = json.loads(pipe.readline() or b"{}")
                if "endpoint" not in reply:
                    raise PenstockError("the private broker has not started", "it has printed the reason to stderr")
            except BaseException:
                self.close()
                raise
        self.endpoint: str = reply["endpoint"]
        self.ranks: int = reply["ranks"]
        self.secrets: str = reply["directory"]
        self._room: list[int] = reply["room"]

    def fitted(self, spec: JobSpec) -> JobSpec:
        """Lower the needs of some jobs to what this machine has, with a warning. They would wait forever otherwise."""
        for name, need, most in zip(NEED_OPTIONS, pack_needs(spec.options) or (), self._room, strict=False):
            if need > most:
                has, asked = size_text(most) if name == "memory" else most, f"{name}={spec.options[name]!r}"
                warn_once(f"{spec} needs {asked}, but Executor.local can give it only {has}; the calls run anyway")
                spec = spec._replace(options={**spec.options, name: most})
        return spec

    def when_lost(self, call: Callable[[], object]) -> None:
        """Arrange for `call` to run in another thread if the broker or the pool exits before `close`."""

        def watch() -> None:
            self._process.wait()
            if not self._is_closing:
                call()

        threading.Thread(target=watch, name="penstock local broker", daemon=True).start()

    def list_stamps(self, stamps: Iterable[object]) -> str:
        """Write the stamps of a study's declared files where its workers can read them, and return the path."""
        data = json.dumps([*stamps]).encode()
        path = Path(self.secrets, f"stamps-{sha256(data).hexdigest()[:16]}")
        if not path.exists():
            draft = path.with_suffix(f".{threading.get_ident()}")
            draft.write_bytes(data)
            draft.replace(path)
        return str(path)

    def interrupt(self) -> None:
        """Let the running calls of a study save their state, and then cancel all its unfinished calls.

        The pool stops as it does after SIGTERM. A new pool replaces it, because the program may continue.
        """
        opened = Path(self.secrets, OPENED)
        opened.unlink(missing_ok=True)
        self._process.send_signal(signal.SIGUSR1)
        while not opened.exists() and self._process.poll() is None:
            time.sleep(LOOK_S)

    def close(self) -> None:
        """Stop the private broker and its pool, and wait until their processes and files are gone."""
        if os.getpid() == self._pid:
            self._is_closing = True
            self._process.terminate()
            self._process.wait()
            atexit.unregister(self.close)
