"""Frames between nodes: each message is decoded as it was encoded, and everything else is refused."""

import zlib
from typing import Any, NamedTuple

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from kit.peers import report

from penstock.peers.commands import CODES, AppendMessages, Command, Create, ExpireLease, Noop, SetMembers
from penstock.peers.entry import CorruptEntry, Entry, decode, encode
from penstock.peers.node_address import Address
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)
from penstock.peers.transport.codec import (
    HEADER_MAX,
    MAGIC,
    SMALL_BYTES,
    AnyMessage,
    BadFrames,
    ForeignFrames,
    decode_message,
    encode_message,
    read_header,
)
from penstock.peers.transport.entry_cache import EntryCache
from penstock.peers.transport.messages import (
    DiskReport,
    EntryCopy,
    IdentityMessage,
    RequestEntry,
    SnapshotChunk,
    SnapshotChunkAck,
    ThinnedCopy,
    make_chunk,
    pack_members,
)

numbers = st.integers(0, 2**63 - 1)
nodes = st.integers(1, 2**31)
payloads = st.binary(max_size=200) | st.integers(0, 3 * SMALL_BYTES).map(bytes)
addresses = st.builds(Address, *[st.text(max_size=50)] * 4)
commands: st.SearchStrategy[Command] = st.one_of(
    st.just(Noop()),
    st.builds(ExpireLease, numbers, numbers),
    st.builds(Create, st.text(), st.text(), st.dictionaries(st.text(), numbers)),
    st.builds(AppendMessages, st.text(), numbers, numbers, st.booleans(), st.none(), st.none()),
    st.builds(
        SetMembers,
        st.lists(nodes).map(tuple),
        st.lists(nodes).map(tuple),
        st.lists(st.tuples(nodes, st.text(), st.text(), st.text(), st.text())).map(tuple),
        st.lists(st.tuples(nodes, numbers)).map(tuple),
    ),
)


@st.composite
def appends(draw: st.DrawFn) -> AppendEntries:
    prev_index, prev_term = draw(st.integers(0, 2**40)), draw(st.integers(0, 50))
    terms = sorted(draw(st.lists(st.integers(prev_term, 60), max_size=6)))
    entries = tuple(
        Entry(prev_index + 1 + at, term, draw(numbers), draw(numbers), draw(numbers), draw(commands), draw(payloads))
        for at, term in enumerate(terms)
    )
    rest = draw(st.tuples(numbers, numbers, numbers, st.booleans()))
    return AppendEntries(draw(st.integers(60, 2**40)), draw(nodes), prev_index, prev_term, entries, *rest)


def given_entry(term: int, sender: int, index: int, payload: bytes) -> EntryCopy:
    return EntryCopy(term, sender, index, encode(Entry(index, term, 0, 0, 0, Noop(), payload)))


messages: st.SearchStrategy[AnyMessage] = st.one_of(
    appends(),
    st.builds(AppendEntriesResponse, numbers, nodes, numbers, numbers),
    st.builds(FetchEntries, numbers, nodes, numbers, numbers),
    st.builds(StaleTerm, numbers, nodes),
    st.builds(RequestVote, numbers, nodes, numbers, numbers, st.booleans(), st.booleans()),
    st.builds(RequestVoteResponse, numbers, nodes, st.booleans(), st.booleans()),
    st.builds(TimeoutNow, numbers, nodes),
    st.builds(make_chunk, numbers, nodes, numbers, numbers, numbers, st.booleans(), payloads),
    st.builds(SnapshotChunkAck, numbers, nodes, numbers, numbers, numbers),
    st.builds(RequestEntry, numbers, nodes, numbers),
    st.builds(given_entry, numbers, nodes, numbers, payloads),
    st.builds(given_entry, numbers, nodes, numbers, payloads).map(lambda it: ThinnedCopy(*it[:3], 9, 2, it.raw)),
    st.builds(IdentityMessage, nodes, numbers, numbers, numbers, st.booleans(), st.integers(0, 2), numbers),
    st.builds(pack_members, nodes, numbers, st.dictionaries(nodes, addresses, max_size=9)),
)


