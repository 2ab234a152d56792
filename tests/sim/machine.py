"""The machine under test, one life of it: the production node, with everything of the broker that decides something.

In place of sockets it has two lists, in place of LMDB a disk of the world's, and time is told to it.
"""

from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

from penstock.broker.daemon.peer_io import PeerIo
from penstock.broker.node.node import Node, Turn
from penstock.broker.node.outbox import Message
from penstock.broker.node.turn_context import Limits, Surroundings
from penstock.broker.storage.recovery import first_members, load_state_machine, recover
from penstock.common.errors import InternalError
from penstock.peers.commands import OpenSession
from penstock.peers.entry import Entry
from penstock.peers.node_address import Address
from penstock.peers.raft.core import Timing
from penstock.peers.raft.messages import Members
from penstock.peers.transport.messages import DiskReport, IdentityMessage
from penstock.peers.transport.node_identity import NodeIdentities
from penstock.peers.transport.refusals import Refusals
from penstock.peers.transport.transfers import Direction, Transfers
from penstock.peers.transport.transport import PeerAddress

from .disk import Disk


@dataclass
class Config:
    """What daemon.toml sends."""

    node: int
    peers: dict[int, Address]
    joins: bool
    limits: Limits = field(default_factory=Limits)

    @property
    def members(self) -> Members:
        return first_members(self.peers, self.node, self.joins)


def address_of(node: int) -> Address:
    return Address(f"tcp://client:{node}", f"tcp://listen:{node}", f"tcp://publish:{node}")


class Wires:
    """The channels to other nodes, as `PeerTransport` offers them."""

    def __init__(self, config: Config, disk: Disk, process: int, opened: int, election_ms: int) -> None:
        report = DiskReport(config.node, process, opened, disk.write_number, disk.room)
        self.identities = NodeIdentities(config.node, report, disk.disks, disk.reports)
        self.addresses = {n: PeerAddress(a.listen, a.publish) for n, a in config.peers.items() if n != config.node}
        mine = config.peers[config.node]
        self.address = PeerAddress(mine.listen, mine.publish)
        self.removed = self.identities.removed
        self.refusals = Refusals(config.node, has_keys=False)
        self.callers: set[int] = set()  # who reached us can be answered, whether we know its address or not
        self.received: list[tuple[Any, DiskReport]] = []  # each with what it says of the sender's disk
        self.broken: list[int] = []
        self.early: list[Any] = []
        self.messages: list[tuple[int, Any]] = []
        self.drained = True
        self.received_bytes = 0
        self.transfers = Transfers(election_ms)
        self.followed: set[tuple[int, Direction]] = set()
        self.moving: list[tuple[int, Direction]] = []

    @property
    def known(self) -> Set[int]:
        """To whom this node has a connection of its own."""
        return self.addresses.keys()

    def receive(self, now_ms: int) -> list[Any]:
        self.moving = self.transfers.check_progress(now_ms)
        arrived, self.received = self.received, []
        received: list[Any] = []
        for message, report in arrived:
            if message.sender in self.removed:
                continue
            self.callers.add(message.sender)
            if self.identities.reason_to_ignore(message.sender, report, message.sender in self.known):
                continue
            self.identities.record_report(message.sender, report)
            if isinstance(message, IdentityMessage):
                self.identities.handle(message)
            else:
                received.append(message)
        return received

    def has_input(self) -> bool:
        return False  # The world wakes a machine for each message.

    def take_lost(self) -> list[int]:
        lost, self.broken = self.broken, []
        return lost

    def get_connected(self) -> set[int]:
        return set(self.known)

    def publish(self, messages: list[Any], uncommitted_bytes: int) -> None:
        self.early += messages

    def send(self, messages: list[tuple[int, Any]]) -> None:
        self.messages += [(to, message) for to, message in messages if to in self.known | self.callers - self.removed]

    def add_peer(self, node: int, address: PeerAddress) -> None:
        if node not in self.removed:
            self.addresses[node] = address

    def remove_peer(self, node: int) -> None:
        self.addresses.pop(node, None)

    def cut_off(self, node: int) -> None:
        self.remove_peer(node)
        self.removed.add(node)
        self.broken.append(node)

    def register(self, poller: object) -> None:
        """There is nothing to poll."""

    def share(self, register: object) -> None:
        """The clients' channel has nothing to poll either."""


