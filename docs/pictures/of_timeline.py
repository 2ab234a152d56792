"""The picture of a timeline: a study on two pools, one of which is killed."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import sync_playwright

import penstock
from penstock.cli.local.processes import PENSTOCK
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

POOLS = {"workstation": 5, "node-17": 4}  # The ranks of each pool. The last pool is killed.
JOBS, KILLED_AFTER = 400, 140


def take(endpoints: list[str], folder: Path) -> None:
    """Write timeline.png into the directory."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        client = stack.enter_context(penstock.connect(endpoints))
        client.create_queue("study", max_failures=2)
        for name, ranks in POOLS.items():
            config = PoolConfig(tuple(endpoints), "study", "night", ranks, mpi=False, name=name, state_dir=directory)
            pool = spawn_pool(config, log=directory / f"{name}.log")
            stack.callback(pool.stop)
            pool.wait_ready()
        jobs = client.submit_many("study", [{"index": index} for index in range(JOBS)])
        jobs[KILLED_AFTER].wait()
        os.kill(pool.pid, signal.SIGKILL)
        jobs.wait()
        file = directory / "timeline.html"
        command = ["job", "timeline", jobs.id, "--out", str(file), "--endpoint", ",".join(endpoints)]
        subprocess.run([*PENSTOCK, *command], check=True)
        chromium = stack.enter_context(sync_playwright()).chromium
        browser = chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 1200, "height": 900})
        page.goto(file.as_uri())
        page.locator("#timeline").screenshot(path=folder / "timeline.png")
