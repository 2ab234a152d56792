"""Through every entry point, a tenant gets its own job or an error."""

import asyncio
import sys
from contextlib import suppress
from uuid import UUID

import pytest

import penstock
from penstock.cli.main import run as command
from penstock.client.reuse import tasks as reuse_tasks
from penstock.client.reuse.stored import with_options

pytestmark = pytest.mark.slow

TASKS = sys.modules[__name__]


@penstock.task(queue="work")
def whose():
    return penstock.current_job().tenant


@penstock.task(queue="work", reuse="1d", version="1")
def reused():
    return penstock.current_job().tenant


@pytest.fixture(autouse=True)
def queue(client):
    client.create_queue("work")


def in_transaction(client, tenant, once=None, **options):
    with client.transaction(once) as transaction:
        transaction.send(whose, {}, tenant=tenant, **options)


def produce(client, tenant, **options):
    with client.producer("work") as producer:
        producer.send(b"x", tenant=tenant, **options).wait()


WITH_ID = {
    **{
        way: lambda client, tenant, way=way: whose.options(tenant=tenant, id="1", if_exists=way).submit(client)
        for way in ("error", "return", "join", "replace")
    },
    "asyncio": lambda client, tenant: asyncio.run(whose.options(tenant=tenant, id="1", if_exists="return").aenqueue()),
    "array": lambda client, tenant: client.submit_many(whose, [{}], ids=["1"], tenant=tenant, if_exists="return"),
    "producer": lambda client, tenant: produce(client, tenant, id="1"),
    "transaction": lambda client, tenant: in_transaction(client, tenant, id="1"),
}
WITH_KEY = {
    "submit": lambda client, tenant: client.submit(whose, {}, tenant=tenant, once="k"),
    "array": lambda client, tenant: client.submit_many(whose, [{}, {}], tenant=tenant, once="k"),
    "producer": lambda client, tenant: produce(client, tenant, once="k"),
    "transaction": lambda client, tenant: in_transaction(client, tenant, "k"),
}


@pytest.mark.parametrize("entry", WITH_ID)
def test_the_id_of_another_tenant_is_refused(client, entry):
    WITH_ID[entry](client, "acme")
    with pytest.raises(penstock.AlreadyExists, match="put the tenant into the id") as refusal:
        WITH_ID[entry](client, "bolt")
    assert (refusal.value.job, refusal.value.is_of_other_tenant) == (None, True)
    assert client.jobs("work", "queued", tenant="acme").id == "work/0"


@pytest.mark.parametrize("entry", WITH_KEY)
def test_the_key_of_another_tenant_is_refused(client, entry):
    WITH_KEY[entry](client, 7)
    count = len(client.jobs("work"))
    WITH_KEY[entry](client, "7")
    with pytest.raises(penstock.InvalidArgument, match="put the tenant into the key"):
        WITH_KEY[entry](client, "bolt")
    assert len(client.jobs("work")) == count


@pytest.mark.parametrize("tenant", [7, UUID(int=7)])
def test_a_tenant_is_the_same_as_its_string(client, tenant):
    assert WITH_ID["return"](client, tenant).id == WITH_ID["return"](client, str(tenant)).id
    assert reused.options(tenant=tenant).enqueue().id == reused.options(tenant=str(tenant)).enqueue().id


def test_the_command_line_reports_the_refusal(broker, capsys):
    argv = ["job", "submit", "work", "{}", "--id=1", f"--endpoint={broker.endpoints[0]}"]
    assert [command([*argv, f"--tenant={tenant}"]) for tenant in ("acme", "bolt")] == [0, 7]
    assert "another tenant" in capsys.readouterr().err


def test_a_service_does_not_take_a_foreign_id_for_a_duplicate(client):
    client.create_queue("orders", max_failures=1)
    for tenant in "acme", "acme", "bolt":
        client.submit("orders", tenant)
    producer = client.producer("work")
    with client.consumer("orders", prefetch=0) as consumer:
        for tenant in "acme", "acme", "bolt":
            message = consumer.receive(timeout=10)
            producer.send(b"x", tenant=tenant, id="1")
            with suppress(penstock.PenstockError):
                message.ack().wait()
    with pytest.raises(penstock.AlreadyExists, match="another tenant") as refusal:
        producer.close()
    assert refusal.value.is_of_other_tenant
    assert client.jobs("orders", "dead").id == "orders/2"
    assert "another tenant" in client.job("orders/2").describe().history[-2].reason


@pytest.mark.long
def test_each_tenant_reuses_only_its_own_results(broker):
    tenants = ["acme", "bolt", None]
    jobs = []
    for tenant in tenants * 2:
        jobs.append(reused.options(tenant=tenant).enqueue())
        broker.run_tasks("work", TASKS)
    assert [(job.offset, job.result(0)) for job in jobs] == [*enumerate(tenants)] * 2


def test_a_call_without_a_tenant_skips_what_an_older_client_stored_for_one(broker, monkeypatch):
    monkeypatch.setattr(reuse_tasks, "with_options", lambda parts, spec: with_options(parts, spec._replace(options={})))
    reused.options(tenant="acme").enqueue()
    monkeypatch.undo()
    jobs = []
    for _ in range(2):
        jobs.append(reused.enqueue())
        broker.run_tasks("work", TASKS)
    assert [(job.offset, job.result(0)) for job in jobs] == [(1, None)] * 2


@pytest.mark.long
def test_a_study_keeps_the_results_of_tenants_apart(desk):
    desk.python("""
        import penstock

        def whose():
            return penstock.current_job().tenant

        with penstock.Executor.local("study", max_workers=1) as executor:
            for tenant in "acme", "bolt", None, "acme":
                assert executor.options(tenant=tenant).submit(whose).result() == tenant
    """)
