"""What the data directories of earlier releases contain. It uses what every release offers, so each of them can run
`fill`.

A part that a release does not have yet is left out: tables, users, saved values.
"""

from typing import Any

import pytest

import penstock

YEARS = "3650d"  # the directories are opened long after they were made
PASSWORD = "a password of long ago"


def fill(client: Any) -> None:
    """Everything that a node keeps on disk, but for users."""
    _make_queues(client)
    _publish(client)
    _settle(client)
    _work_on_jobs(client)
    _work_on_array(client)
    _retry_and_move(client)
    _read_topic(client)
    schedules = client.schedules
    schedules.add("yearly", "work", {"n": 0}, cron="0 0 1 1 *", tz="Europe/Berlin", task="sum", priority=3)
    schedules.add("rare", "work", [1, 2], every=YEARS, missed="all", overlap=False)
    schedules.add("paused", "plain", body=b"as it is", cron="@daily", key="k", headers={"by": "schedule"})
    schedules.pause("paused")
    client.pause("keyed")
    if hasattr(client, "create_table"):
        _fill_tables(client)
    if hasattr(penstock, "RetryLater"):  # since 0.4.0
        _declare_and_replace(client)


def _make_queues(client: Any) -> None:
    client.create_queue("work", max_failures=2, retry_delay=0, result_ttl=YEARS, unique=YEARS, result_queue="results")
    client.create_queue("results")
    client.create_queue("keyed", ordered_by="key")
    client.create_queue("plain", max_messages=100, overflow="drop_oldest", unique=YEARS)
    client.create_queue(
        "limited", max_bytes="1MiB", max_message="64KiB", rate="100/s", max_leased=7, max_failures=None,
        retry_delay="1s", retry_backoff="exponential", retry_delay_max="1m", retry_jitter=10,
    )  # fmt: skip
    client.create_queue("states", max_failures=9, result_ttl=YEARS)
    client.create_queue("deleted")
    client.delete("deleted")
    client.create_topic("news", retention_messages=50, max_failures=2)
    client.create_topic("bounded", retention=YEARS, retention_bytes="1MiB")


def _publish(client: Any) -> None:
    with client.producer("plain") as producer:
        producer.send_many([b"plain %d" % number for number in range(20)])
        producer.send(b"later", delay=YEARS)
        producer.send(b"first", priority=9)
        producer.send(b"once", id="only-once")
        producer.send(b"own rules", {"unit": "m", "size": 2.5}, max_failures=1, ttl=YEARS)
    with client.producer("keyed") as producer:
        for number in range(4):
            producer.send(b"%d" % number, {"number": number}, key="ab"[number % 2])
    with client.producer("news") as producer:
        producer.send_many([b"news %d" % number for number in range(10)])
        producer.send(b"with a key", {"header": True}, key="k")


def _settle(client: Any) -> None:
    """A message of `states` in each state: ready, delayed, retried, released, leased, dead, expired, done."""
    with client.producer("states") as producer:
        for state in ("retried", "dead", "done", "released", "leased"):
            producer.send(state.encode())
        producer.send(b"delayed", delay=YEARS)
        producer.send(b"expired", ttl="10ms")
        producer.send(b"ready")
    consumer = client.consumer("states", prefetch=0, lease="12h")
    for message in consumer.receive_many(5, timeout=30):
        match message.body:
            case b"retried":
                message.nack(delay=YEARS, error={"message": "try again"}).wait()
            case b"dead":
                message.reject("never", error={"message": "it is wrong", "type": "ValueError"}).wait()
            case b"done":
                message.ack().wait()
            case b"released":
                message.release().wait()
    client.held = consumer  # the broker ends before this lease does


