"""Measures how fast batches of 100,000 messages with deduplication ids are published.

This is a separate script, because `penstock bench` lacks this case.
"""

import json
import sys
from time import monotonic

from penstock import connect
from penstock.cli.local.private_daemon import PrivateDaemon

BATCH, BATCHES = 100_000, 2

with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
    client.create_queue("ids")
    began_s = monotonic()
    with client.producer("ids") as producer:
        for batch in range(BATCHES):
            producer.send_many([b"x"] * BATCH, ids=[f"{batch}-{number}" for number in range(BATCH)]).wait()
    client.snapshot_node()  # The measurement includes writing the ids to disk.
    json.dump({"rate": BATCHES * BATCH / (monotonic() - began_s)}, sys.stdout)
