"""What nodes derive from the table of operations."""

from typing import Any

import pytest

from penstock.protocol.operations import OPERATIONS


@pytest.mark.parametrize(
    ("op", "args", "has_payload", "stores"),
    [
        ("append", {}, True, True),
        ("restore", {}, False, True),
        ("job_log", {}, True, False),  # `check_growth` limits log lines, like the results that follow them.
        ("create", {}, False, False),
        ("create", {}, True, True),  # its answer is to be kept
        ("ack", {}, True, False),
        ("nack", {}, True, False),
        ("complete", {"outputs": None}, True, False),
        ("complete", {"outputs": [("next", 1)]}, True, True),
        ("transact", {"ack": [(1, [(0, 1)])], "put": (), "add": (), "send": ()}, True, False),
        ("transact", {"add": [("stock", "a", -1, None, None)]}, False, True),
    ],
)
def test_what_settles_messages_is_not_refused_while_the_storage_is_full_unless_it_stores_more(
    op: str, args: dict[str, Any], has_payload: bool, stores: bool
) -> None:
    assert OPERATIONS[op].stores(args, has_payload) is stores
