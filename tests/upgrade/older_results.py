"""What data directories contain since 0.11.0: results beyond their TTL, of which the oldest were dropped."""

import time

import pytest
from kit.waiting import wait_until

import penstock


def fill(client):
    client.create_queue("older", result_ttl=0, keep_results="2KiB")
    with client.consumer("older", prefetch=0) as consumer:
        for number in range(4):
            client.submit("older", number)
            consumer.receive(timeout=60).complete(number).wait()
            time.sleep(0.002)  # Results of the same millisecond are dropped together.
    wait_until(lambda: client.job("older/1").status() == "expired", "the oldest results are dropped")


def check(client):
    assert client.job_array("older/2-3").results() == [2, 3]
    with pytest.raises(penstock.NotFound, match="because it keeps only 2 KiB"):
        client.job("older/1").result()
