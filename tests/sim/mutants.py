"""Can the simulation fail? Plants each bug in turn and looks for a seed that finds it: `make drill-mutants`."""

import argparse
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import click

# Each of these modules registers its bugs.
from . import planted_client, planted_node, planted_queues, planted_raft, planted_tables  # noqa: F401
from .plan import Outcome, run
from .planting import BUGS, planted

SEEDS_MAX = 200
MISFITS = ("AttributeError", "ImportError", "NameError", "TypeError")


def hunt(name: str, seeds_max: int = SEEDS_MAX) -> Outcome | None:
    """The first seed that finds the bug."""
    bug = BUGS[name]
    with planted(bug):
        for seed in range(seeds_max):
            outcome = run(seed, bug.feature)
            # The wrong function does not fit the product any more: that proves nothing about the simulation.
            assert outcome.check not in MISFITS, f"the planted bug {name!r} has to be fixed: {outcome.fault}"
            if outcome.fault is not None:
                return outcome
    return None


def main() -> int:
    """Look for all of them and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help="at most, for each bug")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--only", default="", help="bugs whose name contains this")
    options = parser.parse_args()
    names = [name for name in BUGS if options.only in name]
    survivors = 0
    click.echo("| planted bug | rule | found by | seed |\n|---|--:|---|--:|")
    with ProcessPoolExecutor(options.jobs) as pool:
        for name, outcome in zip(names, pool.map(partial(hunt, seeds_max=options.seeds), names), strict=True):
            survivors += outcome is None
            found = "**nothing** | -" if outcome is None else f"{outcome.check} | {outcome.seed}"
            click.echo(f"| {name} | {BUGS[name].rule} | {found} |")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
