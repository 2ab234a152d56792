"""The `penstock simulate` command, which tests the user's application under injected faults."""

import os
import sys
import time
from functools import partial
from pathlib import Path
from typing import Final

import click

from ...common.system import system
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import Command, Options

# This variable fixes the order in which Python iterates over a set of strings.
HASH_SEED_VARIABLE: Final = "PYTHONHASHSEED"


class SimulateCommand(Command):
    """The `simulate` command. It imports the slow simulation package to list the faults only when its help is shown."""

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        from ...testing.simulation.faults import Kind

        with formatter.section("Faults"):
            formatter.write_dl([(kind.name, kind.value) for kind in Kind])


@click.command(cls=SimulateCommand)
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--seeds", type=click.IntRange(1), default=1_000, help="Number of runs.  [default: 1000]")
@click.option("--first-seed", type=click.IntRange(0), default=0, help="The seed of the first run.  [default: 0]")
@click.option("--seed", help="Repeat only the run with this seed, as printed after a failure.")
@click.option("--jobs", type=click.IntRange(1), help="Number of parallel processes.  [default: one per core]")
@click.option(
    "--fault", "faults", multiple=True, help="Inject only this type of fault. May be repeated.  [default: all]"
)
@click.pass_obj
def simulate(
    options: Options,
    file: Path,
    seeds: int,
    first_seed: int,
    seed: str | None,
    jobs: int | None,
    faults: tuple[str, ...],
) -> int:
    """Test your tasks and consumers under simulated faults.

    FILE is a Python file that uses the decorators of penstock.testing. @setup functions run first and create the
    queues. Each @process function runs as a separate simulated program, such as a consumer. @invariant functions assert
    what must be true at the end. Queues of a @penstock.task get workers automatically.

    Each run has a seed that determines all its faults. At the first run that breaks an invariant, the command prints
    what happened, with as few faults as possible, and exits with 1.

    The simulation needs no broker and never connects to one. With --seed, you can use breakpoint() in your functions.

    \b
    Example:
      penstock simulate shop_simulation.py --seeds 5000
    """
    # Restart Python with a fixed hash seed, so that runs are reproducible. Do not restart under a debugger or tracer.
    if HASH_SEED_VARIABLE not in os.environ and sys.gettrace() is None:
        os.environ[HASH_SEED_VARIABLE] = "0"
        os.execv(sys.executable, [sys.executable, "-P", "-m", "penstock.cli", *sys.argv[1:]])

    from ...testing import SimulationFailed  # Imported late to keep startup fast.
    from ...testing import simulate as play

    started_s = time.monotonic()
    try:
        if seed is not None:  # Show no progress bar, because it would get in the way of a debugger.
            play(file, seed=seed, faults=faults)
        else:
            with output.make_progress_bar() as progress:
                on_run_end = partial(progress.advance, progress.add_task("runs", total=seeds))
                play(
                    file,
                    seeds,
                    first_seed=first_seed,
                    faults=faults,
                    jobs=jobs or system.cores(),
                    played=on_run_end,
                )
    except SimulationFailed as failure:
        if options.json:
            output.print_json({"seed": failure.seed, "story": str(failure)})
        else:
            output.print_text(f"{failure}\n")
        output.print_note(f"to repeat it: penstock simulate {file} --seed {failure.seed}")
        return FAILED

    runs = 1 if seed is not None else seeds
    output.print_note(f"no failure in {runs} runs, {runs / (time.monotonic() - started_s):.0f} runs/s")
    return OK
