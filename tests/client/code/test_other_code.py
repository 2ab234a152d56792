"""A program that has a task's code is warned once about results of other code, and never without a reason."""

import json
import subprocess

import pytest
from kit.desk import Desk, restartable_daemon
from kit.waiting import wait_for_log

import penstock
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.processes import PENSTOCK, stop
from penstock.client.connection import operations
from penstock.client.jobs.comparing import digests_of
from penstock.sources.modules import Source
from penstock.testing.fixtures import broker as broker

pytestmark = pytest.mark.slow

WARNING = "was computed by other code"
PRICES = """
from penstock import task
from . import rates

@task(queue=QUEUE)
def price(x):
    from shop.late import FEE
    return rates.RATE * x + FEE
"""
FILES = {
    "__init__": "", "prices": PRICES, "rates": "RATE = 100", "late": "FEE = 0",
    "mail": "from penstock import task\n@task(queue=QUEUE, name='mail')\ndef mail(): return 'old'",
    "every": "from .prices import price\nfrom .mail import mail",
}  # fmt: skip
START = """
import asyncio, importlib, pathlib, sys, penstock
from shop.prices import price
client, one = penstock.connect(), {"x": 1}
"""
READ = "assert price.enqueue(1).result(60) == 100\n"
EVERY_WAY = """
from penstock.client.jobs import other_code

async def awaited():
    return await (await price.aenqueue(1)).result(60)

def future():
    with penstock.Executor(queue=QUEUE) as executor:
        return executor.submit(price, 1).result(60)

for read in (
    lambda: price.enqueue(1).result(60),
    lambda: client.job(price.enqueue(1).id).result(60),
    lambda: price.submit_many(client, [one] * 3).results(60)[0],
    lambda: next(client.as_completed(price.submit_many(client, [one]))).result(),
    lambda: next(client.as_completed([price.enqueue(1)])).result(),
    lambda: price.submit_many(client, [one]).to_pandas(60)["result"][0],
    lambda: [*client.map(price, [1])][0],
    lambda: client.call(price, one),
    lambda: asyncio.run(awaited()),
    future,
):
    assert read() == read() == 100
    print("NEXT", file=sys.stderr)
    other_code._warned.clear()
"""


def write(desk, directory=".", **changes):
    for name, text in (FILES | changes).items():
        desk.write(f"{directory}/shop/{name}.py", text)


def warnings(desk, text=READ, directory=".", **variables):
    lines = desk.python(START + text, f"{directory}/run.py", **variables).stderr.splitlines()
    return [line for line in lines if WARNING in line]


@pytest.mark.long
def test_every_way_of_reading_warns_once(desk):
    pytest.importorskip("pandas")
    write(desk)
    desk.pool("--tasks=shop.every")
    assert warnings(desk, EVERY_WAY) == []
    write(desk, prices=PRICES.replace("+ FEE", "+ 2 * FEE"))
    parts = desk.python(START + EVERY_WAY).stderr.split("NEXT")
    assert [part.count("version of the module shop.prices.") for part in parts] == [1] * 10 + [0]
    job = desk.queue, '{"x": 1}', "--tasks=shop.prices"
    assert desk.penstock("job", "submit", *job, "--wait").stderr.count(WARNING) == 1
    assert WARNING in json.loads(desk.penstock("job", "call", *job, "--json").stderr)["warning"]
    assert warnings(desk, "price.enqueue(1).wait(60)") == []


@pytest.mark.long
def test_only_the_modules_of_the_task_count(desk):
    write(desk)
    desk.pool("--tasks=shop.every")
    write(desk, "helpers", rates="RATE = 7", late="FEE = 1")
    (warning,) = warnings(desk, directory="helpers")
    assert "the modules shop.late, shop.rates, which shop.prices uses" in warning
    write(desk, "unrelated", mail=FILES["mail"].replace("old", "new"), rates="# In cents.\nRATE = 100")
    assert warnings(desk, f"import shop.mail\n{READ}", "unrelated") == []
    write(desk, "stub", prices="from penstock import task\n@task(queue=QUEUE)\ndef price(x): ...")
    assert warnings(desk, directory="stub") == []
    edit = f"pathlib.Path('shop/rates.py').write_text('RATE = 5')\n{READ}print('RELOAD', file=sys.stderr)\n"
    parts = desk.python(f"{START}{edit}importlib.reload(sys.modules['shop.rates'])\n{READ}").stderr.split("RELOAD")
    assert [part.count(WARNING) for part in parts] == [0, 1]


