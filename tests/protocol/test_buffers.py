"""Large bodies are packed and read without copies, and msgpack is the control for every byte and every refusal."""

from random import Random

import msgpack
import numpy as np
import pytest

from penstock.common.errors import ProtocolError
from penstock.protocol import buffers, values, wire
from penstock.protocol.large_values import MARK, Ref, may_have_stubs, pack_stub
from penstock.protocol.limits import NESTING_MAX, PAYLOAD_FRAMES_MAX

SIZES = (0, 1, 255, 256, buffers.BULKY_BYTES, 65_535, 65_536, 300_000)
LARGE = bytes(100_000)
STUB = pack_stub([bytes(70_000), Ref("ana/" + "0" * 32, 5)])


def draw_bodies(seed):
    random = Random(seed)
    return [bytes([n]) * random.choice(SIZES) for n in range(random.choice((0, 1, 2, 15, 16, 40)))]


@pytest.mark.parametrize("seed", range(30))
def test_a_payload_has_the_bytes_of_msgpack_and_reads_back(seed):
    bodies = draw_bodies(seed)
    for headers in None, [{"n": n} for n in range(len(bodies))], [{"a": 1}] * len(bodies):
        packed = msgpack.packb([bodies, headers])
        chain = wire.chain_payload(bodies, headers)
        assert (bytes(chain), len(chain)) == (packed, len(packed))
        assert wire.parse_request(wire.request("append", 1, {}, chain)).payload == packed
        assert wire.unpack_views(packed, NESTING_MAX) == (bodies, headers)


def test_large_bodies_are_not_copied():
    assert any(frame is LARGE for frame in wire.request("append", 1, {}, wire.chain_payload([LARGE, b"a"])))
    payload = wire.pack_payload([LARGE])
    assert wire.unpack_views(payload)[0][0].obj is payload


def test_a_chain_of_too_many_buffers_is_sent_in_one_frame():
    chain = buffers.Chain([b"a"] * (PAYLOAD_FRAMES_MAX + 1), PAYLOAD_FRAMES_MAX + 1)
    assert wire.request("append", 1, {}, chain)[2:] == [bytes(chain)]


@pytest.mark.parametrize(
    "payload",
    [
        msgpack.packb([[LARGE, None], None]),
        msgpack.packb([[LARGE, "text"], None]),
        msgpack.packb([[LARGE], [{}, {}]]),
        msgpack.packb([[LARGE], [{1: 2}]]),
        msgpack.packb([[LARGE], [{"a": msgpack.unpackb(b"\x91" * 40 + b"\x01")}]]),
        msgpack.packb([[LARGE], None, None]),
        msgpack.packb([{LARGE: LARGE}, None]),
        msgpack.packb([LARGE, None]),
        msgpack.packb([[LARGE], None]) + b"\x00",
        msgpack.packb([[LARGE], None])[:-1],
        msgpack.packb([[LARGE], None])[:-500],
        b"\x92\x92" + msgpack.packb(LARGE) + b"\xc6\xff",
    ],
    ids=range(12),
)
def test_a_malformed_payload_of_large_bodies_is_refused(payload):
    for unpack in wire.unpack_payload, wire.unpack_views:
        with pytest.raises(ProtocolError):
            unpack(payload, NESTING_MAX)


def test_stubs_and_headers_are_found_among_large_bodies():
    assert wire.mentions(wire.pack_payload([LARGE, STUB]), MARK)
    assert wire.mentions(wire.pack_payload([LARGE], [{"needle": 1}]), b"needle")
    assert not wire.mentions(wire.pack_payload([LARGE + MARK]), MARK)
    assert may_have_stubs([LARGE, memoryview(STUB)])
    assert not may_have_stubs([LARGE + STUB])


@pytest.mark.parametrize("size", [3, 20_000, 70_000])
def test_item_bounds_are_where_msgpack_puts_them(size):
    items = [1, "a" * size, [0.5] * size, bytes(size), {"a": [bytes(size)]}, msgpack.ExtType(5, bytes(size)), None]
    packed = msgpack.packb(items)
    count, first = buffers.read_container_header(packed, 0)
    bounds = buffers.find_item_bounds(packed, first, count)
    assert [msgpack.unpackb(packed[bounds[n] : bounds[n + 1]]) for n in range(count)] == items
    for end in bounds[1:]:
        with pytest.raises((ValueError, msgpack.UnpackException)):
            buffers.find_item_bounds(packed[: end - 1], first, count)


@pytest.mark.parametrize("others", [0, 1, 200])
def test_a_large_array_among_other_values_is_a_writable_copy(others):
    array = np.arange(values.LARGE_ARRAY_BYTES // 4, dtype=float)
    rest = {(n, "key"): {n} for n in range(others)}
    packed = values.pack({"x": array, **rest})
    for value in values.unpack(packed), values.unpack_all([memoryview(packed), b"\x01"])[0]:
        received = value.pop("x")
        assert np.array_equal(received, array)
        assert (received.flags.writeable, received.flags.owndata) == (True, True)
        assert value == rest
    for damaged in packed + b"\x00", packed[:-1]:
        with pytest.raises(ProtocolError):
            values.unpack(damaged)
