"""A read-only broker that serves the contents of a backup on a private socket, with a frozen clock.

It is the in-process test broker, running on the backup's data. A real broker would start working: it would run
schedules, expire leases and delete old data. Clients would also learn the addresses of the live nodes from it. This
broker knows no other nodes and cannot connect to any.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from ..broker.node.turn_context import Limits
from ..broker.offline.stored_data import StoredData, open_data
from ..broker.storage.value_files import ValueFiles
from .layered_disk import NODE, LayeredDisk
from .node_thread import NodeThread
from .nodes import NEVER_MS


class ServedBackup(NamedTuple):
    """The endpoint of a broker that serves a backup, and the time of the backup's last change."""

    endpoint: str
    moment: datetime | None


@contextmanager
def shown(directory: Path, values_directory: Path | None = None) -> Iterator[ServedBackup]:
    """Run a read-only broker on `directory` for the duration of the block. Raise StartError if it cannot start.

    A study (the directory in which an executor keeps its results) stores large values in separate files. If `directory`
    is a copy without those files, `values_directory` is the data directory that has them.
    """
    with ExitStack() as stack:
        data = stack.enter_context(open_data(directory))
        endpoint = f"ipc://{stack.enter_context(TemporaryDirectory(prefix='penstock-look-'))}/socket"
        disks = {NODE: LayeredDisk(data)}
        # The clock stands at the time of the backup's last change. The 0 is the random seed.
        thread = NodeThread({NODE: endpoint}, Limits(session_timeout_ms=NEVER_MS), data.moment_ms, 0, disks)
        stack.callback(thread.close)
        thread.call(lambda: _start(thread, data, values_directory or directory))
        yield ServedBackup(endpoint, datetime.fromtimestamp(data.moment_ms / 1000).astimezone())


def _start(thread: NodeThread, data: StoredData, directory: Path) -> None:
    """Start the node, and make it serve only reads, without authentication. Runs in the nodes' thread.

    `directory` is the data directory that clients are told about, and from which large values are read.
    """
    thread.start_all()
    surroundings = thread.nodes.running[NODE].surroundings
    state = thread.nodes.running[NODE].context.state

    surroundings.node_info |= {"cluster": "copy", "data": str(directory.absolute())}
    surroundings.only_reads = True
    if (files := ValueFiles.of(directory)) is not None:
        thread.nodes.running[NODE].context.payload.read_file = files.read

    # Turn off authentication, since anyone who can read the directory can see all data anyway. Hide the live nodes'
    # addresses from clients.
    state.access = replace(state.access, realm="")
    state.addresses = {}
