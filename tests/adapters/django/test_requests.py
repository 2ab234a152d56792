"""The transactions and the context of a request reach its jobs, with real PostgreSQL, uWSGI and django-tenants."""

import socket
import subprocess
import sys
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from kit.django_project import MANAGE, start_pool
from kit.examples import write_files
from kit.postgres import postgres
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import stop

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def new_database():
    """Return a function that creates a database, and returns its settings for Django."""
    with postgres() as (host, server):

        def create(**more):
            server.execute(f"create database {(name := f'd{uuid4().hex}')}")
            return {"ENGINE": "django.db.backends.postgresql", "NAME": name, "USER": "postgres", "HOST": host, **more}

        yield create


def configure(project, **settings):
    with (project.directory / "mysite/settings.py").open("a") as file:
        file.writelines(f"{name} = {value!r}\n" for name, value in {"ALLOWED_HOSTS": ["*"], **settings}.items())


@contextmanager
def uwsgi(project, *options):
    """Serve the project with workers that are forked after its import, and yield a function that gets a page."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with socket.create_server(("127.0.0.1", 0)) as listening:
        descriptor, port = listening.fileno(), listening.getsockname()[1]
        command = [Path(sys.executable).with_name("uwsgi"), "--master", "--processes=2", "--die-on-term", "--need-app"]
        command += ["--module=mysite.wsgi", f"--virtualenv={sys.prefix}", f"--http-socket=fd://{descriptor}", *options]
        server = subprocess.Popen(command, cwd=project.directory, env=project.environment, pass_fds=[descriptor])

        def get(path, host="localhost"):
            request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", headers={"Host": host})
            with opener.open(request, timeout=60) as response:
                return response.read()

        try:
            yield get
        finally:
            stop(server)


@pytest.mark.long
def test_the_tests_of_a_project_with_two_databases_pass(project, new_database):
    configure(project, DATABASES={"default": new_database(), "other": new_database()})
    project.write("shop/test_two.py", Path(__file__).with_name("two_databases_tests.py").read_text())
    assert "Ran 16 tests" in project.run(*MANAGE, "test", "shop.test_two").stderr


ORDERS = """
    import asyncio, os, httpx2
    from django.contrib.auth.models import User
    from django.db import transaction
    from django.http import HttpResponse
    from django.urls import path
    from shop.tasks import task

    service, loops = httpx2.AsyncClient(trust_env=False), set()

    @task(max_failures=1)
    def find(name):
        return User.objects.using("other").filter(username=name).count()

    @task(max_failures=1)
    async def fetch(url):
        loops.add(asyncio.get_running_loop())
        return [(await service.get(url)).status_code, len(loops)]

    def order(request, number):
        User.objects.using("other").create(username=f"u{number}")
        find.enqueue(f"u{number}")
        transaction.set_rollback(number % 4 == 0, "other")
        return HttpResponse(request.META["SERVER_PORT"])

    def die_between_commits():
        with transaction.atomic("other"):
            with transaction.atomic():
                find.enqueue("nobody")
            os._exit(0)

    urlpatterns = [path("<int:number>", order)]
"""
# The workers inherit a connected client through a fork that Python does not see. The master's client runs without its
# thread, which would hang a worker by chance.
CONNECT_IN_MASTER = """
import penstock, unittest.mock

with unittest.mock.patch("penstock.client.connection.connection.Connection._run_io_thread"):
    penstock.default_client().create_queue("default", exist_ok=True)
    penstock.default_client()._connection._io_thread.join()
