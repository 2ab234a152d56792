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
from kit.examples import write_files, write_recipe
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


@pytest.mark.long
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
        from concurrent.futures import ThreadPoolExecutor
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

        @penstock.task(queue="default", concurrency=4)
        def parent(): return threaded.enqueue().id
        @penstock.task(queue="default", concurrency=4)
        async def async_parent(): return (await threaded.aenqueue()).id
        @penstock.task(queue="default")
        def spawning():
            with ThreadPoolExecutor() as pool:
                return str(pool.submit(threaded.enqueue).exception())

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
    "ways.py": """
        import asyncio, penstock
        from concurrent.futures import ThreadPoolExecutor
        from asgiref.sync import async_to_sync, sync_to_async
        from django.db import connection
        from django.db.transaction import atomic
        from django_tenants.utils import schema_context
        from mysite.urls import threaded as task
        from shop.models import Customer

        def in_thread(function):
            with ThreadPoolExecutor() as pool:
                return pool.submit(function).result()

        def within(schema):
            with schema_context(schema):
                return task.enqueue()

        async def awithin(schema):
            with schema_context(schema):
                await asyncio.sleep(0)
                return await task.aenqueue()

        async def after_blocks():
            connection.schema_name  # The tasks now share this connection.
            jobs = await asyncio.gather(awithin("bolt"), awithin("public"))
            assert [await sync_to_async(tenant_of)(job) for job in jobs] == ["bolt", "public"]
            with schema_context("bolt"):
                pass
            return await task.aenqueue()

        async def switch():
            await sync_to_async(lambda: connection.set_schema("bolt"))()
            return await task.aenqueue()

        def in_transaction(coroutine):
            with atomic():
                return asyncio.run(coroutine)

        def tenant_of(job):
            return penstock.default_client().job(job.id).describe().tenant

        def show(name, function):
            count = len(penstock.default_client().jobs("default"))
            try:
                function()
                print(name, "->", tenant_of(penstock.default_client().jobs("default")[-1]))
            except penstock.InvalidArgument as error:
                assert len(penstock.default_client().jobs("default")) == count
                assert "with schema_context(schema)" in error.hint
                print(name, "-> refused")

        show("thread before any tenant", lambda: in_thread(task.enqueue))
        with schema_context("acme"):
            show("thread", lambda: in_thread(task.enqueue))
            show("loop in a thread", lambda: in_thread(lambda: asyncio.run(task.aenqueue())))
            show("thread that chooses", lambda: in_thread(lambda: within("acme")))
            show("public thread", lambda: in_thread(lambda: within("public")))
            show("option", lambda: in_thread(task.options(tenant="bolt").enqueue))
            show("run", lambda: asyncio.run(task.aenqueue()))
            show("to_thread", lambda: asyncio.run(asyncio.to_thread(task.enqueue)))
            show("insensitive", lambda: asyncio.run(sync_to_async(task.enqueue, thread_sensitive=False)()))
            show("async_to_sync", async_to_sync(task.aenqueue))
            show("coroutine that chooses", lambda: asyncio.run(awithin("bolt")))
            show("after blocks", lambda: asyncio.run(after_blocks()))
            show("other than its queries", lambda: async_to_sync(awithin)("bolt"))
            show("transaction", lambda: in_transaction(task.aenqueue()))
        show("command", task.enqueue)
        show("command with a loop", lambda: asyncio.run(task.aenqueue()))
        show("switch", lambda: asyncio.run(switch()))
        show("left behind", lambda: asyncio.run(task.aenqueue()))
        with Customer.objects.get(schema_name="acme"):
            show("left behind for a tenant", lambda: asyncio.run(task.aenqueue()))
            with atomic():
                task.options(id="invoice-1").enqueue()
        with schema_context("bolt"), atomic():
            task.options(id="invoice-1", if_exists="return").enqueue()
        from penstock.adapters.django.models import OutboxJob
        print("outbox ->", OutboxJob.objects.count())
        OutboxJob.objects.all().delete()

        penstock.client.jobs.context.hooks[:] = [lambda job: job.headers.update(request=1)]
        show("hook that needs no schema", lambda: in_thread(task.enqueue))
    """,
    "served.py": """
        import asyncio, httpx2
        from mysite.asgi import application

        async def main():
            async with httpx2.AsyncClient(transport=httpx2.ASGITransport(application)) as client:
                pages = "plain", "atomic", "async", "careless", "nested"
                urls = [f"http://{host}/{page}" for page in pages for host in ("acme", "bolt", "public")]
                for response in await asyncio.gather(*map(client.get, urls)):
                    response.raise_for_status()

        asyncio.run(main())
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


def add_tenants(project, new_database):
    """Set up django-tenants with the manual's hooks and the tenants public, acme and bolt. Return `SHARED_APPS`."""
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
    return shared


