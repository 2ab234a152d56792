"""Measures the statistics and the timeline of a large study, in which every job has its own run record."""

import os
import shutil
import subprocess
import time
from pathlib import Path
from random import Random
from typing import Final

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.client.connection.operations import report_pool
from penstock.protocol.runs import ALONE, Run

from .loads import NAME, PATIENCE_S, Figures, expect

JOBS: Final = 300_000
DRAWN: Final = 10_000  # The number of jobs in the timeline that the browser draws.
RANKS: Final = 32
LOOK_S: Final = 0.02


def study(jobs: int) -> Figures:
    """Return the time and peak memory of `job stats` and `job timeline`, and how long they delay other requests.

    `drawn_s` is the time in which Chromium opens a timeline. It is left out if Chromium is not installed.
    """
    figures: Figures = {}
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint, name="pool large on n1:1") as client:
        _finish(client, jobs)
        page = Path(daemon.folder, "timeline.html")
        job, out = [*PENSTOCK, "--endpoint", daemon.endpoint, "job"], ["--out", str(page)]
        for name, more in (("stats", []), ("timeline", out)):
            measured = _beside(client, [*job, name, f"{NAME}/0-{jobs - 1}", *more])
            figures |= {f"{name}_{key}": value for key, value in measured.items()}
        _beside(client, [*job, "timeline", f"{NAME}/0-{min(jobs, DRAWN) - 1}", *out])
        if chromium := shutil.which("chromium"):
            figures["drawn_s"] = _drawn_s(chromium, page)
    return figures


def _finish(client: penstock.Client, jobs: int) -> None:
    """Submit and complete jobs, with invented records of about a second each."""
    client.create_queue(NAME)
    client.submit_many(NAME, [{}] * jobs)
    client._run(report_pool(penstock.PoolInfo("n1", 1, "large", "ready", (NAME,), RANKS, 0, 0, 0, 0, "", 0)))
    random, began_us = Random(0), time.time_ns() // 1000
    with client.consumer(NAME, prefetch=0) as consumer:
        while jobs:
            messages = consumer.receive_many(500, timeout=PATIENCE_S)
            expect("jobs came", bool(messages), True)
            jobs -= len(messages)
            for message in messages:
                second, rank = divmod(message.offset, RANKS)
                times = began_us + second * 10**6, random.randrange(500_000, 10**6)
                message._delivery.runs.append(Run(message.offset, 1, *times, ALONE, None, 10**5, 10**8, (rank,)))
            consumer.complete_many(messages, [None] * len(messages)).wait()


def _beside(client: penstock.Client, command: list[str]) -> Figures:
    """Run a command, while `client` keeps sending requests."""
    began_s, delay_s = time.monotonic(), 0.0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        peak_kib = 0
        # The process is not reaped in the loop, so that its status file stays readable.
        while not os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            peak = Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()
            peak_kib, asked_s = int(peak[0]) if peak else peak_kib, time.monotonic()
            client.describe(NAME)
            delay_s = max(delay_s, time.monotonic() - asked_s)
            time.sleep(LOOK_S)
    expect("the exit code", process.returncode, 0)
    return {"s": time.monotonic() - began_s, "mb": peak_kib * 1024 / 1e6, "delay_s": delay_s}


def _drawn_s(chromium: str, file: Path) -> float:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"]).new_page()
        began_s = time.monotonic()
        page.goto(file.as_uri())
        page.wait_for_selector("canvas[data-visible]")
        return time.monotonic() - began_s
