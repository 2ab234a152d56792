"""Starts an application of examples/ as its user does, by the command `up`."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from shlex import split

from penstock.cli.local.ports import ReservedPorts

from .waiting import LIMIT_S

EXAMPLES = Path(__file__).parents[2] / "examples"


def started_twice(name: str, data: Path) -> Iterator[dict[str, str]]:
    """The names that `up` has written for the shell of its user: at the first start, and at the next one with the same
    data. The application ends when the next item is asked for."""
    with closing(ReservedPorts()) as ports:
        port = ports.endpoint().rpartition(":")[2]
        for _ in range(2):
            with _up([sys.executable, "-m", name, "up", "--port", port, "--data", str(data)]) as names:
                yield names


@contextmanager
def _up(command: list[str]) -> Iterator[dict[str, str]]:
    with subprocess.Popen(command, cwd=EXAMPLES, stdout=subprocess.PIPE, text=True) as up:
        try:
            assert up.stdout is not None
            while "README.md goes on" not in (line := up.stdout.readline()):
                assert line, "up has ended"
                if line.startswith("    . "):  # what people copy to their shell
                    file = Path(split(line)[1])
            yield dict(line.split("=", 1) for line in file.read_text().splitlines())
        finally:
            up.send_signal(signal.SIGINT)
            try:
                up.wait(LIMIT_S)
            finally:
                up.kill()  # if it is still there: the end of the `with` would wait forever
