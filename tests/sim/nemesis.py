"""What goes wrong, and when. Each seed gets some of the faults and not others, so that none hides another."""

from collections.abc import Callable
from copy import deepcopy
from random import Random
from typing import Any

from faults.history import Event

from penstock.broker.node.turn_context import Limits
from penstock.broker.storage.damaged_entries import record_damage
from penstock.broker.storage.rows import CorruptRow
from penstock.peers.entry import CorruptEntry
from penstock.protocol.wire import pack_payload

from .checks import Broken
from .disk import Disk
from .host import Host
from .machine import address_of
from .workloads import WORK
from .world import World

REFUSED_MS = 1500  # until a node with an older copy of its disk has stopped,
REFUSED_WRITES = 3  # and so many writes: it starts, asks the others, and may write once more before they answer
NODES_MAX = 9  # that ever join a world
VOTERS_MAX = 5
BACKGROUND_MS = (0, 2, 10, 40, 200)
ACKED_BEFORE_STORM = 15
STORM_START_MAX_MS = 4_000


def _can_expose(witness: Host, host: Host, copy: Disk) -> bool:
    """Return whether `witness` has seen writes that the copy lacks, and is one of the members that the copy asks."""
    members = copy.changes[-1][1] if copy.changes else host.config.members
    if witness.machine is None or witness.node not in members.everyone:
        return False
    report = witness.machine.wires.identities.reports.get(host.node)
    return report is not None and report.written > copy.write_number


