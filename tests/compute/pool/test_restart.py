"""`penstock pool restart` gives real pools new code, as docs/operating/new-code.md describes."""

import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.commands import pool_restart
from penstock.cli.common.exit_codes import Refused
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow
# ruff: noqa: F811

PAGE = Path(__file__).parents[3] / "docs/operating/new-code.md"


def without_details(line: str) -> str:
    return re.sub(r"on \S+ \(pid \d+\)|prices/\d+|running for \w+", "...", line)


def test_pools_restart_one_at_a_time_and_finish_their_jobs_unless_the_new_code_is_broken(shop):
    shop.start("--grace=0s")
    held = shop.hold("long")
    shop.start()
    first, second = (pool.pid for pool in shop.pools)

    shop.release(2, more="import projections")
    error = shop.penstock("pool", "restart", code=1).stderr
    assert f"(pid {first}) cannot load the new code, and keeps running the old" in error
    assert "No module named 'projections'" in error
    assert shop.submit(name="old").result(60) == 1

    shop.release(2)
    command = shop.begin_restart(f"(pid {first}) is finishing 1 running job: {held.id} (task price, running for ")
    assert shop.submit(name="meanwhile").result(60) == 1, "the second pool waits for its turn"
    shop.open("long")
    assert command.wait(60) == 0
    rows = [line.split("\t") for line in (shop.directory / "restart-0.out").read_text().splitlines()]
    assert [int(row[2]) for row in rows] == [first, second]
    assert (held.result(60), shop.submit(name="new").result(60)) == (1, 2)
    assert shop.starts() == ["long", "old", "meanwhile", "new"]

    listed = {(pool["phase"], pool["code"], pool["release"]) for pool in shop.list_pools()}
    assert listed == {("ready", rows[0][4], penstock.__version__)}
    # The steps that every restart has are named only on a slow machine.
    lines = (shop.directory / "restart-0.log").read_text().splitlines()
    printed = [line for line in lines if not re.search("is trying|its processes|is importing", line)]
    documented = re.findall(r"^the pool prices on .*", PAGE.read_text(), re.MULTILINE)
    assert {*map(without_details, printed)} == {*map(without_details, documented)}


@pytest.mark.long
def test_a_pool_follows_the_link_to_the_release_that_it_has_tried(shop):
    for number in 1, 2, 3:
        shop.release(number, f"release-{number}")
    shop.point_link("release-1")
    shop.start(cwd="current")
    shop.hold("long")
    shop.point_link("release-2")
    command = shop.begin_restart("is finishing")
    shop.point_link("release-3")
    shop.open("long")
    assert command.wait(60) == 0
    assert shop.submit().result(60) == 2
    assert shop.submit("where").result(60)["directory"] == str(shop.directory / "release-2")

    (row,) = map(json.loads, shop.penstock("pool", "restart", "prices", "--json").stdout.splitlines())
    assert (row["pid"], row["code"] != row["code_before"]) == (shop.pools[-1].pid, True)
    assert shop.submit().result(60) == 3


@pytest.mark.long
def test_a_pool_enters_a_replaced_directory_and_survives_its_absence(shop):
    shop.release(1, "app")
    shop.start(cwd="app")
    (shop.directory / "app").rename(shop.directory / "gone")
    assert "No such file or directory" in shop.penstock("pool", "restart", code=1).stderr
    shop.release(2, "app")
    shop.penstock("pool", "restart")
    assert shop.submit().result(60) == 2


