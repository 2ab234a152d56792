"""Real pools run handlers, and treat them as they treat tasks."""

import subprocess
import sys

import pytest
from kit.django_project import MANAGE, project, start_pool  # noqa: F401
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow
# ruff: noqa: F811

# A handler notes its start, and runs until the file that the event names as its `gate` exists.
PLAIN = """
@penstock.handler("orders", group="billing", send_to="invoices", concurrency={concurrency})
def bill(order: dict) -> list:
    run(order["name"], order.get("gate"))
    return [order["name"], RELEASE]
"""
BLOCKING = PLAIN.replace("def bill", "async def bill")
ASYNC = BLOCKING.replace(
    """    run(order["name"], order.get("gate"))""",
    """    import asyncio
    run(order["name"], "")
    while "gate" in order and not (HOME / order["gate"]).exists():
        await asyncio.sleep(0.02)""",
)


def release(shop, number, code=PLAIN, concurrency=1):
    shop.release(number, more=f"RELEASE = {number}\n" + code.format(concurrency=concurrency))


def start(shop, *options, code=PLAIN, concurrency=1):
    release(shop, 1, code, concurrency)
    shop.client.create_queue("invoices", exist_ok=True)
    return shop.start(*options)


def send(client, name, headers=None, **fields):
    with client.producer("orders") as producer:
        producer.send_json({"name": name, **fields}, headers=headers)


def hold(shop, name):
    send(shop.client, name, gate=name)
    wait_until(lambda: name in shop.starts(), f"the message {name} starts")


def receive(client):
    with client.consumer("invoices") as consumer:
        message = consumer.receive(60)
        message.ack()
    return message


def wait_for_handler(shop, **expected):
    def find():
        handlers = [handler._asdict() for pool in shop.client.pools() for handler in pool.handlers]
        return [handler for handler in handlers if handler.items() >= expected.items()]

    wait_until(find, f"the handler has {expected}")
    return find()[0]


@pytest.mark.long
def test_a_handler_waits_for_its_output_and_finishes_its_message_before_a_restart(shop):
    release(shop, 1)
    shop.start("--grace=0s")
    assert "invoices does not exist" in wait_for_handler(shop, phase="waiting")["problem"]
    shop.client.create_queue("invoices")
    hold(shop, "long")
    send(shop.client, "next")

    release(shop, 2)
    command = shop.begin_restart("")
    wait_for_handler(shop, phase="stopping")
    shop.open("long")
    assert command.wait(60) == 0
    assert [receive(shop.client).json() for _ in range(2)] == [["long", 1], ["next", 2]]
    assert shop.starts() == ["long", "next"]


@pytest.mark.long
@pytest.mark.parametrize("code", [PLAIN, BLOCKING], ids=["plain", "async"])
def test_an_event_without_send_to_makes_its_input_a_dead_letter_at_once(shop, code):
    start(shop, code=code.replace(' group="billing", send_to="invoices",', "").replace(" -> list", ""))
    names = [f"order-{number}" for number in range(10)]
    for name in names:
        send(shop.client, name)
    wait_for_handler(shop, done=0, failed=10)
    wait_until(lambda: shop.client.describe("orders.dead").ready == 10, "all inputs are dead letters")
    assert sorted(shop.starts()) == names
    assert "has no send_to" in shop.client.peek("orders.dead")[0].all_headers["penstock-reason"]


@pytest.mark.long
def test_a_restart_lets_a_handler_wait_for_a_job_of_its_own_pool(shop):
    start(shop, code=PLAIN.replace("RELEASE", "price.enqueue().result(60)"))
    hold(shop, "long")
    command = shop.begin_restart("")
    wait_for_handler(shop, phase="stopping")
    shop.open("long")
    assert (receive(shop.client).json(), command.wait(60)) == (["long", 1], 0)


@pytest.mark.long
def test_an_edit_reloads_a_pool_that_has_only_handlers(shop):
    code = 'import penstock\n@penstock.handler("orders", send_to="invoices")\ndef bill(order): return {}'
    shop.write("prices.py", code.format(1))
    shop.client.create_queue("invoices")
    log = shop.start("--reload")
    shop.write("prices.py", code.format(22))
    wait_until(lambda: log.read_text().count("bill is ready") == 2, "the pool restarts")
    send(shop.client, "new")
    assert receive(shop.client).json() == 22


@pytest.mark.long
def test_a_drained_handler_finishes_its_message_and_takes_no_more_until_it_is_resumed(shop):
    start(shop)
    hold(shop, "long")
    shop.penstock("pool", "drain", shop.client.pools()[0].host)
    wait_for_handler(shop, phase="stopping")
    send(shop.client, "next")
    shop.open("long")
    wait_for_handler(shop, phase="drained", done=1)
    assert shop.starts() == ["long"]

    shop.penstock("pool", "resume", shop.client.pools()[0].host)
    wait_for_handler(shop, phase="running", done=2)