class Nemesis:
    """Draws its plan from the world's chance, and then strikes again and again until it is stopped."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.random: Random = world.random
        self.stopped = False
        self.pace_ms = self.random.choice((60, 150, 400, 1200))
        kinds = {
            self._crash: 3, self._crash_primary: 4, self._pause: 2, self._cut: 4, self._cut_one_way: 3, self._bridge: 2,
            self._depose: 8, self._mend: 6, self._clog: 2, self._dark: 4, self._slow: 2, self._jump: 1,
            self._set_clock: 2, self._suspend: 2, self._change: 4, self._transfer: 3, self._checkpoint: 3,
            self._false_alarm: 3, self._weather: 2, self._hang_up: 3, self._strand: 2, self._rot: 1,
            self._kill_client: 1, self._copy_disk: 4, self._fill_disk: 1,
        }  # fmt: skip
        chosen = {kind: weight for kind, weight in kinds.items() if self.random.random() < 0.6 or kind == self._mend}
        self.kinds: list[Callable[[], None]] = [kind for kind, weight in chosen.items() for _ in range(weight)]
        self.upon_election = self.random.choice((0.0, 0.3, 0.8))
        self.upon_vote = self.random.choice((0.0, 0.2, 0.6))
        self.voters_min = self.random.choice((1, 2, 2))
        self.changes_members = self._change in chosen
        self._pushed = 0
        self._calm_until_ms = 0  # no faults until then
        self.publishing = self.random.choice((0.1, 0.5))  # of the probes; the others read
        world.elected, world.voted = self._elected, self._voted
        world.crash_chance = self.random.choice((0.0, 0.0, 0.001, 0.004))
        world.tear_chance = self.random.choice((0.0, 0.0, 0.3))
        world.restart_ms = self.random.choice((100, 1000, 5000))
        world.notices_crashes = self.random.random() < 0.7
        world.pace_ms = self.random.choice((40, 150, 400))
        world.limits = Limits(
            session_timeout_ms=self.random.choice((2000, 5000)),
            cache_bytes=self.random.choice((1 << 20, 1 << 20, 4000)),
            checkpoint_entries=self.random.choice((7, 50, 300)),
        )
        self._weather()

    def begin(self) -> None:
        """The world is there: the first blow falls in a while."""
        for host in self.world.hosts.values():
            host.offset_ms += self.random.randrange(100_000)
        self._vary_flushes()
        # A storm that starts at once often keeps the queues from being created, and then tests only consensus.
        first = self.strike if self.random.random() < 0.25 else self._strike_when_in_use
        self.world.at(self.random.randrange(3000), first)
        if self.world.seed % 4 == 3:
            self.world.at(500, self._bug)
        self.world.at(1000, self._probe)

    def _vary_flushes(self) -> None:
        """Choose how long each node's flushes take in the background, and choose again in a while."""
        if self.stopped:
            return
        for host in self.world.hosts.values():
            host.background_ms = self.world.turns.random.choice(BACKGROUND_MS)
        self.world.at(self.world.now_ms + 2_000, self._vary_flushes)

    def _strike_when_in_use(self) -> None:
        if self.world.checks.acked >= ACKED_BEFORE_STORM or self.world.now_ms >= STORM_START_MAX_MS:
            self.strike()
        else:
            self.world.at(self.world.now_ms + 100, self._strike_when_in_use)

    def _probe(self) -> None:
        """Ask all who take themselves for the primary: each could be the one who does not know that it is none."""
        if self.stopped:
            return
        for host in self.world.primaries():
            self._pushed += 1
            publishes = self.random.random() < self.publishing
            self.world.operators.probe(host, f"{WORK}/probe/{self._pushed}", WORK, publishes)
            self.world.operators.glance(host)
        self.world.at(self.world.now_ms + 1 + self.random.randrange(2 * self.world.pace_ms), self._probe)

    def _bug(self) -> None:
        """A command fails halfway at each node that runs: the state is rebuilt, and nobody notices."""
        if self.stopped:
            return
        for host in self.world.hosts.values():
            if host.machine is not None and not host.writing:
                self.world.note(host.node, "has a bug")
                try:
                    host.machine.fail_next()
                except (CorruptEntry, CorruptRow) as fault:  # it reads the log again, and the disk has rotted meanwhile
                    self.world.stop(host, fault)
        self.world.at(self.world.now_ms + 700, self._bug)

    def strike(self) -> None:
        """Something goes wrong, and again a while later."""
        if self.stopped:
            return
        if self.world.now_ms < self._calm_until_ms:
            pass
        elif len(self.world.hosts) > 1:
            self.random.choice(self.kinds)()
        else:  # alone so far: that somebody joins is all that can happen to it
            self._change()
        self.world.at(self.world.now_ms + 1 + int(self.random.expovariate(1 / self.pace_ms)), self.strike)

    def stop(self) -> None:
        """From now on nothing goes wrong any more, and what is broken is fixed."""
        world = self.world
        self.stopped = True
        world.note(0, "all is healed")
        world.network.heal()
        world.crash_chance = 0.0
        world.elected = world.voted = lambda host: None
        for host in world.hosts.values():
            host.slow_ms = 0
            host.background_ms = min(host.background_ms, 2)
            host.disk.is_full = False
            world.set_clock(host, 0)
            host.paused_until_ms = min(host.paused_until_ms, world.now_ms)
            world.start(host)
            world.operators.change_limits(host)
            world.turns.call(host)
        self.replace_dead()

    def _elected(self, host: Host) -> None:
        """The first moments of a primary are the dangerous ones."""
        if self._is_calm or self.random.random() >= self.upon_election:
            return
        soon_ms = self.world.now_ms + self.random.choice((0, 1, 2, 3, 5, 10, 50, 200))
        if self.changes_members and self.random.random() < 0.5:
            self._ask_change(host)
        if self.random.random() < 0.7:
            self.world.at(soon_ms, self._unless_stopped, self.world.crash, host, "soon after it was elected")
        else:
            self.world.at(soon_ms, self._unless_stopped, self._isolate, host)

    def _unless_stopped(self, strike: Callable[..., None], *arguments: Any) -> None:
        if not self._is_calm:
            strike(*arguments)

    @property
    def _is_calm(self) -> bool:
        return self.stopped or self.world.now_ms < self._calm_until_ms

    def _voted(self, host: Host) -> None:
        """A vote must not be forgotten: the node is back at once, and asked by the other candidates of the term."""
        if not self._is_calm and self.random.random() < self.upon_vote:
            self.world.crash(host, "just after it voted", at_once=self.random.random() < 0.7)

    # -- nodes --------------------------------------------------------------------------------------------------------

    def _any(self) -> Host:
        return self.random.choice(list(self.world.hosts.values()))

    def _crash(self) -> None:
        self.world.crash(self._any(), "struck")

    def _crash_primary(self) -> None:
        for host in self.world.primaries()[-1:]:
            self.world.crash(host, "as primary")

    def _pause(self) -> None:
        self.world.pause(self._any(), self.random.choice((50, 400, 1500, 4000)))

    def _slow(self) -> None:
        host = self._any()
        host.slow_ms = self.random.choice((0, 3, 20, 200, 1500))
        self.world.note(host.node, "disk", f"takes up to {host.slow_ms} ms")

    def _jump(self) -> None:
        self.world.jump(self._any(), self.random.choice((100, 900, 5000)))

    def _set_clock(self) -> None:
        self.world.set_clock(self._any(), self.random.choice((0, 0, 300, -2_000, 20_000, -90_000)))

    def _checkpoint(self) -> None:
        self.world.operators.change_limits(self._any(), checkpoint_entries=self.random.choice((1, 1, 20, 1000)))

    def _rot(self) -> None:
        """A bit flips on one disk; never on so many that what was acknowledged is nowhere else."""
        host = self._any()
        if not host.is_dead and self.world.may_lose(host):
            self.world.note(host.node, "disk", f"rots at entry {host.disk.rot(self.random)}")
            if self.random.random() < 0.5:
                self.world.crash(host, "with a bad disk")
        self._ask_replacement()

    def rot_thinned(self) -> None:
        """Now and then, damage an old entry that another node has thinned further, and let `penstock check` find it."""
        if self.stopped:
            return
        world = self.world
        logs = [host.disk.log for host in world.hosts.values()]
        uneven = [
            (host, index)
            for host in world.hosts.values()
            if not host.is_dead and world.may_lose(host)
            for index, raw in host.disk.log.items()
            if index <= host.disk.floor + 2 and any(len(log.get(index, raw)) < len(raw) for log in logs)
        ]
        if uneven:
            host, index = self.random.choice(uneven)
            world.note(host.node, "disk", f"rots at entry {host.disk.rot(self.random, index)}")
            record_damage(host.disk.directory, [index])
            world.crash(host, "to be checked")
            self._ask_replacement()
        world.at(world.now_ms + (3000 if uneven else 300), self.rot_thinned)

    def _fill_disk(self) -> None:
        """Other programs fill a disk for a while."""
        host = self._any()
        host.disk.is_full = True
        self.world.note(host.node, "disk", "is full")
        self.world.at(self.world.now_ms + self.random.choice((200, 1000, 4000)), self._clear_disk, host)

    def _clear_disk(self, host: Host) -> None:
        host.disk.is_full = False

    def _copy_disk(self) -> None:
        """A copy of a disk is made, as in the snapshot of a machine, and put back some time later."""
        host = self._any()
        if host.machine is not None and not host.disk.is_broken:
            later_ms = self.world.now_ms + self.random.choice((50, 300, 1000))
            self.world.at(later_ms, self._unless_stopped, self._put_back, host, deepcopy(host.disk))

    def _put_back(self, host: Host, copy: Disk) -> None:
        """Put the older copy back, but only if a running node must refuse it, whatever the other nodes know.

        There are no other faults until then, because the copy goes undetected while that node is away.
        """
        world = self.world
        others = [other for other in world.hosts.values() if other is not host and other.machine is not None]
        has_witness = any(_can_expose(other, host, copy) for other in others)
        if not has_witness or host.machine is None or host.is_dead or host.disk.is_broken or not world.may_lose(host):
            return
        self._calm_until_ms = world.now_ms + REFUSED_MS + REFUSED_WRITES * host.slow_ms
        crash_chance, world.crash_chance = world.crash_chance, 0.0
        world.network.heal()
        for other in others:
            other.slow_ms = 0
            other.paused_until_ms = min(other.paused_until_ms, world.now_ms)
            world.turns.call(other)
        world.put_back(host, copy)
        world.at(self._calm_until_ms, self._check_refused, host, crash_chance)

    def _check_refused(self, host: Host, crash_chance: float) -> None:
        machines = [other.machine for other in self.world.hosts.values() if other.machine is not None]
        is_cut_off = any(host.node in machine.wires.removed for machine in machines)  # nobody hears it, or tells it
        if not host.is_dead and not is_cut_off:
            raise Broken("older copy accepted", f"node {host.node} goes on with an older copy of its disk (rule 7)")
        if not self.stopped:
            self.world.crash_chance = crash_chance
            self._weather()
        self._ask_replacement()

    def _false_alarm(self) -> None:
        """Connections break, of one node or of all: several stand at the same time."""
        for primary in self.world.primaries():
            if self.random.random() < 0.6:
                self._all_stand(primary.node)
            else:
                host = self._any()
                self.world.lose(host, host.life, primary.node)

    # -- network ------------------------------------------------------------------------------------------------------

    def _nodes(self) -> list[int]:
        nodes = list(self.world.hosts)
        self.random.shuffle(nodes)
        return nodes

    def _part(self, cut: set[tuple[int, int]], what: str) -> None:
        self.world.network.cut = cut
        self.world.note(0, "network", f"{what}: {sorted(cut)}")

    def _cut(self) -> None:
        nodes = self._nodes()
        at = self.random.randrange(1, len(nodes))
        self._part({way for a in nodes[:at] for b in nodes[at:] for way in ((a, b), (b, a))}, "cut")

    def _isolate(self, host: Host) -> None:
        others = [node for node in self.world.hosts if node != host.node]
        self._part({way for node in others for way in ((host.node, node), (node, host.node))}, "isolated")

    def _cut_one_way(self) -> None:
        nodes = self._nodes()
        if self.random.random() < 0.5:
            self._part({(nodes[0], node) for node in nodes[1:]}, "mute")
        else:
            self._part({(a, b) for a in nodes for b in nodes if a != b and self.random.random() < 0.25}, "one way")

    def _bridge(self) -> None:
        """Two halves that both receive one in the middle."""
        nodes = self._nodes()[1:]
        half = len(nodes) // 2
        self._part({way for a in nodes[:half] for b in nodes[half:] for way in ((a, b), (b, a))}, "bridge")

    def _depose(self) -> None:
        """A primary and a few others go on by themselves for a while; then logs that parted meet again."""
        world, random = self.world, self.random
        for host in world.primaries()[-1:]:
            others = [node for node in self._nodes() if node != host.node]
            count = min(len(others) // 2, random.choice((0, 1, 1, 2)))
            few, rest = [host.node, *others[:count]], others[count:]
            self._part({way for a in few for b in rest for way in ((a, b), (b, a))}, "deposed")
            for _ in range(3):
                world.at(world.now_ms + random.randrange(100), self._push, host)
            met_ms = world.now_ms + random.choice((100, 300, 600, 800, 2500))
            world.at(met_ms, self._unless_stopped, self._mend)
            if random.random() < 0.5:
                world.at(met_ms - 10, self._unless_stopped, self._checkpoint_all)
            if random.random() < 0.5:
                world.at(met_ms, self._unless_stopped, world.crash, host, "as it met the others again")
                world.at(met_ms, self._unless_stopped, self._all_stand, host.node)
            else:
                world.at(met_ms + random.choice((100, 300, 1000)), self._unless_stopped, self._transfer_to, host.node)

    def _push(self, host: Host) -> None:
        """Somebody publishes there, whether it is the primary or not, and never receives of it again."""
        self._pushed += 1
        id = f"{WORK}/push/{self._pushed}"
        self.world.record.append(Event("push", self.world.now_ms, "sent", WORK, [id]))
        self.world.operators.operate(host, "append", {"queue": WORK, "count": 1}, pack_payload([id.encode()]))

    def _checkpoint_all(self) -> None:
        for host in self.world.hosts.values():
            self.world.operators.change_limits(host, checkpoint_entries=1)

    def _all_stand(self, primary: int) -> None:
        """Words that are slow make rivals of those who stand at the same time."""
        self.world.network.jitter_ms = self.random.choice((2, 20, 50))
        for host in self.world.hosts.values():
            self.world.lose(host, host.life, primary)

    def _mend(self) -> None:
        self.world.network.cut = set()
        self.world.note(0, "network", "mended")

    def _clog(self) -> None:
        a, b = self._nodes()[:2]
        self.world.network.clogged[a, b] = self.world.now_ms + self.random.choice((100, 800, 3000))

    def _dark(self) -> None:
        """Broadcasts to one node, or of one node, are dropped for a while."""
        nodes = self._nodes()
        until_ms = self.world.now_ms + self.random.choice((200, 1000, 5000))
        ways = [(node, nodes[0]) for node in nodes[1:]] if self.random.random() < 0.6 else [(nodes[0], nodes[1])]
        self.world.network.dark.update(dict.fromkeys(ways, until_ms))

    def _weather(self) -> None:
        network = self.world.network
        network.loss = self.random.choice((0.0, 0.0, 0.02, 0.1, 0.3))
        network.replay = self.random.choice((0.0, 0.05, 0.3))
        network.jitter_ms = self.random.choice((0, 2, 20, 200))
        network.broadcast_skew_ms = self.random.choice((0, 0, 5, 100))

    # -- operators ----------------------------------------------------------------------------------------------------

    def _transfer(self) -> None:
        self._transfer_to(self._any().node)

    def _transfer_to(self, node: int) -> None:
        for host in self.world.primaries():
            self.world.operators.operate(host, "cluster_transfer", {"to": node})

    def _suspend(self) -> None:
        """The whole machine room stands still: afterwards everyone has waited too long."""
        for host in self.world.hosts.values():
            self.world.jump(host, 3000)

    def _change(self) -> None:
        for host in self.world.primaries():
            self._ask_change(host)
            if self.random.random() < 0.3:
                self._ask_change(host)

    def _ask_change(self, host: Host) -> None:
        """A new node joins as a learner, which the primary makes a voter by itself, or one is removed."""
        machine, world = host.machine, self.world
        if machine is None:
            return
        members = machine.raft.members
        if self.random.random() < 0.4:
            if len(members.voters) < VOTERS_MAX and len(world.hosts) < NODES_MAX:
                self._add(host)
            return
        node = self.random.choice(members.everyone)
        lost = any(world.hosts[each].disk.is_broken for each in members.voters)
        if node in members.voters and (len(members.voters) <= self.voters_min or lost):
            return  # an operator replaces what is lost first
        world.operators.remove(host, node)

    def _add(self, host: Host) -> None:
        """A node that was started and never taken in is asked for once more before another one comes."""
        machine, world = host.machine, self.world
        assert machine is not None
        known = machine.node.context.state.addresses
        fresh = [s.node for s in world.hosts.values() if s.node not in known and not s.is_dead]
        node = fresh[0] if fresh else world.operators.newcomer().node
        client, listen, publish, _ = address_of(node)
        world.operators.operate(
            host, "cluster_add", {"node": node, "client": client, "listen": listen, "publish": publish}
        )

    def _ask_replacement(self) -> None:
        """Who lost its disk is removed; a new node, with an id of its own, comes for it (rule 7)."""
        for host in self.world.primaries():
            assert host.machine is not None
            members = host.machine.raft.members
            dead = [node for node in members.everyone if self.world.hosts[node].is_dead]
            if dead and len(members.everyone) > 1:
                self.world.operators.remove(host, dead[0])
            elif len(members.voters) < 3 and len(self.world.hosts) < NODES_MAX + 3:
                self._add(host)

    def replace_dead(self) -> None:
        """The operator looks again and again, until none of the members is dead."""
        members = {n for host in self.world.primaries() if host.machine for n in host.machine.raft.members.everyone}
        if not members or any(self.world.hosts[node].is_dead for node in members):
            self._ask_replacement()
        for node in members:
            self._tell(self.world.hosts[node], members)
        self.world.at(self.world.now_ms + 300, self.replace_dead)

    def _tell(self, host: Host, members: set[int]) -> None:
        """A member that was away while the others changed may know none of them: it gets a daemon.toml of today.

        Not while an older copy of a disk has to be refused: a restart forgets the latest writes of the others."""
        is_copy_around = any(it.lost_disk is not None and not it.is_dead for it in self.world.hosts.values())
        if is_copy_around and self.world.now_ms < self._calm_until_ms:
            return
        if host.machine is not None and not self.world.is_calm and not members <= {*host.config.peers}:
            host.config.peers = {node: address_of(node) for node in {*members, host.node}}
            self.world.crash(host, "to take its new configuration", restart_ms=50)

    # -- clients ------------------------------------------------------------------------------------------------------

    def _hang_up(self) -> None:
        """Connections of clients break."""
        for client in self.world.clients:
            if client.channel is not None and self.random.random() < 0.4:
                self.world.hang_up(client.channel)

    def _strand(self) -> None:
        """Some clients cannot reach some nodes, and nobody tells them."""
        away = self.world.network.away
        away.clear()
        for client in self.world.clients:
            if self.random.random() < 0.3:
                away.update((client.name, node) for node in self.world.hosts if self.random.random() < 0.5)

    def _kill_client(self) -> None:
        """As kill -9. Another one takes its place; its session intervals behind."""
        client = self.random.choice(self.world.clients)
        if client.is_alive and client.is_replaceable:
            client.die()
            self.world.enter(type(client))
