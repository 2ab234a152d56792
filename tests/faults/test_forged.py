"""Another program on the machine speaks in the name of the nodes of a cluster without keys."""

import pytest
import zmq
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.peers.commands import Noop
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)
from penstock.peers.transport.codec import AnyMessage, encode_message, read_header
from penstock.peers.transport.messages import DiskReport, IdentityMessage

pytestmark = pytest.mark.slow

TOP = 2**63 - 1


def forged(sender: int, term: int) -> list[AnyMessage]:
    entry = Entry(TOP, term, 0, 0, 0, Noop(), b"")
    return [
        StaleTerm(TOP, sender),
        IdentityMessage(sender, 99, 5, TOP, True),
        AppendEntries(term, sender, TOP - 1, term, (entry,), TOP, TOP, TOP, False),
        AppendEntriesResponse(term, sender, TOP, TOP),
        RequestVote(TOP, sender, TOP, TOP, False, True),
        RequestVoteResponse(TOP, sender, True, False),
        TimeoutNow(term, sender),
    ]


@pytest.mark.long
def test_rule_19_forged_messages_neither_stop_a_node_nor_depose_the_primary() -> None:
    with (
        PrivateCluster(3, curve=False) as cluster,
        zmq.Context() as context,
        penstock.connect(cluster.endpoints) as client,
    ):
        client.create_queue("work")
        primary = cluster.settle()
        info = wait_until(lambda: cluster.info(primary), "the primary answers")
        disk = overheard(context, cluster._founders[primary][2])
        for to, (_, listen, _) in cluster._founders.items():
            for sender in (*(node for node in cluster._founders if node != to), 9):
                with context.socket(zmq.DEALER) as socket:
                    socket.setsockopt(zmq.ROUTING_ID, b"%d" % sender)
                    socket.setsockopt(zmq.LINGER, 1000)
                    socket.connect(listen)
                    for message in forged(sender, info.term):
                        report = disk if sender == primary else disk._replace(number=7, process=7)
                        socket.send_multipart(encode_message(message, "penstock", report))
                    socket.poll(200)  # whatever it answers: the node has read them
        with client.producer("work") as producer:
            producer.send(b"one").wait()
        assert all(daemon.running for daemon in cluster.nodes.values())
        after = wait_until(lambda: cluster.info(cluster.settle()), "the primary answers")
        assert after.term < info.term + 10


def overheard(context: zmq.Context[zmq.Socket[bytes]], publish: str) -> DiskReport:
    """What the primary tells all nodes about its disk; without keys, anybody on the machine can read it."""
    with context.socket(zmq.SUB) as socket:
        socket.setsockopt(zmq.SUBSCRIBE, b"")
        socket.connect(publish)
        return read_header(socket.recv_multipart()).disk
