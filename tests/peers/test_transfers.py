"""What counts as progress between nodes, and how large messages are cut into frames."""

import pytest
from kit.peers import report

from penstock.common.flow import ByteCounts, Flow
from penstock.peers.commands import Noop
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import (
    AppendEntries,
)
from penstock.peers.transport.codec import FRAME_BYTES, BadFrames, cut_frames, encode_message, join_frames
from penstock.peers.transport.messages import make_chunk
from penstock.peers.transport.transfers import CHECKS_PER_TIMEOUT, Direction, Transfers


@pytest.mark.parametrize(
    ("counts", "after_ms", "moves"),
    [
        (ByteCounts(50_000, 0, 0), 100, True), (ByteCounts(0, 50_000, 50_000), 100, True),
        (ByteCounts(500, 500, 0), 100, False), (ByteCounts(0, 50_000, 0), 100, False),
        (ByteCounts(0, 0, 50_000), 100, False), (ByteCounts(50_000, 50_000, 50_000), 5_000, False),
    ],
    ids=["arrives", "leaves", "heartbeats", "no backlog", "stuck", "trickle"],
)  # fmt: skip
def test_only_bulk_is_progress(counts, after_ms, moves):
    flow = Flow(0)
    flow.update(counts, after_ms)
    assert (flow.is_arriving or flow.is_leaving) is moves


@pytest.mark.parametrize(("received", "broadcast", "silent"), [(100, 0, [2]), (100, 50_000, []), (0, 0, [])])
def test_a_peer_is_silent_if_no_byte_comes_and_the_kernel_counts(received, broadcast, silent):
    transfers = Transfers(1000)
    transfers.watch(2, Direction.FROM_PEER, lambda: ByteCounts(received), 0)
    transfers.watch(2, Direction.BROADCASTS, lambda: ByteCounts(look * broadcast), 0)
    for look in range(1, CHECKS_PER_TIMEOUT + 3):
        assert transfers.take_silent() == []
        transfers.check_progress(100 * look)
    assert transfers.take_silent() == silent


@pytest.mark.parametrize("size", [0, 5_000, FRAME_BYTES, FRAME_BYTES + 1, 3 * FRAME_BYTES])
def test_frames_are_cut_and_joined(size):
    payload = bytes(range(256)) * (size // 256) + bytes(size % 256)
    entries = tuple(Entry(at, 1, 0, 0, 0, Noop(), body) for at, body in enumerate((payload, b"", payload), 1))
    append = AppendEntries(1, 2, 0, 0, entries, 0, 1, 3, False)
    for message in (append, append._replace(entries=entries[:1]), make_chunk(1, 2, 9, 1, 0, True, payload)):
        frames = encode_message(message, "c", report())
        pieces = [*map(bytes, cut_frames(frames))]
        assert max(map(len, pieces)) <= FRAME_BYTES
        assert join_frames(pieces) == frames
        if pieces != frames:
            with pytest.raises(BadFrames):
                join_frames(pieces[:-1])
