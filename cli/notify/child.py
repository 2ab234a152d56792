"""The process that sends a broker's notices, and the thread in the broker's process that keeps it running."""

import logging
import sys
import threading
import time
from pathlib import Path
from typing import Final

import click

from ...broker import config_file
from ...broker.config import Config, key_path
from ...common.errors import PenstockError
from ...common.stderr_log import log_to_stderr
from ..local.node_folder import ENDPOINT_FILE, node_token
from ..local.processes import end_with_parent, parent_option, spawn

log = logging.getLogger("penstock")

POLL_INTERVAL_S: Final = 2.0
PAUSES_S: Final = (0.5, 2.0, 10.0, 30.0)  # The pauses before restarts, by the number of early exits in a row.
STEADY_RUN_S: Final = 10.0  # An exit after this many seconds is not early.
QUIET_ERRORS: Final = 5  # This many errors in a row are normal while the broker starts or a primary is elected.


def keep_running(source: str, settings: Config) -> None:
    """Start the process that sends notices, and restart it from a thread whenever it exits.

    The process is killed when this process exits. `source` is the path of the configuration file.
    """
    program = [sys.executable, "-P", "-m", __name__.rpartition(".")[0]]  # This runs the package of this module.
    arguments = [str(Path(source).absolute()), str(Path(settings.node.data).absolute())]

    def supervise() -> None:
        early_exits = 0
        while True:
            started_s = time.monotonic()
            code = spawn(arguments, program=program).wait()
            early_exits = 0 if time.monotonic() - started_s > STEADY_RUN_S else early_exits + 1
            pause_s = PAUSES_S[min(early_exits, len(PAUSES_S) - 1)]
            log.warning("the sender of notices has exited with code %d; restart in %g s", code, pause_s)
            time.sleep(pause_s)

    threading.Thread(target=supervise, name="penstock notices", daemon=True).start()


@click.command()
@click.argument("source")
@click.argument("data")
@parent_option
def main(source: str, data: str, parent_pid: int | None) -> None:
    """Send notices for as long as the parent process is the primary. Otherwise wait for it to become the primary."""
    from ...client import connect
    from .sender import Sender

    end_with_parent(parent_pid)
    settings = config_file.override(config_file.load(source), data)
    log_to_stderr(settings.node.log_level)

    error_count = 0
    while True:
        try:
            # If the broker has users, the node's token lists the endpoints. Otherwise try this node first.
            token = node_token(Path(data), key_path(settings, source))
            local_endpoints = (Path(data) / ENDPOINT_FILE).read_text(encoding="utf-8").split()[:1]
            endpoints = None if token else [*local_endpoints, *(peer.client for peer in settings.cluster.peers)]
            with connect(
                endpoints, token=None if token is None else str(token), name="notices", tracing=False
            ) as client:
                sender = Sender(client, settings.notify.destinations, Path(source).parent)
                # The client is connected to the primary. Send notices for as long as that is the parent process.
                while (status := client.status())["pid"] == parent_pid and status["node"] == settings.node.id:
                    sender.turn(time.time())
                    error_count = 0
                    time.sleep(POLL_INTERVAL_S)
        except (PenstockError, OSError) as error:
            error_count += 1
            # Log only when the count reaches the limit, so that a lasting problem is reported once.
            if error_count == QUIET_ERRORS:
                log.warning("notices are not being sent: %s", error)
        time.sleep(POLL_INTERVAL_S)
