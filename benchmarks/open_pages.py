"""Measure the cost of the web console when the broker has very many queues and jobs.

`make bench-console` prints how long pages take to load for the first time, and how much CPU the broker and the web
process use for open browser tabs. Each tab is simulated by opening an event stream, as a browser does. Some queues
receive messages, so that there is something to refresh. The CPU usage of this traffic without tabs is subtracted.
"""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final, NamedTuple

import click
import httpx2
import psutil

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import spawn, stop

TABS: Final = ("/", "/queues", "/queues/busy.0", "/jobs?queue=jobs", "/pools")
BUSY: Final = 50  # The number of queues that receive messages during the measurement.
PAUSE_S: Final = 0.5
JOBS_PER_QUEUE: Final = 100  # This is an average, because all the jobs are put in a single queue.
BATCH: Final = 5_000  # The number of jobs that are submitted per call.
AT_ONCE: Final = 200  # The number of queues that are created concurrently.
START_S: Final = 60.0
STREAM: Final = {"Accept": "text/event-stream"}


class Figures(NamedTuple):
    """The results of the benchmark.

    `first_ms` is the load time of the first page after the web process starts, and `pages_ms` is the load time of the
    slowest other page. The percentages are the share of one core that all tabs use together. `event_bytes` is the
    number of bytes that one tab receives per second.
    """

    queues: int
    jobs: int
    first_ms: int
    pages_ms: int
    daemon_percent: float
    web_percent: float
    event_bytes: int


async def measure(queues: int, jobs: int, seconds: float) -> Figures:
    with PrivateDaemon() as daemon:
        async with penstock.connect_async(daemon.endpoint, name="load") as client:
            await _fill(client, queues, jobs)
            with web(daemon.endpoint) as (url, key, web_pid):
                processes = psutil.Process(daemon.pid), psutil.Process(web_pid)
                headers = {"Authorization": f"Bearer {key}"}
                async with httpx2.AsyncClient(base_url=url, headers=headers, timeout=START_S) as browser:
                    first_ms, *others = [await _time_ms(browser, path) for path in TABS]
                    async with _traffic(client):
                        before, _ = await _percent(processes, seconds)
                        streams = [asyncio.create_task(_follow(browser, path)) for path in TABS]
                        await asyncio.sleep(PAUSE_S)
                        daemon_percent, web_percent = await _percent(processes, seconds)
                        for stream in streams:
                            stream.cancel()
                        received = await asyncio.gather(*streams)
    return Figures(
        queues, jobs, first_ms, max(others), round(daemon_percent - before, 1), round(web_percent, 1),
        round(sum(received) / len(TABS) / (seconds + PAUSE_S)),
    )  # fmt: skip


async def _fill(client: penstock.AsyncClient, queues: int, jobs: int) -> None:
    names = ["jobs", *(f"busy.{number}" for number in range(BUSY)), *(f"idle.{number}" for number in range(queues))]
    for first in range(0, len(names), AT_ONCE):
        await asyncio.gather(*(client.create_queue(name) for name in names[first : first + AT_ONCE]))
    for first in range(0, jobs, BATCH):
        await client.submit_many("jobs", [{"frame": number} for number in range(first, min(jobs, first + BATCH))])


@contextmanager
def web(endpoint: str) -> Iterator[tuple[str, str, int]]:
    """Run a web console process for the duration of the block, and yield its URL, access key and process id."""
    with tempfile.TemporaryFile("w+") as log:
        process = spawn(["web", "--json", "--endpoint", endpoint, "--listen", "127.0.0.1:0"], log)
        try:
            deadline, text = time.monotonic() + START_S, ""
            while not text.endswith("\n") and process.poll() is None and time.monotonic() < deadline:
                time.sleep(0.05)
                log.seek(0)
                text = log.read()
            url, _, key = json.loads(text)["url"].partition("?key=")
            yield url.rstrip("/"), key, process.pid
        finally:
            stop(process)


async def _time_ms(browser: httpx2.AsyncClient, path: str) -> int:
    began = time.monotonic()
    (await browser.get(path)).raise_for_status()
    return round(1000 * (time.monotonic() - began))


async def _follow(browser: httpx2.AsyncClient, path: str) -> int:
    """Keep a tab open until the task is cancelled, and return the number of bytes received."""
    received = 0
    with suppress(asyncio.CancelledError):
        async with browser.stream("GET", path, headers=STREAM) as answer:
            async for part in answer.aiter_raw():
                received += len(part)
    return received


@asynccontextmanager
async def _traffic(client: penstock.AsyncClient) -> AsyncIterator[None]:
    """Keep sending a few messages to each busy queue for the duration of the block."""

    async def send() -> None:
        while True:
            for number in range(BUSY):
                await client.submit_many(f"busy.{number}", [{}] * 5)
            await asyncio.sleep(PAUSE_S)

    sending = asyncio.create_task(send())
    try:
        yield
    finally:
        sending.cancel()
        with suppress(asyncio.CancelledError):
            await sending


async def _percent(processes: tuple[psutil.Process, ...], seconds: float) -> list[float]:
    """Measure the CPU usage of each process over `seconds`, as a percentage of one core."""
    before, began = [_cpu_s(process) for process in processes], time.monotonic()
    await asyncio.sleep(seconds)
    elapsed_s = time.monotonic() - began
    return [100 * (_cpu_s(process) - start) / elapsed_s for process, start in zip(processes, before, strict=True)]


def _cpu_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make bench-console", description=__doc__)
    parser.add_argument("--queues", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=30.0)
    arguments = parser.parse_args()
    figures = asyncio.run(measure(arguments.queues, JOBS_PER_QUEUE * arguments.queues, arguments.seconds))
    for name, value in figures._asdict().items():
        click.echo(f"{name:<16}{value:>12,}")


if __name__ == "__main__":
    main()
