"""`penstock pool restart` leaves a working service, whatever the new code does."""

import signal
import socket

import pytest
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_until

from penstock.client.connection.operations import list_connected_pools

pytestmark = pytest.mark.slow
# ruff: noqa: F811

UNPACKING = """
import tempfile
unpacked = tempfile.TemporaryDirectory(prefix="unpacked-", dir=HOME)
if (HOME / "pid").exists() and (HOME / "pid").read_text() == str(os.getpid()):
    run("successor", "successor")
"""


@pytest.mark.long
def test_a_restart_cleans_up_after_the_import_and_survives_the_warnings_of_slurm(shop):
    shop.release(1, more=UNPACKING)
    shop.start("--ranks=1")
    pool = shop.pools[-1]
    directories = {*shop.directory.glob("unpacked-*")}
    shop.write("pid", str(pool.pid))

    shop.release(2, more=UNPACKING)
    command = shop.begin_restart("")
    wait_until(shop.starts, "the successor imports its tasks")
    pool.send_signal(signal.SIGUSR1)
    pool.send_signal(signal.SIGUSR2)
    shop.open("successor")

    assert (command.wait(60), shop.submit().result(60)) == (0, 2)
    new_directories = {*shop.directory.glob("unpacked-*")}
    assert (len(new_directories), new_directories & directories) == (len(directories), set())


# Only one process at a time can have the port, or the lock that stands for the memory of a GPU.
PORT = """
import socket

@penstock.around_worker
def serve_metrics():
    with socket.create_server(("127.0.0.1", %d)):
        yield
"""
MODEL = """
import fcntl, signal

@penstock.around_worker
def load():
    with (HOME / "memory").open("w") as memory:
        try:
            fcntl.flock(memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.kill(os.getpid(), signal.SIGKILL)
        (HOME / %r).read_text()
        yield
"""
HANDLER = """
@penstock.handler(%r, send_to=%r)
def %s(event):
    return event
"""


@pytest.mark.long
def test_a_model_that_fits_only_once_is_deployed_and_the_old_one_returns_if_the_new_one_is_missing(shop):
    shop.write("weights-1", "")
    shop.release(1, more=MODEL % "weights-1")
    shop.start("--ranks=1")

    shop.release(2, more=MODEL % "weights-2")
    error = shop.penstock("pool", "restart", code=1).stderr
    assert "keeps running the old" in error
    assert f"No such file or directory: '{shop.directory}/weights-2'" in error
    assert shop.submit().result(60) == 1

    shop.write("weights-2", "")
    shop.penstock("pool", "restart")
    assert shop.submit().result(60) == 2