def _work_on_jobs(client: Any) -> None:
    """work/0 done, 1 dead, 2 cancelled, 3 queued after a failure, 4 waits for it, 5 queued."""
    for number in range(4):
        client.submit("work", {"n": number}, task="square", id=f"job {number}", time_limit="1h")
    client.submit("work", {"n": 4}, after="work/3", on_failure="release")
    client.submit("work", {"n": 5}, priority=1, key="k", headers={"tag": "five"})
    client.job("work/2").cancel()
    with client.consumer("work", prefetch=0) as consumer:
        for message in consumer.receive_many(10, timeout=30):
            if message.offset == 0:
                message.progress(0.5, "half of it").wait()
                message.log("the first line", "the second line").wait()
                _save(client, message, {"step": 7})
                message.complete({"squared": 0, "list": [1.5, None, b"raw"]}).wait()
            elif message.offset == 1:
                message.log("it went wrong").wait()
                message.reject("it is wrong", error={"message": "no", "type": "ValueError"}).wait()
            elif message.offset == 3:
                message.progress(0.25, "then it failed").wait()
                _save(client, message, [1, 2, 3], "step 1")
                message.nack(delay=YEARS, error={"message": "busy", "type": "OSError"}).wait()
            else:
                message.release().wait()


def _save(client: Any, message: Any, value: Any, name: str = "") -> None:
    """As `current_job().save` does in a pool."""
    try:
        from penstock.client.connection.operations import save_value
        from penstock.peers import values
    except ImportError:  # the preview has neither
        return
    client._run(save_value("work", message.offset, message.lease, name, values.pack(value)))


def _work_on_array(client: Any) -> None:
    """Half of it is done, one has failed, and what gathers the results waits."""
    client.create_queue("array", max_failures=1, result_ttl=YEARS)
    jobs = client.submit_many("array", [{"n": n} for n in range(10)], task="grow", gather=("work", "all"))
    assert jobs.gather is not None
    with client.consumer("array", prefetch=0) as consumer:
        messages = consumer.receive_many(5, timeout=30)
        consumer.complete_many(messages[:4], [n * n for n in range(4)]).wait()
        messages[4].release().wait()


def _retry_and_move(client: Any) -> None:
    """again/0 is dead and was retried as again/1. Two of three messages have moved."""
    client.create_queue("again", max_failures=1, result_ttl=YEARS)
    client.submit("again", "try it", **_needs())
    with client.consumer("again", prefetch=0) as consumer:
        consumer.receive_many(1, timeout=30)[0].nack(error={"message": "no", "type": "OSError"}).wait()
    assert client.job("again/0").retry().id == "again/1"
    client.create_queue("from", result_ttl=YEARS)
    client.create_queue("to")
    with client.producer("from") as producer:
        producer.send_many([b"moved 0", b"moved 1", b"stays"], [{"header": 1}, None, None])
    assert client.move("from", "to", 2) == 2


def _needs() -> dict[str, Any]:
    """What a job says that it needs of a pool, since 0.2.0."""
    return {"cores": 2, "memory": "1GiB", "time_limit": "1h"} if hasattr(penstock, "Room") else {}


def _declare_and_replace(client: Any) -> None:
    """Store the options of a task in a queue, and replace the job declared/0 with declared/1."""
    from penstock.compute.pool.task_queues import prepare_queues

    task = penstock.task(queue="declared", name="urgent", priority=7)(lambda version: version)
    prepare_queues(client, {"declared": {"urgent": task}})
    client.configure("declared", result_ttl=YEARS, unique=YEARS)
    for version in range(2):
        client.submit("declared", version, id="document", if_exists="replace")


def _read_topic(client: Any) -> None:
    """One group is in the middle, with gaps and failures; one has a dead letter; one begins at the end."""
    client.create_group("news", "readers", "earliest")
    client.create_group("news", "critics", "earliest")
    client.create_group("news", "late", "latest")
    with client.consumer("news", group="readers", prefetch=0) as consumer:
        messages = consumer.receive_many(6, timeout=30)
        for message in (*messages[:3], messages[4]):
            message.ack().wait()
        messages[3].nack(delay=0).wait()
        messages[5].release().wait()
    with client.consumer("news", group="critics", prefetch=0) as consumer:
        consumer.receive_many(1, timeout=30)[0].reject("no good news").wait()


