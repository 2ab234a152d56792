"""Transports of nodes over real sockets, without Raft or a broker."""

import time
from collections.abc import Callable, Mapping

import zmq

from penstock.common.sockets.curve import KeyPair
from penstock.peers.raft.messages import StaleTerm
from penstock.peers.transport.codec import PeerMessage
from penstock.peers.transport.messages import DiskReport
from penstock.peers.transport.node_identity import NodeIdentities
from penstock.peers.transport.transport import PeerTransport


def report(number: int = 7, process: int = 1, opened: int = 0, written: int = 0) -> DiskReport:
    """What a message of a node says about its disk."""
    return DiskReport(number, process, opened, max(opened, written), 1 << 40)


LIMIT_S = 20  # what takes longer is broken
ANY = "tcp://127.0.0.1:*"


class Node:
    """A transport and what it has received. Messages of term 0 only test whether a connection works.

    `known`: the disk numbers of other nodes; `disk`: the own one.
    """

    def __init__(self, node: int, cluster: str = "c", endpoints: tuple[str, str] = (ANY, ANY),
                 election_ms: int = 1000, frame_max: int = 1 << 20, disk: int = 7, process: int = 0,
                 known: Mapping[int, int] | None = None, keys: KeyPair | None = None) -> None:  # fmt: skip
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.transport = PeerTransport(
            self.context, cluster, node, *endpoints, {},
            NodeIdentities(node, report(disk, process or node), known or {}), election_ms, frame_max, keys=keys,
        )  # fmt: skip
        self.node = node
        self.received: list[PeerMessage] = []
        self.lost: list[int] = []
        self.probed: set[int] = set()

    def turn(self) -> None:
        for message in self.transport.receive(time.monotonic_ns() // 1_000_000):
            if message.term:
                self.received.append(message)
            else:
                self.probed.add(message.sender)
        self.lost += self.transport.take_lost()
        self.transport.send(self.transport.identities.take_messages())

    def close(self) -> None:
        self.transport.close()
        self.context.destroy(0)


def until(condition: Callable[[], object], *nodes: Node) -> None:
    """Let the nodes exchange messages until the condition holds."""
    end = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < end, [
            (node.node, node.received[-3:], node.transport.filter.dropped) for node in nodes
        ]
        for node in nodes:
            node.turn()
        time.sleep(0.001)


def has_published(node: Node, term: int = 9) -> bool:
    """Publish something. For conditions that are tried again: a broadcast is lost while a SUB is still connecting."""
    node.transport.publish([StaleTerm(term, node.node)])
    return True


def join(*nodes: Node) -> None:
    """Connect all with all, and wait until what one publishes or sends arrives at all others."""
    for node in nodes:
        for other in nodes:
            node.transport.add_peer(other.node, other.transport.address)

    def all_connected() -> bool:
        for node in nodes:
            node.transport.publish([StaleTerm(0, node.node)])
        others = len(nodes) - 1
        return all(len(node.probed) == others == len(node.transport.get_connected()) for node in nodes)

    until(all_connected, *nodes)


Make = Callable[..., Node]
