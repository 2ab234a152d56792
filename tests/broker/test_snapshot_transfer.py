"""The transfer of a snapshot (rule 21) over a network that loses, repeats and reorders messages."""

from itertools import count
from random import Random
from typing import Any

import msgpack
import pytest

from penstock.broker.replication.snapshot_transfer import (
    GIVE_UP_MS,
    NO_PIECE,
    REJECT_MS,
    RESEND_MS,
    STALE_MS,
    WINDOW_BYTES,
    SnapshotReceiver,
    SnapshotSender,
)
from penstock.broker.storage.rows import FORMAT
from penstock.broker.storage.snapshot_export import chain
from penstock.broker.storage.snapshot_import import BadSnapshot
from penstock.common.flow import HANDLED_BYTES_PER_MS
from penstock.peers.transport.messages import SnapshotChunk, SnapshotChunkAck, make_chunk

MIB = 1 << 20


class Pieces:
    """A snapshot in memory: each piece is one record."""

    def __init__(self, records: list[bytes], index: int = 100) -> None:
        self.index, self.index_term = index, 3
        head = msgpack.packb((FORMAT, sum(map(len, records))))
        digest = chain(b"", head)
        for record in records:
            digest = chain(digest, record)
        self.all = [head, *records, msgpack.packb((len(records), digest))]
        self.highest_piece = 1

    def piece(self, number: int) -> tuple[bytes, bool]:
        assert number <= self.highest_piece, "pieces must be read in order"
        if number == self.highest_piece:
            self.highest_piece += 1
        return self.all[number], number == len(self.all) - 1