@pytest.mark.long
@pytest.mark.parametrize("inherits", [False, True])
def test_a_job_gets_the_schema_of_its_caller_or_is_refused(project, new_database, inherits):
    """If threads inherit the context, as in free-threaded Python, `to_thread` looks like any reused thread."""
    add_tenants(project, new_database)
    project.environment["PYTHON_THREAD_INHERIT_CONTEXT"] = str(int(inherits))
    project.client.create_queue("default")
    done = project.run(*MANAGE, "shell", "-v0", "-c", "import ways")
    assert dict(line.split(" -> ") for line in done.stdout.splitlines()) == {
        "thread before any tenant": "public",
        "thread": "refused",
        "loop in a thread": "refused",
        "thread that chooses": "acme",
        "public thread": "public",
        "option": "bolt",
        "run": "acme",
        "to_thread": "refused" if inherits else "acme",
        "insensitive": "acme",
        "async_to_sync": "acme",
        "coroutine that chooses": "bolt",
        "after blocks": "acme",
        "other than its queries": "refused",
        "transaction": "acme",
        "command": "public",
        "command with a loop": "public",
        "switch": "bolt",
        "left behind": "refused",
        "left behind for a tenant": "refused",
        "outbox": "1",
        "hook that needs no schema": "None",
    }
    assert "stays in the outbox" in done.stderr
    assert "belongs to a job of another tenant" in done.stderr


@pytest.mark.long
def test_a_job_runs_in_the_schema_of_its_request(project, new_database):
    shared = add_tenants(project, new_database)
    with uwsgi(project) as get:
        for page in "looping", "plain", "atomic", "async", "careless", "nested":
            get(page, "acme"), get(page, "bolt"), get(page, "public")
    project.run(*MANAGE, "shell", "-c", "import served")
    last = project.client.submit("default", {}, task="mysite.urls.plain")
    start_pool(project, "--ranks=1")
    assert last.result(60)["return_value"] == "public"
    for tenant in "acme", "bolt", "public":
        results = project.client.jobs("default", tenant=tenant).results(60)
        assert [it["return_value"] if isinstance(it, dict) else it for it in results] == [tenant] * 70

    # A job passes its schema on, also if it is the public one. A thread of the job has to be told.
    for tenant in "acme", "public":
        for name in "parent", "async_parent":
            child = project.client.submit("default", {}, task=name, tenant=tenant).result(60)
            assert project.client.job(child).result(60) == tenant
    assert "schema is unknown" in project.client.submit("default", {}, task="spawning", tenant="bolt").result(60)
    configure(project, TENANT_APPS=shared)
    assert "must be only in SHARED_APPS" in project.run(*MANAGE, "check", code=1).stderr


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


@pytest.mark.long
def test_the_fastapi_page_enqueues_after_the_commit_and_a_test_shares_its_engine(desk, new_database):
    write_files("integrations/fastapi.md", desk.directory)
    write_recipe("orders.py", desk.directory)
    desk.python(WITH_ASYNCPG, DATABASE="postgresql+asyncpg://{USER}@/{NAME}?host={HOST}".format(**new_database()))
