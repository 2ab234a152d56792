"""The short form of `make bench-sizes`."""

import pytest
from sizes import growth, study
from sizes.loads import LOADS, table
from sizes.trial import trial

from penstock.cli.local.private_cluster import PrivateCluster

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_a_load_is_looked_at_and_copied_to_a_new_node() -> None:
    assert trial(LOADS["table"], 2_000).keys() == {"load_s", "page_s", "top_s", "join_s", "daemon_mb"}


@pytest.mark.long_except("consumers")
@pytest.mark.parametrize("name", [name for name, load in LOADS.items() if load.put is not table])
def test_all_of_a_load_arrives(name: str) -> None:
    """Each raises if something is missing."""
    with PrivateCluster(1) as cluster, LOADS[name].put(cluster.nodes[1], 20 if name == "consumers" else 1) as figures:
        assert figures.get("got_most", 1) < 20, "messages are spread over those who wait"


@pytest.mark.long
def test_each_command_whose_growth_is_measured_works() -> None:
    assert len(growth.times_s(100)) == len(growth.COMMANDS)


@pytest.mark.long
def test_a_study_is_measured() -> None:
    assert study.study(100).keys() >= {"stats_s", "stats_mb", "timeline_s", "timeline_delay_s"}
