"""The interactive shell that customers use."""

import re
from typing import Any

import click
from shared.errors import Refused

import penstock

from .contact import POSTAL_CODES, mistake
from .shop import DELIVERY, REQUESTS

ATTEMPTS, WAIT_S = 5, 5
# The shell asks for the fields in this order, as they would appear on a letter.
FIELDS = "first_name", "last_name", "phone", "address", "country", "postal_code"
DELIVERIES = click.Choice(list(DELIVERY), case_sensitive=False)
HELP = """\
  2 margherita     have 2 margherita in your cart; 0 margherita: none
  menu             what there is now
  cart             what you have in your cart
  order            look at your order, and place it
  orders           what you have ordered
  active           what the kitchen has not cooked, and how long you can cancel it
  cancel NUMBER    cancel one of these
  contact          who you are, and where you live
  exit"""


def ask(client: penstock.Client, name: str, **arguments: Any) -> Any:
    """Send a request to the shop and return the response.

    Every request is safe to repeat, so this function retries if a response is lost. Raises Refused with a message for
    the customer if the shop rejects the request, and Timeout or NoQuorum if the shop does not respond.
    """
    for attempt in range(1, ATTEMPTS + 1):
        try:
            answer = client.call(REQUESTS, (name, arguments), timeout=WAIT_S)
            break
        except penstock.PenstockError as error:
            if attempt == ATTEMPTS or not error.retryable:
                raise
            click.echo(f"The shop does not answer. I ask again ({attempt} of {ATTEMPTS - 1}) ...", err=True)
    if "refused" in answer:
        raise Refused(**answer["refused"])
    return answer["answer"]


class Shell:
    """A customer's shell session. The shop keeps the cart, so it is still there when the shell is restarted."""

    def __init__(self, client: penstock.Client) -> None:
        self.client = client
        self.is_contact_confirmed = False  # A confirmation lasts for one order.

    def run(self) -> None:
        """Read and run commands until the customer types `exit`."""
        known = ask(self.client, "contact")
        if known is None:
            click.echo("Welcome! Who are you, and where do you live?")
            self.contact({})
        else:
            click.echo(f"Welcome back, {known['first_name']}! ", nl=False)
            self.confirm_contact(known)
        self.menu()
        if cart := ask(self.client, "cart"):
            click.echo(cart_text(cart))
        click.echo(f"What would you like?\n{HELP}")
        while True:
            try:
                words = click.prompt("", default="menu", show_default=False, prompt_suffix="> ").split() or ["menu"]
            except click.Abort:  # The customer pressed Ctrl-C or Ctrl-D.
                words = ["exit"]
                click.echo()
            if " ".join(words).lower() in ("exit", "quit"):
                return
            try:
                self.obey(words)
            except Refused as refusal:
                click.secho(f"Sorry: {in_short(refusal)}.", fg="yellow")
            except click.Abort:  # Ctrl-C cancels the current command but does not exit the shell.
                click.echo()

    def obey(self, words: list[str]) -> None:
        match [words[0].lower(), *words[1:]]:
            case ["menu"]:
                self.menu()
            case ["cart"]:
                click.echo(cart_text(ask(self.client, "cart")))
            case ["order"]:
                self.order()
            case ["orders"]:
                self.orders({"active", "cooked", "cancelled"})
            case ["active"]:
                self.orders({"active"})
            case ["contact"]:
                self.contact(ask(self.client, "contact") or {})
            case ["cancel", number]:
                click.echo(order_text(ask(self.client, "cancel", number=number.removeprefix("#"))))
            case [count, *product] if count.isdecimal() and product:
                click.echo(cart_text(ask(self.client, "put_in_cart", product=" ".join(product), count=count)))
            case ["help" | "?"]:
                click.echo(HELP)
            case _:
                click.echo(f"This is no command, but these are:\n{HELP}")

    def confirm_contact(self, known: dict[str, str]) -> None:
        """Show the contact details, and let the customer confirm or correct them."""
        click.echo(f"We deliver to:\n  {contact_text(known)}")
        if not click.confirm("Is that right?", default=True):
            self.contact(known)
        self.is_contact_confirmed = True

    def contact(self, known: dict[str, str]) -> None:
        """Prompt for each contact field until it is valid, and register the details with the shop.

        The shop validates the fields again, and may check postal codes more strictly. If it rejects some fields, the
        customer is asked for only those fields again.
        """
        given = {"country": "GB"} | known
        wrong = [*FIELDS]
        while wrong:
            for field in wrong:
                given[field] = self.field(field, given)
            try:
                click.echo(f"We deliver to {contact_text(ask(self.client, 'register', contact=given))}")
                self.is_contact_confirmed = True
                return
            except Refused as refusal:
                click.secho(f"Sorry: {in_short(refusal)}.", fg="yellow")
                refused = [place.rpartition(".")[2] for place in refusal.fields]
                given = {field: text for field, text in given.items() if field not in refused}
                wrong = refused or [*FIELDS]

    def field(self, name: str, given: dict[str, str]) -> str:
        """Prompt for one field until it is valid.

        A customer who skipped the country can type it in front of the postal code.
        """

        def check(answer: str) -> str:
            country, _, code = answer.strip().partition(" ")
            if name == "postal_code" and country.upper() in POSTAL_CODES and code:
                given["country"], answer = country.upper(), code
            if wrong := mistake(given | {name: answer}, name):
                if name == "postal_code":
                    wrong += (
                        f"; of another country, write {'GB SW1A 1AA' if given.get('country') == 'DE' else 'DE 10115'}"
                    )
                raise click.UsageError(wrong)  # This makes Click prompt again.
            return answer

        text = name.replace("_", " ").capitalize()
        if name == "country":
            text += f" ({', '.join(POSTAL_CODES)})"
        return str(click.prompt(text, default=given.get(name), value_proc=check))

    def menu(self) -> None:
        products = ask(self.client, "menu")
        width = max([12, *(len(product) + 1 for product, _, _ in products)])
        for product, price, left in products:
            click.echo(f"  {product:<{width}}{money(price)}   {f'{left} left' if left else 'sold out'}")

    def order(self) -> None:
        """Show the order, and place it if the customer confirms."""
        ask(self.client, "review")  # Fail early, before the customer has to choose a delivery method.
        if not self.is_contact_confirmed:
            self.confirm_contact(ask(self.client, "contact"))

        prices = ", ".join(f"{name} {money(price).strip()}" for name, price in DELIVERY.items())
        delivery = click.prompt(f"Delivery ({prices})", type=DELIVERIES, default="standard", show_choices=False)
        tip = click.prompt("Tip", default="0", value_proc=cents)
        order = ask(self.client, "review", delivery=delivery, tip=tip)
        click.echo(order_text(order))
        if click.confirm("Do you want to buy this?", default=True):
            bought = {name: order[name] for name in ("number", "delivery", "tip", "total")}
            self.is_contact_confirmed = False
            left_s = ask(self.client, "place_order", **bought)["cancel_s"]
            click.secho(
                f"Thank you! The kitchen begins in {left_s} s. Until then: cancel {order['number']}", fg="green"
            )

    def orders(self, statuses: set[str]) -> None:
        found = [order for order in ask(self.client, "orders") if order["status"] in statuses]
        click.echo("\n".join(map(order_text, found)) or "There are none.")


