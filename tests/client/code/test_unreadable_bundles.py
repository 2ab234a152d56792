"""A worker that cannot read a job's bundle fails the job, and never runs its own files instead."""

import subprocess

import pytest
from kit.waiting import wait_until
from upgrade.old_release import FOURTH, OldRelease

import penstock
from penstock.cli.local.processes import PENSTOCK
from penstock.protocol.users.addresses import ADDRESS_FILE, LOGIN_FILE

pytestmark = pytest.mark.slow

MODEL = """
import penstock

def version():
    return "new"

@penstock.task(queue="large", bundle=True)
def bundled():
    return version()
"""
SUBMIT = """
import os, time, penstock, model

with penstock.connect() as client:
    queue = os.environ["TARGET"]
    for pickled in (False, True):
        penstock.Executor(queue=queue, pickled=pickled).submit(model.version)
    penstock.task(queue=queue, bundle=True)(model.bundled.function).submit(client)
    while len([*client.jobs(queue)]) < int(os.environ["JOBS"]):
        time.sleep(0.01)
    os._exit(0)  # The executors would wait for their calls.
"""


@pytest.mark.long
def test_jobs_fail_with_the_reason_and_later_jobs_with_the_same_code_run(desk):
    desk.write("daemon.toml", "[security]\nauth = true")
    desk.write("mine/model.py", MODEL)
    desk.write("theirs/model.py", MODEL.replace("new", "old"))
    del desk.environment["PENSTOCK_ENDPOINT"]
    serve = [*PENSTOCK, "serve", "--data=data", "--listen=tcp://127.0.0.1:*"]
    desk.pools.append(subprocess.Popen(serve, cwd=desk.directory, env=desk.environment))
    wait_until((desk.directory / "data" / LOGIN_FILE).exists, "the broker to have users")
    wait_until((desk.directory / "data" / ADDRESS_FILE).exists, "the broker to have an address")
    token = desk.penstock("token", "add", "own", "--of=admin", "--data=data").stdout.strip()
    old = str(OldRelease(desk.directory / "old", FOURTH).path)  # It keeps bundles in a table of their queue.
    with penstock.connect(token=token) as client:
        client.create_queue("small")
        client.create_queue("large", max_failures=1)
        desk.python(SUBMIT, "mine/run.py", TARGET="small", JOBS="3", PENSTOCK_TOKEN=token, PYTHONPATH=old)
        desk.penstock("queue", "move", "small", "large", PENSTOCK_TOKEN=token)
        desk.python(SUBMIT, "mine/run.py", TARGET="large", JOBS="6", PENSTOCK_TOKEN=token, PYTHONPATH=old)
        client.purge("large.penstock-code")  # An expiry, or an import of only the queue, has the same effect.
        desk.environment["PENSTOCK_TOKEN"] = client.users.add_token("pool", ["pull:large"])
        desk.pool("--allow=*", "--queue=large", cwd="theirs", queue=False)
        desk.pools.reverse()  # The pool has to stop before its broker.
        reasons = ["cannot read the bundle"] * 3 + ["no longer in the table"] * 3
        for reason, outcome in zip(reasons, client.job_array("large/0-5").outcomes(60), strict=True):
            assert reason in str(outcome.error)
        desk.python(SUBMIT, "mine/run.py", TARGET="small", JOBS="6", PENSTOCK_TOKEN=token)
        desk.penstock("queue", "move", "small", "large", PENSTOCK_TOKEN=token)  # These jobs take their bundles along.
        assert all("new" in str(each.value) for each in client.job_array("large/6-8").outcomes(60))
