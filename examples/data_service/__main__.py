"""The command line `python -m data_service`, which runs the whole application or one of its parts."""

import os
import signal
import sqlite3
from contextlib import suppress
from pathlib import Path

import click
from shared.advice import Application
from shared.local import Local, for_shell, seen_from_here
from shared.options import up_options
from shared.web import serve

import penstock

from . import drill as drills
from . import worker as workers
from .database import SCHEMA, new_database
from .run import ROLES, USERS, start
from .service import data_service
from .workforce import Workforce

port_option = click.option("--port", default=8004, show_default=True)
window_option = click.option("--window", default=120.0, show_default=True, help="For so many seconds, reads count.")
most_option = click.option(
    "--most", type=click.IntRange(min=2), default=6, show_default=True, help="Workers, the master included."
)


@click.group(cls=Application)
def cli() -> None:
    """Run an SQL database as a service. Start with `up`."""


@cli.command()
@up_options(nodes=1)
@port_option
@window_option
@most_option
def up(nodes: int, folder: Path | None, port: int, window: float, most: int) -> None:
    """Start a broker, the service and the workers on this machine."""
    try:
        new_database().close()
    except sqlite3.Error as error:
        raise click.ClickException(f"{seen_from_here(SCHEMA)}: {error}") from error
    with Local(USERS, ROLES, nodes, folder) as local:
        start(local, port, window, most)
        url, file = f"127.0.0.1:{port}", local.cluster.folder / "names"
        file.touch(0o600)
        names = [name for name in ("rita", "wilma", "otto") if local.has(name)]
        file.write_text(f"URL={url}\n" + "".join(f"{name.upper()}={name}:{local.token(name)}\n" for name in names))
        click.echo("In another terminal, be $RITA, who reads, $WILMA, who writes, or $OTTO, who crashes workers:\n")
        click.echo(f"    . {for_shell(file)}")
        click.echo("    curl -u $WILMA $URL/write --json '{\"sql\": \"INSERT INTO riders (name) VALUES (?)\", "
                   "\"values\": [\"ana\"]}'")  # fmt: skip
        click.echo(f"\nREADME.md goes on from here, and http://{url} has a page to try things. {local.ending}")
        local.wait()


@cli.command()
@click.argument("address")
@port_option
def service(address: str, port: int) -> None:
    """Run only the HTTP service. ADDRESS is what `penstock address` prints for a broker that has users."""
    serve(data_service(address), port)


@cli.command()
@window_option
@most_option
def workforce(window: float, most: int) -> None:
    """Start and stop workers to match the number of reads."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), penstock.connect() as client:
        Workforce(client, window, most).run()


@cli.command()
def worker() -> None:
    """Run a single worker."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        workers.run()
    except KeyboardInterrupt:
        return
    except sqlite3.Error as error:  # The schema was changed and does not match the stored rows.
        raise SystemExit(f"the rows that are there do not fit {seen_from_here(SCHEMA)}: {error}") from error
    except penstock.PenstockError as error:
        raise SystemExit(f"worker {os.getpid()} ends: {error}") from error


@cli.command()
@click.option("--seconds", default=60.0, show_default=True)
def drill(seconds: float) -> None:
    """Kill masters, workers, services and primary nodes during reads and writes, then verify the data."""
    click.echo(drills.run(seconds))


if __name__ == "__main__":
    cli()
