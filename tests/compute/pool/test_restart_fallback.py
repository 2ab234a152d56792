"""A restarted pool that fails before it is ready returns to the old code."""

import pytest
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_for_log, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

ONLY_MPI = """
import sys
import penstock

def is_second_rank():
    return "mpi4py.MPI" in sys.modules and sys.modules["mpi4py.MPI"].COMM_WORLD.rank == 1

@penstock.task(queue="prices", name="price", ranks=2)
def price(comm):
    return %d
"""
RANK_HOOK = """
@penstock.around_worker
def load():
    if is_second_rank():
        raise OSError("no " + "weights")
    yield
"""
RANK_IMPORT = """
if is_second_rank():
    raise OSError("no " + "weights")
"""


def refuse_restart(shop, cause):
    error = shop.penstock("pool", "restart", code=1).stderr
    assert "keeps running the old" in error
    assert cause in error
    assert shop.submit().result(60) == 1


@pytest.mark.parametrize("failure", [RANK_HOOK, RANK_IMPORT], ids=["hook", "import"])
def test_a_pool_of_mpi_tasks_survives_code_that_fails_on_one_rank(shop, failure):
    pytest.importorskip("mpi4py")
    shop.write("prices.py", ONLY_MPI % 1)
    shop.start("--ranks=2")
    shop.write("prices.py", ONLY_MPI % 2 + failure)
    refuse_restart(shop, "OSError: no weights")

    shop.write("prices.py", ONLY_MPI % 3)
    shop.penstock("pool", "restart")
    assert shop.submit().result(60) == 3


SETTING = """
os.environ.setdefault("RATE", "%d")

@penstock.task(queue="prices", name="rate")
def rate():
    return int(os.environ["RATE"])
"""
ONE_WORKER = """
import fcntl

@penstock.around_worker
def load():
    with (HOME / "memory").open("w") as memory:
        fcntl.flock(memory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
"""


def test_the_old_directory_and_environment_return_if_a_hook_fails_in_the_second_worker(shop):
    shop.release(1, "release-1", SETTING % 1)
    shop.release(2, "release-2", SETTING % 2 + ONE_WORKER)
    shop.point_link("release-1")
    shop.start("--ranks=2", cwd="current")
    shop.point_link("release-2")
    refuse_restart(shop, "BlockingIOError")
    assert shop.submit("where").result(60)["directory"] == str(shop.directory / "release-1")
    assert shop.submit("rate").result(60) == 1


HANDLER_HOOK = """
@penstock.handler("orders")
def bill(order):
    pass

@penstock.around_worker
def connect():
    if sys.argv[0].endswith("handler_process.py"):
        raise OSError("no " + "database")
    yield
"""


def test_the_old_code_returns_if_a_hook_fails_in_the_process_of_a_handler(shop):
    shop.start()
    shop.release(2, more=HANDLER_HOOK)
    refuse_restart(shop, "no database")


def test_the_old_code_returns_if_the_import_fails_only_in_the_successor(shop):
    shop.start()
    shop.release(2, more=f"assert os.getpid() != {shop.pools[0].pid}, 'no ' + 'licence'")
    refuse_restart(shop, "no licence")


IMPATIENT = """
import penstock.compute.pool.restarting as restarting
restarting.START_S, restarting.START_FACTOR = 2, 0
"""
HANGING_HOOK = """
@penstock.around_worker
def load():
    run("load", "never")
    yield
"""
FAILING_HOOK = """
@penstock.around_worker
def load():
    yield 1 / 0
"""


def test_the_old_code_returns_if_a_hook_hangs(shop):
    shop.release(1, more=IMPATIENT)
    shop.start()
    shop.release(2, more=HANGING_HOOK)
    refuse_restart(shop, "its processes were not ready within 2 s")


def test_a_successor_that_was_never_ready_passes_on_the_code_that_has_worked(shop):
    shop.start()
    shop.release(2, more=HANGING_HOOK)
    command = shop.begin_restart("")
    wait_until(shop.starts, "the hook hangs")
    command.kill()
    shop.release(3, more=FAILING_HOOK)
    refuse_restart(shop, "ZeroDivisionError")


def test_reload_returns_to_the_old_code_and_waits_for_the_next_edit(shop):
    log = shop.start("--reload")
    shop.release(2, more=FAILING_HOOK)
    wait_for_log(log, "the edited code does not work")
    assert shop.submit().result(60) == 1
    shop.release(3)
    wait_until(lambda: shop.submit().result(60) == 3, "the next edit is loaded")
    assert log.read_text().count("the old code starts again") == 1
