"""The project of docs/integrations/django.md: its tests, its pool, and a drill with PostgreSQL and gunicorn."""

import os
import shlex
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from importlib.util import find_spec
from pathlib import Path

import psutil
import pytest
from kit.django_project import MANAGE, start_pool
from kit.examples import blocks, commands, write_recipe
from kit.postgres import postgres
from kit.waiting import wait_for_log, wait_until

from penstock.cli.local.processes import stop

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(find_spec("django") is None, reason="`make check` installs Django"),
]


def test_the_tests_of_the_page_and_of_the_adapter_pass(project):
    write_recipe("shop/tests.py", project.directory)  # From examples/recipes.md.
    project.write("shop/test_adapter.py", Path(__file__).with_name("shop_tests.py").read_text())
    assert "Ran 16 tests" in project.run(*MANAGE, "test", "--exclude-tag", "long").stderr


BUSY_THREAD = """
import asyncio, threading
import penstock
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction
from penstock.adapters.django import event_loop
from shop.tasks import welcome

event_loop.BUSY_TIMEOUT_S = 0.1

async def enqueue_beside_a_query():
    started, finish = threading.Event(), threading.Event()
    query = asyncio.create_task(sync_to_async(lambda: (started.set(), finish.wait(60)))())
    await asyncio.to_thread(started.wait, 60)
    try:
        welcome.enqueue(1)
        print("submitted")
    except penstock.Timeout:
        print("refused")
    finally:
        finish.set()
        await query

with transaction.atomic():
    async_to_sync(enqueue_beside_a_query)()
async_to_sync(enqueue_beside_a_query)()
"""


@pytest.mark.long
def test_a_job_never_passes_the_transaction_of_a_busy_thread(project):
    project.run(*MANAGE, "migrate")
    project.write("busy.py", BUSY_THREAD)
    assert project.run(*MANAGE, "shell", "-v", "0", "-c", "import busy").stdout.split() == ["refused", "submitted"]
    assert project.client.describe("default").ready == 1


@pytest.mark.long
def test_older_results_are_found_in_unusual_queues(project):
    project.write("shop/test_adapter.py", Path(__file__).with_name("shop_tests.py").read_text())
    assert "Ran 4 tests" in project.run(*MANAGE, "test", "--tag", "long").stderr


def test_the_pool_runs_the_mail_and_the_nightly_job_of_the_page_and_reloads(project):
    assert "manage.py migrate" in project.run(*MANAGE, "penstock_pool", code=1).stderr
    project.run(*MANAGE, "migrate")
    (session,) = [block.text for block in blocks("integrations/django.md") if block.language == "pycon"]
    (project.directory / "session.txt").write_text(session)
    check = "import doctest; print(doctest.testfile('session.txt', module_relative=False))"
    assert "failed=0, attempted=5" in project.run(*MANAGE, "shell", "-c", check).stdout
    *_, pool, schedule = commands("integrations/django.md")
    assert pool.endswith("penstock_pool --ranks 4")
    log = start_pool(project, "--ranks", "1", "--reload")
    project.run(*MANAGE, "shell", "-c", "from shop.accounts import sign_up; sign_up('ana', 'ana@example.org')")
    wait_for_log(log, "Hello, ana!")
    project.penstock(*shlex.split(schedule)[1:])
    assert project.client.schedules.run("cleanup").result(60)["return_value"] == 0
    tasks = project.directory / "shop" / "tasks.py"
    tasks.write_text(tasks.read_text().replace(".delete()[0]", ".delete()[0] + 7"))
    wait_until(lambda: log.read_text().count("ready for") == 2, "the pool has restarted")
    assert project.client.schedules.run("cleanup").result(60)["return_value"] == 7
    assert stop(project.pools[0]) == 0


@pytest.mark.long
def test_the_pool_restarts_with_new_code(project):
    project.run(*MANAGE, "migrate")
    wait_for_log(start_pool(project, "--ranks", "1"), "ready for")
    with (project.directory / "shop" / "tasks.py").open("a") as file:
        file.write("\n@task\ndef added():\n    return 7\n")
    assert "is ready, with new code" in project.penstock("pool", "restart").stderr
    project.run(*MANAGE, "shell", "-c", "from shop.tasks import added; added.enqueue()")
    assert project.client.job("default/0").result(60)["return_value"] == 7


@pytest.mark.long
def test_a_restarted_pool_does_not_inherit_the_variables_that_its_old_code_has_set(project):
    project.run(*MANAGE, "migrate")
    manage = project.directory / "manage.py"
    manage.write_text('import os\nos.environ.setdefault("RATE", "1")\n' + manage.read_text())
    wait_for_log(start_pool(project, "--ranks", "1"), "ready for")
    manage.write_text(manage.read_text().replace('"RATE", "1"', '"RATE", "2"'))
    with (project.directory / "shop" / "tasks.py").open("a") as file:
        file.write("\nimport os\nassert os.environ['RATE'] == '2'\n")
    assert "is ready, with new code" in project.penstock("pool", "restart").stderr


BROKEN_RELEASE = """
import penstock

@penstock.handler("orders")
def bill(order):
    pass

@penstock.around_worker
def load():
    yield 1 / 0
"""


@pytest.mark.long
def test_the_pool_returns_to_the_old_code_although_its_files_were_overwritten(project):
    project.run(*MANAGE, "migrate")
    tasks = project.directory / "shop" / "tasks.py"
    working = tasks.read_text() + "\n@task\ndef added():\n    return 7\n"
    tasks.write_text(working)
    wait_for_log(start_pool(project, "--ranks", "1"), "ready for")
    tasks.write_text(working.replace("return 7", "return 8") + BROKEN_RELEASE)
    error = project.penstock("pool", "restart", code=1).stderr
    assert "keeps running the old" in error
    assert "ZeroDivisionError" in error
    project.run(*MANAGE, "shell", "-c", "from shop.tasks import added; added.enqueue()")
    assert project.client.job("default/0").result(60)["return_value"] == 7

    tasks.write_text(working.replace("return 7", "return 9"))
    assert "is ready, with new code" in project.penstock("pool", "restart").stderr


