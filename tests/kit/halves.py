"""Runs the quick tests in two processes, and prints one total. The arguments are the directories of one half.

With pytest-xdist, both processes would compile and collect all tests, which costs as much as running a third of them.
"""

import re
import subprocess
import sys
import tempfile
import time
from collections import Counter

PYTEST = (sys.executable, "-P", "-m", "pytest", "-q", "--tier", "quick")
SUMMARY = re.compile(r"\d+ \w+(, \d+ \w+)* in [\d.]+s( \(.*\))?")


def relay(lines):
    """Print pytest's output without its summary, and return the counts of the summary."""
    held = ""  # A failed test can print such a line too, so only the last line counts.
    for line in lines:
        sys.stdout.write(held)
        held = line if SUMMARY.fullmatch(line.strip()) else ""
        if not held:
            sys.stdout.write(line)
        sys.stdout.flush()
    return Counter({word: int(count) for count, word in re.findall(r"(\d+) (\w+)", held) if word != "deselected"})


def main(half):
    start = time.monotonic()
    ignored = [f"--ignore={directory}" for directory in half]
    with tempfile.TemporaryFile("w+") as log:
        with (
            subprocess.Popen([*PYTEST, *half], stdout=log) as first,
            subprocess.Popen([*PYTEST, *ignored], stdout=subprocess.PIPE, text=True) as second,
        ):
            total = relay(second.stdout)
        log.seek(0)
        counts = relay(log)
    total += counts + Counter({"half did not finish": [bool(total), bool(counts)].count(False)})
    words = ", ".join(f"{count} {word}" for word, count in sorted(total.items()))
    sys.stdout.write(f"{words} in {time.monotonic() - start:.2f}s\n")
    return first.returncode or second.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
