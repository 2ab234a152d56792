"""The readiness check that decides whether a node can serve clients."""

from collections.abc import Mapping
from typing import Any, Final

READY_S: Final = 1.0  # a node that takes more seconds than this to answer is not ready
REFUSES_RESULTS: Final = "the storage is too full for more results, so pools hold theirs and start no further jobs"


def find_problems(status: Mapping[str, Any]) -> list[str]:
    """Return the reasons why a node cannot serve clients, given its `Client.status`. A healthy node has none."""
    problems = []
    if status["primary"] is None:
        problems.append(f"node {status['node']} knows no primary")
    if status["storage"].get("refuses_results"):
        problems.append(REFUSES_RESULTS)
    if status["storage"]["full"]:
        problems.append(f"the storage of node {status['node']} is full")
    if status["failed_entry"] is not None:
        index, command, _ = status["failed_entry"]
        problems.append(f"node {status['node']} cannot apply log entry {index} ({command})")
    return problems
