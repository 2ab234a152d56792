"""Measures all cases for one system, and prints them as JSON. Its arguments are the system and the number of jobs."""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from statistics import median
from typing import Any

import psutil
import uvloop
from brokers.penstock_node import Penstock
from brokers.redis_streams import RedisStreams

WAIT_S = 120


class Trial:
    """Runs jobs on `system`, which is one of the modules `on_*`. Job `n` is `jobs[n]`."""

    def __init__(self, system: Any) -> None:
        self.system, self.runs = system, import_module("task_queues.jobs").runs
        self.jobs: dict[int, Any] = {}

    async def one_by_one(self, task: Any, count: int) -> None:
        enqueue = getattr(self.system, "enqueue", None)
        for n in range(len(self.jobs), len(self.jobs) + count):
            self.jobs[n] = enqueue(task, n) if enqueue else await self.system.aenqueue(task, n)

    async def concurrently(self, task: Any, count: int) -> None:
        numbers = iter(range(len(self.jobs), len(self.jobs) + count))

        async def submit() -> None:
            for n in numbers:
                self.jobs[n] = await self.system.aenqueue(task, n)

        await asyncio.gather(*(submit() for _ in range(50)))

    @contextmanager
    def workers(self, width: int) -> Iterator[None]:
        env = os.environ | {"BENCH_WIDTH": str(width)}
        started = [subprocess.Popen(it.split(), env=env, stdout=sys.stderr) for it in self.system.workers(width)]
        try:
            yield
        finally:
            family = [it for root in started for it in (psutil.Process(root.pid), *_descendants(root.pid))]
            for root in started:
                root.terminate()
            for process in psutil.wait_procs(family, timeout=10)[1]:
                process.kill()

    async def finish(self) -> float:
        """Wait until every result is stored, and return that time. Raises RuntimeError if a job went wrong."""
        count = len(self.jobs)
        await _until(lambda: self.runs.find(b"\0", 0, count) < 0)
        async with asyncio.timeout(WAIT_S):
            while not await self.system.has_results(count):
                await asyncio.sleep(0.002)
        end_s, sample = time.monotonic(), range(count - 1, 0, -max(1, count // 20))
        if {*self.runs[:count]} != {1} or [-await self.system.result(self.jobs[n]) for n in sample] != [*sample]:
            raise RuntimeError("a job ran twice or has a wrong result")
        return end_s

    async def measure(self, count: int) -> dict[str, float]:
        system, found = self.system, {}
        if hasattr(system, "start"):
            await system.start()
        await self.one_by_one(system.nap, 1)
        await self.concurrently(system.empty, 100)
        for case, fill, task, width in (
            ("one", self.one_by_one, system.empty, 100),
            ("many", self.concurrently, system.empty, 100),
            ("naps", self.concurrently, system.nap, 500),
        ):
            first, start_s = len(self.jobs), time.monotonic()
            await fill(task, count)
            found[f"enqueue_{case}"] = count / (time.monotonic() - start_s)
            with self.workers(width):
                await _until(lambda first=first: self.runs.find(b"\1", first) >= 0)
                start_s = time.monotonic()
                found[f"drain_{case}"] = count / (await self.finish() - start_s)
                if case == "many":
                    found |= await self.with_running_workers(count)
        return found

    async def with_running_workers(self, count: int) -> dict[str, float]:
        times_ms = []
        for _ in range(100):
            start_s = time.monotonic()
            await self.one_by_one(self.system.empty, 1)
            await self.system.result(self.jobs[len(self.jobs) - 1])
            times_ms.append((time.monotonic() - start_s) * 1000)
        start_s = time.monotonic()
        await self.concurrently(self.system.empty, count)
        rate = count / (await self.finish() - start_s)
        memory = sum(process.memory_full_info().pss for process in _descendants(os.getpid())) / 2**20
        return {"round_trip": median(times_ms), "both": rate, "memory": memory}


def _descendants(pid: int) -> list[psutil.Process]:
    return psutil.Process(pid).children(recursive=True)


async def _until(is_true: Callable[[], bool]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not is_true():
            await asyncio.sleep(0.002)


def main(name: str, count: int) -> None:
    server = Penstock() if name == "penstock" else RedisStreams()
    with server.running(), tempfile.NamedTemporaryFile() as runs:
        runs.truncate(4 * count + 1000)
        os.environ.update(BENCH_PORT=str(server.port), BENCH_WIDTH="100", BENCH_RUNS=runs.name)
        os.environ["PENSTOCK_ENDPOINT"] = f"tcp://127.0.0.1:{server.port}"
        os.environ["PATH"] = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        sys.stdout.write(json.dumps(uvloop.run(Trial(import_module(f"task_queues.on_{name}")).measure(count))))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
