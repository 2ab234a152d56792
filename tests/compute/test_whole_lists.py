"""Lists that are packed and checked at once give the same results and errors as their items do one by one."""

from datetime import date
from itertools import pairwise
from random import Random

import msgpack
import numpy as np
import pytest

import penstock
from penstock.broker.requests.payload import bounds_of
from penstock.client.messages.in_order import split_bodies
from penstock.compute.calls.task_loader import arguments_of, decode_all
from penstock.protocol import arrays, values, wire
from penstock.testing import Broker

GRID = np.arange(6).reshape(2, 3)
GOOD = [
    None, True, 1, 1.0, 2**70, "é", b"\xdc\x00\x28", (1, [2]), {3}, date(2020, 1, 2), np.float32(2), GRID, GRID.T,
    GRID.astype(">i8"), GRID.astype("f8"), GRID[:, ::2], GRID[:0], np.array(1.5), np.zeros(2, [("a", "i4")]),
]  # fmt: skip
ODD = [object(), "\ud800", np.zeros(1 << 17), values.MarkedKey("k"), np.array([None])]
HEADERS = [{"a": 1}, {"a": True}, {}, None, {"a": None}, {"a": [1]}, {1: 2}, {b"a": 2}, {"a": b"\xdc\x00\x28"}, 7]


def outcome(function, *arguments):
    try:
        return repr(function(*arguments))
    except penstock.PenstockError as error:
        return type(error), str(error)


def damage(random, data):
    at = random.randrange(len(data))
    return random.choice([data[:at], data + b"\x01", data[:at] + random.randbytes(1) + data[at + 1 :]])


def test_values_are_packed_and_decoded_as_they_are_singly():
    task, random, whole = penstock.task(name="whole", batch=True)(lambda jobs: jobs), Random(1), 0
    for _ in range(200):
        rows = [{"x": value} for value in random.choices(GOOD, k=3)]
        rows += random.choice([[], [], [random.choice(GOOD)], [{1: 2}], [random.choice(ODD)]])
        if (bodies := values.pack_small(rows)) is None:
            assert any(rows[-1] is value for value in ODD)
            continue
        assert bodies == [*map(values.pack, rows)]
        if random.random() < 0.3:
            bodies[1] = damage(random, bodies[1])
        found, expected = decode_all(task, bodies, ()), outcome(list, map(arguments_of, bodies))
        assert type(expected) is tuple if found is None else repr(found) == expected
        whole += found is not None
    assert whole > 40


def test_the_cached_head_of_an_array_changes_nothing():
    random = Random(2)
    for array in [value for value in GOOD if type(value) is np.ndarray] * 10:
        data = b"".join(arrays.array_buffers(array))
        assert msgpack.unpackb(values.pack_plain(array)).data == data
        for found in (arrays.unpack_array(data), arrays.unpack_array(data)):
            np.testing.assert_array_equal(found, array, strict=True)
            assert found.flags.writeable
        cached = outcome(arrays.unpack_array, data := damage(random, data))
        arrays._viewers.clear()
        assert outcome(arrays.unpack_array, data) == cached


def test_a_shared_header_gives_the_same_payload_messages_and_errors():
    random, shared = Random(3), 0
    for _ in range(400):
        count = random.choice([31, 40, 40, 300])
        bodies = random.choices([b"", b"x", b"\xdc\x00\x28" + b"\x80" * 40], k=count)
        headers = [random.choice(HEADERS)] * count
        if random.random() < 0.3:
            headers[random.randrange(count)] = random.choice(HEADERS)
        payload = wire.pack_payload(bodies, headers)
        assert payload == msgpack.packb([bodies, headers])
        assert [payload[a:b] for a, b in pairwise(bounds_of(payload)[1])] == [*map(msgpack.packb, headers)]
        if random.random() < 0.4:
            payload = damage(random, payload)
        limits = random.choice([(), (32, 1000), (32, 35)])
        assert outcome(wire.unpack_shared, payload, *limits) == outcome(wire.unpack_payload, payload, *limits)
        shared += wire.find_repeated_header(payload) is not None
    assert shared > 30


def test_a_list_is_split_into_the_same_parts_as_an_iterator():
    random = Random(4)
    for _ in range(200):
        bodies = [bytes(random.randrange(6)) for _ in range(random.randrange(20))]
        limits = random.randint(1, 6), random.randint(1, 30)
        assert [*split_bodies(bodies, *limits)] == [*split_bodies(iter(bodies), *limits)]


@pytest.mark.slow
@pytest.mark.parametrize("odd", [5, ValueError("bad"), object(), np.ones(1 << 18)], ids=lambda it: type(it).__name__)
def test_the_results_of_a_large_array_equal_its_outcomes(odd):
    def answer(n):
        return odd if n == 700 else GOOD[n % len(GOOD)]

    task = penstock.task(name="mixed", batch=True, max_failures=1)(lambda jobs: [answer(**job) for job in jobs])
    with Broker() as broker:
        jobs = task.submit_many(broker.connect(), [{"n": n} for n in range(penstock.JobArray.KNOWN_MAX + 800)])
        broker.run_tasks("mixed", [task])
        expected = [values.pack(each.value) for each in jobs.outcomes()]
        assert expected[:700] == [values.pack(answer(n)) for n in range(700)]
        if isinstance(odd, int | np.ndarray):
            assert [*map(values.pack, jobs.results())] == expected
        else:
            with pytest.raises(penstock.JobFailed, match=f"(?s)mixed/700.*1 of {len(jobs)} jobs"):
                jobs.results()
