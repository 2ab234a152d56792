"""Progress while disks stay slow (rule 43). Each seed plays this in a second world, whose only faults are these."""

from penstock.protocol.wire import pack_payload

from .checks import Broken
from .clients import Client
from .consumers import LATER_MS
from .world import World

FLUSH_MS = 300
STALLS_MS = (800, 1_500, 2_500, 4_000, 6_000, 8_000)
GAPS_MS = (100, 2_000, 15_000)
SETTLED_MS = 20_000  # By then, a primary has ended the leases of all clients that it takes for dead.
LIMIT_MS = 25_000  # A client with the default `retry_for` waits this long.
LEASE_MS = 600_000
POLL_MS = 100


class Holder(Client):
    """Leases a message from a queue of its own, and renews the lease at its own pace."""

    def __init__(self, world, name):
        super().__init__(world, name)
        self.session.retry_for(LEASE_MS)
        self.lease, self.renewed_ms = None, 0
        self.pace_ms = self.random.choice((500, 3_000, 10_000))
        self._steps = [
            ("create", {"name": name, "kind": "queue"}, self._note_reply),
            ("append", {"queue": name, "count": 1}, self._note_reply, pack_payload([b"work"])),
            ("pull", {"queue": name, "messages": 1, "lease_ms": LEASE_MS}, self._note_reply),
        ]

    def act(self, now_ms):
        if self.under_way:
            return LATER_MS
        if self._steps:
            self.ask(*self._steps.pop(0))
        elif now_ms < self.renewed_ms + self.pace_ms:
            return self.renewed_ms + self.pace_ms
        else:
            self.ask("extend", {"leases": [self.lease], "lease_ms": LEASE_MS}, self._note_reply)
        return LATER_MS

    def _note_reply(self, request):
        if request.error is not None or request.body.get("lost"):
            raise Broken("lease lost on slow disks", f"{self.name}: {request.error or request.body} (rule 43)")
        self.lease, self.renewed_ms = request.body.get("lease", self.lease), self.world.now_ms


def make_world(seed: int, size: int, election_ms: int = 1000) -> World:
    world = World(seed, size)
    world.limits.session_timeout_ms = 60_000
    world.election_ms, world.is_calm = election_ms, True
    world.populate((Holder,) * 4, ())
    world.clients[0].pace_ms = 500  # A disk stalls only a node that has something to write.
    return world


def check_stalls(world: World) -> None:
    """Stall some of the disks a few times. Each client notices by itself if it loses its lease."""
    await_leases(world)
    random, hosts = world.random, [*world.hosts.values()]
    for _ in range(3):
        stall_ms = random.choice(STALLS_MS)
        for host in random.sample(hosts, random.randint(1, len(hosts))):
            world.note(host.node, "disk", f"stalls for {stall_ms} ms")
            host.stalled_until_ms = world.now_ms + stall_ms
        world.run_until(world.now_ms + stall_ms + random.choice(GAPS_MS))
    end_ms = world.now_ms + SETTLED_MS
    world.run_until(end_ms)
    _wait(world, "no progress after a stall", lambda: all(each.renewed_ms > end_ms for each in world.clients))


def check_election(world: World, flush_ms: int = FLUSH_MS) -> None:
    """Slow down all disks and end the primary. The other nodes must elect a primary that serves a client."""
    await_leases(world)
    for host in world.hosts.values():
        host.flush_ms = flush_ms
    (primary,) = world.primaries()
    primary.is_dead = len(world.hosts) > 1
    world.crash(primary, "on slow disks")
    since_ms = world.now_ms + POLL_MS
    _wait(world, "no primary on slow disks", lambda: any(each.renewed_ms > since_ms for each in world.clients))


def await_leases(world: World) -> None:
    _wait(world, "no start", lambda: all(client.lease for client in world.clients))


def _wait(world: World, check: str, is_reached) -> None:
    end_ms = world.now_ms + (limit_ms := LIMIT_MS * world.election_ms // 1000)
    while not is_reached():
        if world.now_ms > end_ms:
            raise Broken(check, f"within {limit_ms} ms (rule 43)")
        world.run_until(world.now_ms + POLL_MS)
