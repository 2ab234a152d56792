"""What data directories contain since 0.6.0: an option that is set to its default, sizes, and a held result."""

from kit.waiting import wait_until

import penstock
from penstock.compute.pool.task_queues import prepare_queues


def fill(client):
    client.create_queue("lasting", max_failures=5, max_bytes="1MiB", max_kept_arguments="8KiB")
    prepare_queues(client, {"lasting": {"frail": penstock.task(queue="lasting", name="frail", max_failures=1)(_run)}})
    parent, _ = client.submit_many("lasting", ["x" * 5_000, "y"], task="frail")
    client.submit("lasting", "child", after=parent)
    with client.consumer("lasting", prefetch=0) as consumer:
        consumer.receive(timeout=60).complete("held").wait()
    assert parent.result(remove=True) == "held"
    wait_until(lambda: client.describe("lasting").bytes < 1_000, "the finished job no longer counts")


def check(client):
    assert client.describe("lasting").bytes < 1_000
    assert client.job("lasting/0").result() == "held"
    with client.consumer("lasting", prefetch=0) as consumer:
        jobs = {job.offset: job for job in (consumer.receive(timeout=60), consumer.receive(timeout=60))}
        jobs[1].nack().wait(), jobs[2].complete(0).wait()
    assert client.job("lasting/1").status() != "dead", "the queue's max_failures wins"
    wait_until(lambda: client.job("lasting/0").status() == "expired", "the held result is forgotten", 20)


def _run():
    return None
