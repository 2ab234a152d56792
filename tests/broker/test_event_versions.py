"""An event that one version of a handler refuses goes to another version, and otherwise fails as usual."""

from collections import Counter
from random import Random

import pytest
from kit.world import Client, World

from penstock.broker.node.other_versions import FIRST_REPORT_MS
from penstock.protocol.bundles import pool_client_name
from penstock.protocol.headers import KEY
from penstock.protocol.limits import DEPLOY_MS, REFUSED_DELAY_MIN_MS
from penstock.protocol.version import VERSION

pytestmark = pytest.mark.slow

SOURCES = [("queue", {}), ("queue", {"ordered_by": "key"}), ("topic", {}), ("topic", {"ordered_by": "key"})]


class Reader:
    """A handler's process, which can read the events whose body is its outline."""

    def __init__(self, world, name, outline, group):
        self.client = Client(world, name)
        self.outline = outline
        self.group = group
        self.refused = Counter()
        self.handled = []

    def pull(self, count=1):
        return self.client.pull("events", count, group=self.group, outline=self.outline, wait_ms=0)

    def refuse(self, reply, offset):
        return self.client.do("refuse", lease=reply.ok["lease"], offset=offset, outline=self.outline).ok["delay_ms"]

    def work(self, count=1):
        """Settle up to `count` events, and return their number."""
        reply = self.pull(count)
        for offset, body in zip(reply.offsets, reply.bodies, strict=True):
            settled = {"lease": reply.ok["lease"], "ranges": [[offset, 1]]}
            if body == self.outline.encode():
                self.handled.append(offset)
                assert self.client.do("ack", **settled).status == "ok"
            elif (delay_ms := self.refuse(reply, offset)) is None:
                assert self.client.do("nack", **settled).status == "ok"
            else:
                self.refused[offset] += 1
                assert self.client.do("release", **settled, delay_ms=delay_ms).status == "ok"
        return len(reply.offsets)


def start(kind="queue", options=None, outlines=("old", "new")):
    world = World()
    user = Client(world, "user")
    user.do("create", name="events", kind=kind, options={"max_failures": 2, **(options or {})})
    group = "billing" if kind == "topic" else ""
    if group:
        user.do("group_create", topic="events", group=group, start="earliest")
    readers = [Reader(world, f"reader{n}", outline, group) for n, outline in enumerate(outlines)]
    for reader in readers:
        reader.pull()
    return world, user, readers


def report_pool(world, host, code):
    about = dict.fromkeys(("done", "failed", "started_ms", "pid", "busy", "in_hand", "ranks"), 1)
    about |= {"queues": ["events"], "host": host, "name": "p", "phase": "ready", "tasks": "", "release": VERSION}
    assert Client(world, pool_client_name("p", host, 1, code, False)).do("pool_report", **about).status == "ok"


def count_dead(user):
    return sum(queue["ready"] for queue in user.do("list").ok["items"] if queue["name"].endswith("dead"))


@pytest.mark.parametrize(("kind", "options"), SOURCES)
@pytest.mark.parametrize("seed", range(3))
def test_each_event_reaches_its_version_and_only_bad_events_die(kind, options, seed):
    random = Random(seed)
    _, user, readers = start(kind, options, ("old", "new", "new"))
    bodies = random.choices([b"old", b"new", b"bad"], [10, 10, 1], k=60)
    keys = random.choices("abcd", k=len(bodies))
    user.append("events", *bodies, headers=[{KEY: key} for key in keys])

    handled = []
    for _ in range(100):
        count = 0
        for reader in random.sample(readers, len(readers)):
            count += reader.work(random.choice((1, 8)))
            handled += reader.handled
            reader.handled.clear()
        if not count:
            break

    assert sorted(handled) == [offset for offset, body in enumerate(bodies) if body != b"bad"]
    assert count_dead(user) == bodies.count(b"bad")
    assert max(count for reader in readers for count in reader.refused.values()) == 1
    for key in "abcd" if options else ():
        assert (of_key := [offset for offset in handled if keys[offset] == key]) == sorted(of_key)


@pytest.mark.long_except("queue")
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_a_backlog_for_a_busy_version_does_not_hide_later_events(kind):
    world, user, (old, _) = start(kind)
    user.append("events", *[b"new"] * 600, b"old")
    for _ in range(200):
        if not old.work(7):
            world.advance(10)
    assert (old.handled, old.refused.total()) == ([600], 600)


def test_a_waiting_pull_of_the_other_version_gets_the_event_at_once():
    _, user, (old, new) = start()
    user.append("events", b"new")
    reply = old.pull()
    for reader in old, new:
        reader.client.ask("pull", queue="events", messages=1, outline=reader.outline, wait_ms=60_000)
    assert old.refuse(reply, 0) == 0
    old.client.do("release", lease=reply.ok["lease"])
    assert ([reply.offsets for reply in new.client.heard()], old.client.heard()) == ([[0]], [])


def test_with_one_version_an_event_fails_at_once():
    _, user, (first, second) = start(outlines=("old", "old"))
    user.append("events", b"bad")
    assert (first.work(), second.work(), count_dead(user)) == (1, 1, 1)


def test_an_event_waits_for_a_while_for_a_version_that_has_stopped():
    world, user, (old, new) = start()
    user.append("events", b"new")
    old.work()
    world.node.forget_connections([new.client.route], world.now_ms)
    reply = old.pull()
    assert old.refuse(reply, 0) == REFUSED_DELAY_MIN_MS
    old.client.do("release", lease=reply.ok["lease"])

    for _ in range(DEPLOY_MS // 10_000):
        world.advance(10_000)
        old.client.do("ping")
    assert old.refuse(old.pull(), 0) is None


def test_a_new_primary_waits_for_the_handlers_of_its_other_pools():
    world, user, _ = start()
    for host in "ab":
        report_pool(world, host, "a" * 10)
    user.append("events", b"new")
    world.restart(clean=False)

    old = Reader(world, "again", "old", "")
    reply = old.pull()
    assert old.refuse(reply, 0) == REFUSED_DELAY_MIN_MS
    world.advance(FIRST_REPORT_MS)
    assert old.refuse(reply, 0) is None


def test_after_a_restart_an_event_waits_for_code_that_ran_beside_the_refusing_code():
    world, user, _ = start()
    report_pool(world, "a", "a" * 10)
    report_pool(world, "b", "b" * 10)
    world.advance(1_000)
    user.append("events", b"new")
    world.restart(clean=False)

    report_pool(world, "a", "a" * 10)
    old = Reader(world, "again", "old", "")
    reply = old.pull()
    world.advance(FIRST_REPORT_MS)
    assert old.refuse(reply, 0) > 0
    report_pool(world, "b", "b" * 10)
    assert old.refuse(reply, 0) is None


def test_only_the_holder_may_refuse_an_event():
    _, user, (old, new) = start()
    user.append("events", b"new")
    lease = old.pull().ok["lease"]
    assert new.client.do("refuse", lease=lease, offset=0, outline="new").status == "LeaseLost"
    assert old.client.do("refuse", lease=lease, offset=1, outline="old").status == "LeaseLost"