class MemorySink:
    """Stores records in memory."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.is_discarded = False

    def write(self, payload: bytes) -> int:
        if payload == b"bad":
            raise BadSnapshot("a bad record")
        self.records.append(payload)
        return 1

    def discard(self) -> None:
        self.is_discarded = True


def chunk_of(source: Pieces, number: int, term: int = 5, sender: int = 1) -> SnapshotChunk:
    last = number == len(source.all) - 1
    return make_chunk(term, sender, source.index, source.index_term, number, last, source.all[number])


def new_receiver() -> SnapshotReceiver:
    return SnapshotReceiver([FORMAT], lambda size: MemorySink())


def sink_of(receiver: SnapshotReceiver) -> MemorySink:
    assert isinstance(receiver.sink, MemorySink)
    return receiver.sink


class Network:
    """A sender and a receiver, with a network between them that loses, repeats and reorders messages."""

    def __init__(self, seed: int, records: list[bytes], loss: float, jitter_ms: int = 60) -> None:
        self.random = Random(seed)
        self.source = Pieces(records)
        self.sending = SnapshotSender(self.source, 0)
        self.receiver = new_receiver()
        self.loss = loss
        self.jitter_ms = jitter_ms
        self.in_transit: list[tuple[int, int, Any]] = []  # (arrives, order, message)
        self.order = count()
        self.sent = 0
        self.now_ms = 0

    def transmit(self, message: Any) -> None:
        for _ in range(self.random.choice((1, 1, 1, 2))):
            if self.random.random() >= self.loss:
                self.in_transit.append(
                    (self.now_ms + self.random.randrange(1, self.jitter_ms), next(self.order), message)
                )

    def step(self) -> None:
        self.now_ms += 10
        for piece in self.sending.next_pieces(self.now_ms, 1000):
            self.sent += 1
            self.transmit(make_chunk(5, 1, 100, 3, *piece))
        arrived = sorted(in_transit for in_transit in self.in_transit if in_transit[0] <= self.now_ms)
        self.in_transit = [in_transit for in_transit in self.in_transit if in_transit[0] > self.now_ms]
        for _, _, message in arrived:
            if isinstance(message, SnapshotChunk):
                wanted = self.receiver.handle(message, 0, self.now_ms)
                if wanted is not None:
                    self.transmit(SnapshotChunkAck(5, 2, 100, 3, wanted))
            else:
                self.sending.acknowledge(message.next, self.now_ms)

    def run(self) -> None:
        for _ in range(100_000):
            if self.sending.is_done:
                return
            assert not self.sending.is_stuck(self.now_ms)
            self.step()
        raise AssertionError("no end in 1000 s")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_rule_21_a_snapshot_arrives_complete_over_a_bad_network(seed: int) -> None:
    random = Random(seed)
    records = [random.randbytes(random.randrange(900)) for _ in range(random.randrange(60))]
    network = Network(seed, records, loss=seed % 4 * 0.1)
    network.run()
    assert network.receiver.arrived == (100, 3)
    assert sink_of(network.receiver).records == records


def test_without_loss_each_piece_is_sent_once() -> None:
    source = Pieces([b"x" * 500] * 100)
    sending, receiver = SnapshotSender(source, 0), new_receiver()
    sent = []
    for now_ms in range(0, 3_000, 10):
        for piece in sending.next_pieces(now_ms, 1000):
            sent.append(piece.number)
            wanted = receiver.handle(chunk_of(source, piece.number), 0, now_ms)
            assert wanted is not None
            sending.acknowledge(wanted, now_ms)
    assert sent == list(range(102))
    assert sending.is_done


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_rule_21_a_receiver_that_restarts_gets_everything_again(seed: int) -> None:
    records = [b"%d" % number * 100 for number in range(80)]
    network = Network(seed, records, loss=0.1)
    while len(network.receiver.sink.records if isinstance(network.receiver.sink, MemorySink) else ()) < 40:
        network.step()
    network.receiver = new_receiver()
    network.run()
    assert sink_of(network.receiver).records == records


@pytest.mark.parametrize("seed", range(10))
def test_rule_21_a_restarted_sender_continues_where_the_receiver_is(seed: int) -> None:
    records = [b"%d" % number * 100 for number in range(200)]
    network = Network(seed, records, loss=0.0, jitter_ms=2)
    while len(network.receiver.sink.records if isinstance(network.receiver.sink, MemorySink) else ()) < 150:
        network.step()
    network.in_transit, network.sent = [], 0
    network.source = Pieces(records)
    network.sending = SnapshotSender(network.source, network.now_ms)
    network.run()
    assert sink_of(network.receiver).records == records
    assert network.sent < 80, "most pieces that had arrived were not sent again"


@pytest.mark.slow
def test_unacknowledged_bytes_are_bounded() -> None:
    sending = SnapshotSender(Pieces([b"x" * MIB] * 50), 0)
    pieces = [piece for _ in range(100) for piece in sending.next_pieces(0, MIB)]
    assert len(pieces) == WINDOW_BYTES // MIB + 1
    again_ms = RESEND_MS + sum(len(piece.payload) for piece in pieces) // HANDLED_BYTES_PER_MS
    assert sending.next_pieces(again_ms - 1, MIB) == []
    assert [piece.number for piece in sending.next_pieces(again_ms, MIB)] == [0, 1], (
        "without an acknowledgement it repeats from the first one"
    )


def test_a_turn_sends_a_bounded_number_of_bytes() -> None:
    sending = SnapshotSender(Pieces([b"x" * 1000] * 50), 0)
    assert [len(sending.next_pieces(0, 3000)) for _ in range(4)] == [4, 3, 3, 3]


def test_rule_21_a_sender_gives_up_after_a_time_without_progress() -> None:
    sending = SnapshotSender(Pieces([b"x"] * 50), 0)
    sending.next_pieces(0, 10)
    assert not sending.is_stuck(GIVE_UP_MS - 1)
    sending.acknowledge(1, GIVE_UP_MS - 1)
    assert not sending.is_stuck(2 * GIVE_UP_MS - 2)
    sending.acknowledge(1, 2 * GIVE_UP_MS - 2)
    assert sending.is_stuck(2 * GIVE_UP_MS - 1), "a repeated acknowledgement is no progress"
    assert sending.next_ms(0) <= 2 * GIVE_UP_MS - 1


def test_rule_21_an_acknowledgement_from_before_a_restart_of_the_receiver_does_not_stop_it() -> None:
    sending = SnapshotSender(Pieces([b"x"] * 50), 0)
    sending.next_pieces(0, 100)
    sending.acknowledge(30, 10)  # delayed: the receiver has restarted since
    sending.acknowledge(3, 20)
    assert sending.next_pieces(9 + RESEND_MS, 100) == [], "the lower number may be the delayed one"
    assert sending.next_pieces(10 + RESEND_MS, 100)[0].number == 3


def test_rule_21_a_delayed_acknowledgement_does_not_restart_the_transfer() -> None:
    sending = SnapshotSender(Pieces([b"x"] * 50), 0)
    sending.next_pieces(0, 100)
    sending.acknowledge(30, 10)
    sending.acknowledge(3, 20)  # delayed
    sending.acknowledge(30, 30)
    assert sending.next_pieces(10 + RESEND_MS, 100)[0].number == 30


@pytest.mark.parametrize("commit", [100, 101])
def test_rule_21_a_snapshot_at_or_below_commit_is_ignored(commit: int) -> None:
    source, receiver = Pieces([b"x"] * 5), new_receiver()
    assert receiver.handle(chunk_of(source, 0), commit, 0) == NO_PIECE
    assert receiver.sink is None
    sending = SnapshotSender(source, 0)
    sending.acknowledge(NO_PIECE, 0)
    assert sending.is_done


def test_rule_21_a_snapshot_is_discarded_when_the_log_has_its_last_entry() -> None:
    source, receiver = Pieces([b"x"] * 5), new_receiver()
    receiver.handle(chunk_of(source, 0), 99, 0)
    sink = sink_of(receiver)
    receiver.discard_outdated(100)
    assert sink.is_discarded
    assert receiver.handle(chunk_of(source, 1), 100, 0) == NO_PIECE


def test_rule_21_a_damaged_piece_is_ignored() -> None:
    source, receiver = Pieces([b"x"] * 5), new_receiver()
    receiver.handle(chunk_of(source, 0), 0, 0)
    good = chunk_of(source, 1)
    for wrong in (
        good._replace(payload=b"y"),
        good._replace(number=2),
        good._replace(last=True),
        good._replace(index=101),
        good._replace(index_term=4),
    ):
        assert receiver.handle(wrong, 0, 0) is None
    assert receiver.handle(good, 0, 0) == 2


def test_rule_21_the_last_piece_shows_whether_the_snapshot_is_complete() -> None:
    source, receiver = Pieces([b"one", b"two"]), new_receiver()
    source.all[2] = b"owt"
    for number in range(3):
        receiver.handle(chunk_of(source, number), 0, 0)
    sink = sink_of(receiver)
    with pytest.raises(BadSnapshot, match="it differs from what was sent"):
        receiver.handle(chunk_of(source, 3), 0, 0)
    assert sink.is_discarded
    assert receiver.arrived is None


def test_a_bad_snapshot_is_ignored_for_a_while() -> None:
    source, receiver = Pieces([b"bad"]), new_receiver()
    receiver.handle(chunk_of(source, 0), 0, 0)
    with pytest.raises(BadSnapshot, match="a bad record"):
        receiver.handle(chunk_of(source, 1), 0, 0)
    assert receiver.handle(chunk_of(source, 0), 0, REJECT_MS - 1) is None
    assert receiver.handle(chunk_of(source, 0), 0, REJECT_MS) == 1
    assert receiver.handle(chunk_of(Pieces([b"x"], index=101), 0), 0, REJECT_MS) == 1


def test_a_snapshot_in_another_disk_format_is_refused() -> None:
    with pytest.raises(BadSnapshot, match=f"disk format {FORMAT}, and this node reads 98, 99"):
        SnapshotReceiver((98, 99), lambda size: MemorySink()).handle(chunk_of(Pieces([]), 0), 0, 0)


def test_a_newer_snapshot_replaces_an_older_one_but_not_the_reverse() -> None:
    older, newer, receiver = Pieces([b"old"] * 5, index=100), Pieces([b"new"] * 5, index=200), new_receiver()
    assert [receiver.handle(chunk_of(older, number), 0, 0) for number in range(3)] == [1, 2, 3]
    assert receiver.handle(chunk_of(newer, 4), 0, 0) == 0, "it has to begin with the first piece"
    assert receiver.handle(chunk_of(older, 3), 0, 0) == 4, "until then the older one continues"
    assert receiver.handle(chunk_of(newer, 0), 0, 0) == 1
    assert receiver.handle(chunk_of(older, 0), 0, STALE_MS - 1) is None
    assert [receiver.handle(chunk_of(newer, number), 0, 0) for number in range(1, 7)] == [2, 3, 4, 5, 6, 7]
    assert sink_of(receiver).records == [b"new"] * 5


def test_a_snapshot_of_another_primary_is_received_from_the_beginning() -> None:
    source, receiver = Pieces([b"x"] * 5), new_receiver()
    receiver.handle(chunk_of(source, 0), 0, 0)
    receiver.handle(chunk_of(source, 1), 0, 0)
    assert receiver.handle(chunk_of(source, 2, term=6, sender=3), 0, 0) == 0
    assert receiver.handle(chunk_of(source, 0, term=6, sender=3), 0, 0) == 1
    assert sink_of(receiver).records == []


def test_rule_21_pieces_from_before_and_after_a_restart_of_the_primary_are_not_combined() -> None:
    """Both end with the same entry, but the rows differ: a start deletes those that are superfluous."""
    before, after, receiver = Pieces([b"old"] * 5), Pieces([b"new"] * 4), new_receiver()
    assert [receiver.handle(chunk_of(before, number), 0, 0) for number in range(4)] == [1, 2, 3, 4]
    assert receiver.handle(chunk_of(after, 4, term=6), 0, 0) == 0, "it has to begin with the first piece"
    assert [receiver.handle(chunk_of(after, number, term=6), 0, 0) for number in range(6)] == [1, 2, 3, 4, 5, 6]
    assert receiver.arrived == (100, 3)
    assert sink_of(receiver).records == [b"new"] * 4


def test_rule_21_a_snapshot_that_is_read_again_is_received_again_unless_it_is_equal() -> None:
    before, after, receiver = Pieces([b"old"] * 5), Pieces([b"new"] * 4), new_receiver()
    assert [receiver.handle(chunk_of(before, number), 0, 0) for number in range(4)] == [1, 2, 3, 4]
    assert receiver.handle(chunk_of(before, 0), 0, 0) == 4
    assert [receiver.handle(chunk_of(after, number), 0, 0) for number in range(6)] == [1, 2, 3, 4, 5, 6]
    assert sink_of(receiver).records == [b"new"] * 4
