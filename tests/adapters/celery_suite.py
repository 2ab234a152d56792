"""Runs Celery's own integration tests for tasks and canvas on a private broker: `make test-celery`.

The tests come from Celery's source distribution, and this module is also their pytest plugin. Arguments replace the
default selection. Many of the tasks record their calls in Redis, so a private redis-server runs too, but it is neither
the broker nor the result backend.
"""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partialmethod
from pathlib import Path
from typing import Any

import celery
from celery.app.backends import BACKEND_ALIASES
from celery.app.control import Inspect

pytest_plugins = ["celery.contrib.pytest"]

SOURCE = Path(sys.prefix, "sources", f"celery-{celery.__version__}")
FILES = ["t/integration/test_tasks.py", "t/integration/test_canvas.py"]
# About a hundred tests skip themselves unless the URL of the result backend starts with "redis".
ALIAS = "redislike"
# The classes and tests that are left out, with the reasons.
EXCLUDED = {
    "test_task_redis_result_backend": "It inspects the subscriptions and keys of the Redis backend.",
    "test_redis_subscribed_channels_leak": "It inspects the subscriptions of the Redis backend.",
    "test_replaced_task_nesting_level_0": "It resets its flag after `delay`, when the worker may already have set it.",
    "test_chord_on_error": "It reads the keys in which the Redis backend stores a chord.",
    "test_error_propagates_from_chord": "Celery expects it to fail with Redis too: a group ignores its failed parent.",
}


def pytest_configure() -> None:
    BACKEND_ALIASES[ALIAS] = "penstock.adapters.celery.results:ResultBackend"
    # There is one worker. Without this limit, every test ends by waiting a second for the replies of others.
    Inspect.__init__ = partialmethod(Inspect.__init__, limit=1)


def pytest_collection_modifyitems(config: Any, items: list[Any]) -> None:
    excluded = [item for item in items if EXCLUDED.keys() & item.nodeid.partition("[")[0].split("::")]
    config.hook.pytest_deselected(items=excluded)
    items[:] = [item for item in items if item not in excluded]


def run(arguments: Sequence[str], redis_port: int = 0, **options: Any) -> subprocess.CompletedProcess[Any]:
    """Run pytest in Celery's sources. The default port of 0 keeps the tests away from any Redis on this machine."""
    from penstock.cli.local.private_daemon import PrivateDaemon

    with PrivateDaemon() as daemon:
        url = daemon.endpoint.replace("tcp", "penstock")
        variables = {"TEST_BROKER": url, "TEST_BACKEND": f"{ALIAS}+{url}", "PYTHONPATH": str(Path(__file__).parent)}
        variables |= {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(redis_port)}
        variables["WORKER_LOGLEVEL"] = "INFO"  # Some tests read the worker's log.
        command = [sys.executable, "-m", "pytest", "-p", "celery_suite", "-p", "no:cacheprovider", "--tb=short"]
        command += ["-o", "faulthandler_timeout=300", "-o", "faulthandler_exit_on_timeout=true", *arguments]
        return subprocess.run(command, cwd=SOURCE, env=os.environ | variables, check=False, **options)


@contextmanager
def private_redis() -> Iterator[int]:
    """Run a redis-server that stores nothing on disk, and yield its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("ready to accept" in line.lower() for line in server.stdout or ()):
                sys.exit("redis-server did not start")
            yield port
        finally:
            server.terminate()


if __name__ == "__main__":
    if shutil.which("redis-server") is None:
        sys.exit("Celery's tests need the program redis-server: apt install redis-server")
    for name, reason in EXCLUDED.items():
        sys.stderr.write(f"Left out: {name}. {reason}\n")
    with private_redis() as port:
        sys.exit(run(["-v", "-ra", *(sys.argv[1:] or FILES)], port).returncode)