LAST_STEPS = """
import asyncio

@task
def create_user():
    from django.contrib.auth.models import User
    return User.objects.create(username="once")

@task(time_limit=1, max_failures=1)
async def hang():
    try:
        await asyncio.sleep(60)
    finally:
        open("cleaned", "w").close()
"""


@pytest.mark.long
def test_a_task_that_returns_a_model_runs_once_and_a_coroutine_cleans_up_before_its_kill(project):
    with (project.directory / "shop" / "tasks.py").open("a") as file:
        file.write(LAST_STEPS)
    project.run(*MANAGE, "migrate")
    wait_for_log(start_pool(project, "--ranks", "1"), "ready for")
    project.run(*MANAGE, "shell", "-c", "from shop.tasks import *; create_user.enqueue(); hang.enqueue()")
    assert project.client.jobs("default").wait(60) == {"dead": 2}
    created, hung = (project.client.job(f"default/{offset}").describe() for offset in range(2))
    assert "the function did run" in created.error["message"]  # A second run would raise IntegrityError.
    assert (hung.error["type"], (project.directory / "cleaned").exists()) == ("Timeout", True)


DRILL = {
    "shop/models.py": """
        from django.db import models
        class Order(models.Model):
            number = models.IntegerField(unique=True)
            is_shipped = models.BooleanField(default=False)
    """,
    "mysite/urls.py": """
        import os, signal, penstock
        from django.db import connection, transaction
        from django.http import HttpResponse
        from django.urls import path
        from shop.models import Order
        from shop.tasks import task

        def ship(number):
            assert Order.objects.filter(number=number).update(is_shipped=True) == 1
        native = penstock.task(queue="default", name="native", max_failures=None, retry_delay="200ms")(ship)

        @task(max_failures=None, retry_delay="200ms")
        def of_django(number): ship(number)

        @transaction.atomic
        def order(request, number):
            if number % 250 == 101:  # the process dies right after the commit
                transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
            Order.objects.create(number=number)
            (native if number % 2 else of_django).enqueue(number=number)
            if number % 250 == 57:
                connection.cursor().execute("select pg_terminate_backend(pg_backend_pid())")
            transaction.set_rollback(number % 10 == 0)
            return HttpResponse("ok")

        urlpatterns = [path("order/<int:number>", order)]
    """,
}
REQUESTS = 1_000


@pytest.fixture
def keeper():
    with ThreadPoolExecutor(1) as thread:
        yield thread


@pytest.mark.long
def test_every_committed_order_has_exactly_one_job_whatever_is_killed(keeper, project):
    with postgres() as (host, database), socket.create_server(("127.0.0.1", 0)) as listening:
        for name, text in DRILL.items():
            project.write(name, text)
        engine = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": host}
        with (project.directory / "mysite" / "settings.py").open("a") as file:
            file.write(f"DATABASES = {{'default': {engine | {'CONN_MAX_AGE': 600}}}}\n")
            file.write("DEBUG, ALLOWED_HOSTS = False, ['*']\n")
        project.run(*MANAGE, "makemigrations", "shop"), project.run(*MANAGE, "migrate")
        wait_for_log(start_pool(project, "--lease=3s"), "ready for")
        command = [sys.executable, "-m", "gunicorn", "mysite.wsgi", "-w2", "--preload", f"-bfd://{listening.fileno()}"]
        web = subprocess.Popen(command, cwd=project.directory, env=project.environment, pass_fds=[listening.fileno()])
        try:
            send_requests(f"http://127.0.0.1:{listening.getsockname()[1]}", faults(project, web, database, keeper))
        finally:
            stop(web)
        left = "select (select count(*) from penstock_outbox) + (select count(*) from shop_order where not is_shipped)"
        wait_until(lambda: database.execute(left).fetchone() == (0,), "all orders are shipped", 120)
        orders = [number for (number,) in database.execute("select number from shop_order")]
    jobs = project.client.jobs("default")
    assert jobs.wait(60) == {"done": len(orders)}
    arguments = [job.describe().arguments for job in jobs]
    assert Counter(each.get("kwargs", each)["number"] for each in arguments) == Counter(orders)
    assert {101, 351} <= {*orders}, "their processes died after the commit"
    assert not any(number % 10 == 0 or number % 250 == 57 for number in orders)
    assert len(orders) > 0.8 * REQUESTS


def faults(project, web, database, keeper):
    """Return what happens before which request. The broker lives only as long as the thread that starts it."""

    def restart_pool():
        project.pools[-1].kill()
        start_pool(project, "--lease=3s")

    def kill_web_worker():
        with suppress(psutil.NoSuchProcess):  # it has just killed itself
            psutil.Process(web.pid).children()[0].send_signal(signal.SIGKILL)

    others = "select pg_terminate_backend(pid) from pg_stat_activity where usename > '' and pid <> pg_backend_pid()"
    return {
        150: kill_web_worker,
        250: restart_pool,
        400: project.daemon.kill,
        500: lambda: keeper.submit(project.daemon.start).result(),
        700: lambda: database.execute(others),
        800: kill_web_worker,
        900: restart_pool,
    }


def send_requests(url, faults):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def send(number):
        faults.get(number, os.getpid)()
        with suppress(OSError, HTTPException):
            try:
                opener.open(f"{url}/order/{number}", timeout=60).close()
            except urllib.error.HTTPError as error:
                error.close()

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(send, range(1, REQUESTS + 1)))
