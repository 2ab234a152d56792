"""Tasks with one name and queue never run each other's jobs, and a schedule runs only its own task."""

import importlib
import sys

import pytest
from upgrade.old_release import LAST, OldRelease

import penstock
from penstock.cli.local.processes import stop
from penstock.client.connection.operations import fetch_job_message
from penstock.compute.pool.config import PoolConfig, plan_of
from penstock.compute.tasks.known import job_name, remembering_tasks
from penstock.protocol.headers import CHECKED, OLD_CHECKED
from penstock.testing import Ran
from penstock.testing.fixtures import broker as broker

pytestmark = pytest.mark.slow

DELETE = "from penstock import task\n@task(queue=QUEUE)\ndef delete(): return __name__\n"
FACTORY = """
from penstock import task
def make(kind):
    @task(queue=QUEUE)
    def delete(): return kind
    return delete
"""
CLASS = "from penstock import task\nclass {0}:\n    @task(queue=QUEUE)\n    def delete(): return '{0}'\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(name, text):
        (tmp_path / f"{name}.py").write_text(text.replace("QUEUE", "'namesakes'"))
        importlib.invalidate_caches()
        monkeypatch.setitem(sys.modules, name, None)
        del sys.modules[name]
        return importlib.import_module(name)

    monkeypatch.syspath_prepend(tmp_path)
    with remembering_tasks():
        yield load


def test_reloads_stubs_and_explicit_names_keep_the_short_name(load):
    drafts = load("drafts", DELETE)
    tasks = [drafts.delete, importlib.reload(drafts).delete]
    for number, body in enumerate(["...", "'A stub.'", "raise NotImplementedError('in the pool')"]):
        tasks.append(load(f"stub{number}", DELETE.replace("return __name__", body)).delete)
    tasks.append(load("named", DELETE.replace("QUEUE", "QUEUE, name='delete'")).delete)
    tasks += map(load("factory", FACTORY).make, "ab")  # Tests define tasks in this way.
    assert {*map(job_name, tasks)} == {"delete"}
    accounts = load("accounts", DELETE)
    assert [*map(job_name, [accounts.delete, *tasks[:3]])] == ["accounts.delete", *["drafts.delete"] * 2, "delete"]


@pytest.mark.parametrize("cell", [DELETE, FACTORY + "delete = make(1)\n"])
def test_a_notebook_may_define_a_task_again(load, cell):
    notebook = {"__name__": "__main__"}
    for number in range(2):
        exec(f"{cell}_{number} = delete".replace("QUEUE", "'namesakes'"), notebook)
    assert job_name(notebook["delete"]) == "delete"


def test_tasks_of_factories_and_classes_are_told_apart_or_refused(load, broker):
    made = load("made", FACTORY + "a, b = make(1), make(2)\nmore = [make(3)]\n" + CLASS.format("C") + CLASS.format("D"))
    names = [*map(job_name, [made.a, made.b, made.C.delete, made.D.delete])]
    assert names == ["made.a", "made.b", "made.C.delete", "made.D.delete"]
    with pytest.raises(penstock.InvalidArgument, match="several tasks called 'delete'"):
        made.more[0].submit(broker.connect())


@pytest.mark.parametrize("has_bundle", [False, True])
def test_the_test_broker_runs_each_job_with_its_own_task(load, broker, has_bundle):
    text = DELETE.replace("QUEUE", f"QUEUE, bundle={has_bundle}")
    tasks = [load(name, text).delete for name in ("drafts", "accounts")]
    with broker.connect() as client:
        jobs = [task.submit(client) for task in tasks]
        broker.run_tasks("namesakes", tasks)
        assert [job.result(0) for job in jobs] == ["drafts", "accounts"]
        job = tasks[0].submit(client)
        broker.run_tasks("namesakes", tasks[1])
        with pytest.raises(penstock.JobFailed, match="--allow" if has_bundle else r"names the task 'drafts\.delete'"):
            job.result(0)


def test_a_job_of_another_task_is_not_run_by_the_test_broker_or_the_debugger(load, broker):
    with broker.connect() as client:
        with remembering_tasks():  # The submitter and the worker each know only one task.
            job = load("billing", DELETE.replace("delete", "send_invoice")).send_invoice.submit(client)
        accounts = load("accounts", DELETE)
        headers = client._run(fetch_job_message(job.queue, job.offset)).body["headers"]
        assert headers == {CHECKED: True, "penstock.from": "python"}
        stored = client.submit("namesakes", {}, task="send_invoice", headers={OLD_CHECKED: True})
        assert broker.run_tasks("namesakes", accounts) == Ran(failed=2)

        retry = stored.retry()
        broker.run_tasks("namesakes", accounts)
        for refused in (job, retry):
            with pytest.raises(penstock.JobFailed, match="names the task 'send_invoice'"):
                refused.result(0)
            with pytest.raises(penstock.InvalidArgument, match="send_invoice"):
                refused.run_here(tasks="accounts")


