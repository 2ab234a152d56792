"""When a consumer dies, no message is blamed for what another one did."""

import pytest
from kit.world import Client, World

POISON = b"poison"


def start(*bodies: bytes, **options: object) -> tuple[World, Client]:
    world = World()
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue", options=options)
    client.append("jobs", *bodies)
    return world, client


def kill(client: Client) -> None:
    """The process of the client ends, and the broker sees its connection break."""
    client.world.node.forget_connections([client.route], client.world.now_ms)
    client.world.advance(2_000)


def counts(client: Client, name: str = "jobs") -> dict[str, int]:
    info = client.do("describe", name=name).ok
    return {key: info[key] for key in ("ready", "leased", "done", "dead")}


def survives(client: Client) -> bool:
    """Work on all messages, one after the other, with up to 100 leased ahead. False: one of them ended the process."""
    while counts(client)["ready"]:
        delivery = client.pull("jobs", 100)
        for offset, body in zip(delivery.offsets, delivery.bodies, strict=True):
            if body == POISON:
                kill(client)
                return False
            assert client.do("ack", lease=delivery.ok["lease"], ranges=[[offset, 1]]).ok == {}
    return True


@pytest.mark.slow
@pytest.mark.parametrize(("max_failures", "kills"), [(1, 3), (3, 3), (5, 5), (7, 7)])
@pytest.mark.parametrize("place", [0, 50])
def test_a_message_that_kills_its_consumers_is_the_only_dead_letter(place: int, max_failures: int, kills: int) -> None:
    bodies = [b"innocent"] * 100
    bodies[place] = POISON
    world, client = start(*bodies, max_failures=max_failures)
    for number in range(kills):
        assert not survives(Client(world, f"consumer {number}"))
    assert survives(Client(world, "the next consumer"))
    assert counts(client) == {"ready": 0, "leased": 0, "done": 99, "dead": 1}
    assert client.pull("jobs.dead", 100).bodies == [POISON]


def test_jobs_of_a_killed_pool_are_not_dead_and_run_at_once_again() -> None:
    world, client = start(*[b"job"] * 36, max_failures=1)
    pool = Client(world, "pool")
    for count in (2, 30, 4):
        pool.pull("jobs", count)
    kill(pool)
    assert counts(client) == {"ready": 36, "leased": 0, "done": 0, "dead": 0}
    assert len(Client(world, "next pool").pull("jobs", 100).offsets) == 36


def test_a_consumer_that_had_a_single_message_is_its_failure() -> None:
    world, client = start(b"job", max_failures=1)
    consumer = Client(world, "consumer")
    consumer.pull("jobs")
    kill(consumer)
    assert counts(client)["dead"] == 1


def test_the_leases_of_a_dead_consumer_may_end_one_after_the_other() -> None:
    """So they do if nobody saw its connection break. When the last one ends, its message is not the only one."""
    world, _ = start(*[b"job"] * 10, max_failures=1)
    consumer = Client(world, "consumer")
    consumer.pull("jobs", 9, lease_ms=1_000)
    consumer.pull("jobs", 1, lease_ms=2_000)
    world.advance(1_500)
    world.restart(clean=True)
    world.advance(3_000)
    assert counts(Client(world, "ana")) == {"ready": 10, "leased": 0, "done": 0, "dead": 0}


def test_messages_that_were_part_of_several_deaths_are_delivered_alone() -> None:
    world, ana = start(*[b"job"] * 40, max_failures=3)
    for number in range(2):
        consumer = Client(world, f"consumer {number}")
        assert len(consumer.pull("jobs", 100).offsets) == 40
        kill(consumer)
    assert ana.do("job_explain", queue="jobs", offset=5).ok["reasons"][0]["code"] == "alone"
    world.restart(clean=True)
    busy, idle = Client(world, "busy"), Client(world, "idle")
    lease = busy.pull("jobs", 100)
    assert lease.offsets == [0]
    later = busy.ask("pull", queue="jobs", messages=100, wait_ms=60_000)
    assert idle.pull("jobs", 100, wait_ms=60_000).offsets == [1]  # it does not wait behind the pull of the other one
    assert busy.heard() == []
    replies = busy.say("ack", busy.number("ack"), {"lease": lease.ok["lease"], "ranges": [[0, 1]]})
    assert [reply.offsets for reply in replies if reply.sequence == later] == [[2]]


def test_a_suspect_of_one_queue_does_not_hold_up_another() -> None:
    world, client = start(b"job", b"job")
    client.do("create", name="other", kind="queue")
    client.append("other", *[b"x"] * 50)
    for number in range(4):
        consumer = Client(world, f"consumer {number}")
        consumer.pull("jobs", 2)
        kill(consumer)
    both = Client(world, "both")
    assert len(both.pull("other", 30).offsets) == 30
    assert both.pull("jobs", 2).offsets == [0]
    assert len(both.pull("other", 30).offsets) == 20
