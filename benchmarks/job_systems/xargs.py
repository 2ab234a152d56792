"""`xargs -P`, which only starts the commands. Its rate is the limit for any system that runs them."""

from __future__ import annotations

import subprocess

from .measure import WAIT_S, WORKERS, Metrics, Sizes, command_rate


def measure(sizes: Sizes) -> Metrics:
    def commands(count: int) -> int:
        # xargs exits with an error if any of its commands fails.
        subprocess.run(
            ["xargs", "-P", str(WORKERS), "-n", "1", "true"], input=b"0\n" * count, timeout=WAIT_S, check=True
        )
        return count

    return {"commands": command_rate(commands, sizes)}
