"""A world in which everything comes from one seed: time, network, disks, crashes, clients and operators."""

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any

from faults.history import Event

from penstock.broker.node.turn_context import Limits
from penstock.broker.storage import damaged_entries
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.rows import CorruptRow
from penstock.peers.entry import CorruptEntry
from penstock.peers.raft.core import Timing
from penstock.peers.raft.messages import RaftMessage, TimeoutNow
from penstock.peers.transport.messages import DiskReport
from penstock.peers.transport.transfers import Direction

from .checks import Broken, Checks
from .clients import Channel, Client
from .disk import Disk
from .host import Host
from .ledger import Ledger
from .machine import Config, Machine, address_of
from .network import Network, Pipe
from .operators import Operators
from .tally import Tally
from .timeline import Timeline
from .turns import Turns

if TYPE_CHECKING:
    from .features import Feature

NOTICE_MS = 5  # after a crash, until the others see the connection broken
REFUSED_MS = 3  # until a client knows that nobody listens there


class World(Timeline):
    """`run` a plan of faults; `Broken` (or what the machine itself raises) is the finding."""

    def __init__(self, seed: int, size: int) -> None:
        super().__init__()
        self.seed = seed
        self.random = Random(seed)
        self.network = Network(self.random)
        self.record: list[Event] = []  # what clients did and saw
        self.ledger = Ledger()  # and those of the features
        self.features: tuple[Feature, ...] = ()
        self.hosts: dict[int, Host] = {}
        self.checks = Checks(self.hosts)
        self.tally = Tally()
        self.limits = Limits(session_timeout_ms=3000)
        self.pace_ms = 100  # of each client
        self.is_ending = False  # clients finish what there is, and begin nothing new
        self.is_calm = False  # operators restart nobody: the primary has to stay
        self.transfer_arrival_ms = 0  # This is when the last request to take over the primary's role arrives.
        self.crash_chance = 0.0  # at each boundary of a turn
        self.tear_chance = 0.0  # that a crash in a write leaves a part of it
        self.restart_ms = self.election_ms = 1000
        self.notices_crashes = True
        self.elected: Callable[[Host], None] = lambda host: None
        self.voted: Callable[[Host], None] = lambda host: None
        self.clients: list[Client] = []
        self.turns = Turns(self)
        self.operators = Operators(self)
        self._size = size

    def populate(self, workloads: tuple[type[Client], ...], features: tuple[Feature, ...]) -> None:
        """The first nodes start, and the clients."""
        self.features = features
        peers = {node: address_of(node) for node in range(1, self._size + 1)}
        for node in peers:
            self.join(Config(node, peers, joins=False, limits=self.limits))
        for workload in (*workloads, *(client for feature in features for client in feature.clients)):
            self.enter(workload)

    # -- nodes ---------------------------------------------------------------------------------------------------------

    def join(self, config: Config) -> Host:
        host = self.hosts[config.node] = Host(config)
        self.start(host)
        return host

    def start(self, host: Host) -> None:
        if host.machine is not None or host.is_dead:
            return
        host.life += 1
        disk = host.disk
        disk.flushing = None  # The power was cut before the flush had ended.
        host.collected_count = 0
        if fault_of_journal := disk.journal.recover():
            raise Broken("journal", f"node {host.node}: {fault_of_journal} (rule 38)")
        host.term, host.primary_term, host.was_primary, host.lease_term, host.digested = disk.hard.term, 0, 0, 0, -1
        host.fetches, host.told_applied = {}, 0
        host.offset_ms += self.random.choice((0, 0, -500, 700))  # nobody kept the clock while it was away
        timing = Timing(self.election_ms, 100)
        try:
            machine = Machine(host.config, disk, timing, self.random, self.now_ms + host.offset_ms)
        except (CorruptEntry, CorruptRow) as fault:
            self._bury(host, fault)
            return
        if disk.is_broken and any(index > machine.raft.log.floor for index in disk.damaged):
            raise Broken("bad entry accepted", f"node {host.node} starts from a disk that is not as it was (rule 24)")
        host.machine = machine
        host.commit = host.applied = machine.raft.log.commit
        self.note(host.node, "starts", f"life {host.life}: {disk.hard}, log {disk.floor}..{disk.last}")
        self.checks.started(host)
        self.turns.call(host)

    def stop(self, host: Host, fault: Exception) -> None:
        """It has found a bad entry, sends which one and stops; its next start asks the others for it (rule 24)."""
        if not host.disk.is_broken or host.machine is None:
            raise fault
        if isinstance(fault, CorruptEntry):
            folder: Any = host.disk.directory
            damaged_entries.record_damage(folder, [fault.index])
        self.crash(host, str(fault))

    def refuse(self, host: Host, fault: StartError) -> None:
        """The others do not accept its disk. That must never happen to a node that has all that it wrote (rule 7)."""
        if host.lost_disk is None:
            raise Broken("healthy node refused", f"node {host.node}: {fault}")
        host.is_dead = True
        self.crash(host, f"refused: {fault}")

    def put_back(self, host: Host, copy: Disk) -> None:
        """As after the restore of a machine's snapshot: it goes on with an older copy of its disk."""
        self.crash(host, "an older copy of its disk is put back", at_once=True)
        host.lost_disk, host.disk = host.disk, copy

    def _bury(self, host: Host, fault: Exception) -> None:
        """What is bad may be nowhere else: it does not start, and is to be replaced (rules 7, 24)."""
        if not host.disk.is_broken:
            raise fault
        self.note(host.node, "is given up", str(fault))
        host.is_dead = True

    def crash(self, host: Host, why: str, restart_ms: int = 0, at_once: bool = False) -> None:
        if host.machine is None:
            return
        self.note(host.node, "crashes", why)
        self._end_life(host)
        down_ms = 1 if at_once else 10 + self.random.randrange(restart_ms or self.restart_ms)
        self.at(self.now_ms + down_ms, self.start, host)

    def _end_life(self, host: Host) -> None:
        host.machine = None
        if self.turns.random.random() < 0.3:  # The disk may complete a flush that nobody will hear of.
            host.disk.end_flush()
        host.writing, host.alarm, host.alarm_ms = False, host.alarm + 1, -1
        host.paused_until_ms = 0
        channels, host.channels = host.channels, {}
        for channel in channels.values():
            if channel.stands and not channel.is_hole:
                self.at(self.now_ms + 1 + self.random.randrange(NOTICE_MS), channel.client.broken, channel)
            channel.stands = False
        if self.notices_crashes:
            for other in self.hosts.values():
                if other is not host and other.machine is not None and (host.node, other.node) not in self.network.cut:
                    at_ms = self.now_ms + 1 + self.random.randrange(NOTICE_MS)
                    self.at(at_ms, self.lose, other, other.life, host.node)

    def lose(self, host: Host, life: int, node: int) -> None:
        """Its connection to `node` breaks."""
        if host.machine is not None and life == host.life:
            host.machine.wires.broken.append(node)
            self.turns.call(host)

    def pause(self, host: Host, for_ms: int) -> None:
        """As SIGSTOP: it does nothing for a while and then receives everything at once."""
        self.note(host.node, "stands still", f"for {for_ms} ms")
        host.paused_until_ms = self.now_ms + for_ms
        self.at(host.paused_until_ms, self.turns.call, host)

    def jump(self, host: Host, by_ms: int) -> None:
        self.note(host.node, "clock jumps", f"by {by_ms} ms")
        host.offset_ms += by_ms
        self.turns.call(host)

    def set_clock(self, host: Host, wrong_ms: int) -> None:
        """The wall clock of a machine shows another time from now on."""
        self.note(host.node, "wall clock", f"is {wrong_ms} ms ahead of the right time")
        host.clock_wrong_ms = wrong_ms
        self.turns.call(host)

    def primaries(self) -> list[Host]:
        """Who takes itself for the primary."""
        return [host for host in self.hosts.values() if host.primary is not None]

    # -- what is lost forever -----------------------------------------------------------------------------------------

    def may_lose(self, host: Host) -> bool:
        """Whether the disk of this node may go bad: never those of half of the voters, by anybody's view."""
        if self.operators.is_removing:
            return False
        lost = {other.node for other in self.hosts.values() if other.is_dead or other.disk.is_broken} | {host.node}
        for other in self.hosts.values():
            if other.is_dead:
                continue
            views = [members for _, members in other.disk.changes[-3:]] or [other.config.members]
            if other.machine is not None:
                views += [members for _, members in other.machine.raft.member_history]
            for members in views:
                voters = set(members.voters)
                if len(voters & lost) > (len(voters) - 1) // 2:
                    return False
        return True

    # -- messages ------------------------------------------------------------------------------------------------------

    def broadcast(self, host: Host, message: RaftMessage) -> None:
        self.checks.sent(host, message)
        removed = host.machine.wires.removed if host.machine is not None else set()
        for other in self.hosts.values():
            if other.machine is None or other.node in removed:
                continue
            # Who does not know it has not subscribed to it.
            if other is not host and host.node in other.machine.wires.known:
                self.send(host, other, message, broadcast=True)

    def send(self, host: Host, other: Host, message: Any, broadcast: bool) -> None:
        arrivals = self.network.arrivals(host.node, other.node, broadcast, self.now_ms, message)
        self.note(host.node, "sends" if arrivals else "sends (lost)", (f"to {other.node}", message))
        assert host.machine is not None
        if type(message) is TimeoutNow:
            self.transfer_arrival_ms = max([self.transfer_arrival_ms, *arrivals])
        for at_ms in arrivals:
            self.at(
                at_ms, self._arrive, host.node, other, message, host.machine.wires.identities.local_report, broadcast
            )
        if self.network.rates and (pipe := self.network.pipes.get((host.node, other.node, broadcast))):
            self._follow(other, host.node, Direction.BROADCASTS if broadcast else Direction.FROM_PEER, pipe)
            if not broadcast:
                self._follow(host, other.node, Direction.TO_PEER, pipe)

    def _follow(self, host: Host, node: int, way: Direction, pipe: Pipe) -> None:
        """Let a node read the counters of a connection with a limit."""
        if host.machine is not None and (node, way) not in (wires := host.machine.wires).followed:
            wires.followed.add((node, way))
            wires.transfers.watch(node, way, lambda: pipe.count_bytes(self.now_ms), self.now_ms + host.offset_ms)
            self.turns.call(host)

    def _arrive(self, source: int, host: Host, message: Any, disk: DiskReport, broadcast: bool) -> None:
        if host.machine is None:
            return
        if not broadcast:
            message = host.machine.wires.transfers.screen(message, self.now_ms + host.offset_ms)
        self.note(host.node, "receives", (f"of {source}", message))
        host.machine.wires.received.append((message, disk))
        if host.primary is not None and getattr(message, "term", 0) > host.machine.raft.term:
            self.operators.glance(host)  # just as it is deposed
        self.turns.call(host)

    # -- clients -------------------------------------------------------------------------------------------------------

    def enter(self, workload: type[Client]) -> Client:
        """A new client begins."""
        client = workload(self, f"{workload.__name__.lower()}{len(self.clients)}")
        self.clients.append(client)
        self.at(self.now_ms + 1, client.wake)
        return client

    def dial(self, client: Client, link: int, node: int, route: bytes) -> Channel:
        """A client connects: in a moment the channel stands, or is refused."""
        host = self.hosts.get(node)
        channel = Channel(client, link, node, host.life if host is not None else 0, route)
        at_ms = self.now_ms + 1 + self.random.randrange(REFUSED_MS)
        if self.network.is_away(client.name, node):
            channel.is_hole = True
        elif host is None or host.machine is None:
            channel.stands = False
            self.at(at_ms, client.broken, channel)
        else:
            host.channels[route] = channel
            channel.there_ms = at_ms
            self.at(at_ms, client.connected, channel)
        return channel

    def say(self, channel: Channel, frames: list[bytes]) -> None:
        """A client sends something."""
        if channel.is_hole or self._falls_into_hole(channel):
            return
        channel.there_ms = max(channel.there_ms, self.network.client_arrival(self.now_ms))
        self.at(channel.there_ms, self._hear, channel, frames)

    def _falls_into_hole(self, channel: Channel) -> bool:
        channel.is_hole = channel.is_hole or self.network.is_away(channel.client.name, channel.node)
        return channel.is_hole

    def _hear(self, channel: Channel, frames: list[bytes]) -> None:
        host = self.hosts[channel.node]
        if host.machine is not None and host.life == channel.life and not channel.is_hole:
            host.machine.clients.append((channel.route, frames))
            self.turns.call(host)

    def reply(self, channel: Channel, frames: list[bytes]) -> None:
        if self._falls_into_hole(channel):
            return
        channel.back_ms = max(channel.back_ms, self.network.client_arrival(self.now_ms))
        self.at(channel.back_ms, channel.client.receive, channel, frames)

    def hang_up(self, channel: Channel) -> None:
        """The connection breaks: what is on its way is gone."""
        if channel.stands and not channel.is_hole:
            self.note(channel.client.name, "loses", f"its connection to node {channel.node}")
            channel.client.broken(channel)
