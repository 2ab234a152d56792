"""`xargs -P`, which only starts the commands. Its rate is the limit for any system that runs them."""

import subprocess

from .measure import WAIT_S, WORKERS, Metrics, Sizes, command_rate


def measure(sizes: Sizes) -> Metrics:
    return measure_program(["xargs", "-P", str(WORKERS), "-n", "1"], sizes)


def measure_program(words: list[str], sizes: Sizes) -> Metrics:
    """Measure a program that runs a command for each line of stdin, and exits with an error if any of them fails."""

    def commands(count: int) -> int:
        subprocess.run([*words, "true"], input=b"0\n" * count, timeout=WAIT_S, check=True)
        return count

    return {"commands": command_rate(commands, sizes)}
