"""An answer has a limited size, whatever was asked for, and the rest comes with the next request."""

from typing import Any

import msgpack
import pytest
from kit.world import Client, Reply, World

from penstock.broker.node import leasing
from penstock.broker.requests import payload_reader, reads
from penstock.broker.requests.payload_reader import DELIVERY_BYTES, PayloadReader
from penstock.protocol import wire
from penstock.protocol.limits import ANSWER_BYTES, DELIVERED_MAX, REASON_LISTED_MAX, REASON_MAX

MIB = 1 << 20
LARGE = b"x" * MIB
COUNT = 40  # so many large messages are more than any answer has


@pytest.fixture
def ana() -> Client:
    ana = Client(World(), "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    ana.do("create", name="news", kind="topic")
    return ana


def size(reply: Reply) -> int:
    return len(reply.payload or b"")


@pytest.mark.slow
def test_a_peek_leaves_out_what_is_too_large_and_says_so(ana: Client) -> None:
    for at in range(COUNT):
        ana.append("jobs", b"%d" % at + LARGE)
    seen: list[int] = []
    more = True
    while more:
        reply = ana.do("peek", name="jobs", limit=COUNT - len(seen), skip=len(seen))
        assert MIB < size(reply) <= DELIVERY_BYTES
        seen += reply.offsets
        more = reply.ok["more"]
    assert seen == [*range(COUNT)]
    assert ana.do("peek", name="jobs", limit=5, skip=COUNT - 1).offsets == [COUNT - 1]
    assert ana.do("peek", name="jobs", limit=5, skip=COUNT).ok == {"lease": None, "ranges": (), "more": False}


@pytest.mark.slow
def test_an_answer_has_one_message_however_large_it_is(ana: Client) -> None:
    huge = bytes(DELIVERY_BYTES + MIB)
    for _ in range(2):
        ana.append("jobs", huge)
        ana.append("news", huge)
    assert ana.do("peek", name="jobs", limit=2).offsets == [0]
    assert ana.pull("jobs", 2).offsets == [0]
    reply = ana.do("read", topic="news", bytes=2**40)
    assert (reply.offsets, reply.ok["next"]) == ([0], 1)


@pytest.mark.slow
def test_a_pull_and_a_read_have_a_limited_size_even_if_more_is_asked_for(ana: Client) -> None:
    for queue in ("jobs", "news"):
        for _ in range(COUNT):
            ana.append(queue, LARGE)
    assert MIB < size(ana.pull("jobs", COUNT, bytes=2**40)) <= ANSWER_BYTES + MIB
    assert MIB < size(ana.do("read", topic="news", bytes=2**40)) <= ANSWER_BYTES + MIB


@pytest.mark.slow
def test_messages_that_are_larger_than_they_seemed_are_given_back_without_a_failure(ana: Client) -> None:
    """The node knows the size of a batch, not those of its messages: those that are left of it may be large."""
    for _ in range(COUNT):
        ana.append("jobs", LARGE, *[b""] * 99)
    leases = []
    while (reply := ana.pull("jobs", 100 * COUNT)).ok["lease"] is not None:
        leases.append(reply.ok["lease"])
        small = [[offset, 1] for offset in reply.offsets if offset % 100]
        assert ana.do("ack", lease=leases[-1], ranges=small).status == "ok"
    for lease in leases:
        ana.do("release", lease=lease)
    seen: list[int] = []
    while (reply := ana.pull("jobs", COUNT)).ok["lease"] is not None:
        assert MIB < size(reply) <= DELIVERY_BYTES
        assert {failures for *_, failures in reply.ok["ranges"]} == {0}
        again = ana.call("pull", ana.other, {"queue": "jobs", "messages": COUNT})
        assert again.offsets == reply.offsets, "a repeated request gets the same messages"
        seen += reply.offsets
    assert seen == [*range(0, 100 * COUNT, 100)]


@pytest.mark.slow
def test_an_error_of_many_jobs_is_not_repeated_for_each_range_of_them(ana: Client) -> None:
    ana.append("jobs", *[b""] * 1_000)
    lease = ana.pull("jobs", 1_000).ok["lease"]
    ana.do("reject", lease=lease, ranges=[[offset, 1] for offset in range(0, 1_000, 2)], error=bytes(100_000))
    reply = ana.do("outcomes", queue="jobs", after=0)
    assert len(reply.ok["outcomes"]) == 500
    assert size(reply) <= ANSWER_BYTES
    assert len(ana.do("job_result", queue="jobs", offset=998).bodies[0]) == 100_000


def test_results_are_read_once_however_many_ranges_they_belong_to(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    ana.append("jobs", *[b""] * 1_000)
    lease = ana.pull("jobs", 1_000).ok["lease"]
    results = [b"%d" % offset for offset in range(0, 1_000, 2)]
    ranges = [[offset, 1] for offset in range(0, 1_000, 2)]
    assert ana.do("complete", wire.pack_payload(results), lease=lease, ranges=ranges).status == "ok"
    reads = []
    read = PayloadReader.__call__
    monkeypatch.setattr(PayloadReader, "__call__", lambda self, index: reads.append(index) or read(self, index))
    assert ana.do("outcomes", queue="jobs", after=0).bodies == results
    assert len(reads) == 1


@pytest.mark.slow
def test_a_lease_has_a_limited_number_of_messages(ana: Client) -> None:
    """Each of them may have to be looked for again, when it is settled or when the lease ends."""
    ana.append("jobs", *[b""] * (DELIVERED_MAX + 1))
    reply = ana.pull("jobs", 10**9, bytes=2**40)
    assert reply.offsets == [*range(DELIVERED_MAX)]
    ranges = [[offset, 1] for offset in range(0, DELIVERED_MAX, 2)]
    refused = ana.do("ack", lease=reply.ok["lease"], ranges=[*ranges, [1, 1]])
    assert refused.status == "InvalidArgument"
    assert ana.do("ack", lease=reply.ok["lease"], ranges=ranges).status == "ok"
    assert ana.pull("jobs", 10**9).offsets == [DELIVERED_MAX]


def test_a_lease_has_a_limited_number_of_ranges(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leasing, "RANGES_MAX", 3)
    for _ in range(5):
        ana.append("jobs", b"one", b"two")
    assert ana.pull("jobs", 10**9).offsets == [*range(6)]
    assert ana.pull("jobs", 10**9).offsets == [*range(6, 10)]


def test_a_read_of_many_small_batches_ends_early(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "RANGES_MAX", 3)
    for _ in range(2):
        ana.append("news", b"one")
        ana.append("news", b"two", b"three")
    first = ana.do("read", topic="news")
    assert (first.bodies, first.ok["next"]) == ([b"one", b"two", b"three", b"one"], 4)
    assert ana.do("read", topic="news", offset=4).bodies == [b"two", b"three"]


def test_extending_a_lease_many_times_at_once_extends_it_once(ana: Client) -> None:
    ana.append("jobs", b"")
    lease = ana.pull("jobs").ok["lease"]
    timers = len(ana.world.node.context.state.timers)
    assert ana.do("extend", leases=[lease] * 1_000, lease_ms=1_000).ok["lost"] == ()
    assert len(ana.world.node.context.state.timers) <= timers + 1


@pytest.mark.long
@pytest.mark.slow
def test_a_long_reason_is_not_repeated_for_each_of_many_jobs(ana: Client) -> None:
    """It is longer where the answer is about one job. Dead letters have it in their headers: they count as well."""
    reason = "\N{EURO SIGN}" * REASON_MAX
    ana.append("jobs", *[b""] * DELIVERED_MAX)
    lease = ana.pull("jobs", DELIVERED_MAX).ok["lease"]
    ranges = [[offset, 1] for offset in range(0, DELIVERED_MAX, 2)]
    assert ana.do("reject", lease=lease, ranges=ranges, reason=reason).status == "ok"
    status = ana.do("job_status", queue="jobs", offsets=[*range(DELIVERED_MAX)])
    listed = ana.do("jobs", queue="jobs", limit=1000)
    stream = ana.do("outcomes", queue="jobs", after=0)
    assert max(len(msgpack.packb(reply.ok)) for reply in (status, listed, stream)) < 4 * MIB
    of_one = ana.do("job_info", queue="jobs", offset=0).ok["reason"]
    assert reason.startswith(of_one)
    assert len(of_one) > REASON_LISTED_MAX
    seen = []
    while (reply := ana.pull("jobs.dead", DELIVERED_MAX)).ok["lease"] is not None:
        assert size(reply) <= DELIVERY_BYTES + MIB
        seen += reply.offsets
    assert seen == [*range(DELIVERED_MAX // 2)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("op", "args"),
    [
        ("job_status", {"queue": "jobs", "offsets": [*range(5_000)]}),
        ("job_cancel", {"queue": "jobs", "offset": 0, "count": 10_000}),
        ("move", {"queue": "jobs", "target": "jobs.dead", "limit": 10_000}),
        ("extend", {"leases": [*range(5_000)], "lease_ms": 1_000}),
    ],
)
def test_many_heavy_requests_at_once_are_spread_over_turns(ana: Client, op: str, args: dict[str, Any]) -> None:
    """So no turn is long, and each request gets its reply, in order."""
    ana.append("jobs", *[b""] * 5_000)
    ana.do("create", name="jobs.dead", kind="queue")
    sequences = [ana.number(op) for _ in range(20)]
    ana.world.turn([(ana.route, wire.request(op, sequence, args)) for sequence in sequences])
    replies = ana.heard()
    assert 1 <= len(replies) < 20
    while ana.world.postponed:
        ana.world.turn()
        replies += ana.heard()
    assert [reply.sequence for reply in replies] == sequences


def test_a_delivery_ends_at_the_first_batch_that_is_cut(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(payload_reader, "DELIVERY_BYTES", 1_000)
    ana.append("jobs", bytes(600), bytes(600))
    ana.append("jobs", b"small")
    assert ana.pull("jobs", 3).offsets == [0]


def test_the_headers_that_the_broker_adds_count_towards_the_size(ana: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(payload_reader, "DELIVERY_BYTES", 200)
    for _ in range(5):
        ana.do("append", wire.pack_payload([b"x"]), queue="jobs", count=1, tenant="t" * 60)
    assert ana.pull("jobs", 5).offsets == [0, 1]
