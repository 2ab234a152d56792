"""A broker that starts on what a power cut has left, in a process that has imported little else."""

import os
from pathlib import Path

from penstock.broker import config_file
from penstock.broker.daemon import loop
from penstock.common.stderr_log import log_to_stderr

LOG_FILE = "image.log"


def serve(folder: Path, data: Path, listen: str) -> None:
    """Run a broker in this process, with the settings in `folder`."""
    os.dup2(os.open(folder / LOG_FILE, os.O_WRONLY | os.O_APPEND), 2)
    log_to_stderr("info")
    file = str(folder / "daemon.toml")
    loop.serve(config_file.override(config_file.load(file), str(data), (listen,)), file)
