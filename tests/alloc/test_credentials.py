"""How the pools of an allocation find a broker without users."""

from types import SimpleNamespace
from typing import Any

import pytest

from penstock.alloc.credentials import make_connection_variables


@pytest.mark.parametrize(
    ("given", "told"),
    [
        (["tcp://login2:7470"], "tcp://login2:7470 tcp://10.0.0.2:7470"),
        (["ssh://login2/~/waves"], "ssh://login2/~/waves"),  # the other address may only hold on its machine
    ],
)
def test_pools_are_told_all_nodes_unless_only_ssh_leads_there(given: list[str], told: str) -> None:
    members = [SimpleNamespace(endpoint="tcp://10.0.0.2:7470")]
    client: Any = SimpleNamespace(
        whoami=lambda: SimpleNamespace(kind=None), cluster=lambda: SimpleNamespace(members=members)
    )
    allocator: Any = None  # says nothing about that
    assert make_connection_variables(client, given, allocator, "tag") == {"PENSTOCK_ENDPOINT": told}
