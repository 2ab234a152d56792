"""What data directories contain since 0.5.0: arrays whose results expire together."""

from kit.waiting import LIMIT_S, wait_until

from .content import YEARS


def fill(client):
    """Store two overlapping arrays that are unfinished because of a retried job, and then a finished array."""
    client.create_queue("arrays", result_ttl=YEARS)
    for ids in (["a", "b"], ["b", "c"], ["d", "e"]):
        client.submit_many("arrays", ids, ids=ids, if_exists="return")
    with client.consumer("arrays") as consumer:
        for _ in range(5):
            job = consumer.receive(timeout=LIMIT_S)
            job.reject() if job.offset == 1 else job.complete(job.offset)
    client.job("arrays/1").retry()


def check(client):
    client.configure("arrays", result_ttl="1s")
    wait_until(lambda: "arrays/4" not in [job.id for job in client.search_jobs("arrays").jobs], "the expiry")
    assert [client.job(f"arrays/{offset}").result(LIMIT_S) for offset in (0, 2)] == [0, 2]
