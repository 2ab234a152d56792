"""Large messages on links of limited speed: amid the faults of some seeds, and without any fault at the end of all."""

from random import Random
from typing import TYPE_CHECKING

from penstock.protocol.wire import pack_payload

from .checks import Broken
from .clients import Client
from .consumers import LATER_MS

if TYPE_CHECKING:
    from .world import World

TOPIC = "scans"
RATES = (100, 200, 1_000)  # Bytes per millisecond. Slow links keep the messages, and so the cost of a seed, small.
SIZES = (70_000, 150_000, 400_000)
PAUSE_MS = 2_500
LIMIT_MS = 30_000
POLL_MS = 100
TRAFFIC_MAX = 1.2


class Scanner(Client):
    """Publishes large messages, one after the other, to a topic that nobody reads."""

    is_replaceable = False

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self.sizes: list[int] = []
        self.pause_ms = 0
        self.stored_bytes = 0
        self._has_topic, self._due_ms = False, 0

    def act(self, now_ms: int) -> int:
        if self.under_way or not self.sizes or (self.pause_ms and self.world.is_ending):
            return LATER_MS
        if now_ms < self._due_ms:
            return self._due_ms
        if self._has_topic:
            size = self.sizes.pop()
            self.ask("append", {"queue": TOPIC, "count": 1}, self._note_stored, pack_payload([bytes(size)]))
        else:
            self.ask("create", {"name": TOPIC, "kind": "topic"}, self._note_created)
        return LATER_MS

    def _note_created(self, request):
        self._has_topic = request.error is None or request.error.code == "AlreadyExists"

    def _note_stored(self, request):
        self._due_ms = self.world.now_ms + self.pause_ms
        if request.error is None:
            self.stored_bytes += len(request.payload)


def limit_links(world: World) -> Scanner:
    """Give each node a link of its own speed, and return a client that will send some large messages."""
    random = Random(f"{world.seed} {world.now_ms} links")
    world.network.rates = {node: random.choice(RATES) for node in world.hosts}
    scanner = world.enter(Scanner)
    scanner.sizes = random.choices(SIZES, k=3)
    return scanner


def slow_down_storm(world: World) -> None:
    limit_links(world).pause_ms = PAUSE_MS


def check_calm(world: World) -> None:
    """Without a fault, slow links cause no election, and nobody sends anything twice (rule 41)."""
    # Messages that the storm has delayed are a fault too, and a node answers those of an earlier process.
    world.run_until(max(world.now_ms, world.network.find_backlog_end_ms()))
    ((primary, term),) = [(host, host.term) for host in world.primaries()]
    members = [world.hosts[node] for node in primary.machine.raft.members.everyone]
    before = {host.node: world.network.count_received(host.node) for host in members}
    scanner, end_ms = limit_links(world), world.now_ms + LIMIT_MS
    total = sum(scanner.sizes)
    while scanner.stored_bytes < total or min(host.applied for host in members) < world.checks.seen:
        world.run_until(world.now_ms + POLL_MS)
        if [(host, host.term) for host in world.primaries()] != [(primary, term)]:
            raise Broken("election on slow links", f"the primary of term {term} is gone without a fault (rule 41)")
        if world.now_ms > end_ms:
            raise Broken("stuck on slow links", f"{scanner.stored_bytes} of {total} bytes are stored (rule 41)")
    if scanner.said_bytes > TRAFFIC_MAX * total:
        raise Broken("sent again", f"the client sent {scanner.said_bytes} bytes for {total} (rule 41)")
    for host in members:
        if (received := world.network.count_received(host.node) - before[host.node]) > TRAFFIC_MAX * total:
            raise Broken("sent again", f"node {host.node} got {received} bytes for {total} (rule 41)")
