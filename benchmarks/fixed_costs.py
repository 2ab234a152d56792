"""Measures what Penstock costs apart from the jobs themselves: its starts, short calls, commands and idle processes.

Penstock and its control run alternately, each with two workers. The ratio is Penstock's median wall time divided by the
control's.
"""

import argparse
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import psutil
from cells import format_cell, format_number

import penstock
from penstock.cli.local.private_cluster import wait_until

PENSTOCK = str(Path(sys.executable).with_name("penstock"))
FIRST_CALL = "\nwith executor: print(executor.submit(abs, -7).result(), flush=True)"
LOCAL = "import penstock; executor = penstock.Executor.local(max_workers=2)" + FIRST_CALL
STANDARD = (
    "from concurrent.futures import ProcessPoolExecutor; from multiprocessing import get_context\n"
    "executor = ProcessPoolExecutor(2, get_context('spawn'))" + FIRST_CALL
)
MODULE = "import penstock\n@penstock.task(queue='squares')\ndef square(x): return x * x\n"
COMMANDS = 300
SETTLE_S, IDLE_S = 7.0, 10.0
Trial = Callable[[], float]


def report(title: str, control: str, pairs: list[tuple[float, float]]) -> None:
    ours, theirs = ([1000 * seconds for seconds in each] for each in zip(*pairs, strict=True))
    ratio = format_number(median(ours) / median(theirs))
    sys.stdout.write(f"| {title} | {control} | {format_cell(ours, ' ms')} | {format_cell(theirs, ' ms')} | {ratio} |\n")
    sys.stdout.flush()


def take_turns(rounds: int, ours: Trial, theirs: Trial) -> list[tuple[float, float]]:
    """Return the times of both trials in each round, after a round that warms them up."""
    return [(ours(), theirs()) for _ in range(rounds + 1)][1:]


def time_call(function: Callable[..., object], *args: object) -> float:
    began_s = time.perf_counter()
    function(*args)
    return time.perf_counter() - began_s


def time_command(*words: str) -> float:
    return time_call(partial(subprocess.run, words, check=True, capture_output=True))


def time_first_result(program: str) -> float:
    began_s = time.perf_counter()
    with subprocess.Popen([sys.executable, "-P", "-c", program], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"7\n"
        return time.perf_counter() - began_s


def negate(number: int) -> int:
    return -number


def negate_slowly(number: int) -> int:
    until_ns = time.thread_time_ns() + 1_000_000
    while time.thread_time_ns() < until_ns:
        continue
    return -number


def run_trips(executor: Executor) -> None:
    for number in range(150):
        assert executor.submit(abs, -number).result() == number


def run_maps(executor: Executor) -> None:
    for _ in range(10):
        assert sum(executor.map(negate_slowly, range(32))) == -496


def run_tiny_calls(executor: Executor) -> None:
    futures = [executor.submit(negate, number) for number in range(2000)]
    assert all(future.result() == -number for number, future in enumerate(futures))


def time_first_trips() -> float:
    with penstock.Executor.local(max_workers=2) as executor:
        executor.submit(abs, 0).result()
        return time_call(run_trips, executor)


def measure_executors(rounds: int) -> None:
    starts = take_turns(rounds, partial(time_first_result, LOCAL), partial(time_first_result, STANDARD))
    report("`Executor.local()`, from a new Python to the first result", "`ProcessPoolExecutor` with spawn", starts)
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as control:
        with penstock.Executor.local(max_workers=2) as local:
            for title, work in ("ten `map`s over 32 calls of 1 ms", run_maps), ("2,000 tiny calls", run_tiny_calls):
                pairs = take_turns(2 * rounds, partial(time_call, work, local), partial(time_call, work, control))
                report(title, "`ProcessPoolExecutor`", pairs)
        pairs = take_turns(rounds, time_first_trips, partial(time_call, run_trips, control))
        report("the first 150 round trips of a built-in function", "`ProcessPoolExecutor`", pairs)


@contextmanager
def run_up() -> Iterator[tuple[penstock.Client, psutil.Process]]:
    """Start `penstock up`, and yield once it has returned a result."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "squares.py").write_text(MODULE)
        os.environ["PENSTOCK_ENDPOINT"] = endpoint = f"ipc://{directory}/socket"
        command = [PENSTOCK, "up", "--no-web", "--tasks=squares", "--allow-commands", f"--listen={endpoint}"]
        with subprocess.Popen(command, cwd=directory, stderr=subprocess.DEVNULL) as process:
            try:
                wait_until(Path(directory, "socket").exists, "the broker listens")
                with penstock.connect(endpoint) as client:
                    client.create_queue("squares", exist_ok=True)
                    assert client.submit("squares", {"x": 3}).result(60) == 9
                    yield client, psutil.Process(process.pid)
            finally:
                process.terminate()


def time_up() -> float:
    began_s = time.perf_counter()
    with run_up():
        return time.perf_counter() - began_s


def count_wakeups(family: list[psutil.Process]) -> int:
    return sum(psutil.Process(it.id).num_ctx_switches().voluntary for each in family for it in each.threads())


def measure_up(rounds: int) -> None:
    starts = take_turns(rounds, time_up, partial(time_first_result, STANDARD))
    report("`penstock up --no-web` to the first result", "`ProcessPoolExecutor` with spawn", starts)
    with run_up() as (client, up):
        time.sleep(SETTLE_S)
        before = count_wakeups(family := [up, *up.children(recursive=True)])
        time.sleep(IDLE_S)
        wakeups = (count_wakeups(family) - before) / IDLE_S
        mib = sum(each.memory_full_info().pss for each in family) >> 20
        pooled = partial(time_call, lambda: client.submit_commands([["true"]] * COMMANDS).results(timeout=60))
        xargs = partial(time_command, "sh", "-c", f"seq {COMMANDS} | xargs -n1 -P2 true")
        report(f"{COMMANDS} short commands on a running pool", "`xargs -P`", take_turns(rounds, pooled, xargs))
        bare = partial(time_command, sys.executable, "-c", "pass")
        for word in "--help", "status":
            pairs = take_turns(2 * rounds, partial(time_command, PENSTOCK, word), bare)
            report(f"`penstock {word}`", "`python -c pass`", pairs)
    sys.stdout.write(
        f"\nIn {IDLE_S:.0f} idle seconds, `up --no-web` used {mib} MiB, and woke up {wakeups:.0f} times a second.\n"
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=6)
    count = parser.parse_args().rounds
    sys.stdout.write("| wall time | control | Penstock | the control | ratio |\n|---|---|--:|--:|--:|\n")
    measure_executors(count)
    measure_up(count)
