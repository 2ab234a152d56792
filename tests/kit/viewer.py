"""A client that keeps a copy of the figures of all queues, by the rules of docs/reference/protocol.md."""

from collections.abc import Callable
from typing import Any

from penstock.broker.state.queue_info import figures_of
from penstock.broker.state.state import State

FIELDS = (
    "name", "kind", "paused", "ready", "delayed", "waiting", "leased", "done", "dead", "bytes", "next", "oldest_at_ms",
)  # fmt: skip


class Viewer:
    """`ask`: requests an `overview` and returns the body of the answer."""

    def __init__(self, ask: Callable[..., dict[str, Any]]) -> None:
        self.ask = ask
        self.after = ""
        self.rows: dict[str, dict[str, Any]] = {}
        self.resets = 0

    def refresh(self, **args: Any) -> list[str]:
        """Returns the names of the rows that came."""
        came, more = [], True
        asked: dict[str, Any] = {"after": self.after, **args}
        while more:
            body = self.ask(**asked)
            if body["reset"]:
                self.rows, self.resets = {}, self.resets + 1
            for row in body["items"]:
                came.append(row[0])
                if len(row) == 1:
                    self.rows.pop(row[0], None)
                else:
                    self.rows[row[0]] = dict(zip(FIELDS, row, strict=True))
            self.after, more = body["next"], body["more"]
            asked |= {"after": self.after, "until": body["until"]}
        return came


def all_figures(state: State, now_ms: int) -> dict[str, dict[str, Any]]:
    """What a look at all queues finds."""
    return {name: dict(zip(FIELDS, figures_of(queue, now_ms), strict=True)) for name, queue in state.queues.items()}
