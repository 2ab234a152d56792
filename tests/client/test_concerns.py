"""What needs attention, and in which words."""

from typing import Any
from unittest.mock import Mock

import pytest

from penstock.client.alerts import (
    add_cause,
    add_main_submitter,
    find_client_alerts,
    find_cluster_alerts,
    find_queue_alerts,
    find_schedule_alerts,
)
from penstock.client.overview import QueueCounts
from penstock.client.types.cluster_info import ClusterInfo, MemberInfo
from penstock.client.types.info import PoolInfo, WorkerInfo
from penstock.client.types.queues import QueueInfo
from penstock.client.types.users import ClientInfo


def counts(name: str, **figures: Any) -> QueueCounts:
    rest = dict.fromkeys(QueueCounts._fields, 0) | {"kind": "queue", "paused": False, "oldest_s": None}
    return QueueCounts(**rest | {"name": name} | figures)  # type: ignore[arg-type]


def test_dead_jobs_come_first_then_what_waits_for_longest() -> None:
    rows = [
        counts("well", ready=5, oldest_s=2.0),
        counts("late", ready=5, oldest_s=90.0),
        counts("later", ready=5, oldest_s=900.0),
        counts("held", ready=5, paused=True, oldest_s=3.0),
        counts("mail", dead=2),
    ]
    assert [(it.name, it.text, it.command) for it in find_queue_alerts(rows)] == [
        ("mail", "2 dead", "penstock job list mail --status dead"),
        ("later", "5 ready, oldest 15 min", "penstock job explain later"),
        ("late", "5 ready, oldest 90 s", "penstock job explain late"),
        ("held", "paused with 5 ready", "penstock queue resume held"),
    ]
    assert [it.command for it in find_schedule_alerts(["report"])] == ["penstock schedule show report"]


def test_a_client_that_holds_tens_of_thousands_of_messages_is_named() -> None:
    def holder(id: int, name: str, leased: int) -> ClientInfo:
        return ClientInfo(id, name, "ana", "token", "ci", "10.0.0.7:99", 0, leased, 0)

    found = find_client_alerts(
        [holder(3, "a.py", 9_999), holder(4, "b.py on n1:7", 50_000), holder(5, "c.py", 120_000)]
    )
    assert [(it.name, it.text, it.command) for it in found] == [
        ("Client c.py", "has leased 120k messages", "penstock client kick 5"),
        ("Client b.py on n1:7", "has leased 50,000 messages", "penstock client kick 4"),
    ]


def test_who_fills_a_queue_is_named() -> None:
    (late,) = find_queue_alerts([counts("pdf", ready=5, oldest_s=900.0)])

    def text(*submitters: str | None) -> str:
        return add_main_submitter(late, [Mock(submitter=each) for each in submitters]).text.removeprefix(late.text)

    assert text("a.py on n1:7", "b.py", "a.py on n1:7") == ", mostly by a.py on n1:7"
    assert text("a.py", "b.py") == text(None, None) == text() == ""


def test_a_queue_that_waits_is_explained_by_its_consumers() -> None:
    (late,) = find_queue_alerts([counts("pdf", ready=5, oldest_s=900.0)])
    workers = tuple(WorkerInfo(rank, 1, "pdf", 7 - rank, since_ms=1_000 - rank) for rank in range(2))
    pool = PoolInfo("host", 1, "pdf", "ready", ("pdf",), 2, 2, 2, 0, 0, "tasks", 0, workers=workers)

    def text(consumers: int, *pools: PoolInfo, fullness: float = 0.5) -> str:
        info = Mock(spec=QueueInfo, kind="queue", ready=5, paused=False, consumers=consumers, fullness=fullness)
        info.name, info.blocking_key = "pdf", None
        return add_cause(late, info, pools, 600_999).text.removeprefix(late.text)

    assert text(0) == ", no consumer"
    assert text(1, fullness=1.0) == ", full"
    assert text(1, pool) == ", all ranks are busy, one with pdf/6 for 10 min"
    assert text(1, pool, pool._replace(busy=1)) == text(1) == ""


def cluster(voters: str, learners: str = "", down: str = "", listen: str | None = "ipc://x") -> ClusterInfo:
    """Node 1 is the primary. One digit for each node."""
    members = [
        MemberInfo(int(node), node in voters, None, 9, 0, 0, 0, node not in down, listen=listen)
        for node in sorted(voters + learners)
    ]
    return ClusterInfo(1, "primary", 3, 1, 9, 9, 0, tuple(members))


@pytest.mark.parametrize(
    ("seen", "risk"),
    [
        (cluster("123"), None),
        (cluster("12345", down="2"), None),
        (cluster("1", listen=None), None),
        (cluster("123", down="2"), "2 of 3 nodes with a vote answer; start node 2, or replace it"),
        (cluster("1"), "only node 1 has a vote; add a node"),
        (cluster("13"), "only nodes 1, 3 have a vote; add a node"),
        (cluster("1", "456"), "only node 1 has a vote; nodes 4, 5, 6 will get one after copying the log"),
        (cluster("12", "45", down="4"), "only nodes 1, 2 have a vote; node 4 would get one, but the primary does not "
                                        "reach it"),
    ],
)  # fmt: skip
def test_a_cluster_that_cannot_lose_another_node_needs_attention(seen: ClusterInfo, risk: str | None) -> None:
    texts = [it.text for it in find_cluster_alerts(seen) if it.name == "Cluster"]
    assert texts == ([] if risk is None else [f"one more loss stops it: {risk}"])
