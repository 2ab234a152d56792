"""Forks a pool's first worker processes before it has threads or sockets, so that Penstock is imported only once.

That matters on a cluster, where many workers would import from a network disk at once. It suits only pools without a
tasks module: no code of the user has run yet, so the workers share no random state.
"""

from __future__ import annotations

import importlib
import io
import json
import os
import socket
import sys
import tempfile
import traceback
from collections.abc import Mapping
from typing import NoReturn

from ...common.system import system

# These are the modules that the first call of a study would import.
_IMPORTED = (
    "..rank.worker_process", "..tasks.large_results", "..calls.call_record", "...capture.code.bundle",
    "...capture.objects.pickling",
)  # fmt: skip


class ForkedWorker:
    """A process that waits for its environment. It has what pools need of `subprocess.Popen`."""

    def __init__(self, pid: int, stream: socket.socket) -> None:
        self.pid, self.stream = pid, stream

    def begin(self, env: Mapping[str, str], output: tuple[int, int], is_for_bundle: bool) -> None:
        data = json.dumps([env, is_for_bundle]).encode()
        socket.send_fds(self.stream, [len(data).to_bytes(4)], output)
        self.stream.sendall(data)

    def wait(self) -> int:
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


waiting: list[ForkedWorker] = []


def fork_workers(count: int) -> None:
    """Add processes to `waiting`. Call this in the main thread, before any other thread starts."""
    for name in _IMPORTED:
        importlib.import_module(name, __package__)
    # NumPy reads the number of its threads when it is imported, and each worker has its own number.
    for _ in range(0 if "numpy" in sys.modules else count):
        (ours, theirs), parent = socket.socketpair(), os.getpid()
        if not (pid := os.fork()):
            for stream in (ours, *(each.stream for each in waiting)):
                stream.close()
            waiting.clear()
            _work(theirs, parent)
        theirs.close()
        waiting.append(ForkedWorker(pid, ours))


def _work(stream: socket.socket, parent: int) -> NoReturn:
    try:
        system.die_with_parent(parent)
        os.setsid()
        size, output, _, _ = socket.recv_fds(stream, 4, 2)
        env, is_for_bundle = json.loads(stream.recv(int.from_bytes(size), socket.MSG_WAITALL))
        for descriptor, target, name in zip(output, (1, 2), ("stdout", "stderr"), strict=True):
            os.dup2(descriptor, target)
            os.close(descriptor)
            old = getattr(sys, name)  # It still believes that it writes to the earlier kind of file.
            new = io.TextIOWrapper(io.FileIO(target, "w", closefd=False), old.encoding, old.errors, write_through=True)
            vars(sys).update({name: new, f"__{name}__": new})
        tempfile.tempdir = None  # The pool has chosen its own directory.
        os.environ.clear()
        os.environ.update(env)
        sys.argv[1:] = []
        importlib.import_module(_IMPORTED[0], __package__).main(stream.detach(), parent, is_for_bundle)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)
