"""Many power cuts: `python -P -m powercut.run --images 100 --seed 1` with tests/ on the path."""

import argparse
import sys
import time

import click
from faults.conftest import a_folder

from powercut.power_cuts import record_one, record_slow_three, record_three

ROUNDS = 400


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--images", type=int, default=100, help="of one broker; a third of it of clusters")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    failed = 0
    for what, record, images, alone in (
        ("one broker", record_one, options.images, False),
        ("all nodes of three", record_three, options.images // 3, False),
        ("one node of three", record_three, options.images // 3, True),
        ("all nodes of three with slow disks", record_slow_three, options.images // 3, False),
        ("one node of three with slow disks", record_slow_three, options.images // 3, True),
    ):
        began = time.monotonic()
        with a_folder() as folder:
            recording = record(folder, options.seed, ROUNDS)
            for failure in recording.failures(images, options.seed, alone):
                failed += 1
                click.echo(f"{what}, seed {options.seed}: {failure}")
        facts = len(recording.history.facts)
        click.echo(f"{what}: {images} power cuts, {facts} confirmed changes, {time.monotonic() - began:.0f} s")
    click.echo(f"{failed} power cuts lost something" if failed else "nothing was lost")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
