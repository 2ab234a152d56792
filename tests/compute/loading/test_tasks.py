"""A job runs its own task, with one version of the code, and says which."""

import csv
import json
import subprocess
import sys

import pytest
from kit.waiting import wait_for_log, wait_until
from upgrade.old_release import LAST, OldRelease

from penstock.protocol.headers import OLD_CHECKED

pytestmark = pytest.mark.slow

ONE = """
from penstock import task

@task(queue=QUEUE{options})
def {name}():
    return {result!r}
"""


def task(name, result=None, options=""):
    return ONE.format(name=name, result=result or name, options=options)


def submit(desk, module, name):
    code = f"import penstock, {module}\nprint({module}.{name}.submit(penstock.connect()).id)"
    return desk.client.job(desk.python(code).stdout.strip())


@pytest.mark.long
def test_a_job_is_run_by_its_own_function_after_a_deploy_or_waits_for_it(desk):
    desk.write("accounts.py", task("deactivate"))
    job = submit(desk, "accounts", "deactivate")
    assert (job.describe().task, job.describe().headers) == ("deactivate", {})
    desk.write("others.py", task("remind") + task("greet"))
    desk.pool("--tasks=others")
    assert desk.client.call(desk.queue, {}, task="greet", timeout=60) == "greet"
    (reason,) = wait_until(lambda: [each.text for each in job.explain() if each.code == "no_taker"], "the reason")
    assert "names the task 'deactivate'" in reason
    assert '@task(name="deactivate")' in reason
    desk.write("accounts.py", task("remind") + task("deactivate", options=', name="deactivate"'))
    desk.pool("--tasks=accounts")
    assert job.result(60) == "deactivate"


@pytest.mark.long
def test_the_only_task_of_a_pool_runs_jobs_without_a_task_but_never_the_jobs_of_another_task(desk):
    desk.write("billing.py", task("send_invoice"))
    desk.write("accounts.py", task("close_account"))
    job = submit(desk, "billing", "send_invoice")
    stored = desk.client.submit(desk.queue, {}, task="send_invoice", headers={OLD_CHECKED: True})
    desk.pool("--tasks=accounts")
    for _ in range(2):
        assert desk.client.call(desk.queue, {}, timeout=60) == "close_account"
    (reason,) = wait_until(lambda: [reason.text for reason in job.explain() if reason.code == "no_taker"], "the reason")
    assert "no pool has the task" in reason
    assert '@task(name="send_invoice")' in reason
    assert (job.status(), stored.status()) == ("queued", "queued")

    desk.write("billing.py", task("mail_invoice", options=', name="send_invoice"'))
    desk.pool("--tasks=billing")
    assert (job.result(60), stored.result(60)) == ("mail_invoice", "mail_invoice")


@pytest.mark.long
def test_a_pool_of_the_last_release_does_not_run_the_job_of_another_task(desk):
    desk.write("billing.py", task("send_invoice"))
    desk.write("accounts.py", task("close_account"))
    job = submit(desk, "billing", "send_invoice")
    desk.pool("--tasks=accounts", program=OldRelease(desk.directory / "old", LAST).program)
    assert submit(desk, "accounts", "close_account").result(60) == "close_account"
    assert job.status() == "queued"


CRASHING = """
import importlib, os, subprocess, sys
from penstock import current_job, task

@task(queue=QUEUE)
def compute(crash: bool):
    if crash and not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(9)
    from helpers import late
    return "old", late.VERSION, importlib.import_module("plug" + "in").VERSION
"""


@pytest.mark.long
def test_a_pool_runs_one_version_whatever_happens_and_an_array_of_two_versions_is_noticed(desk, caplog):
    files = {"model.py": CRASHING, "helpers/__init__.py": "", "helpers/late.py": "VERSION = 'old'"}
    paths = [desk.write(name, text) for name, text in {**files, "plugin.py": "VERSION = 'old'"}.items()]
    desk.pool("--tasks=model")
    for path in paths:
        path.write_text(path.read_text().replace("old", "new"))
    old = desk.client.submit_many(desk.queue, [{"crash": True}, {"crash": False}])
    assert old.results(60) == [("old", "old", "old")] * 2
    assert "versions" not in caplog.text
    desk.pools[0].terminate()
    desk.pools[0].wait()
    desk.pool("--tasks=model")
    new = desk.client.submit(desk.queue, {"crash": False})
    both = desk.client.job_array(f"{desk.queue}/0-2")
    assert both.results(60)[2] == ("new", "new", "new")
    codes = [job.describe().code for job in both]
    assert None is not codes[0] == codes[1] != codes[2]
    assert f"2 versions of the code (2 by {codes[0]}, 1 by {codes[2]})" in caplog.text
    assert codes[2] in desk.penstock("job", "show", new.id).stdout
    assert "2 versions of the code" in desk.penstock("job", "wait", both.id).stderr
    table = desk.penstock("job", "result", both.id, "--csv", "-")
    assert "2 versions of the code" in table.stderr
    assert "the column job.code shows the version" in table.stderr
    assert [row["job.code"] for row in csv.DictReader(table.stdout.splitlines())] == codes


GATED = """
import os, time
from penstock import task

@task(queue=QUEUE)
def compute(gate: str):
    while not os.path.exists(gate):
        time.sleep(0.01)
    return "one"
"""