@pytest.mark.long
@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("code", [PLAIN, ASYNC, BLOCKING], ids=["plain", "async", "blocking"])
def test_a_message_that_outlasts_the_grace_period_goes_back_without_a_failure(shop, code, concurrency):
    log = start(shop, "--grace=0s", "--lease=10m", code=code, concurrency=concurrency)
    hold(shop, "long")
    shop.pools[0].terminate()
    assert shop.pools[0].wait(60) == 0
    assert "bill was interrupted" in log.read_text()
    with shop.client.consumer("orders", group="billing") as consumer:
        message = consumer.receive(20)
        assert (message.json()["name"], message.failures) == ("long", 0)


@pytest.mark.long
@pytest.mark.parametrize("code", [PLAIN, ASYNC], ids=["plain", "async"])
def test_sigterm_lets_concurrent_messages_finish(shop, code):
    start(shop, "--grace=2m", code=code, concurrency=2)
    hold(shop, "first")
    hold(shop, "second")
    shop.pools[0].terminate()
    wait_for_handler(shop, phase="stopping")
    shop.open("first")
    shop.open("second")
    assert shop.pools[0].wait(60) == 0
    assert {receive(shop.client).json()[0] for _ in range(2)} == {"first", "second"}
    assert shop.client.describe_group("orders", "billing").ready == 0


@pytest.mark.long
def test_a_handler_that_has_crashed_starts_again_and_keeps_its_counts(shop):
    crash = "    if order['name'] == 'crash' and not (HOME / 'crashed').exists():\n"
    crash += "        (HOME / 'crashed').touch()\n        os._exit(3)\n    return"
    log = start(shop, "--lease=2s", code=PLAIN.replace("    return", crash))
    send(shop.client, "first")
    wait_for_handler(shop, done=1)
    send(shop.client, "crash")
    wait_for_log(log, "bill exited with status 3, and is started again")
    wait_for_handler(shop, phase="running", problem="", done=2)


@pytest.mark.long
def test_a_pool_exits_if_its_handler_cannot_start(shop):
    hook = "@penstock.around_worker\ndef load():\n    raise OSError('no model')\n    yield\n"
    release(shop, 1, hook + PLAIN)
    error = shop.penstock("pool", "start", "--tasks=prices", "--queue=orders", code=1).stderr
    assert "the handler bill has failed to start 3 times" in error
    assert "no model" in error


@pytest.mark.long
@pytest.mark.parametrize("code", [PLAIN, ASYNC], ids=["plain", "async"])
def test_an_output_continues_the_trace_of_its_input(shop, code):
    pytest.importorskip("opentelemetry.sdk")
    trace = "0af7651916cd43dd8448eb211c80319c"
    shop.environment |= {"PENSTOCK_TRACING": "1", "OTEL_TRACES_EXPORTER": "console"}
    start(shop, code=code)
    send(shop.client, "traced", headers={"traceparent": f"00-{trace}-b7ad6b7169203331-01"})
    assert trace in receive(shop.client).headers["traceparent"]


@pytest.mark.long
def test_a_confined_pool_gets_the_rights_that_its_handlers_need(shop):
    if subprocess.run([sys.executable, "-c", "import ctypes; exit(ctypes.CDLL(None).unshare(0x10000000))"]).returncode:
        pytest.skip("this system has no user namespaces")
    release(shop, 1)
    shop.write("daemon.toml", "[security]\nauth = true")
    shop.environment["XDG_CONFIG_HOME"] = str(shop.directory / "config")
    del shop.environment["PENSTOCK_ENDPOINT"]
    options = "--data=data", "--listen=tcp://127.0.0.1:*", "--tasks=prices", "--allow=prices", "--ranks=1", "--no-web"
    with (log := shop.directory / "up.log").open("wb") as file:
        command = [*PENSTOCK, "up", *options]
        shop.pools.append(subprocess.Popen(command, cwd=shop.directory, env=shop.environment, stdout=file, stderr=file))
    wait_for_log(log, "Ctrl-C stops both")

    (key,) = shop.directory.glob("data/curve.key_secret")
    with penstock.connect(token=str(node_token(shop.directory / "data", key))) as client:
        client.create_queue("invoices")
        send(client, "confined")
        assert receive(client).json() == ["confined", 1]
        assert [pool.user for pool in client.pools()] == ["penstock-up"]


@pytest.mark.long
def test_a_handler_that_may_not_send_its_outputs_waits_for_the_right(shop):
    release(shop, 1)
    shop.write("daemon.toml", "[security]\nauth = true\n[queues.invoices]\n[queues.prices]\n[topics.orders]")
    shop.environment["XDG_CONFIG_HOME"] = str(shop.directory / "config")
    del shop.environment["PENSTOCK_ENDPOINT"]
    with (log := shop.directory / "serve.log").open("wb") as file:
        command = [*PENSTOCK, "serve", "--data=data", "--listen=tcp://127.0.0.1:*"]
        shop.pools.append(subprocess.Popen(command, cwd=shop.directory, env=shop.environment, stdout=file, stderr=file))
    wait_for_log(log, " started ")

    (key,) = shop.directory.glob("*/curve.key_secret")
    with penstock.connect(token=str(node_token(shop.directory / "data", key))) as client:
        client.create_group("orders", "billing")
        client.users.set_role("billing", ["pull:*"])
        client.users.add("service", roles=["billing"])
        shop.environment["PENSTOCK_TOKEN"] = client.users.add_token("pool", user="service")
        send(client, "first")
        wait_for_log(shop.pool("--tasks=prices", queue=False), "may not push to invoices")
        assert shop.starts() == []

        client.users.set_role("billing", ["pull:*", "push:invoices"])
        assert receive(client).json() == ["first", 1]