@pytest.mark.long
def test_up_follows_the_link_for_a_restart_and_after_a_stop(shop):
    for number in 1, 2, 3:
        shop.release(number, f"release-{number}")
    shop.point_link("release-1")
    endpoint = shop.environment["PENSTOCK_ENDPOINT"] = f"ipc://{shop.daemon.folder}/up"
    options = "--tasks=prices", "--ranks=1", "--no-web", f"--data={shop.directory}/data", f"--listen={endpoint}"
    with (log := shop.directory / "up.log").open("wb") as file:
        directory = shop.directory / "current"
        shop.pools.append(
            subprocess.Popen([*PENSTOCK, "up", *options], cwd=directory, env=shop.environment, stderr=file)
        )
    wait_for_log(log, "ready for")
    for number, words in (2, ["restart"]), (3, ["stop", "prices"]):
        shop.point_link(f"release-{number}")
        shop.penstock("pool", *words)
        assert shop.penstock("job", "submit", "prices", "{}", "--task=price", "--wait").stdout == f"{number}\n"
    assert log.read_text().count("asks the pool prices") == 1


READER = """
@penstock.task(queue="prices", name="can_read")
def can_read(path):
    return os.path.exists(path)
"""


@pytest.mark.long
def test_a_confined_pool_keeps_its_token_and_its_confinement(shop):
    if subprocess.run([sys.executable, "-c", "import ctypes; exit(ctypes.CDLL(None).unshare(0x10000000))"]).returncode:
        pytest.skip("this system has no user namespaces")
    shop.write("daemon.toml", "[security]\nauth = true")
    shop.environment["XDG_CONFIG_HOME"] = str(shop.directory / "config")
    del shop.environment["PENSTOCK_ENDPOINT"]
    options = "--data=data", "--listen=tcp://127.0.0.1:*", "--tasks=prices", "--allow=prices", "--ranks=1", "--no-web"
    with (log := shop.directory / "up.log").open("wb") as file:
        command = [*PENSTOCK, "up", *options]
        shop.pools.append(subprocess.Popen(command, cwd=shop.directory, env=shop.environment, stdout=file, stderr=file))
    wait_for_log(log, "Ctrl-C stops both")
    (key,) = shop.directory.glob("*/curve.key_secret")
    token = str(node_token(shop.directory / "data", key))

    shop.release(2, more=READER)
    shop.penstock("pool", "restart", PENSTOCK_TOKEN=token)
    with penstock.connect(token=token) as client:
        job = client.submit("prices", {"path": str(shop.directory / "data/endpoint")}, task="can_read")
        assert job.result(60) is False
        assert [pool.user for pool in client.pools()] == ["penstock-up"]


@pytest.mark.long
def test_a_job_that_fails_during_a_restart_does_not_run_again(shop):
    shop.start()
    job = shop.hold("failing", fails=True)
    command = shop.begin_restart("is finishing")
    shop.open("failing")
    assert command.wait(60) == 0
    shop.submit(name="later").result(60)
    assert (job.describe().status, shop.starts()) == ("dead", ["failing", "later"])


@pytest.mark.long
def test_a_command_after_an_interrupted_one_brings_its_own_code(shop):
    shop.start()
    shop.hold("long")
    shop.release(2)
    interrupted = shop.begin_restart("is finishing")
    interrupted.send_signal(signal.SIGINT)
    interrupted.wait(60)
    shop.release(3)
    command = shop.begin_restart("is finishing")
    shop.open("long")
    assert command.wait(60) == 0
    assert shop.submit().result(60) == 3


@pytest.mark.long
def test_a_stop_during_a_restart_ends_the_pool(shop):
    log = shop.start("--grace=60s")
    pool, job = shop.pools[0], shop.hold("long")
    shop.begin_restart("is not ready yet", "--timeout=2s")
    shop.wait_for_phase("stopping")
    pool.terminate()
    wait_for_log(log, "running jobs may end within")
    shop.open("long")
    assert (pool.wait(60), job.result(60), log.read_text().count("ready for")) == (0, 1, 1)


