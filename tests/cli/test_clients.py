"""Who is connected, and how one client is cut off, at a broker without users."""

from typing import Any

import pytest
from kit.waiting import wait_until

import penstock

from .conftest import Shell

pytestmark = pytest.mark.slow


NOT_FOUND = 3
LIMIT_S = 20.0


def test_a_client_is_listed_and_kicked_and_comes_back_by_itself(shell: Shell, queue: str) -> None:
    def find() -> dict[str, Any]:
        (found,) = [row for row in shell.json("client", "list") if row["name"] == "worker"]
        return found

    shell.ok("push", queue, "a body")
    with penstock.connect(shell.endpoint, name="worker") as client, client.consumer(queue, prefetch=0) as consumer:
        first = consumer.receive(LIMIT_S)
        assert first is not None
        row = find()
        assert (row["user"], row["kind"], row["token"], row["leased"]) == (None, None, None, 1)
        assert row["address"]
        assert f"{row['id']}\tworker\t-\t-\t-\t" in shell.ok("client", "list")
        shell.ok("client", "kick", str(row["id"]))
        assert shell("client", "kick", str(row["id"])).returncode == NOT_FOUND

        again = consumer.receive(LIMIT_S)
        assert again is not None
        assert (again.body, again.failures) == (b"a body", 0)
        again.ack().wait(LIMIT_S)
        with pytest.raises(penstock.LeaseLost, match=f"{queue}/0"):  # of the first delivery
            consumer.flush(LIMIT_S)
        assert find()["id"] != row["id"]
        wait_until(lambda: client.describe(queue).leased == 0, "the message is settled")