"""


@pytest.mark.long
def test_requests_with_two_databases_under_uwsgi(project, new_database):
    configure(project, DATABASES={alias: new_database(ATOMIC_REQUESTS=True) for alias in ("default", "other")})
    project.write("mysite/urls.py", ORDERS)
    with (project.directory / "mysite/wsgi.py").open("a") as file:
        file.write(CONNECT_IN_MASTER)
    project.run(*MANAGE, "migrate"), project.run(*MANAGE, "migrate", "--database=other")
    project.run(*MANAGE, "shell", "-c", "from mysite.urls import *; die_between_commits()")
    wait_for_log(log := start_pool(project, "--ranks=1"), "ready for")
    with uwsgi(project) as get:
        (port,) = {int(get(number)) for number in range(40)}
        url = f"http://127.0.0.1:{port}/0"
        fetched = [project.client.submit("default", {"kwargs": {"url": url}}, task="mysite.urls.fetch") for _ in "abc"]
        assert [job.result(60)["return_value"] for job in fetched] == [[200, 1]] * 3
    wait_for_log(log, "is submitted, although its process has died")
    jobs = wait_until(lambda: len(it := project.client.jobs("default", task="mysite.urls.find")) > 30 and it, "a job")
    assert sorted(each["return_value"] for each in jobs.results(60)) == [0, *[1] * 30]


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--py-call-uwsgi-fork-hooks"], ["--lazy-apps"]], ids="".join)
def test_a_client_warns_if_its_thread_can_hang_the_workers_of_uwsgi(project, options):
    application = f"""
        import penstock

        client = penstock.default_client() if {options} else penstock.connect().close()

        def application(environ, respond):
            penstock.default_client().create_queue("served")
            respond("200 OK", [])
            return [b"served"]
    """
    project.write("mysite/wsgi.py", application)
    with uwsgi(project, "--logto=uwsgi.log", *options) as get:
        assert get("") == b"served"
    assert ("new workers can hang" in (project.directory / "uwsgi.log").read_text()) == (not options)


def test_the_rights_that_the_manual_lists_are_enough(project):
    with PrivateDaemon("[security]\nauth = true") as daemon:
        project.environment["PENSTOCK_ENDPOINT"] = daemon.endpoint
        token = project.penstock("token", "add", "own", "--of=admin", f"--data={daemon.data}").stdout.strip()
        with penstock.connect(daemon.endpoint, token=token) as admin:
            admin.create_queue("default")
            admin.users.set_role("site", ["push:django.outbox", "pull:django.outbox", "push:default"])
            admin.users.add("site", roles=["site"])
            project.environment["PENSTOCK_TOKEN"] = admin.users.add_token("web", user="site")
            project.run(*MANAGE, "migrate")
            done = project.run(*MANAGE, "shell", "-c", "from shop.accounts import *; sign_up('ana', '').refresh()")
            assert (done.stderr, admin.job("default/0").describe().user) == ("", "site")


TENANTS = {
    "shop/models.py": """
        from django_tenants.models import DomainMixin, TenantMixin
        class Customer(TenantMixin): pass
        class Domain(DomainMixin): pass
    """,
    "shop/apps.py": """
        from django.apps import AppConfig
        class Shop(AppConfig):
            name = "shop"
            def ready(self):
                from . import schemas
    """,
    "mysite/urls.py": """
        import asyncio, penstock
        from asgiref.sync import sync_to_async
        from django.contrib.auth.models import User
        from django.db import transaction
        from django.http import HttpResponse
        from django.urls import path
        from shop.tasks import task

        @task
        def plain(): return User.objects.get().username
        @task
        async def awaited(): return (await User.objects.aget()).username
        @penstock.task(queue="default", concurrency=4)
        def threaded(): return User.objects.get().username
        @penstock.task(queue="default", concurrency=4)
        async def concurrent():
            await asyncio.sleep(0.01)
            return (await User.objects.aget()).username
        @penstock.task(queue="default", batch=True)
        def batched(jobs): return [User.objects.get().username] * len(jobs)

        TASKS = plain, awaited, threaded, concurrent, batched

        def view(request):
            return HttpResponse(str([each.enqueue() for each in TASKS]))
        async def async_view(request):
            return HttpResponse(str([await each.aenqueue() for each in TASKS]))
        async def careless_view(request):
            return view(request)

        def looping_view(request):
            return asyncio.run(careless_view(request)) and asyncio.run(async_view(request))
        async def nested_view(request):
            return await sync_to_async(looping_view)(request)

        urlpatterns = [path("careless", careless_view), path("looping", looping_view), path("nested", nested_view)]
        urlpatterns += [path("plain", view), path("atomic", transaction.atomic(view)), path("async", async_view)]
    """,
    "ignored.py": """
        import asyncio
        from django_tenants.utils import schema_context
        from mysite.urls import plain

        async def main():
            with schema_context("acme"):  # Django's async queries ignore this block too.
                await plain.aenqueue()

        asyncio.run(main())
    """,
    "outer.py": """
        import asyncio
        from django.db.transaction import atomic
        from django_tenants.utils import schema_context
        from mysite.urls import plain

        def enqueue(block):
            with block:
                asyncio.run(plain.aenqueue())
    """,
    "prepare.py": """
        from django.contrib.auth.models import User
        from django.core.management import call_command
        from shop.models import Customer, Domain

        call_command("makemigrations", "shop"), call_command("migrate_schemas", "--shared")
        for name in "public", "acme", "bolt":
            Domain.objects.create(domain=name, tenant=(customer := Customer.objects.create(schema_name=name)))
            with customer:
                User.objects.create(username=name)
    """,
}


@pytest.mark.long
def test_a_job_runs_in_the_schema_of_its_request(project, new_database):
    own = ["django.contrib.contenttypes", "django.contrib.auth"]
    shared = ["django_tenants", *own, "shop", "penstock.adapters.django"]
    configure(
        project, INSTALLED_APPS=shared, SHARED_APPS=shared, TENANT_APPS=own, TENANT_MODEL="shop.Customer",
        TENANT_DOMAIN_MODEL="shop.Domain", DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
        DATABASES={"default": new_database(ENGINE="django_tenants.postgresql_backend", CONN_MAX_AGE=600)},
        MIDDLEWARE=["django_tenants.middleware.main.TenantMainMiddleware"],
    )  # fmt: skip
    for name, text in TENANTS.items():
        project.write(name, text)
    project.run(*MANAGE, "shell", "-c", "import prepare")
    with uwsgi(project) as get:
        for page in "looping", "plain", "atomic", "async", "careless", "nested":
            get(page, "acme"), get(page, "bolt")
    last = project.client.submit("default", {}, task="mysite.urls.plain")
    start_pool(project, "--ranks=1")
    assert last.result(60)["return_value"] == "public"
    for tenant in "acme", "bolt":
        results = project.client.jobs("default", tenant=tenant).results(60)
        assert [it["return_value"] if isinstance(it, dict) else it for it in results] == [tenant] * 40
    assert "not in 'acme'" in project.run(*MANAGE, "shell", "-c", "import ignored").stderr
    for block in "atomic()", "schema_context('acme')":
        assert "code around" in project.run(*MANAGE, "shell", "-c", f"from outer import *; enqueue({block})").stderr
    configure(project, TENANT_APPS=shared)
    assert "must be only in SHARED_APPS" in project.run(*MANAGE, "check").stderr


WITH_ASYNCPG = """
    import asyncio, os, billing, penstock, pytest
    from uuid import uuid4
    from orders import save_order
    from penstock.testing import Broker
    from sqlalchemy import exc, text
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    engine = create_async_engine(os.environ["DATABASE"], pool_size=1, max_overflow=0)

    @penstock.task(queue="counts")
    async def count():
        async with engine.connect() as connection:
            return await connection.scalar(text("select count(*) from orders"))

    async def test(broker):
        async with engine.begin() as connection:
            await connection.execute(text("create table orders (id uuid unique deferrable initially deferred)"))
        order = billing.Order(id=uuid4(), prices=[1])
        async with AsyncSession(engine) as session:
            await save_order(session, order)
            with pytest.raises(exc.IntegrityError):  # The commit itself fails.
                await save_order(session, order)
        assert (await broker.arun_tasks("invoices", billing)).done == 1
        job = await count.aenqueue()
        assert await broker.arun_tasks("counts", count) == penstock.testing.Ran(done=1)
        assert await job.result(0) == await count() == 1
        await engine.dispose()

    with Broker() as broker, penstock.set_default_client(broker.endpoints):
        asyncio.run(test(broker))
"""


def test_the_fastapi_page_enqueues_after_the_commit_and_a_test_shares_its_engine(desk, new_database):
    write_files("integrations/fastapi.md", desk.directory)
    desk.python(WITH_ASYNCPG, DATABASE="postgresql+asyncpg://{USER}@/{NAME}?host={HOST}".format(**new_database()))