def entry(index: int, term: int = 3, payload: bytes = b"hello") -> Entry:
    return Entry(index, term, 1_000, 7, 8, AppendMessages("mail", 1, len(payload), True), payload)


def append(*entries: Entry) -> AppendEntries:
    return AppendEntries(3, 1, 4, 2, entries, 4, 9, 4 + len(entries), False)


def with_code_127(raw: bytes) -> bytes:
    """An entry at 5 whose command is a Noop, as a newer version might write one: intact, but unknown here."""
    assert raw.count(b"\x01\x91\x00") == 1
    changed = raw[4:].replace(b"\x01\x91\x00", b"\x7f\x91\x00")
    return zlib.crc32(changed, zlib.crc32((5).to_bytes(8, "big"))).to_bytes(4, "big") + changed


def read(frames: list[bytes]) -> AnyMessage:
    return decode_message(read_header(frames), frames)[0]


def with_header(frames: list[bytes], **changed: Any) -> list[bytes]:
    header = read_header(frames)._replace(**changed)
    return [frames[0], msgpack.packb(header), *frames[2:]]


@pytest.mark.slow
@given(messages, st.text(), st.builds(DiskReport, st.integers(1, 2**63 - 1), numbers, numbers, numbers, numbers))
def test_each_message_is_decoded_as_it_was_encoded(message: AnyMessage, cluster: str, disk: DiskReport) -> None:
    frames = encode_message(message, cluster, disk)
    header = read_header(frames)
    assert header[:3] == (cluster, message.sender, disk)
    assert decode_message(header, frames)[0] == message


@pytest.mark.slow
@given(appends())
def test_decoding_also_returns_the_bytes_of_each_entry_for_the_disk(message: AppendEntries) -> None:
    frames = encode_message(message, "c", report())
    assert decode_message(read_header(frames), frames)[1] == [encode(entry) for entry in message.entries]


