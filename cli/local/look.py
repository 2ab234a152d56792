"""Runs the commands of `penstock look` against a read-only broker."""

import os
import signal
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ...client import connect
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...common.errors import NotFound, PenstockError
from ...common.suggestions import LOOKED_AT
from ...embedded.read_only_broker import ServedBackup
from ...executor.study import user_of
from ...executor.study_reader import serve_study_read_only
from ..common import output

POLL_INTERVAL_S: Final = 0.5
# These variables select a login for the live broker, so they are removed from the command's environment.
LOGIN_VARIABLES: Final = ("PENSTOCK_TOKEN", "PENSTOCK_TOKEN_FILE", "PENSTOCK_CONTEXT", "PENSTOCK_USER")


def run_in(broker: ServedBackup, command: Sequence[str], directory: Path) -> int:
    """Run `command` with PENSTOCK_ENDPOINT set to the backup's broker, and return its exit code."""
    environment = {name: value for name, value in os.environ.items() if name not in LOGIN_VARIABLES}
    environment[LOOKED_AT] = str(directory.absolute())

    old_sigint = signal.signal(signal.SIGINT, lambda number, frame: None)  # Leave Ctrl-C to the child process.
    child = subprocess.Popen(command, env=environment | {"PENSTOCK_ENDPOINT": broker.endpoint})
    old_sigterm = signal.signal(signal.SIGTERM, lambda number, frame: child.terminate())  # A copy must not stay behind.

    try:
        return child.wait()
    finally:
        if child.poll() is None:
            child.terminate()
            child.wait()
        signal.signal(signal.SIGINT, old_sigint)
        signal.signal(signal.SIGTERM, old_sigterm)


@contextmanager
def follow_study(study: Path) -> Iterator[ServedBackup]:
    """Serve a study (the stored calls of an executor) read-only, and yield the broker that serves it.

    While the user's script runs, this shows the script's live broker. If the script ends, a thread switches to the
    stored study. The yielded endpoint is a symbolic link, so it stays valid across the switch.
    """
    with TemporaryDirectory(prefix="penstock-look-") as directory, ExitStack() as source:
        link = Path(directory, "socket")
        stop_event = threading.Event()

        def open_study() -> ServedBackup:
            """Start serving the study, and point the link at that broker. `moment` is None if the broker is live."""
            broker = source.enter_context(serve_study_read_only(study))
            link.unlink(missing_ok=True)
            link.symlink_to(broker.endpoint.removeprefix("ipc://"))
            if broker.moment is not None:
                _note_interrupted(broker.endpoint)
            return broker

        def follow(broker: ServedBackup, user: tuple[str, str] | None) -> None:
            """Open the study again whenever the process that uses it changes, until only the stored study is left.

            `user` identifies that process, and `broker.moment` is None as long as the broker is the live one.
            """
            while broker.moment is None and not stop_event.wait(POLL_INTERVAL_S):
                if user != user_of(study):
                    source.close()
                    try:
                        user = user_of(study)
                        broker = open_study()
                    except PenstockError as error:
                        output.print_note(f"the script has ended, and its study cannot be shown: {error}")
                        return
                    if broker.moment is not None:
                        output.print_note("the script has ended: this shows what it has left, and no later changes")

        user = user_of(study)
        first_broker = open_study()
        thread = threading.Thread(target=follow, args=(first_broker, user), name="penstock look")
        thread.start()
        try:
            yield first_broker._replace(endpoint=f"ipc://{link}")
        finally:
            stop_event.set()
            thread.join()


def _note_interrupted(endpoint: str) -> None:
    with suppress(NotFound), connect(endpoint) as client:
        if any(kind.leased for kind in client.demand(FUNCTIONS_QUEUE)):
            output.print_note("the script is not running, so the calls that are shown as running were interrupted")