@pytest.mark.long
def test_ranks_drains_and_the_end_time_survive_a_restart(shop):
    log = shop.start("--ends=+1h", "--save=0s")
    started_s = time.monotonic()
    shop.penstock("pool", "scale", "prices", "--ranks=2")
    shop.penstock("pool", "drain", "prices")
    elapsed_s = time.monotonic() - started_s
    shop.penstock("pool", "restart")
    assert [(pool["ranks"], pool["drain"]) for pool in shop.list_pools()] == [(2, "drained")]
    before_s, after_s = map(int, re.findall(r"end time in (\d+) s", log.read_text()))
    assert after_s < before_s - elapsed_s + 1


@pytest.mark.long
def test_a_pool_inside_a_program_is_left_alone_and_reported(shop):
    program = shop.write("program.py", "import sys\nfrom penstock.cli.main import main\nmain(sys.argv[1:])")
    log = shop.start(program=(sys.executable, str(program)))
    shop.start()
    done = shop.penstock("pool", "restart", code=1)
    assert f"(pid {shop.pools[0].pid}) was left out: it is part of another program" in done.stderr
    assert f"(pid {shop.pools[1].pid}) is ready, with the same code" in done.stderr
    assert log.read_text().count("ready for") == 1


DATABASE = """
@penstock.around_worker
def connect():
    if (HOME / "down").exists():
        raise OSError("no database")
    yield
"""


@pytest.mark.long
def test_the_command_stops_at_a_pool_whose_old_code_fails_too(shop, monkeypatch):
    monkeypatch.setattr(pool_restart, "ABSENT_S", 1)
    shop.release(1, more=DATABASE)
    log = shop.start()
    shop.start()
    shop.release(2, more=DATABASE)
    shop.write("down", "")
    with pytest.raises(Refused, match="has not come back"):
        pool_restart.Rollout(shop.client, 60, as_json=False).run([])
    assert (shop.pools[0].wait(60), log.read_text().count("ready for")) == (1, 1)
    assert log.read_text().count("the old code starts again") == 1
    assert shop.submit().result(60) == 1


WAITING = """
@penstock.task(queue="prices", name="parent", max_failures=1)
def parent(gate, child):
    run("parent", gate)
    return penstock.connect().submit("prices", {}, task=child).result(100)
"""
MPI = """
@penstock.task(queue="prices", name="wide", ranks=2)
def wide(comm):
    return %d
"""


@pytest.mark.long
def test_a_job_that_waits_for_an_mpi_job_of_its_pool_does_not_hang_the_restart(shop):
    pytest.importorskip("mpi4py")
    shop.release(1, more=WAITING + MPI % 1)
    shop.start("--ranks=3")
    parent = shop.submit("parent", gate="go", child="wide")
    wait_until(shop.starts, "the parent starts")
    shop.release(2, more=WAITING + MPI % 2)
    command = shop.begin_restart("is finishing")
    shop.wait_for_phase("stopping")
    shop.open("go")
    assert command.wait(100) == 0
    assert (parent.result(60), shop.submit("wide").result(60), shop.starts()) == (1, 2, ["parent"])


LENDING = """
@penstock.task(queue="prices", name="lender", max_failures=1)
def lender():
    client = penstock.connect()
    child = client.submit("prices", {}, task="price")
    client.submit("prices", {"name": "bystander", "gate": "bystander"}, task="price")
    child.result(100)
    run("lender", "lender")
"""


@pytest.mark.long
def test_a_restart_waits_for_the_job_of_a_lent_rank(shop):
    shop.release(1, more=LENDING)
    shop.start()
    lender = shop.submit("lender")
    wait_until(lambda: {*shop.starts()} == {"bystander", "lender"}, "the extra pool takes a further job")
    command = shop.begin_restart("is finishing")
    shop.open("lender")
    lender.result(60)
    wait_until(lambda: [pool.busy for pool in shop.client.pools() if pool.name == "prices"] == [0], "the pool idles")
    shop.open("bystander")
    assert command.wait(60) == 0
    assert shop.client.jobs("prices").wait(60) == {"done": 3}
    assert shop.starts().count("bystander") == 1
