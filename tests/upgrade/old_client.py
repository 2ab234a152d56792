"""A client of an earlier release, in a process of its own:

    python -P -m upgrade.old_client fill|log|read ENDPOINT [TOKEN]

`fill` and `log` (without a checkpoint) store everything in a broker of the same release, print tokens of its users, and
keep their leases until the input ends. `read` prints what it finds.
"""

import json
import sys
import time
from typing import Any

import penstock

from . import content, reading


def fill(client: Any, endpoint: str, token: str | None, has_checkpoint: bool) -> None:
    tokens = content.add_users(client) if token else {}
    if hasattr(penstock, "RetryLater"):  # since 0.4.0
        from . import arrays, large_values, long_life, started_jobs, studies  # The preview lacks their imports.

        studies.fill(client, studies.variables_for(endpoint, token))
        if penstock.__version__ != "0.4.0":
            arrays.fill(client)
            large_values.fill(client)
        if penstock.__version__ not in ("0.4.0", "0.5.0"):
            long_life.fill(client)
        if penstock.__version__ not in ("0.4.0", "0.5.0", "0.6.0"):
            started_jobs.fill(client)
            studies.drain_pool(client)
    if "keep_results" in vars(penstock.QueueInfo):  # since 0.11.0
        from . import older_results

        older_results.fill(client)
    content.fill(client)
    if has_checkpoint:
        client.snapshot_node()
    content.fill_behind_checkpoint(client)
    sys.stdout.write(f"{json.dumps(tokens)}\n")
    sys.stdout.flush()
    sys.stdin.read()


def read(client: Any, has_users: bool) -> dict[str, Any]:
    deadline = time.monotonic() + 120
    while any(queue.leased for queue in client.list_queues()):  # the client that had them does not come back
        assert time.monotonic() < deadline, "leases of a session that is over"
        time.sleep(0.1)
    users = reading.read_users(client) if has_users else {}
    seen = users | reading.read_everything(client)
    if "queue scaled" in seen:
        from . import studies

        seen |= reading.plain(studies.read(client))
    return seen


def main() -> None:
    command, endpoint, *token = sys.argv[1:]
    client = penstock.connect(endpoint, token=token[0]) if token else penstock.connect(endpoint)
    if command == "read":
        sys.stdout.write(json.dumps(read(client, bool(token))))
    else:
        fill(client, endpoint, token[0] if token else None, has_checkpoint=command == "fill")


if __name__ == "__main__":
    main()
