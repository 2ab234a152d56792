"""The command line `python -m job_results`, which runs all services with their own broker, or a single service."""

from pathlib import Path

import click
from shared.advice import Application
from shared.local import Local, for_shell
from shared.options import up_options
from shared.web import serve

import penstock

from . import drill as drills
from . import masterdata as records
from .run import MASTERDATA, PEOPLE, start
from .service import job_results, read_settings

port_option = click.option("--port", type=int, help="Instead of the one in config.ini.")


@click.group(cls=Application)
def cli() -> None:
    """Serve queues of jobs and results over HTTP. Start with `up`."""


@cli.command()
@up_options(nodes=1)
@port_option
def up(nodes: int, folder: Path | None, port: int | None) -> None:
    """Start a broker, the master data service and the queue service on this machine."""
    port = port or read_settings().port
    with Local([*PEOPLE, MASTERDATA], {}, nodes, folder) as local:
        start(local, port)
        url, file = f"127.0.0.1:{port}", local.cluster.folder / "names"
        file.touch(0o600)
        names = [user.name for user in PEOPLE if local.has(user.name)]
        file.write_text(f"URL={url}\n" + "".join(f"{name.upper()}={name}:{local.token(name)}\n" for name in names))
        click.echo("In another terminal, be $ADA, an administrator, $MAX, a manager, or $OLGA, who may do nothing:\n")
        click.echo(f"    . {for_shell(file)}")
        click.echo('    curl -u $ADA $URL/jobs --json \'{"queue": "risk"}\'')
        click.echo(f"\nREADME.md goes on from here, and http://{url}/docs has all requests. {local.ending}")
        local.wait()


@cli.command()
@click.argument("address")
@port_option
@click.option("--masterdata", is_flag=True, help="A masterdata service keeps the records. Without it, this one does.")
def service(address: str, port: int | None, masterdata: bool) -> None:
    """Run only the queue service. ADDRESS is what `penstock address` prints for a broker that has users."""
    settings = read_settings()
    serve(job_results(address, settings, records.tell if masterdata else records.keep), port or settings.port)


@cli.command()
def masterdata() -> None:
    """Run only the master data service. You must be logged in to the broker as a manager."""
    with penstock.connect() as client:
        records.run(client)


@cli.command()
@click.option("--jobs", default=1000, show_default=True)
def drill(jobs: int) -> None:
    """Kill the services and the primary node in turn while jobs are pushed and pulled, then account for every job."""
    click.echo(drills.run(jobs))


if __name__ == "__main__":
    cli()