WEIGHTS = """
import fcntl, json, signal, socket

@penstock.around_worker
def load():
    global weights
    weights = json.loads((HOME / "weights").read_text())
    with (HOME / "memory").open("w") as memory:
        try:
            fcntl.flock(memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            %s
        yield

@penstock.task(queue="prices", name="weigh")
def weigh():
    return weights
"""
IMPATIENT = """
import penstock.compute.pool.restarting as restarting
restarting.HOOKS_S, restarting.START_FACTOR = 2, 0
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "when_taken",
    [
        "pass",
        pytest.param("raise", marks=pytest.mark.long),
        pytest.param("raise RuntimeError('CUDA out of memory') from None", marks=pytest.mark.long),
        pytest.param("os.kill(os.getpid(), signal.SIGKILL)", marks=pytest.mark.long),
        pytest.param("fcntl.flock(memory, fcntl.LOCK_EX)", marks=pytest.mark.long),
    ],
)
def test_a_model_is_replaced_in_place_only_by_one_that_loads(shop, when_taken):
    shop.write("weights", "1")
    shop.release(1, more=WEIGHTS % when_taken + IMPATIENT)
    shop.start("--ranks=1")

    shop.write("weights", "[2, ")
    error = shop.penstock("pool", "restart", code=1).stderr
    assert "JSONDecodeError" in error
    assert f"{shop.directory}/weights has changed" in error
    assert shop.submit("weigh").result(60) == 1

    shop.write("weights", "[2, 3]")
    shop.penstock("pool", "restart")
    assert shop.submit("weigh").result(60) == [2, 3]


@pytest.mark.long
def test_two_applications_may_have_modules_of_the_same_name(shop):
    shop.release(1, "first")
    shop.start(cwd="first")
    shop.write("second/prices.py", "import penstock\n\n@penstock.task(queue='other')\ndef other():\n    pass\n")
    shop.start(cwd="second")
    assert "different code" not in shop.penstock("pool", "restart").stderr


@pytest.mark.long
def test_a_hook_that_binds_a_port_is_deployed(shop):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        hook = PORT % probe.getsockname()[1]
    shop.release(1, more=hook)
    shop.start("--ranks=1")
    shop.release(2, more=hook)
    shop.penstock("pool", "restart")
    assert shop.submit().result(60) == 2


@pytest.mark.long
def test_a_new_output_must_exist_unless_the_new_code_reads_it(shop):
    waiting = HANDLER % ("parcels", "missing", "track")
    shop.client.create_queue("invoices")
    shop.release(1, more=waiting + HANDLER % ("orders", "invoices", "bill"))
    shop.start("--ranks=1")

    changed = waiting + HANDLER % ("orders", "drafts", "bill")
    shop.release(2, more=changed)
    error = shop.penstock("pool", "restart", code=1).stderr
    assert "the handler bill sends to drafts, which does not exist" in error
    assert shop.submit().result(60) == 1

    shop.release(2, more=changed + HANDLER % ("drafts", "invoices", "approve"))
    shop.penstock("pool", "restart")
    shop.penstock("push", "orders", "7")
    assert shop.penstock("pull", "invoices", "--wait=60s").stdout == "7\n"


@pytest.mark.long
def test_the_command_fails_and_names_the_hosts_if_the_new_code_has_not_reached_a_pool(shop):
    for directory in "first", "second":
        shop.release(1, directory)
        shop.start(cwd=directory)

    shop.release(2, "first")
    error = shop.penstock("pool", "restart", code=1).stderr
    first, second = (f"{pool.code} on {pool.host}" for pool in shop.client.pools())
    assert f"the pools of prices run different code ({first}; {second})" in error


@pytest.mark.long
def test_a_pool_that_appears_while_the_command_runs_gets_the_new_code(shop):
    for directory in "first", "second":
        shop.release(1, directory)
    shop.start(cwd="first")
    shop.hold("long")
    shop.release(2, "first")
    command = shop.begin_restart("is finishing")
    shop.start(cwd="second")
    shop.release(2, "second")
    shop.open("long")

    assert command.wait(60) == 0
    rows = [line.split("\t") for line in (shop.directory / "restart-0.out").read_text().splitlines()]
    assert [int(row[2]) for row in rows] == [pool.pid for pool in shop.pools]
    assert {pool.code for pool in shop.client.pools()} == {rows[0][4]}
    assert shop.submit().result(60) == 2


HANGING = """
@penstock.handler("parcels")
def track(parcel):
    run("track", "track")
"""


@pytest.mark.long
def test_the_command_names_the_handler_that_it_waits_for_and_the_others_go_on(shop):
    shop.client.create_queue("invoices")
    shop.release(1, more=HANGING + HANDLER % ("orders", "invoices", "bill"))
    shop.start()
    shop.penstock("push", "parcels", "{}")
    wait_until(shop.starts, "the handler is called")
    command = shop.begin_restart("is waiting for the handler track to finish")
    shop.penstock("push", "orders", "7")
    assert shop.penstock("pull", "invoices", "--wait=60s").stdout == "7\n"
    shop.open("track")
    assert command.wait(60) == 0


@pytest.mark.long
def test_the_command_names_a_pool_whose_connection_was_lost(shop):
    shop.start("--name=gone")
    shop.start()
    shop.pools[0].kill()
    wait_until(lambda: len(shop.client._run(list_connected_pools())) == 1, "the killed pool's session expires")
    wait_until(lambda: len(shop.client.pools()) == 1, "the broker forgets the killed pool's report")
    assert f"(pid {shop.pools[0].pid}) was not reached" in shop.penstock("pool", "restart").stderr
