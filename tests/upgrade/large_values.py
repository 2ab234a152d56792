"""What data directories contain since 0.5.0: a large value in two parts, which two jobs share."""

from kit.waiting import LIMIT_S

FIELD = b"a" * (1 << 20) + b"b" * 100


def fill(client):
    client.create_queue("fields")
    client.submit_many("fields", [{"field": FIELD, "step": step} for step in range(2)])


def check(client):
    with client.consumer("fields", prefetch=0) as consumer:
        for step in range(2):
            job = consumer.receive(timeout=LIMIT_S)
            assert job.arguments == {"field": FIELD, "step": step}
            job.complete(step).wait()