@pytest.mark.long
def test_reused_and_bundled_results_do_not_warn(desk):
    versioned = PRICES.replace("QUEUE", "QUEUE, reuse=True, version='1'")
    write(desk, prices=versioned)
    desk.pool("--tasks=shop.prices", "--allow=*")
    assert warnings(desk) == []
    write(desk, prices=versioned, rates="RATE = 7")
    assert warnings(desk, READ + "assert price.submit_many(client, [one]).results(60) == [100]") == []
    assert len(warnings(desk, "assert price.enqueue(2).result(60) == 200")) == 1
    write(desk, prices=PRICES.replace("QUEUE", "QUEUE, bundle=True"))
    assert warnings(desk) == []


@pytest.mark.long
def test_the_warning_outlasts_the_pool_and_a_restart_of_the_broker(tmp_path):
    with restartable_daemon() as daemon:
        desk = Desk(tmp_path, daemon)
        try:
            for rate in (100, 7):
                write(desk, rates=f"RATE = {rate}")
                desk.pool("--tasks=shop.prices")
                assert desk.client.submit(desk.queue, {"x": 1}).result(60) == rate
                stop(desk.pools[-1])
            daemon.stop()
            daemon.start()
            assert warnings(desk, "client.job(QUEUE + '/1').result()") == []
            (warning,) = warnings(desk, "client.job_array(QUEUE + '/0-1').results()")
            assert f"job {desk.queue}/0 " in warning
        finally:
            desk.close()


@pytest.mark.long
def test_a_user_who_may_only_push_is_warned_about_a_pool_that_may_only_pull(desk):
    write(desk)
    desk.write("daemon.toml", "[security]\nauth = true")
    del desk.environment["PENSTOCK_ENDPOINT"], desk.environment["PENSTOCK_STATE_DIR"]
    with (desk.directory / "up.log").open("wb") as log:
        command = [*PENSTOCK, "up", "--data=data", "--listen=tcp://127.0.0.1:*", "--no-mpi", "--ranks=1", "--no-web"]
        desk.pools.append(subprocess.Popen(command, cwd=desk.directory, env=desk.environment, stdout=log, stderr=log))
    wait_for_log(desk.directory / "up.log", "ready for")
    (key,) = desk.directory.glob("*/curve.key_secret")
    tokens = {}
    with penstock.connect(token=str(node_token(desk.directory / "data", key))) as admin:
        admin.create_queue(desk.queue)
        for right in ("push", "pull"):
            admin.users.set_role(right, [f"{right}:{desk.queue}"])
            admin.users.add(right, roles=[right])
            tokens[right] = admin.users.add_token("t", user=right)
    desk.environment["PENSTOCK_TOKEN"] = tokens["pull"]
    desk.pool("--tasks=shop.prices")
    desk.pools.reverse()  # Stop the pool before its broker.
    write(desk, rates="RATE = 7")
    assert len(warnings(desk, "client.call(QUEUE, one)", PENSTOCK_TOKEN=tokens["push"])) == 1


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("a = 1\nb = 2", "# It's new.\r\na = 1  # one\r\n  \r\nb = 2\r\n", True),
        ("a = 1\nb = 2", "a = 1\nif __name__ == '__main__':\n    f()\n\n# g\n    g()\nb = 2", True),
        ("if __name__ == '__main__':\n    f()\nb = 2", "if __name__ == '__main__':\n    f()\nb = 3", False),
        ("a = '#1'", "a = '#2'", False),
        ('a = """"\n# 1\n"""', 'a = """"\n# 2\n"""', False),
        ('a = """\n\n"""', 'a = """\n"""', False),
        ("if a:\n    b\n    c", "if a:\n    b\nc", False),
    ],
)
def test_digests_ignore_only_what_no_pool_runs(one, other, is_same):
    assert (len({digests_of({"m": Source("m.py", text.encode())}) for text in (one, other)}) == 1) == is_same


def test_a_queue_keeps_the_versions_that_were_declared_last(broker):
    with broker.connect() as client:
        client.create_queue("q")
        for version in "abac":
            code = version, "", "x" * 20_000
            client._run(operations.command("tasks_declare", queue="q", tasks=[("", {})], code=code))
        assert [it for it in "abc" if client._run(operations.fetch_pool_code("q", it))["modules"]] == ["a", "c"]
        job = client.submit("q", {}, task="penstock.code.a", max_failures=1)  # The digests are not retry options.
        with client.consumer("q") as consumer:
            consumer.receive(timeout=30).nack()
        assert job.wait(30) == "dead"
