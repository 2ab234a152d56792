"""What strangers send costs no more memory than honest content, and honest content is taken, even if it is large."""

import tracemalloc
from collections.abc import Iterator

import msgpack
import pytest

from penstock.common.errors import ProtocolError
from penstock.protocol import received, wire
from penstock.protocol.limits import HEADER_BYTES, HEADER_BYTES_PER_MESSAGE, NESTING_MAX, PARENTS_MAX, RANGES_MAX

pytestmark = pytest.mark.slow


PLACES = 30_000  # a hundredth of the limit, for tests of small bombs


@pytest.fixture
def _bounded_memory(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(received, "FRAME_ITEMS_MAX", PLACES)
    tracemalloc.start()
    yield
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 100 * PLACES


def many(item: bytes, count: int) -> bytes:
    return b"\xdd" + count.to_bytes(4, "big") + item * count


BOMBS = {
    "empty maps": many(many(b"\x80", 1000), 30),
    "maps with one name": many(many(b"\x81\xa0\xc0", 1000), 30),
    "lists with one place": many(many(b"\x91\xc0", 1000), 30),
    "extension types": many(many(b"\xd4\x05a", 1000), 30),
    "short texts": many(many(b"\xa2ab", 1000), 30),
    "places that are not there": b"\xdc\x27\x10" * 1000 + b"\xc0" * 10_000,
    "a long map": b"\xde\x10\x00" + b"".join(b"\xa3%03x\xc0" % at for at in range(0x1000)),
}


@pytest.mark.parametrize("name", BOMBS)
@pytest.mark.usefixtures("_bounded_memory")
def test_a_small_frame_cannot_fill_the_memory(name: str) -> None:
    """Neither as the header of a request, nor as that of a reply, nor within the headers of a message."""
    packed = BOMBS[name]
    for parse in (wire.parse_request, wire.parse_reply):
        with pytest.raises(ProtocolError):
            parse([wire.MAGIC, b"\x93\xa4ping\x00\x81\xa1x" + packed])
    with pytest.raises(ProtocolError):
        wire.unpack_payload(b"\x92\x91\xc4\x00\x91\x81\xa1x" + packed, NESTING_MAX, PARENTS_MAX)


def test_a_header_may_be_larger_by_the_messages_that_come_with_it() -> None:
    """The allowance is for arguments with one value for each message. What a payload only claims does not count."""

    def frames(size: int, payload: bytes | None) -> list[bytes]:
        lead = b"\x93\xa4ping\x00\x81\xa1x\xc6"
        return [wire.MAGIC, lead + (size - 15).to_bytes(4, "big") + bytes(size - 15), *([payload] if payload else [])]

    batch = wire.pack_payload([b""] * 1000)
    for most, payload in (
        (HEADER_BYTES, None),
        (HEADER_BYTES, wire.pack_payload([])),
        (HEADER_BYTES + 1000 * HEADER_BYTES_PER_MESSAGE, batch),
        (HEADER_BYTES + 3 * HEADER_BYTES_PER_MESSAGE, b"\x92\xdd\xff\xff\xff\xff"),
    ):
        assert wire.parse_request(frames(most, payload)).op == "ping"
        with pytest.raises(ProtocolError, match=f"the limit is {most}"):
            wire.parse_request(frames(most + 1, payload))


@pytest.mark.parametrize("padding", [0, 2000], ids=["small", "large"])
def test_lists_may_lie_as_deep_as_the_limit_says(padding: int) -> None:
    def payload(levels: int) -> bytes:
        bodies = msgpack.packb([bytes(padding)])
        return b"\x92" + bodies + b"\x91\x81\xa1x" + b"\x91" * (levels - 3) + b"\xc0"

    assert wire.unpack_payload(payload(NESTING_MAX), NESTING_MAX)[0] == [bytes(padding)]
    with pytest.raises(ProtocolError, match=f"more than {NESTING_MAX} levels"):
        wire.unpack_payload(payload(NESTING_MAX + 1), NESTING_MAX)
    assert wire.unpack_payload(payload(NESTING_MAX + 1))[0], "consumers still read what an older broker took"


def test_the_largest_honest_requests_are_taken() -> None:
    count = 100_000
    header = {"penstock-key": "key", **{f"name {name}": "value" for name in range(2)}}
    payload = wire.pack_payload([b"body"] * count, [header] * count)
    bodies, headers = wire.unpack_payload(payload, NESTING_MAX, count)
    assert (len(bodies), headers and headers[-1]) == (count, header)
    ids = [f"{at:0200}" for at in range(count)]
    args = {"queue": "jobs", "count": count, "ids": ids, "due_ms": [2**40] * count}
    assert len(wire.parse_request(wire.request("append", 1, args, payload)).args["ids"]) == count
    ranges = [(2 * at, 1) for at in range(RANGES_MAX)]
    assert wire.parse_request(wire.request("ack", 1, {"lease": 1, "ranges": ranges})).args["ranges"] == tuple(ranges)
    parents = [["forecast", 3 * at, 1] for at in range(50)]
    after = wire.pack_payload([b"job"] * 1000, [{"penstock-after": parents}] * 1000)
    assert len(wire.unpack_payload(after, NESTING_MAX, PARENTS_MAX)[0]) == 1000
