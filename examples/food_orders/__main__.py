"""The command line `python -m food_orders`, which runs the shop, one of its processes, or a customer's shell."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
from shared.advice import Application
from shared.errors import Refused, told
from shared.local import Local, User, for_shell, python_command, seen_from_here
from shared.options import up_options
from shared.shells import patience, silent_client

import penstock
from penstock.client.login import contexts

from . import drill as drills
from . import server as processes
from .shell import Shell, money
from .shop import REGRET_S, ROLES, change_menu, open_shop

NODES = 3
# These variables take precedence over a token file, so the printed commands clear them.
CLEARED = "PENSTOCK_TOKEN= PENSTOCK_ENDPOINT="
USERS = [User("owner", "admin"), User("shop", "shop"), User("ana", "customer"), User("bob", "customer")]

regret_option = click.option(
    "--regret",
    type=click.FloatRange(0),
    default=REGRET_S,
    show_default=True,
    help="Seconds until the kitchen gets an order. So long, the customer can cancel it.",
)


def connect(role: str, patience: str = "1d") -> penstock.Client:
    """Connect as the user whose token is in PENSTOCK_TOKEN or PENSTOCK_TOKEN_FILE."""
    return penstock.connect(retry_for=patience, name=role)


@click.group(cls=Application)
def cli() -> None:
    """Run a shop that sells food. Start with `up`."""


@cli.command()
@up_options(nodes=NODES)
@click.option("--servers", default=2, show_default=True)
@regret_option
def up(nodes: int, folder: Path | None, servers: int, regret: float) -> None:
    """Open the shop on this machine: the broker, some servers and a kitchen."""
    with Local(USERS, ROLES, nodes, folder) as local:
        open_shop(local.admin)
        for number in range(1, servers + 1):
            local.run("shop", "food_orders", "server", f"server-{number}", "--regret", str(regret))
        local.run("shop", "food_orders", "kitchen")
        shop = python_command("food_orders")
        click.echo("The shop is open. To be a customer, run one of these in another terminal, in this directory:\n")
        for user in filter(local.has, ("ana", "bob")):
            file = for_shell(seen_from_here(local.token_file(user)))
            click.echo(f"    PENSTOCK_TOKEN_FILE={file} {CLEARED} {shop} order")
        if local.has("owner"):
            click.echo("\nOr be the owner:\n")
            file = for_shell(local.token_file("owner").absolute())
            # The variables are exported so that they also apply to the `penstock` command.
            click.echo(f"    export PENSTOCK_TOKEN_FILE={file} {CLEARED} PENSTOCK_USER=")
            click.echo(f"    {shop} change margherita --price 900 --more 5")
        click.echo(f"\n{local.ending}")
        local.wait()


@cli.command()
@click.argument("name")
@regret_option
def server(name: str, regret: float) -> None:
    """Answer the requests of customers. You can run any number of servers."""
    with connect(name) as client:
        processes.serve(client, regret)


@cli.command()
def kitchen() -> None:
    """Cook the orders."""
    with connect("kitchen") as client:
        processes.cook(client)


@contextmanager
def visiting(role: str) -> Iterator[penstock.Client]:
    """Connect to the shop, and turn exceptions in the block into messages that a customer can understand."""
    closed = "the shop does not answer: it is closed, or in trouble. Try again later"
    unknown = "the shop does not know you: begin with PENSTOCK_TOKEN_FILE=..., as `up` has printed it"
    if not contexts.load().tokens and not any(map(os.environ.get, ("PENSTOCK_TOKEN", "PENSTOCK_TOKEN_FILE"))):
        raise click.ClickException(unknown)
    try:
        with ExitStack() as stack:
            stack.enter_context(silent_client())
            with patience("The shop does not answer yet. I wait up to 25 s ..."):
                client = stack.enter_context(connect(role, "25s"))
            yield client
    except penstock.PenstockError as error:
        reason = told(error, Timeout=closed, NoQuorum=closed, Unauthenticated=unknown)
        raise click.ClickException(str(reason)) from error
    except Refused as refusal:
        raise click.ClickException(str(refusal)) from refusal


@cli.command()
def order() -> None:
    """Open the shop's shell as a customer."""
    with visiting("shell") as client:
        Shell(client).run()


class Cents(click.IntRange):
    name = "number of cents: write 500 for 5.00"  # Click inserts this name into "'5.00' is not a valid ...".


@cli.command()
@click.argument("product")
@click.option("--price", type=Cents(0), metavar="CENTS", help="500 is 5.00.")
@click.option("--more", default=0, help="How many there are in addition; below 0: how many are gone.")
@click.option("--new", is_flag=True, help="The product is not on the menu yet. It needs a price.")
def change(product: str, price: int | None, more: int, new: bool) -> None:
    """Change the menu as the owner. Customers see the change immediately."""
    with visiting("owner") as client:
        name, price, left = change_menu(client, product, price, more, new)
        click.echo(f"{name} costs {money(price).strip()}, and {left} are left.")


@cli.command()
@click.option("--kills", default=20, show_default=True)
def drill(kills: int) -> None:
    """Kill nodes, servers and customers while they work, then check that stock and orders agree."""
    click.echo(drills.run(kills))


@cli.command(hidden=True)
@click.argument("seed", type=int)
def customer(seed: int) -> None:
    """Run a simulated customer for the drill."""
    with connect("customer") as client:
        drills.buy(client, seed)


if __name__ == "__main__":
    cli()
