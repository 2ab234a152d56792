"""The command line `python -m forecast_office`, which runs the office, one of its services, or a shell."""

from pathlib import Path
from typing import TextIO

import click
from shared.advice import Application
from shared.errors import told
from shared.local import for_shell, python_command, seen_from_here
from shared.options import up_options
from shared.shells import patience, silent_client
from shared.web import serve

import penstock

from . import directory as directory_service
from . import drill as drills
from . import masterdata as masterdata_service
from . import queueing as queueing_service
from .names import PORT
from .office import Office
from .shell import Shell, sign_in
from .web import forecast_office


@click.group(cls=Application)
def cli() -> None:
    """Run an office that forecasts time series. Start with `up`."""


@cli.command()
@up_options(nodes=3)
@click.option("--port", default=PORT, show_default=True, help="Where the office speaks HTTP.")
def up(nodes: int, folder: Path | None, port: int) -> None:
    """Start the office on this machine."""
    with Office(nodes=nodes, folder=folder, port=port) as office:
        shell = f"{python_command('forecast_office')} shell {for_shell(seen_from_here(office.address_file))}"
        click.echo("The office is open. In another terminal, in this directory, sign in as the administrator:\n")
        click.echo(f"    {shell} --user admin")
        if office.first_password is not None:
            click.echo(f"\nThe password is\n\n    {office.first_password}")
        click.echo(f"\nPrograms use http://127.0.0.1:{port}, and http://127.0.0.1:{port}/docs has all requests.")
        click.echo(office.ending)
        office.wait()


@cli.command()
@click.argument("address", type=click.File())
@click.option("--user", prompt=True)
@click.option("--password", envvar="OFFICE_PASSWORD", help="Without it, you are asked until it is right.")
def shell(address: TextIO, user: str, password: str | None) -> None:
    """Sign in and open a shell. ADDRESS is the path of the address file that `up` prints."""
    where = address.read().strip()
    with silent_client(), signed_in(where, user, password) as client:
        Shell(where, client).cmdloop(f"Hello {user}! `help` lists the commands.")


def signed_in(address: str, user: str, password: str | None) -> penstock.Client:
    """Sign in and return the client. If `password` is not given, prompt until the user enters the correct one."""
    while True:
        typed = password or click.prompt("Password", hide_input=True)
        try:
            with patience("The office does not answer yet. I wait up to 25 s ..."):
                return sign_in(address, user, typed)
        except penstock.Unauthenticated as error:
            wrong = f"the password is wrong, or there is no {user}"
            if password:
                raise click.ClickException(wrong) from error
            click.secho(f"Sorry: {wrong}", fg="yellow")
        except penstock.PenstockError as error:
            raise click.ClickException(str(told(error, Timeout="the office is closed: start it with `up`"))) from error


@cli.command()
@click.argument("address")
@click.option("--port", default=PORT, show_default=True)
def web(address: str, port: int) -> None:
    """Run the office's HTTP API. ADDRESS is the address of the broker."""
    serve(forecast_office(address), port)


@cli.command()
def masterdata() -> None:
    """Run the service that stores jobs and results."""
    with penstock.connect(name="masterdata", retry_for="1d") as client:
        masterdata_service.run(client)


@cli.command()
def queueing() -> None:
    """Run the service that manages the job queues."""
    with penstock.connect(name="queueing", retry_for="1d") as client:
        queueing_service.run(client)


@cli.command()
def directory() -> None:
    """Run the service that looks up colleagues. It needs the rights of an administrator."""
    with penstock.connect(name="directory", retry_for="1d") as client:
        directory_service.run(client)


@cli.command()
@click.option("--kills", default=12, show_default=True)
def drill(kills: int) -> None:
    """Kill the services and the primary node in turn while two shells are in use, then verify the results."""
    click.echo(drills.run(kills))


if __name__ == "__main__":
    cli()
