"""Times a service that works through stored orders. Every system is measured over the same span."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import psutil

WARM_UP_EVENTS = 500
WAIT_S = 300
STOP_S = 30
POLL_S = 0.02


class Measurement(NamedTuple):
    """The speed and the cost of a service in one trial."""

    events_per_second: float
    cpu_us_per_event: float  # This includes all processes of the service, but not the broker.


class Sample(NamedTuple):
    invoices: int
    wall_s: float
    cpu_s: float


def time_service(
    arguments: list[str], variables: dict[str, str], count_invoices: Callable[[], int], total: int
) -> Measurement:
    """Run Python with `arguments`, and measure it from the end of the warm-up until `total` invoices are stored."""
    with _run_service(arguments, variables) as (service, log):

        def sample_at(invoices: int) -> Sample:
            deadline = time.monotonic() + WAIT_S
            while (stored := count_invoices()) < invoices:
                if service.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"the service has stored {stored} of {total} invoices:\n{log.read_text()}")
                time.sleep(POLL_S)
            return Sample(stored, time.monotonic(), _read_cpu_seconds(service.pid))

        first = sample_at(WARM_UP_EVENTS)
        last = sample_at(total)

    if last.invoices != total:
        raise RuntimeError(f"{total} orders have led to {last.invoices} invoices")
    events = last.invoices - first.invoices
    if events == 0:
        raise RuntimeError("the service finished during the warm-up, so it needs more events")
    return Measurement(events / (last.wall_s - first.wall_s), (last.cpu_s - first.cpu_s) / events * 1e6)


@contextmanager
def _run_service(arguments: list[str], variables: dict[str, str]) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    with TemporaryDirectory() as directory:
        log = Path(directory, "log")
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        environment = inherited | variables | dict.fromkeys(("XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"), directory)
        paths = [str(Path(__file__).parents[1]), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
        environment["PYTHONPATH"] = os.pathsep.join(os.path.abspath(path) for path in paths if path)
        with log.open("wb") as output:
            command = [sys.executable, "-P", *arguments]
            service = subprocess.Popen(command, cwd=directory, env=environment, stdout=output, stderr=output)
        try:
            yield service, log
        finally:
            service.terminate()
            try:
                service.wait(STOP_S)
            except subprocess.TimeoutExpired:
                service.kill()
                service.wait()


def _read_cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its descendants."""
    root = psutil.Process(pid)
    times = [process.cpu_times() for process in (root, *root.children(recursive=True))]
    return sum(cpu.user + cpu.system + cpu.children_user + cpu.children_system for cpu in times)
