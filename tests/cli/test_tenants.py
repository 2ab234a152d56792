"""Every way of submitting a job can give it a tenant, and the command line shows the tenants of a fair queue."""

from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.live.figures import JOBS, History, take_sample
from penstock.cli.live.screen import draw
from penstock.cli.live.view import View
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.jobs.spec import JobSpec
from penstock.client.reuse.stored import with_options
from penstock.testing import Broker

from .conftest import Here, Shell


@penstock.task(queue="fair")
def double(n: int) -> int:
    return 2 * n


def waiting(client: penstock.Client, queue: str = "fair") -> dict[str, int]:
    return {each.name: each.waiting for each in client.describe(queue).tenants}


@pytest.fixture
def client(broker: Broker) -> penstock.Client:
    client = broker.connect()
    client.create_queue("fair", fair_by="tenant")
    return client


@pytest.mark.slow
def test_each_way_to_submit_takes_a_tenant(broker: Broker, client: penstock.Client) -> None:
    client.submit("fair", 1, tenant=0)
    client.submit_many("fair", [1, 2], tenant=UUID(int=1))
    client.submit("fair", 1, tenant=None)
    double.options(tenant="task").submit(client, 1)
    with client.transaction() as transaction:
        transaction.send("fair", 1, tenant="transaction")
    with client.producer("fair") as producer:
        for tenant in "aab":
            producer.send(b"", tenant=tenant)
    client.schedules.add("often", double, {"n": 1}, every="1h", tenant="schedule")
    broker.advance("61m")
    expected = {"0": 1, str(UUID(int=1)): 2, "": 1, "task": 1, "transaction": 1, "a": 2, "b": 1, "schedule": 1}
    assert waiting(client) == expected
    with penstock.Executor(broker.endpoints, queue="fair", tenant="executor") as executor:
        future = executor.submit(double, 1)
        wait_until(lambda: "executor" in waiting(client), "the executor's job")
        future.cancel()


def test_a_job_keeps_its_tenant_when_it_is_retried_or_moved(client: penstock.Client) -> None:
    job = client.submit("fair", 1, tenant="acme")
    with client.consumer("fair") as consumer:
        consumer.receive(10).reject("no")
    again = job.retry()
    assert waiting(client) == {"acme": 1}
    assert again.describe().tenant == "acme"
    again.cancel()
    client.job_array(again.id).retry(status="cancelled")
    client.create_queue("other", fair_by="tenant")
    client.move("fair", "other")
    assert waiting(client, "other") == {"acme": 1}


def test_a_tenant_is_part_of_the_identity_of_a_reused_call() -> None:
    assert with_options({}, JobSpec("q", "t", {"tenant": "acme"})) != with_options({}, JobSpec("q", "t", {}))


def test_describe_waits_until_the_tenants_are_counted(client: penstock.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.broker.queues.fair_shares.SCAN_MAX", 2)
    client.create_queue("later")
    for tenant in range(9):
        client.submit("later", 1, tenant=tenant)
    client.configure("later", fair_by="tenant")
    assert client.describe("later").tenant_count == 9


@pytest.mark.slow
def test_queue_show_and_top_list_tenants_with_escaped_names(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    here, client, name = Here(broker.endpoints[0], monkeypatch, capfd), broker.connect(), "\x1b[2J\nevil"
    here.ok("queue", "create", "fair")
    assert "tenant_count" not in here.ok("queue", "show", "fair")
    here.ok("queue", "configure", "fair", "--fair-by", "tenant", "--max-leased-per-tenant", "2")
    here.ok("job", "submit", "fair", "1", "--tenant", name)
    assert here.json("queue", "show", "fair")[0]["tenants"] == [{"name": name, "waiting": 1, "leased": 0}]
    assert here.ok("queue", "show", "fair").splitlines()[-1] == "tenants\t\\u001b[2J evil\t1\t0"
    sample = take_sample(client, client.overview(), {JOBS}, "fair")
    lines = draw(sample, History(1), View(selected="fair", is_opened=True), 80, 24).lines
    assert ["\\u001b[2J", "evil", "1", "0"] in [line.plain.split() for line in lines]
    here.ok("queue", "configure", "fair", "--fair-by", "none", "--max-leased-per-tenant", "none")
    assert client.describe("fair").tenants is None


@pytest.mark.slow
def test_tenants_survive_an_export(shell: Shell, tmp_path: Path) -> None:
    with PrivateDaemon() as source, penstock.connect(source.endpoint) as client:
        client.create_queue("exported", fair_by="tenant", max_leased_per_tenant=3)
        for tenant in "aab":
            client.submit("exported", 1, tenant=tenant)
        shell.ok("import", stdin=shell.ok("export", str(source.data)))
    with penstock.connect(shell.endpoint) as client:
        assert (waiting(client, "exported"), client.describe("exported").max_leased_per_tenant) == ({"a": 2, "b": 1}, 3)


@pytest.mark.long
@pytest.mark.slow
def test_users_take_turns_and_need_the_right_read_to_see_names() -> None:
    with (
        PrivateDaemon("[security]\nauth = true\n") as daemon,
        penstock.connect(token=str(node_token(daemon.data, daemon.data / KEY_FILE))) as admin,
    ):
        admin.create_queue("fair", fair_by="user")
        tokens: dict[str, Any] = {}
        for user, rights in {"ana": ["push:fair"], "bob": ["push:fair", "read:fair"]}.items():
            admin.users.set_role(f"for-{user}", rights)
            admin.users.add(user, roles=[f"for-{user}"])
            tokens[user] = admin.users.add_token("test", user=user)
        with penstock.connect(token=tokens["ana"]) as ana, penstock.connect(token=tokens["bob"]) as bob:
            jobs = [ana.submit("fair", n, tenant=f"disguise {n}") for n in range(5)]
            with admin.consumer("fair", prefetch=0) as consumer:
                consumer.receive(10).ack()
                own = bob.submit("fair", 0)
                assert waiting(bob) == {"ana": 4, "bob": 1}
                assert (ana.describe("fair").tenants, ana.describe("fair").tenant_count) == (None, None)
                hidden, shown = (
                    {it.code: it.text for it in each.job(jobs[1].id).explain()}["turn"] for each in (ana, bob)
                )
                assert (hidden.endswith("of another user"), shown.endswith("of 'bob'")) == (True, True)
                assert f"fair/{consumer.receive(10).offset}" == own.id