@pytest.mark.long
def test_reload_lets_running_jobs_finish_and_keeps_the_old_code_after_a_syntax_error(desk):
    path = desk.write("model.py", GATED)
    text, log = path.read_text(), desk.pool("--tasks=model", "--reload", "--grace=0")
    path.write_text(text + "def (")
    assert "SyntaxError" in wait_for_log(log, "the old code goes on running")
    running = desk.client.submit(desk.queue, {"gate": "gate"})
    wait_until(lambda: running.status() == "running", "the job to start")
    path.write_text(text.replace("one", "two"))
    wait_for_log(log, "restarting")
    path.write_text(text + "def (")  # the pool restarts with the code that it has checked
    waiting = desk.client.submit(desk.queue, {"gate": "gate"})
    desk.write("gate", "")
    assert (running.result(60), running.describe().attempt, waiting.result(60)) == ("one", 1, "two")
    assert desk.pools[0].poll() is None


STUDY = """
import penstock, helper

@penstock.task(queue=QUEUE, bundle=True, max_failures=1)
def price(x: int):
    return helper.RATE * 6 // x

@penstock.task(queue=QUEUE, bundle=True, batch=True)
def prices(jobs):
    return [helper.RATE for job in jobs]

if __name__ == "__main__":
    with penstock.connect() as client:
        price.submit_many(client, [{"x": 1}, {"x": 0}])
        prices.submit_many(client, [{}, {}])
"""


@pytest.mark.long
def test_a_task_with_a_bundle_runs_the_code_as_it_was_on_a_pool_that_starts_later(desk):
    for rate in (2, 30):
        desk.write("laptop/helper.py", f"RATE = {rate}")
        desk.python(STUDY, "laptop/study.py")
    desk.python(STUDY.replace('if __name__ == "__main__":', "if True:"), "laptop/study.py")
    subprocess.run(["rm", "-r", desk.directory / "laptop"], check=True)
    desk.pool("--allow=*")
    jobs = desk.client.job_array(f"{desk.queue}/0-8")
    outcomes = jobs.outcomes(60)
    assert [each.value for each in outcomes] == [12, None, 2, 2, 180, None, 30, 30, None]
    assert "return helper.RATE * 6 // x" in outcomes[1].error.traceback
    assert "__main__" in str(outcomes[8].error)
    codes = [job.describe().code for job in jobs]
    assert len({*codes[:4]}) == len({*codes[4:8]}) == 1
    assert codes[0] != codes[4]


TALKING = """
import logging, subprocess, sys, threading, warnings
import penstock

logging.basicConfig(format="logged %(message)s")
logging.getLogger("both").addHandler(penstock.JobLogHandler())

@penstock.task(queue=QUEUE, max_failures=1)
def fit():
    print("the loss is", "nan")
    print("10%\\r100%", file=sys.stderr)
    logging.warning("once")
    logging.getLogger("both").warning("only once")
    warnings.warn("careful")
    thread = threading.Thread(target=print, args=["from a thread"])
    thread.start()
    thread.join()
    print(subprocess.run([sys.executable, "train.py"], capture_output=True, text=True).stdout.strip(), end="")
    raise ValueError
"""


def test_what_a_task_prints_is_in_its_log_and_a_script_that_it_starts_finds_its_modules(desk):
    desk.write("talking.py", TALKING)
    desk.write("network.py", "LAYERS = 3")
    desk.write("train.py", "import network; print(network.LAYERS, 'layers')")
    log = desk.pool("--tasks=talking")
    job = desk.client.submit(desk.queue, {})
    assert job.wait(60) == "dead"
    *first, warned, _, threaded, last = job.describe().lines
    assert first == ["the loss is nan", "100%", "logged once", "only once"]
    assert (warned.endswith("UserWarning: careful"), threaded, last) == (True, "from a thread", "3 layers")
    wait_for_log(log, "the loss is nan")


@pytest.mark.long
def test_a_command_gets_only_the_variables_that_are_sent_and_listings_mask_them(desk):
    desk.environment |= {"OMP_NUM_THREADS": "1", "SLURM_JOB_NAME": "pool"}
    desk.pool("--allow-commands")
    desk.write("project/bin/sh", "#!/bin/sh\necho project").chmod(0o755)
    desk.environment |= {"DATA": "s3cret", "SEED": "7", "OMP_NUM_THREADS": "9", "SLURM_JOB_NAME": "login"}
    desk.environment |= {"PENSTOCK_PASSWORD": "mine", "COPY": "pstk1_abc"}
    line = "echo ${DATA:--} ${SEED:--} $OMP_NUM_THREADS $SLURM_JOB_NAME ${PENSTOCK_PASSWORD:--} ${COPY:--} $(umask)"
    run = ["job", "run", f"--queue={desk.queue}"]
    named = desk.penstock(*run, "--wait", "--env=DATA", "--", "sh", "-c", line)
    assert (named.stdout.split()[:-1], named.stderr) == (["s3cret", "-", "1", "pool", "-", "-"], "")
    masked = ["sh", "-c", 'umask 027; exec "$@"', "sh", sys.executable, "-m", "penstock.cli"]
    whole = desk.run(*masked, *run, "--wait", "--env-all", "--", "sh", "-c", line)
    assert whole.stdout.split() == ["s3cret", "7", "1", "pool", "-", "-", "0027"]
    path = f"{desk.directory}/project/bin:{desk.environment['PATH']}"
    assert "add --env PATH" in desk.penstock(*run, "--", "sh", "-c", "true", PATH=path, code=2).stderr
    assert desk.penstock(*run, "--wait", "--env=PATH", "--", "sh", PATH=path).stdout == "project\n"
    shown = json.loads(desk.penstock("job", "show", f"{desk.queue}/0", "--json").stdout)
    assert shown["arguments"]["env"] == {"DATA": "***"}
    assert desk.client.search_jobs(desk.queue, newest=False, arguments=True).jobs[0].arguments["env"] == {"DATA": "***"}
    assert "is not set" in desk.penstock(*run, "--env=NO_SUCH_VARIABLE", "--", "true", code=2).stderr