@pytest.mark.parametrize("options", ["QUEUE", "f'{QUEUE}{kind}'", "f'{QUEUE}{kind}', name='delete'"])
def test_a_task_with_a_bundle_is_refused_if_a_pool_would_find_its_namesake(load, broker, options):
    made = load("made", FACTORY.replace("QUEUE", f"{options}, bundle=True") + "a, b = make(1), make(2)\n")
    with broker.connect() as client:
        assert made.a.submit(client).status() == "queued"
        with pytest.raises(penstock.InvalidArgument, match="several tasks called 'delete'"):
            made.b.submit(client)


def test_a_task_with_a_bundle_is_not_hidden_by_its_reloaded_version(load, broker):
    made = load("made", FACTORY.replace("QUEUE", "QUEUE, bundle=True") + "a = make(1)\n")
    stale = made.a
    importlib.reload(made)
    with broker.connect() as client:
        assert stale.submit(client).status() == "queued"


@pytest.mark.parametrize(
    ("small_options", "large_options", "accepted"),
    [("", "", ["delete"]), (", name='delete'", "", ["delete"]), ("", ", name='solve'", ["delete", None])],
)
def test_a_job_without_a_task_never_falls_to_the_task_that_fits(load, small_options, large_options, accepted):
    large = f"@task(queue=QUEUE, ranks=2{large_options})\ndef solve(comm): return 0\n"
    load("mixed", DELETE.replace("QUEUE", f"QUEUE{small_options}") + large)
    plan = plan_of(PoolConfig(endpoint="", queue="namesakes", tasks="mixed", ranks=1, mpi=False))
    assert plan.accepted == {"namesakes": accepted}


def test_namesakes_with_one_version_do_not_share_results(load, broker):
    tasks = [load(name, DELETE.replace("QUEUE", "QUEUE, reuse=True, version='1'")).delete for name in ("one", "two")]
    with broker.connect() as client:
        assert [task.submit(client).offset for task in tasks * 2] == [0, 1, 0, 1]


@pytest.mark.long
def test_each_job_waits_for_the_pool_of_its_own_task(desk):
    desk.write("accounts.py", DELETE)
    desk.write("drafts.py", DELETE + DELETE.replace("delete", "save"))
    desk.pool("--tasks=accounts", program=OldRelease(desk.directory / "old", LAST).program)
    twice = "if __name__ == '__main__':\n    import accounts\n    print(delete.enqueue().result(60))"
    assert desk.python(DELETE + twice, "accounts.py").stdout == "accounts\n"
    desk.pool("--tasks=accounts")
    both = desk.python("import accounts, drafts\nprint(drafts.delete.enqueue().id, accounts.delete.enqueue().id)")
    draft, account = map(desk.client.job, both.stdout.split())
    assert (account.result(60), draft.status()) == ("accounts", "queued")
    desk.pool("--tasks=drafts")
    assert draft.result(60) == "drafts"


@pytest.mark.long
def test_a_schedule_never_runs_the_task_that_is_left(desk, caplog):
    schedules, queue = desk.client.schedules, desk.queue
    unknown, by_queue, by_task = names = [f"{queue}-{number}" for number in range(3)]
    desk.write("drafts.py", DELETE)
    desk.write("left.py", DELETE.replace("delete", "remind"))
    desk.python(f"import penstock, drafts\npenstock.connect().schedules.add({by_task!r}, drafts.delete, every='1d')")
    schedules.add(unknown, queue, {}, every="1d")
    desk.pool("--tasks=drafts")
    schedules.add(by_queue, queue, {}, every="1d")
    assert [schedules.run(name).result(60) for name in names] == ["drafts"] * 3
    stop(desk.pools[0])
    waiting = [schedules.run(by_task)]
    desk.pool("--tasks=left")
    for name in (unknown, by_queue):
        before = schedules.get(name)
        schedules.add(name, queue, {}, every="1d", replace=True)
        assert schedules.get(name) == before
    assert caplog.text.count("still names the task 'delete'") == 1
    waiting.append(schedules.run(by_queue))
    assert schedules.run(unknown).result(60) == "left"
    assert [job.status() for job in waiting] == ["queued"] * 2


def test_a_test_under_pytest_xdist_may_define_its_task_again():
    def define():
        def again(x):
            return x

        return penstock.task(again)

    exec("tasks = [define(), define()]", namespace := {"__name__": "__channelexec__", "define": define})
    assert [*map(job_name, namespace["tasks"])] == ["again"] * 2
