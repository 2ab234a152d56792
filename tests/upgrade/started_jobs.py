"""What data directories contain since 0.7.0: jobs that one command has marked as running."""

from penstock.client.connection.operations import command
from penstock.protocol.runs import SHARED, Run


def fill(client):
    client.create_queue("started")
    client.submit_many("started", [1, 2, 3])
    with client.consumer("started", prefetch=0) as consumer:
        jobs = consumer.receive_many(3, timeout=60)
        client._run(command("job_start", lease=jobs[0].lease, runs=[Run(0, 2, 1_700_000_000_000_000, 9, SHARED)]))
        for job in jobs:
            job.complete(job.offset)
