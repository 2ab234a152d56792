"""The simulated application: its module, which is reloaded for each run, and its processes."""

import importlib
import os
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

from ...client import Message, connect
from ...common.errors import InvalidArgument
from ...compute.pool.queue_source import QueueSource
from ...compute.pool.task_queues import prepare_queues
from ...compute.tasks.task import Task
from ..run_tasks import Worker, origin_of, tasks_for
from .marks import Marked, Role, find_marked

WORKERS = 2  # The number of simulated workers for each queue that has tasks.
WAIT_S = 30.0
PENSTOCK = __name__.partition(".")[0]
INSTALLED = tuple(os.sep + name + os.sep for name in ("site-packages", "dist-packages"))


class Application:
    """The application in the file `path`. `owns` tells which other files belong to it and are reloaded for each run."""

    def __init__(self, path: Path) -> None:
        if not path.is_file():
            raise InvalidArgument(f"there is no file {path}", "give the Python file that has the processes")
        self.path = path.resolve()
        directories = (self.path.parent, Path.cwd())
        # The directories whose files belong to the application, each with a trailing slash.
        self._directories = tuple(os.path.join(directory, "") for directory in directories)
        self._library = os.path.join(sysconfig.get_path("stdlib"), "")  # The standard library's directory.
        self.owns = cache(self._owns)

        # The directory to put on `sys.path`, and the name under which the application is imported from there.
        self._import_root = self.path.parent
        self._name = self.path.stem
        # If the file is in a package, walk up to the top-level package and build the dotted name.
        while (self._import_root / "__init__.py").exists():
            self._import_root, self._name = self._import_root.parent, f"{self._import_root.name}.{self._name}"

    def load(self) -> ModuleType:
        """Import the application's module afresh, together with its own other modules. Raises InvalidArgument."""
        self._unload_modules()
        try:
            return importlib.import_module(self._name)
        except InvalidArgument:
            raise
        except Exception as error:
            raise InvalidArgument(
                f"{self.path.name} cannot be imported: {type(error).__name__}: {error}",
                "check that Python can import it",
            ) from error

    @contextmanager
    def importable(self) -> Iterator[None]:
        """Make the application importable within the block, and restore `sys.modules` afterwards."""
        sys.path.insert(0, str(self._import_root))
        # Remember the application's modules that are already imported, to put them back afterwards.
        saved_modules = {
            name: sys.modules[name] for name in [self._name, *self._list_own_modules()] if name in sys.modules
        }
        sys.modules.pop(self._name, None)
        importlib.invalidate_caches()
        try:
            yield
        finally:
            self._unload_modules()
            sys.path.remove(str(self._import_root))
            sys.modules.update(saved_modules)

    def _unload_modules(self) -> None:
        for name in self._list_own_modules():
            del sys.modules[name]

    def _list_own_modules(self) -> list[str]:
        files = [(name, getattr(module, "__file__", None) or "") for name, module in sys.modules.items()]
        return [name for name, file in files if name != "__main__" and self.owns(file, name)]

    def _owns(self, file: str, module: str) -> bool:
        """Return whether a file is below the application's directory or the working directory, and is not a library."""
        return (
            file.startswith(self._directories)
            and not file.startswith(self._library)
            and not any(part in file for part in INSTALLED)
            and module.partition(".")[0] != PENSTOCK
        )


def find_processes(module: ModuleType) -> list[Marked]:
    """Return the processes to simulate: the `@process` functions, and workers for the tasks. Raises InvalidArgument."""
    functions = find_marked(module, Role.PROCESS)
    queues: dict[str, list[Task[..., Any]]] = {}
    # Group the tasks by queue. Keying by `id` skips a task that the module has under a second name.
    for task in {id(value): value for value in vars(module).values() if isinstance(value, Task)}.values():
        queues.setdefault(task.queue, []).append(task)
    functions += [Marked(queue, make_worker(queue, tasks), WORKERS) for queue, tasks in queues.items()]

    if not functions:
        raise InvalidArgument(
            f"{module.__name__} has nothing to simulate",
            "write @penstock.testing.process above the main function of each process, and @penstock.task above tasks",
        )
    if not find_marked(module, Role.INVARIANT):
        raise InvalidArgument(
            f"{module.__name__} has no invariant", "write @penstock.testing.invariant above a function that asserts one"
        )
    return functions


def make_worker(queue: str, tasks: Sequence[Task[..., Any]]) -> Callable[[], None]:
    """Return a function that acts as a pool with one rank for these tasks."""
    queue_tasks = tasks_for(queue, tasks, (), False)

    def work() -> None:
        with connect(name=queue) as client:
            prepare_queues(client, {queue: queue_tasks})
            worker = Worker(client, origin_of(client, []), {queue: queue_tasks}, time.monotonic, namespace={})
            with worker as task_worker:
                # Run jobs without a limit. The source waits for further jobs forever, so this never returns.
                task_worker.run_ready(queue, None, EndlessSource(client, {queue: None}, WAIT_S))

    return work


class EndlessSource(QueueSource):
    """A job source that waits until a job is available."""

    def take(self, count: int, timeout_s: float) -> Sequence[Message]:
        while not (messages := super().take(count, WAIT_S)):
            pass
        return messages
