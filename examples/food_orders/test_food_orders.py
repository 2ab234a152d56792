"""A shop on this machine, with customers who type."""

import re
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from click.testing import CliRunner
from pydantic import ValidationError
from shared.errors import Refused
from shared.local import Local, User
from shared.testing import running_up

import penstock
from food_orders import drill, shop
from food_orders.__main__ import cli
from food_orders.contact import CHECK_URL, Contact
from food_orders.shell import ask
from penstock.cli.local.private_cluster import wait_until

pytestmark = pytest.mark.slow  # quick tests cover its modules, too

NAMES = ("ana", "bob", "cleo", "dan")
Customer = Callable[..., Any]


@pytest.fixture(autouse=True)
def no_note_about_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, it would stand before the output that a test compares."""
    monkeypatch.setattr("shared.shells.SLOW_S", 3600)


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Local]:
    """A shop whose kitchen begins at once, but does not work yet. It was closed for a night, after Dan had come."""
    users, folder = [User("shop", "shop"), *(User(name, "customer") for name in NAMES)], tmp_path_factory.mktemp("shop")
    with Local(users, shop.ROLES, folder=folder) as local:
        shop.open_shop(local.admin)
        for name, arguments in (
            ("register", {"contact": drill.CONTACT}),
            ("put_in_cart", {"product": "Salad", "count": 2}),
        ):
            local.admin.transact(
                lambda t, name=name, arguments=arguments: shop.known[name](
                    shop.Visit("dan", local.admin, t, 0), **arguments
                )
            )
    with Local(users, shop.ROLES, folder=folder) as local:
        shop.open_shop(local.admin)
        local.admin.pause(shop.KITCHEN)
        local.run("shop", "food_orders", "server", "server-1", "--regret", "0")
        local.run("shop", "food_orders", "kitchen")
        yield local


@pytest.fixture(scope="module")
def customers(local: Local) -> Iterator[dict[str, Customer]]:
    clients = [penstock.connect(token=local.token(name)) for name in NAMES[1:3]]  # ana and dan type
    asking = [lambda name, client=client, **arguments: ask(client, name, **arguments) for client in clients]
    for each in asking:
        each("register", contact=drill.CONTACT)
    yield dict(zip(NAMES[1:3], asking, strict=True))
    for client in clients:
        client.close()


def stock(local: Local, product: str) -> int:
    row = local.admin.table(shop.STOCK).get(product)
    assert row is not None
    return int(row.value)


def place(customer: Customer, order: dict[str, Any]) -> Any:
    return customer("place_order", **{name: order[name] for name in ("number", "delivery", "tip", "total")})


@pytest.mark.long
def test_somebody_at_a_terminal_registers_orders_and_cancels(local: Local) -> None:
    runner = CliRunner(env={"PENSTOCK_TOKEN": local.token("ana")})
    fields = ["Ana", "Berg", "call me", "+44 20 7946 0000", "1 High Street", "GB", "nowhere", "sw1a1aa"]
    ordering = ["2 calzone", "1 salad", "1 pasta", "0 salad", "order", "Express", "yes", "1.50", "y"]
    result = runner.invoke(cli, ["order"], "\n".join([*fields, *ordering, "active", "exit", ""]))
    assert result.exit_code == 0, result.output
    for wrong in ("call me is no phone number", "NOWHERE is no postal code of GB", "'yes' is no amount"):
        assert wrong in result.output
    assert result.output.count("Last name: ") == 1  # only what was wrong is asked again
    assert "We deliver to Ana Berg, 1 High Street, SW1A 1AA GB" in result.output
    assert "there is no pasta on the menu" in result.output
    assert re.search(r"2 calzone +21.00\n +express +5.00\n +tip +1.50\n +total +27.50\n", result.output)
    assert stock(local, "calzone") == 6
    (number,) = re.findall(r"cancel (\d+)", result.output)

    again = runner.invoke(
        cli, ["order"], "\n".join(["y", "cancel it", f"cancel #{number}", "active", "orders", "exit", ""])
    )
    assert "Welcome back, Ana!" in again.output
    assert "Sorry: 'it' is no whole number." in again.output
    assert "There are none." in again.output
    assert again.output.count(f"Order {number}, cancelled") == 2
    assert stock(local, "calzone") == 8


def type_as(local: Local, user: str, *lines: str) -> str:
    """What somebody sees who types this."""
    runner = CliRunner(env={"PENSTOCK_TOKEN": local.token(user)})
    return runner.invoke(cli, ["order"], "\n".join([*lines, ""])).output


@pytest.mark.long
def test_the_shop_is_as_it_was_after_a_restart(local: Local) -> None:
    seen = type_as(local, "dan", "y", "order", "pickup", "0", "n", "quit")
    assert "Welcome back" in seen
    assert seen.index("In your cart: 2 salad\n") < seen.index("What would you like?")
    assert "2 salad" in seen


def test_after_a_refused_postal_code_only_that_is_asked_again(
    local: Local, monkeypatch: pytest.MonkeyPatch, customers: dict[str, Customer]
) -> None:
    """The shop knows more than the form: it may ask a service, which the customer cannot reach."""
    there_is_none = "there is no postal code N1 1AA in GB"
    refusals = [Refused(f"contact.postal_code: {there_is_none}", fields={"contact.postal_code": there_is_none})]

    def ask_shop(client: penstock.Client, name: str, **arguments: Any) -> Any:
        if name == "register" and refusals:
            raise refusals.pop()
        return ask(client, name, **arguments)

    monkeypatch.setattr("food_orders.shell.ask", ask_shop)
    fields = ["Dan", "Berg", "020 7946 0000", "1 High Street", "", "N1 1AA", "10115", "de 10115"]
    seen = type_as(local, "dan", "n", *fields, "exit")
    assert seen.count("Address") == 1
    assert f"Sorry: {there_is_none}." in seen
    assert "10115 is no postal code of GB; of another country, write DE 10115" in seen
    assert "We deliver to Dan Berg, 1 High Street, 10115 DE" in seen


def test_an_order_can_be_cancelled_until_it_is_cooked_and_says_how_long(local: Local) -> None:
    local.run("shop", "food_orders", "server", "patient", "--regret", "3600")
    local.programs[0].kill()  # `patient` has all requests now
    try:
        seen = type_as(local, "dan", "y", "1 MARGHERITA", "order", "pickup", "0", "y", "active", "exit")
    finally:
        local.programs.pop().stop()
        local.programs[0].start()
    (number,) = re.findall(r"The kitchen begins in 3[56]\d\d s. Until then: cancel (\d+)", seen)
    assert re.search(rf"Order {number}, active: cancel it within 3[56]\d\d s", seen)
    assert f"Order {number}, cancelled" in type_as(local, "dan", "y", f"cancel {number}", "exit")


def test_the_contact_details_are_confirmed_before_each_later_order(local: Local) -> None:
    buying = ["pickup", "0", "y"]
    moving = ["n", "", "", "", "2 Low Road", "", ""]
    lines = ["y", "1 funghi", "order", *buying, "1 funghi", "order", "y", *buying, "1 funghi", "order", *moving]
    seen = type_as(local, "dan", *lines, *buying, "exit")

    before_orders = seen.split("Thank you!")[:-1]
    assert [text.count("Is that right?") for text in before_orders] == [1, 1, 1]
    assert "2 Low Road, " in before_orders[2]
    cancelling = [f"cancel {number}" for number in re.findall(r"Until then: cancel (\d+)", seen)]
    assert type_as(local, "dan", "y", *cancelling, "exit").count(", cancelled") == 3


def test_two_want_the_last_one_and_one_reads_sold_out(local: Local, customers: dict[str, Customer]) -> None:
    bob, cleo = customers["bob"], customers["cleo"]
    local.admin.table(shop.STOCK).put("tiramisu", 1)
    reviewed = []
    for customer in (bob, cleo):
        customer("put_in_cart", product="tiramisu", count=1)
        reviewed.append(customer("review"))
    place(bob, reviewed[0])
    with pytest.raises(shop.Refused, match="tiramisu is sold out"):
        place(cleo, reviewed[1])
    assert cleo("cart") == {"tiramisu": 1}  # it is still there
    seen = type_as(local, "cleo", "y", "order", "0 tiramisu", "cart", "exit")
    assert "> order\nSorry: tiramisu is sold out (type 0 tiramisu to go on).\n" in seen  # and no delivery is asked for
    assert seen.count("In your cart: nothing") == 2
    assert stock(local, "tiramisu") == 0


def test_an_order_that_is_placed_twice_is_one_order(local: Local, customers: dict[str, Customer]) -> None:
    bob, before = customers["bob"], stock(local, "salad")
    bob("put_in_cart", product="salad", count=2)
    order = bob("review", delivery="pickup")
    first, second = place(bob, order), place(bob, order)
    assert first == second
    assert first.items() >= (order | {"status": "active"}).items()
    assert stock(local, "salad") == before - 2
    assert [each["number"] for each in bob("orders")].count(order["number"]) == 1
    for _ in range(2):
        assert bob("cancel", number=order["number"])["status"] == "cancelled"
    assert stock(local, "salad") == before


def test_nobody_pays_a_price_that_he_has_not_seen(local: Local, customers: dict[str, Customer]) -> None:
    bob = customers["bob"]
    bob("put_in_cart", product="funghi", count=1)
    order = bob("review")
    local.admin.table(shop.PRICES).put("funghi", 999)
    with pytest.raises(shop.Refused, match="prices have changed"):
        place(bob, order)
    assert place(bob, bob("review"))["total"] == 999 + shop.DELIVERY["standard"]


def test_the_kitchen_makes_an_order_once_and_then_it_is_too_late(local: Local, customers: dict[str, Customer]) -> None:
    cleo = customers["cleo"]
    cleo("put_in_cart", product="margherita", count=3)
    order = place(cleo, cleo("review"))
    local.admin.resume(shop.KITCHEN)
    wait_until(lambda: cleo("orders")[-1]["status"] == "cooked", "the kitchen does nothing", 30)
    with pytest.raises(shop.Refused, match="too late"):
        cleo("cancel", number=order["number"])
    cooked = local.admin.table(shop.COOKED).get("margherita")
    assert cooked is not None
    assert cooked.value == 3


def test_a_shell_asks_five_times_and_ends_with_an_error(local: Local, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("food_orders.shell.WAIT_S", 0.1)
    local.admin.pause(shop.REQUESTS)
    try:
        result = CliRunner(env={"PENSTOCK_TOKEN": local.token("ana")}).invoke(cli, ["order"])
    finally:
        local.admin.resume(shop.REQUESTS)
    assert result.exit_code == 1
    assert result.output.count("The shop does not answer. I ask again") == 4
    assert "Error: the shop does not answer" in result.output
    assert "food.requests" not in result.output


def test_a_stranger_is_told_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PENSTOCK_TOKEN", "PENSTOCK_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)
    assert "Error: the shop does not know you" in CliRunner().invoke(cli, ["order"]).output


def test_the_owner_changes_the_menu_and_mistakes_change_nothing(local: Local) -> None:
    def change(*words: str) -> str:
        return CliRunner(env={"PENSTOCK_TOKEN": local.token("admin")}).invoke(cli, ["change", *words]).output

    assert "there is no nix, but calzone" in change("nix", "--price", "3")
    assert "nix is new and needs a --price" in change("nix", "--new")
    assert "nix" not in {row.key for table in (shop.PRICES, shop.STOCK) for row in local.admin.table(table).scan()}
    assert "write 500 for 5.00" in change("nix", "--new", "--price", "5.00")
    assert change("nix", "--new", "--price", "3", "--more", "5") == "nix costs 0.03, and 5 are left.\n"
    assert change("nix", "--more", "-2") == "nix costs 0.03, and 3 are left.\n"
    assert "nix is on the menu" in change("Nix", "--new", "--price", "4")
    assert "only 3 nix left: --more -300 is too much" in change("nix", "--more", "-300", "--price", "4")
    assert stock(local, "nix") == 3
    assert {row.key: row.value for row in local.admin.table(shop.PRICES).scan()}["nix"] == 3


def test_customers_reach_nothing_but_the_requests(local: Local, customers: dict[str, Customer]) -> None:
    with penstock.connect(token=local.token("bob")) as bob, pytest.raises(penstock.PermissionDenied):
        bob.table(shop.STOCK).add("margherita", 1000)
    cleo = customers["cleo"]
    cleo("put_in_cart", product="salad", count=1)
    with pytest.raises(shop.Refused, match="no order"):
        customers["bob"]("cancel", number=place(cleo, cleo("review"))["number"])
    with pytest.raises(shop.Refused, match=r"count: .*100; visit"):
        customers["bob"]("put_in_cart", product="salad", count=101, visit="bob")
    with pytest.raises(shop.Refused, match="you can ask for menu"):
        customers["bob"]("open_shop")


@pytest.mark.parametrize(
    ("country", "code"),
    [("GB", "sw1a 1aa"), ("GB", "SW1A 1AA"), ("DE", "10115"), ("US", "20500-0003"), ("FR", "75001")],
)
def test_postal_codes_and_phones(country: str, code: str) -> None:
    fields = drill.CONTACT | {"country": country, "postal_code": code}
    assert Contact(**fields).postal_code == code.upper()
    for phone in ("+44 20 7946 0000", "(202) 456-1111"):
        assert Contact(**fields | {"phone": phone}).phone == phone
    with pytest.raises(ValidationError, match=f"no postal code of {country}"):
        Contact(**fields | {"postal_code": f"{code}0"})
    with pytest.raises(ValidationError) as wrong:
        Contact(**fields | {"phone": "call me", "last_name": " "})
    assert [each["loc"] for each in wrong.value.errors()] == [("last_name",), ("phone",)]


def test_a_service_may_check_postal_codes(monkeypatch: pytest.MonkeyPatch) -> None:
    class Service(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            bodies = {"/GB/N1%209GU": b"", "/GB/N1%203AA": b'{"result": false}', "/GB/N1%204AA": b'{"result": true}'}
            self.send_response(200 if self.path in bodies else 404 if self.path == "/GB/N1%201AA" else 500)
            self.end_headers()
            self.wfile.write(bodies.get(self.path, b""))

        def log_message(self, *_: Any) -> None: ...

    with HTTPServer(("127.0.0.1", 0), Service) as service:
        thread = Thread(target=service.serve_forever)
        thread.start()
        monkeypatch.setenv(CHECK_URL, f"http://127.0.0.1:{service.server_port}/{{country}}/{{code}}")
        try:
            Contact(**drill.CONTACT)
            Contact(**drill.CONTACT | {"postal_code": "N1 4AA"})
            for code in ("N1 1AA", "N1 3AA"):
                with pytest.raises(ValidationError, match=f"there is no postal code {code} in GB"):
                    Contact(**drill.CONTACT | {"postal_code": code})
            with pytest.raises(ValidationError, match="try again later"):
                Contact(**drill.CONTACT | {"postal_code": "N1 2AA"})
        finally:
            service.shutdown()
            thread.join()
    with pytest.raises(ValidationError, match="try again later"):  # nobody listens there any more
        Contact(**drill.CONTACT)


@pytest.mark.long
def test_the_printed_commands_work_with_awkward_paths_and_the_variables_of_another_daemon(tmp_path: Path) -> None:
    with running_up("food_orders", tmp_path, "--servers", "1") as up:
        assert "Welcome! Who are you" in up.paste(up.line("food_orders order"))
        penstock_command = up.line("food_orders change").partition(" -m ")[0] + " -m penstock.cli user list"
        seen = up.paste(up.line("export "), up.line("food_orders change"), penstock_command)
        assert "margherita costs 9.00, and 25 are left." in seen
        assert "customer" in seen


@pytest.mark.long
def test_the_books_balance_after_kills() -> None:
    assert drill.run(kills=4).endswith("the books balance")
