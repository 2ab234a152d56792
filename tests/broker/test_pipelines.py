"""The broker keeps what the retry of a pipeline needs, and no longer than that."""

import pytest
from kit.world import FIRST_QUEUE, Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.state.parents import Parents
from penstock.protocol import wire
from penstock.protocol.headers import AFTER, PARENT_QUEUES

TTL_MS = 60_000
LATER_MS = 12 * TTL_MS  # The broker reviews the outcomes that it has kept every ten minutes.
LARGE = bytes(100_000)


def submit(client, queue, *parents, body=b"x"):
    more = {"after": [[name, offset, 1] for name, offset in parents]} if parents else {}
    payload = wire.pack_payload([body], [{AFTER: more["after"]}] if parents else None)
    return client.do("append", payload, queue=queue, count=1, **more).ok["offset"]


def finish(client, queue, op="complete"):
    delivery = client.pull(queue)
    payload = wire.pack_payload([b"result"]) if op == "complete" else None
    assert client.do(op, payload, lease=delivery.ok["lease"], ranges=[[delivery.offsets[0], 1]]).status == "ok"


def statuses(client, **counts):
    asked = (client.do("job_status", queue=queue, offsets=[*range(count)]) for queue, count in counts.items())
    return [job["status"] for reply in asked for job in reply.ok["jobs"]]


@pytest.fixture
def broken():
    """prepare/0 is done and prepare/1 is dead. fit/0 needs both, and total/0 needs fit/0."""
    world = World(limits=Limits(session_timeout_ms=10**10))
    client = Client(world, "ana")
    for name in ("prepare", "fit", "total"):
        client.do("create", name=name, kind="queue", options={"result_ttl_ms": TTL_MS})
    submit(client, "prepare"), submit(client, "prepare")
    submit(client, "fit", ("prepare", 0), ("prepare", 1), body=LARGE)
    submit(client, "total", ("fit", 0))
    finish(client, "prepare"), finish(client, "prepare", "reject")
    return world, client


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_pipeline_is_kept_with_its_dead_job_and_for_the_ttl_after_the_retry(broken, restarts):
    world, client = broken
    if restarts:
        world.restart(clean=True)
        client = Client(world, "ana")
    world.advance(LATER_MS)
    assert statuses(client, prepare=2, fit=1, total=1) == ["done", "dead", "cancelled", "cancelled"]
    assert client.do("job_info", queue="prepare", offset=1).ok["dependents"] == (("fit", 0, 1),)
    client.do("job_retry", queue="prepare", offset=1)
    world.advance(LATER_MS)
    finish(client, "prepare")
    world.advance(TTL_MS // 2)
    assert statuses(client, prepare=3, fit=1, total=1) == ["done", "dead", "done", "cancelled", "cancelled"]
    assert client.do("job_rerun", queue="fit", offset=0).status == "ok"
    delivery = client.pull("fit")
    header = {AFTER: [["prepare", 0, 1], ["prepare", 2, 1]], PARENT_QUEUES: [["prepare", FIRST_QUEUE]]}
    assert (delivery.bodies, delivery.headers) == ([LARGE], [header])
    client.do("ack", lease=delivery.ok["lease"], ranges=[[1, 1]])
    world.advance(LATER_MS)
    assert {*statuses(client, prepare=3, fit=1, total=1)} == {"expired"}


def test_a_pipeline_expires_when_its_dead_letter_is_purged(broken):
    world, client = broken
    client.do("purge", name="prepare.dead")
    world.advance(LATER_MS)
    assert {*statuses(client, prepare=2, fit=1, total=1)} == {"expired"}


@pytest.mark.slow
def test_a_dead_job_and_its_retry_keep_the_results_of_their_parents(broken):
    world, client = broken
    submit(client, "prepare"), finish(client, "prepare")
    submit(client, "fit", ("prepare", 2)), finish(client, "fit", "reject")
    for act in (lambda: None, lambda: client.do("job_retry", queue="fit", offset=1)):
        act()
        world.advance(LATER_MS)
        assert client.do("job_result", queue="prepare", offset=2).bodies == [b"result"]
    finish(client, "fit")
    world.advance(LATER_MS)
    assert statuses(client, prepare=3)[2] == "expired"


def test_a_finished_retry_keeps_the_pipeline_although_its_dead_letter_is_gone(broken):
    world, client = broken
    client.do("job_retry", queue="prepare", offset=1)
    finish(client, "prepare")
    parents = Parents(world.node.context.state, 0, lambda *_: False)
    while not parents.continue_search(0):
        pass
    kept = {name: [*ranges.within(0, 9)] for name, ranges in parents.ranges.items()}
    assert kept == {"prepare": [(0, 3)], "fit": [(0, 1)], "total": [(0, 1)]}


def test_jobs_with_different_parents_do_not_run_again_in_one_batch(broken):
    _, client = broken
    submit(client, "prepare"), finish(client, "prepare")
    for parent in (0, 2):
        submit(client, "total", ("prepare", parent))
    client.do("job_cancel", queue="total", offset=1, count=2)
    assert client.do("job_rerun", queue="total", offset=1, count=2).ok["count"] == 1
