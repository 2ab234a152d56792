"""The idempotency key of a job or message stays the same wherever the job goes, and no other job has it."""

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol.idempotency_keys import make_idempotency_key
from penstock.protocol.incarnations import make_incarnation, read_creation_ms
from penstock.testing import Broker

from .conftest import Shell

pytestmark = pytest.mark.slow

WAIT_S = 30
QUEUE = "payments"
keys: list[str] = []


@penstock.task(queue=QUEUE, max_failures=1)
def charge(fails: bool = False) -> None:
    keys.append(penstock.current_job().step_id("charge"))
    if fails:
        raise OSError("declined")


@pytest.fixture
def broker():
    keys.clear()
    with Broker() as broker:
        yield broker


def reject_all(client, count):
    """Turn the next messages into dead letters, and return their keys."""
    with client.consumer(QUEUE, prefetch=0) as consumer:
        message_keys = []
        for _ in range(count):
            message = consumer.receive(timeout=WAIT_S)
            message_keys.append(message.idempotency_key)
            message.reject("declined").wait()
    return message_keys


def test_only_queues_of_protocol_8_have_their_incarnation_in_keys():
    old, new = (make_incarnation(3, 255, protocol) for protocol in (7, 8))
    assert old == "3.ff"
    assert [make_idempotency_key("q", 5, incarnation, None) for incarnation in ("", old, new)] == [
        "q/5", "q/5", "q/5@3-ff",
    ]  # fmt: skip
    assert read_creation_ms(old) == read_creation_ms(new) == 255
    assert make_idempotency_key("q", 5, new, {"penstock-first-job": "q/1"}) == "q/1", "it died in an older queue"


def test_a_queue_that_is_created_again_has_new_step_ids(broker):
    client = broker.connect()
    for _ in range(2):
        assert charge.submit(client).id == f"{QUEUE}/0"
        broker.run_tasks(QUEUE, charge)
        client.delete(QUEUE)
    assert len({*keys}) == 2


@pytest.mark.parametrize("options", [{}, {"time_limit": "1h"}])
def test_retries_keep_the_step_ids_unless_they_are_fresh(broker, options):
    jobs = charge.submit_many(broker.connect(), [{"fails": True}] * 2)
    for fresh in (False, False, True, False):
        broker.run_tasks(QUEUE, charge)
        jobs = jobs.retry(fresh=fresh, **options)
    broker.run_tasks(QUEUE, charge)
    assert keys == keys[:2] * 3 + keys[6:8] * 2
    assert len({*keys}) == 4


def test_a_dead_letter_keeps_its_key_in_a_queue_that_was_created_again(broker):
    client = broker.connect()
    client.create_queue(QUEUE)
    client.submit(QUEUE, {})
    (old_key,) = reject_all(client, 1)
    client.create_queue("aside")
    client.move(f"{QUEUE}.dead", "aside")
    client.delete(QUEUE)

    client.create_queue(QUEUE)
    client.submit(QUEUE, {})
    client.move("aside", QUEUE)
    new_key, moved_key = reject_all(client, 2)
    assert moved_key == old_key != new_key


def test_a_topic_that_is_created_again_has_new_keys(broker):
    client = broker.connect()
    for _ in range(2):
        client.create_topic("events")
        client.create_group("events", "g")
        with client.producer("events") as producer:
            producer.send(b"paid")
        with client.consumer("events", group="g") as consumer:
            keys.append(consumer.receive(timeout=WAIT_S).idempotency_key)
        client.delete("events")
    assert len({*keys}) == 2


def test_a_message_without_a_lease_has_no_key(broker):
    client = broker.connect()
    charge.submit(client)
    with pytest.raises(penstock.InvalidArgument, match="without a lease"):
        _ = client.peek(QUEUE)[0].idempotency_key


@pytest.mark.parametrize("way", ["export", pytest.param("kill", marks=pytest.mark.long)])
def test_keys_survive_a_restart_and_an_import_and_differ_on_a_new_broker(way):
    with PrivateDaemon() as source, PrivateDaemon() as target:
        first_keys = []
        for daemon in (source, target):
            with penstock.connect(daemon.endpoint) as client:
                client.create_queue(QUEUE)
                client.submit(QUEUE, {})
                first_keys += reject_all(client, 1)
        assert first_keys[0] != first_keys[1]

        if way == "export":
            with penstock.connect(target.endpoint) as client:
                for queue in client.list_queues():
                    client.delete(queue.name)
            Shell(target.endpoint).ok("import", stdin=Shell("").ok("export", str(source.data)))
        else:
            source.kill()
            source.start()
        with penstock.connect((target if way == "export" else source).endpoint) as client:
            client.job(f"{QUEUE}/0").retry()
            client.submit(QUEUE, {})
            assert reject_all(client, 2) == [first_keys[0], first_keys[0].replace("/0@", "/2@")]