def _fill_tables(client: Any) -> None:
    table = client.create_table("prices", max_rows=100, max_value="64KiB")
    table.put("apple", {"cents": 120})
    table.put("apple", {"cents": 130})
    table.put("pear", [1, 2.5, b"raw"], ttl=YEARS)
    table.add("count", 41)
    table.put("gone", 1)
    table.delete("gone")
    for number in range(30):
        table.put(f"many/{number:02}", number)
    client.create_table("short", ttl=YEARS).put("row", "with the ttl of its table")
    with client.transaction(once="transaction 1") as transaction:
        transaction.put("prices", "plum", 3)
        transaction.send("plain", b"from a transaction")
    hold = client.hold("12h")
    table.put("bound", "as long as the hold", lease=hold)
    if hasattr(penstock, "Room"):  # since 0.2.0
        client.create_queue("bound", lease=hold)
    lock = table.lock("locked", lease="12h", timeout=30)
    lock.__enter__()
    client.kept = hold, lock  # the broker ends before these leases do


def add_users(client: Any) -> dict[str, str]:
    """By an admin. Returns tokens by name."""
    users = client.users
    users.set_role("reader", ["see:work", "pull:news"])
    users.add("ana", PASSWORD, ["manager", "reader"])
    users.add("ben", PASSWORD, ["reader"])
    users.add("eva", None, [])
    users.disable("ben")
    tokens = {"ana": users.add_token("laptop", ttl=YEARS, user="ana"), "admin": users.add_token("kept", ttl=YEARS)}
    users.add_token("old", user="ana")
    users.revoke_token("old", user="ana")
    return tokens


def fill_behind_checkpoint(client: Any) -> None:
    """These changes are in the log only."""
    with client.producer("plain") as producer:
        producer.send(b"behind the checkpoint")
    client.create_queue("late")
    client.submit("late", "a job behind the checkpoint", task="sum", after="work/5")
    if hasattr(client, "table"):
        client.table("prices").put("late", "behind the checkpoint")


def go_on(client: penstock.Client) -> None:
    """All work that was stored can be done."""
    with client.producer("plain") as producer, pytest.raises(penstock.AlreadyExists):
        producer.send(b"again", id="only-once").wait()
    with client.consumer("plain", prefetch=0) as consumer:
        messages = consumer.receive_many(100, timeout=30)
        bodies = [message.body for message in messages]
        assert bodies[:22] == [b"first", *[b"plain %d" % number for number in range(20)], b"once"]
        consumer.ack_many(messages).wait()
    client.resume("keyed")
    with client.consumer("keyed", prefetch=0) as consumer:  # one message of each key at a time
        first = consumer.receive_many(10, timeout=30)
        assert [(message.body, message.key) for message in first] == [(b"0", "a"), (b"1", "b")]
        consumer.ack_many(first).wait()
        assert [message.body for message in consumer.receive_many(10, timeout=30)] == [b"2", b"3"]
    with client.consumer("news", group="readers", prefetch=0) as consumer:
        rest = consumer.receive_many(20, timeout=30)
        assert sorted(message.offset for message in rest) == [3, 5, 6, 7, 8, 9, 10]
        consumer.ack_many(rest).wait()
    assert client.describe_group("news", "readers").lag == 0
    assert client.retry_group("news", "critics") == 1
    retried = client.retry_dead("work")
    assert retried.statuses() == {"queued": 1}
    with client.consumer("array", prefetch=0) as consumer:
        messages = consumer.receive_many(10, timeout=30)
        assert [message.offset for message in messages] == list(range(4, 10))
        consumer.complete_many(messages, [message.offset**2 for message in messages]).wait()
    assert client.job_array("array/0-9").results(timeout=30) == [n * n for n in range(10)]
    made = client.schedules.run("yearly")
    assert made.describe().task == "sum"
    client.schedules.resume("paused")
    with client.consumer("work", prefetch=0) as consumer:
        messages = consumer.receive_many(20, timeout=30)
        assert {"work/5", made.id, retried[0].id, "work/6"} <= {message.id for message in messages}  # 6 has gathered
        consumer.complete_many(messages, [None] * len(messages)).wait()
