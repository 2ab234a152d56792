"""Implements `--reload`, which restarts a pool when its code is edited.

A separate process first imports the edited code. If that succeeds, the pool lets its running jobs finish, and
re-executes itself with exactly the code that was checked. So a further edit in the meantime cannot break the restart.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, NoReturn

from ...capture.code.modules import files_below, stamp_of
from ...common.errors import PenstockError
from ...common.system import system
from ..loading.pool_code import VARIABLE, PoolCode
from ..loading.task_module import skipped
from ..loading.task_packages import may_define_tasks
from .config import PoolConfig, plan_of_tasks
from .source_files import SourceFiles

log = logging.getLogger("penstock")

# Files are also polled, because the kernel does not report edits by other hosts on a network file system.
POLL_MS: Final = 1_000
_CHECK: Final = f"from {__name__} import check; check()"


class Reloader:
    """Watches a pool's source files in a thread.

    When they are edited and the new version imports without errors, it is stored in `code` and `restart` is called.
    """

    def __init__(
        self, config: PoolConfig, environment: Mapping[str, str], files: SourceFiles, restart: Callable[[], None]
    ) -> None:
        self.code: bytes | None = None
        self._config, self._environment, self._files, self._restart = config, environment, files, restart
        self._directory = os.getcwd()
        self._stopping = threading.Event()
        self._is_broken = False
        self._check: subprocess.Popen[bytes] | None = None
        self._thread = threading.Thread(target=self._watch, name="penstock reload", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        while self._thread.is_alive():
            if self._check is not None:
                self._check.kill()
            self._thread.join(0.1)

    def execute(self) -> NoReturn:
        """Replace this process with a pool that has the same command line and runs the new code."""
        assert self.code is not None
        with tempfile.TemporaryFile() as file:
            file.write(self.code)
            file.seek(0)
            os.set_inheritable(file.fileno(), True)
            logging.shutdown()
            os.chdir(self._directory)
            environment = {**self._environment, VARIABLE: str(file.fileno())}
            os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)

    def _watch(self) -> None:
        directories = sorted({os.path.dirname(source.path) for source in self._files.in_use})
        present = [each for each in directories if os.path.isdir(each)]
        if not present:
            log.warning("--reload has nothing to watch: this pool has no modules of its own")
            return
        checked = None
        for _ in self._moments(present):
            stamps = {stamp_of(path) for each in directories for _, path in files_below(each, "in.", False)}
            stamps |= {stamp_of(path) for _, path in self._files.added()}
            if stamps != checked and (edited := self._edited()) and self._imports(edited):
                log.info("the code has changed: restarting once the running jobs have finished")
                self._restart()
                return
            checked = stamps

    def _moments(self, directories: list[str]) -> Iterator[object]:
        """Yield whenever a file in these directories may have changed, until the pool stops."""
        from watchfiles import watch  # Imported here because the import is slow.

        try:
            yield from watch(
                *directories, recursive=False, stop_event=self._stopping, rust_timeout=POLL_MS, yield_on_timeout=True
            )
        except (OSError, RuntimeError) as error:  # For example, an editor has used up the inotify watches.
            log.info("--reload looks for changes only once a second: %s", error)
        while not self._stopping.wait(POLL_MS / 1000):
            yield None

    def _edited(self) -> list[str]:
        """Return the paths of the files that differ from the code that the pool runs."""
        edited = [source.path for source in self._files.in_use if source.read_again() != source]
        edited += [path for name, path in self._files.added() if may_define_tasks(name, path, "")]
        if self._is_broken and not edited:
            self._is_broken = False
            log.info("the edit was undone: the files match the code that this pool runs")
        return edited

    def _imports(self, edited: list[str]) -> bool:
        """Return whether the edited code imports in a separate process. If it does, store it in `code`."""
        config = self._config
        with tempfile.NamedTemporaryFile() as code, tempfile.TemporaryFile() as said:
            asked = json.dumps([os.getpid(), code.name, sys.path, edited, [*skipped], config.to_fields()], default=str)
            self._check = subprocess.Popen(
                [sys.executable, "-P", "-c", _CHECK, asked],
                cwd=self._directory,
                env={**self._environment, **config.env},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=said,
                start_new_session=True,
            )
            self._is_broken = self._check.wait() != 0
            if not self._is_broken:
                self.code = code.read()
            elif not self._stopping.is_set():
                said.seek(0)
                why = said.read()[-4_000:].decode(errors="replace").strip() or f"exit code {self._check.returncode}"
                log.error("the edited code does not work, so the old code goes on running: %s", why)
        return not self._is_broken


def check() -> None:
    """Import a pool's code, and write the packed code to a file. Runs in the subprocess that `Reloader` starts."""
    parent, file, path, edited, skipped_before, fields = json.loads(sys.argv[1])
    system.die_with_parent(parent)
    sys.path[:] = path
    config = PoolConfig.from_fields(fields)
    PoolCode.read(config.tasks, config.allow).install()
    try:
        plan_of_tasks(config)
        code = PoolCode.read(config.tasks, config.allow)
        for name in skipped.keys() - skipped_before:
            sys.exit(f"{name}: {skipped[name]}")
        # Also compile edited modules that are imported only when a job needs them.
        for source in code.modules.values():
            if source.path in edited:
                compile(source.text, source.path, "exec", dont_inherit=True)
    except SyntaxError as error:
        sys.exit(f"SyntaxError: {error}")
    except PenstockError as error:
        sys.exit(str(error))
    Path(file).write_bytes(code.pack())
    os._exit(0)  # Exit immediately, so that threads started by the import cannot keep the process alive.
