"""Many seeds on all cores: `python -P -m sim.run --seeds 1000` with tests/ on the path.

Each commit begins at seeds of its own, so that not the same ones are played again and again.
"""

import argparse
import gc
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import click

from .features import FEATURES
from .plan import Outcome, run
from .tally import BACKGROUND, COMMON, MERGING, THINNING, Tally

COUNTED = (COMMON, MERGING, THINNING, BACKGROUND, *sorted(feature.name for feature in FEATURES))
COMPLETE_SEEDS = 100  # In a run of this many seeds, every feature must succeed.
EXTRA_SEEDS = 100  # At most this many further seeds give the features that have not succeeded another chance.
ID_DIGITS = 7  # of the commit's id: so many that two commits hardly ever share seeds, and short enough to type
YOUNG_OBJECTS = 100_000  # between two collections of garbage; as they come, these take a tenth of the time


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first-seed", type=int, help="by default a number made of the commit's id")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--keep-going", action="store_true", help="count the failures, do not stop at the first")
    options = parser.parse_args()
    first_seed, reason = choose_first_seed() if options.first_seed is None else (options.first_seed, "as asked")
    click.echo(f"{options.seeds} seeds from {first_seed} on ({reason}); again: {command(options.seeds, first_seed)}")
    seeds = range(first_seed, first_seed + options.seeds)
    began = time.monotonic()
    failed: list[Outcome] = []
    tally = Tally()
    acked = answered = terms = worst_ms = thinned = 0
    # Unlike multiprocessing.Pool it sends so if a worker dies, and does not wait forever.
    with ProcessPoolExecutor(options.jobs, initializer=gc.set_threshold, initargs=(YOUNG_OBJECTS,)) as pool:
        for done, outcome in enumerate(pool.map(run, seeds, chunksize=5), 1):
            acked, answered, terms = acked + outcome.acked, answered + outcome.answered, terms + outcome.terms
            worst_ms = max(worst_ms, outcome.recovery_ms)
            thinned += outcome.thinned
            tally.add(outcome.tally)
            if outcome.fault is not None:
                failed.append(outcome)
                click.echo(f"seed {outcome.seed}: {outcome.fault}")
                if not options.keep_going:
                    pool.shutdown(wait=False, cancel_futures=True)
                    break
            if done % 50 == 0:
                click.echo(f"{done} of {len(seeds)} seeds, {time.monotonic() - began:.0f} s")
    if not failed and len(seeds) >= COMPLETE_SEEDS:
        failed = close_gaps(tally, seeds.stop)
    if failed:
        first = min(failed)
        again = command(1, first.seed) if first.seed in seeds else command(len(seeds), first_seed)
        click.echo(f"\n{first.story}\n\nseed {first.seed}: {first.fault}\nagain: {again}")
        return 1
    if not report_features(tally, len(seeds)):
        return 1
    click.echo(
        f"{len(seeds)} seeds held in {time.monotonic() - began:.0f} s: {acked} writes acknowledged, "
        f"{answered} reads answered, {thinned} entries thinned, {terms} terms; slowest recovery {worst_ms} ms"
    )
    return 0


def close_gaps(tally: Tally, first_seed: int) -> list[Outcome]:
    """Play further seeds of each feature that has not succeeded yet, and return the seeds that failed.

    A short run has only a few seeds of each feature, and their storms may have refused everything by chance.
    """
    feature_names = {feature.name for feature in FEATURES}
    for seed in range(first_seed, first_seed + EXTRA_SEEDS):
        gaps = tally.find_gaps(COUNTED)
        if not gaps:
            break

        click.echo(f"not succeeded yet: {gaps[0]}; playing seed {seed} for it")
        outcome = run(seed, gaps[0].feature if gaps[0].feature in feature_names else "")
        if outcome.fault is not None:
            return [outcome]
        tally.add(outcome.tally)
    return []


def report_features(tally: Tally, seeds: int) -> bool:
    """Print how often each feature succeeded, and return whether that is enough for this number of seeds."""
    click.echo("\n".join(["Successes and tries of each feature:", *tally.describe(COUNTED)]))
    if seeds >= COMPLETE_SEEDS and (gaps := tally.find_gaps(COUNTED)):
        names = ", ".join(map(str, gaps))
        click.echo(f"These never succeeded in {seeds} seeds, so the simulation does not test them: {names}")
        return False
    return True


def choose_first_seed(folder: Path = Path(__file__).parent) -> tuple[int, str]:
    """Where to begin if nobody says so, and why there."""
    try:
        asked = subprocess.run(["git", "rev-parse", "HEAD"], cwd=folder, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return int(time.time()), "the time: there is no git to ask for the commit"
    if asked.returncode != 0:
        return int(time.time()), "the time: this is no git checkout with a commit"
    commit = asked.stdout[:ID_DIGITS]
    return int(commit, 16), f"made of the id of commit {commit}"


def command(seeds: int, first_seed: int) -> str:
    """What plays these seeds again."""
    return f"make sim SEEDS={seeds} FIRST_SEED={first_seed}"


if __name__ == "__main__":
    sys.exit(main())