@pytest.mark.long
@pytest.mark.parametrize("code", [PLAIN, ASYNC], ids=["plain", "async"])
def test_a_lease_that_was_lost_earlier_does_not_make_a_stop_fail(shop, code):
    log = start(shop, code=code)
    hold(shop, "long")
    shop.client.seek_group("orders", "billing", "latest")  # This ends the lease of the held message.
    shop.open("long")
    send(shop.client, "next")
    wait_until(lambda: "next" in shop.starts(), "the handler goes on")
    shop.pools[0].terminate()
    assert shop.pools[0].wait(60) == 0
    assert "could not be settled" in log.read_text()
    assert "ERROR" not in log.read_text()


SLEEP = "def work(event):\n    time.sleep(600 if event['name'] == 'bad' else 0)"
BAD_CALLS = {
    "plain": (1, SLEEP),
    "threads": (3, SLEEP),
    "blocking": (1, f"async {SLEEP}"),
    "coroutine": (3, "async " + SLEEP.replace("time.sleep", "await asyncio.sleep")),
    "deaf": (1, SLEEP.replace("time.sleep", "signal.pthread_sigmask(0, signal.valid_signals()); time.sleep")),
    "exit": (1, "def work(event):\n    event['name'] == 'bad' and sys.exit(2)"),
    "child": (1, "async def work(event):\n    event['name'] == 'bad' and await asyncio.create_task(leave())"),
}


@pytest.mark.long
@pytest.mark.parametrize("kind", BAD_CALLS)
def test_a_call_that_hangs_or_exits_fails_only_its_event(shop, kind):
    concurrency, function = BAD_CALLS[kind]
    code = "import asyncio, signal\nasync def leave(): sys.exit(2)\n"
    code += f"@penstock.handler('orders', time_limit=0.5, concurrency={{concurrency}})\n{function}"
    shop.client.create_queue("orders", max_failures=1)
    log = start(shop, "--lease=2s" if kind == "deaf" else "--lease=10m", code=code, concurrency=concurrency)
    send(shop.client, "bad")
    if kind == "deaf":  # A kill also costs the events that the process has fetched ahead a failure.
        wait_for_log(log, "work has lost its process during message orders/0")
    send(shop.client, "good")

    def is_settled():
        group = shop.client.describe_group("orders", "")
        return (group.done, group.dead) == (1, 1)

    wait_until(is_settled, "only the bad event is dead")
    assert shop.client.peek("orders.dead")[0].json() == {"name": "bad"}
    if kind != "deaf":
        assert "work has failed on message orders/0 (attempt 1); it becomes a dead letter" in log.read_text()


DJANGO_HANDLERS = """
import penstock

@penstock.handler("orders", send_to="names")
def add_user(order: dict) -> str:
    from django.db import connection
    assert connection.connection is None, "the connection of the previous message is still open"
    return User.objects.create(username=order["name"]).username

@penstock.handler("names", send_to="invoices")
async def find_user(name: str) -> bool:
    return await User.objects.filter(username=name).aexists()
"""


@pytest.mark.long
def test_the_pool_of_django_runs_handlers_with_fresh_connections(project):
    with (project.directory / "shop/tasks.py").open("a") as file:
        file.write(DJANGO_HANDLERS)
    project.run(*MANAGE, "migrate")
    project.client.create_queue("invoices")
    wait_for_log(start_pool(project, "--ranks", "1"), "find_user is ready")
    for name in "ana", "bob":
        send(project.client, name)
        assert receive(project.client).json() is True


RENAMED = """
import dataclasses, penstock

@dataclasses.dataclass
class Order:
    {field}: int

@penstock.handler("orders", send_to="invoices")
{keyword} bill(order: Order) -> list:
    return [*vars(order).items()]
"""


@pytest.mark.long
def test_an_event_goes_to_the_version_that_can_read_it_and_a_bad_one_dies(shop):
    shop.client.create_queue("orders", max_failures=1)
    shop.client.create_queue("invoices")
    for number, (field, keyword) in enumerate([("total", "def"), ("amount", "async def")], 1):
        shop.release(number, more=RENAMED.format(field=field, keyword=keyword))
        shop.start(f"--name=pool{number}")

    events = [{field: n} for n in range(10) for field in ("total", "amount")]
    with shop.client.producer("orders") as producer:
        for event in *events, {"neither": 0}:
            producer.send_json(event)
    invoices = [dict(receive(shop.client).json()) for _ in events]
    assert sorted(invoices, key=str) == sorted(events, key=str)
    wait_until(lambda: shop.client.describe("orders").dead == 1, "the bad event is dead")
    assert [message.json() for message in shop.client.peek("orders.dead", 5)] == [{"neither": 0}]