def in_short(refusal: Refused) -> str:
    """Return the error message without the shop's internal field names."""
    return "; ".join(refusal.fields.values()) or str(refusal)


def cart_text(cart: dict[str, int]) -> str:
    return f"In your cart: {', '.join(f'{count} {product}' for product, count in cart.items()) or 'nothing'}"


def money(cents: int) -> str:
    return f"{cents / 100:7.2f}"


def cents(amount: str) -> int:
    """Convert an amount that the customer typed, such as 1.50, to cents."""
    if not re.fullmatch(r"[0-9]{1,3}([.,][0-9]{1,2})?", amount.strip()):
        raise click.UsageError(f"{amount!r} is no amount below 1000, such as 1.50, or 0 for no tip")
    return round(100 * float(amount.replace(",", ".")))


def contact_text(contact: dict[str, str]) -> str:
    name, place = f"{contact['first_name']} {contact['last_name']}", f"{contact['postal_code']} {contact['country']}"
    return f"{name}, {contact['address']}, {place}, phone {contact['phone']}"


def order_text(order: dict[str, Any]) -> str:
    """Format an order with its items and its total."""
    lines = [f"Order {order['number']}, {order['status']}"]
    if "cancel_s" in order:
        lines[0] += (
            f": cancel it within {order['cancel_s']} s" if order["cancel_s"] else ": the kitchen is about to begin"
        )
    lines += [f"  {f'{count} {product}':<20}{money(count * price)}" for product, count, price in order["items"]]
    lines.append(f"  {order['delivery']:<20}{money(DELIVERY[order['delivery']])}")
    lines += [f"  {'tip':<20}{money(order['tip'])}"] if order["tip"] else []
    return "\n".join([*lines, f"  {'total':<20}{money(order['total'])}"])