@pytest.mark.slow
@given(messages, st.data())
def test_a_message_with_a_flipped_bit_behind_its_header_is_refused(message: AnyMessage, data: st.DataObject) -> None:
    frames = encode_message(message, "c", report())
    body = [at for at in range(2, len(frames)) if frames[at]]
    if not body:
        return
    at = data.draw(st.sampled_from(body))
    flipped = bytearray(frames[at])
    flipped[data.draw(st.integers(0, len(flipped) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    frames[at] = bytes(flipped)
    with pytest.raises(BadFrames):
        read(frames)


@pytest.mark.slow
@given(st.lists(st.binary(max_size=60), max_size=5))
def test_garbage_is_refused(frames: list[bytes]) -> None:
    with pytest.raises(BadFrames):
        read(frames)
    with pytest.raises(BadFrames):
        read([MAGIC, *frames])


@pytest.mark.slow
@given(messages, st.binary(max_size=20))
def test_a_frame_too_many_is_refused(message: AnyMessage, more: bytes) -> None:
    frames = encode_message(message, "c", report())
    if type(message) is AppendEntries and not message.entries:
        frames.append(b"x")
    with pytest.raises(BadFrames):
        read([*frames, more])


@pytest.mark.slow
@given(messages)
def test_a_frame_too_few_is_refused(message: AnyMessage) -> None:
    with pytest.raises(BadFrames):
        read(encode_message(message, "c", report())[:-1])


def test_a_header_that_would_take_long_to_decode_is_refused_before() -> None:
    header = b"\x96" + b"\x80" * HEADER_MAX  # a million empty maps
    with pytest.raises(BadFrames, match="the header has 1048577 bytes"):
        read_header([MAGIC, header])


def test_frames_of_another_version_are_foreign_and_not_corrupt() -> None:
    with pytest.raises(ForeignFrames):
        read_header([b"PP1", *encode_message(StaleTerm(1, 1), "c", report())[1:]])


@pytest.mark.parametrize(
    "changed",
    [
        {"code": 99}, {"code": True}, {"sender": 0}, {"sender": 2**63}, {"cluster": 5},
        {"disk": 7}, {"disk": (7, 1, 0)}, {"disk": (0, 1, 0, 0, 0)}, {"disk": (7, 1, 0, -1, 0)},
        {"fields": (3,)}, {"fields": (3, 1, 2, -9)}, {"fields": (3, 1, 2, 2**63)}, {"fields": (3, 1, 2, True)},
        {"fields": (3, 2, 2, 9)}, {"fields": "text"}, {"sizes": None},
    ],
)  # fmt: skip
def test_a_header_with_other_fields_is_refused(changed: dict[str, Any]) -> None:
    frames = encode_message(AppendEntriesResponse(3, 1, 2, 9), "c", report())
    with pytest.raises(BadFrames):
        read(with_header(frames, **changed))


@pytest.mark.parametrize("sizes", [(), (1,), (-1, 4), (True,), ("a",), (SMALL_BYTES,), (30, 30, 30)])
def test_entries_of_other_sizes_than_the_header_says_are_refused(sizes: Any) -> None:
    frames = encode_message(append(entry(5), entry(6)), "c", report())
    with pytest.raises(BadFrames):
        read(with_header(frames, sizes=sizes))


def test_entries_with_another_index_than_they_were_written_for_are_refused() -> None:
    with pytest.raises(BadFrames, match="entry 5"):
        read(encode_message(append(entry(6), entry(5)), "c", report()))


@pytest.mark.parametrize("terms", [(3, 2), (1,), (4,)])
def test_terms_that_fall_or_exceed_the_primarys_are_refused(terms: tuple[int, ...]) -> None:
    entries = [entry(5 + at, term) for at, term in enumerate(terms)]
    with pytest.raises(BadFrames, match="has the term"):
        read(encode_message(append(*entries), "c", report()))


def test_an_entry_of_an_unknown_command_is_refused() -> None:
    whole = entry(5)
    frames = encode_message(
        append(whole), "c", report(), lambda _: with_code_127(encode(whole._replace(command=Noop())))
    )
    with pytest.raises(BadFrames, match=r"command 127 .* is unknown"):
        read(frames)


def test_small_entries_share_a_frame_and_large_ones_are_not_copied() -> None:
    large = entry(6, payload=bytes(SMALL_BYTES))
    raws = {5: encode(entry(5)), 6: encode(large), 7: encode(entry(7))}
    frames = encode_message(append(entry(5), large, entry(7)), "c", report(), lambda one: raws[one.index])
    assert frames[2] == raws[5] + raws[7]
    assert frames[3] is raws[6]


def test_an_entry_is_encoded_once() -> None:
    entry_cache, one = EntryCache(), entry(5)
    assert entry_cache(one) == encode(one)
    assert entry_cache(one) is entry_cache(one)


def test_another_entry_with_the_same_index_is_encoded_itself() -> None:
    entry_cache = EntryCache()
    entry_cache(entry(5))
    assert entry_cache(entry(5, payload=b"other")) == encode(entry(5, payload=b"other"))


def test_the_cache_keeps_received_entries_within_its_limit() -> None:
    entry_cache, one, two = EntryCache(bytes_max=100), entry(5), entry(6)
    entry_cache.keep(one, b"x" * 60)
    assert entry_cache(one) == b"x" * 60
    entry_cache.keep(two, b"y" * 60)
    assert entry_cache(two) == b"y" * 60
    assert entry_cache(one) == encode(one)


def test_a_changed_piece_of_a_snapshot_is_not_sound() -> None:
    piece = make_chunk(3, 1, 900, 2, 0, False, b"state")
    assert piece.is_sound
    assert not piece._replace(number=1).is_sound
    assert not piece._replace(last=True).is_sound
    assert not piece._replace(payload=b"stata").is_sound
    assert isinstance(piece, SnapshotChunk)


def test_a_command_with_more_fields_than_this_version_knows_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    class NewNoop(NamedTuple):
        node: int
        more: int

    monkeypatch.setitem(CODES, NewNoop, 1)
    raw = encode(Entry(5, 1, 0, 0, 0, NewNoop(1, 2), b""))
    with pytest.raises(CorruptEntry, match=r"command 1 .2 fields. is unknown: was it written by a newer version"):
        decode(5, raw)
