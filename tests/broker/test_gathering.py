"""Jobs that are submitted in a loop gather before a pool leases them, unless that would delay anybody."""

import pytest
from kit.world import Client, World

from penstock.broker.node.gathering import GATHER_MS, STREAK, UNFINISHED
from penstock.protocol import wire
from penstock.protocol.version import VERSION

QUEUES = [["q", "", None], ["other", "", None]]


class Loop:
    """A program that submits jobs, and a consumer that pulls again as soon as it gets a lease."""

    def __init__(self, is_pool=True):
        self.world = World()
        self.program, self.consumer = Client(self.world, "program"), Client(self.world, "consumer")
        self.leases = []
        for name in ("q", "other"):
            assert self.program.do("create", name=name, kind="queue").ok
        if is_pool:
            about = dict.fromkeys(("busy", "in_hand", "done", "failed", "started_ms"), 0)
            about |= {
                "host": "a",
                "name": "pool",
                "phase": "ready",
                "ranks": 2,
                "tasks": "",
                "pid": 7,
                "release": VERSION,
            }
            assert self.consumer.do("pool_report", queues=["q", "other"], **about).ok == {}
        self.pull()

    def pull(self):
        self.consumer.ask("pull", queues=QUEUES, messages=1000, wait_ms=60_000)

    def look(self):
        """Return the offsets of each lease since the last call."""
        found = []
        while replies := self.consumer.heard():
            self.leases += replies
            found += [reply.offsets for reply in replies]
            self.pull()
        return found

    def submit(self, count, queue="q", pause_ms=1, together=1):
        found = []
        for _ in range(count):
            self.world.advance(pause_ms)
            found += self.look()
            payload = wire.pack_payload([b"\x80"] * together)
            assert self.program.do("append", payload, queue=queue, count=together, jobs=True).ok
            found += self.look()
        return found


@pytest.fixture
def loop():
    """A loop whose jobs 3, 4 and 5 are gathering."""
    loop = Loop()
    assert loop.submit(STREAK + 2) == [[0], [1], [2]]
    return loop


def test_a_pool_gets_the_jobs_together_even_if_the_loop_has_ended(loop):
    loop.world.advance(GATHER_MS - 3)
    assert loop.look() == []
    loop.world.advance(1)
    assert loop.look() == [[3, 4, 5]]


def test_a_long_loop_needs_one_lease_for_each_period(loop):
    assert [len(each) for each in loop.submit(3 * GATHER_MS)] == [GATHER_MS] * 3


def test_waiting_for_a_result_releases_the_jobs_and_lets_no_more_gather(loop):
    loop.program.ask("job_result", queue="q", offset=5, wait_ms=60_000)
    assert loop.look() == [[3, 4, 5]]
    assert loop.submit(2 * STREAK) == [[offset] for offset in range(6, 6 + 2 * STREAK)]


def test_another_queue_of_the_pool_is_not_delayed_and_does_not_overtake(loop):
    assert loop.submit(1, "other") == [[3, 4, 5], [0]]


def test_jobs_do_not_gather_for_other_consumers_or_after_pauses():
    alone = [[offset] for offset in range(2 * STREAK)]
    assert Loop(is_pool=False).submit(2 * STREAK) == alone
    assert Loop().submit(2 * STREAK, pause_ms=GATHER_MS + 1) == alone


def test_jobs_do_not_gather_behind_a_backlog():
    loop = Loop()
    loop.submit(1, together=UNFINISHED.stop)
    assert len(loop.submit(2 * STREAK)) == 2 * STREAK


def test_jobs_do_not_gather_if_each_follows_the_end_of_the_previous_job():
    loop = Loop()
    for offset in range(2 * STREAK):
        assert loop.submit(1) == [[offset]]
        assert loop.consumer.do("ack", lease=loop.leases[-1].body["lease"], ranges=[[offset, 1]]).status == "ok"
