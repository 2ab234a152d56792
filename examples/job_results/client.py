"""A client that neither loses a job nor receives one twice, whichever process crashes.

Each request has an id, and the client retries the request with that id until it gets a response.
"""

from typing import Any
from uuid import uuid4

from shared.caller import WebCaller


class JobResults(WebCaller):
    """A client of the queue service. Each thread needs its own instance.

    Queue names include the kind of queue, as in "jobs/risk".
    """

    def __init__(self, url: str, token: str, patience_s: float = 60) -> None:
        super().__init__(url, token, patience_s)
        self._pulls: dict[str, str] = {}  # For each queue, the id of the pull that has not returned a record yet.

    def push(self, queue: str, record: dict[str, Any]) -> None:
        """Add a job or a result to a queue. If the queue is full, wait until it has space."""
        self.ask("PUT", f"{queue}?request={_new_id()}", record)

    def pull(self, queue: str) -> dict[str, Any] | None:
        """Remove and return the oldest job or result, or return None if there is none yet."""
        request = self._pulls.setdefault(queue, _new_id())
        found: dict[str, Any] | None = self.ask("GET", f"{queue}?request={request}")[queue.partition("s/")[0]]
        if found is not None:
            del self._pulls[queue]
        return found


def _new_id() -> str:
    return str(uuid4())