class PlannedBug(Exception):
    """A command fails after it has changed the state."""


class Machine:
    """One life of a node, from start to crash. The world carries out its turns in the order of `Daemon._carry_out`."""

    def __init__(self, config: Config, disk: Disk, timing: Timing, random: Random, now_ms: int) -> None:
        """Raises CorruptEntry."""
        self.disk = disk
        folder: Any = disk.directory
        opened = disk.write_number
        start = recover(disk, config.members, config.limits.cache_bytes, folder)
        raft = start.raft(config.node, timing, random, now_ms)
        about = {"node": config.node, "cluster": "sim", "primary": address_of(config.node)[0], "started_ms": now_ms}
        around = Surroundings(about, config.peers)
        self.raft = raft
        self.node = Node(start.state_machine, raft, disk, random, config.limits, around, now_ms)
        self.wires = Wires(config, disk, 1 + random.getrandbits(62), opened, timing.election_ms)
        wires: Any = self.wires
        store: Any = disk
        self.peer_io = PeerIo(self.node, store, wires, wires, timing.heartbeat_ms, (), now_ms)
        self.clients: list[Message] = []  # what they said and was not received yet
        self.postponed: list[Message] = []  # what the last turn did not handle
        self.unsent: list[bytes] = []  # routes on which something could not be said
        self._begun = False

    @property
    def has_more(self) -> bool:
        """Something was received that waits for a turn."""
        return bool(
            self.wires.received or self.wires.broken or self.unsent or (self.clients and not self.node.pauses_requests)
        )

    @property
    def _has_flush_ended(self) -> bool:
        return self.node.overlap.is_flushing and self.disk.flushing is None

    def turn(self, now_ms: int) -> Turn:
        """Take everything in, see what falls due, say what came of it."""
        turn = self._turn(now_ms)
        for unexpected in self.node.errors.take():  # a client would see InternalError, which no workload looks for
            if type(unexpected.fault) is not PlannedBug:
                raise unexpected.fault
        return turn

    def fail_next(self) -> None:
        """The next entry that this node applies fails, once, so that it has to rebuild its state. A primary proposes
        one that nobody asked for, since clients would have to be told."""
        state_machine = self.node.context.state_machine

        def broken(entry: Entry) -> None:
            del state_machine.apply  # the method of the class is there again
            state_machine.apply(entry)
            raise PlannedBug

        vars(state_machine).setdefault("apply", broken)
        if self.raft.may_propose and self.node._primary_term == self.raft.term:
            with suppress(InternalError):
                self.node.context.propose(0, 0, OpenSession("", "nobody", 0))

    def _turn(self, now_ms: int) -> Turn:
        if not self._begun:
            self._begun = True
            return self.node.begin(now_ms)
        received: list[Message] = []
        if not self.node.pauses_requests:
            received, self.clients, self.postponed = self.postponed + self.clients, [], []
        lost, self.unsent = self.unsent, []
        peer_messages, broken, drained = self.peer_io.receive(now_ms)
        turn = self.node.turn(now_ms, received, lost, peer_messages, broken, drained, self._has_flush_ended)
        self.postponed += turn.postponed
        return turn

    def publish(self, turn: Turn) -> list[Any]:
        """What leaves before the writes are durable."""
        self.peer_io.publish(turn)
        early, self.wires.early = self.wires.early, []
        return early

    def written(self, turn: Turn) -> list[Message]:
        """The writes are durable: what leaves to clients."""
        return ([] if turn.may_reply_first else turn.replies) + self.node.writes_durable()

    def settle(self, turn: Turn, now_ms: int) -> list[tuple[int, Any]]:
        """The end of the turn: what leaves to single nodes."""
        if turn.deposed:
            self.node.reset(load_state_machine(self.disk), now_ms)
        state_machine = self.peer_io.send(turn, now_ms)
        if state_machine is not None:
            self.node.reset(state_machine, now_ms)
        messages, self.wires.messages = self.wires.messages, []
        return messages

    def wait_ms(self, now_ms: int) -> int:
        if self._has_flush_ended or (self.postponed and not self.node.pauses_requests):
            return 0
        return min(self.node.wait_ms(now_ms), self.peer_io.wait_ms(now_ms))
