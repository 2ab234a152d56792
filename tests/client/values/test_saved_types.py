"""A saved value comes back as itself, and the values that earlier releases have saved read as before."""

import enum
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import msgpack
import numpy
import pydantic
import pytest

from penstock import InvalidArgument, current_job, task
from penstock.client.values.saved_types import SavedTypes
from penstock.protocol.values import WITH_CLASS, pack, pack_plain

Pair = namedtuple("Pair", "first second")
Size = enum.Enum("Size", "SMALL LARGE")


@dataclass(frozen=True)
class Box:
    content: Any


@dataclass
class Tally:
    words: Counter[str]
    total: Decimal
    weights: numpy.ndarray


class Order(pydantic.BaseModel):
    price: Decimal
    due: datetime
    extra: Any = None


BERLIN = datetime(2030, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.parametrize(
    "value",
    [
        (3, Counter("aab"), Size.LARGE, numpy.float32(1)),
        (Box(Decimal("1.10")), Counter("a"), Path("a")),
        Pair(Box(Pair(BERLIN, Box(Size.SMALL))), deque([Box(bytearray(b"a"))], 2)),
        OrderedDict({Size.SMALL: Box(1), Decimal(2): defaultdict(list, a=[Box(None)])}),
        [{Box(Size.SMALL)}, frozenset({Size.SMALL}), Box({Decimal(1)})],
        Tally(Counter("aab"), Decimal("2.50"), numpy.ones((2, 2), order="F")),
        [Order(price=Decimal("1.10"), due=BERLIN, extra=Counter("a"))],
    ],
    ids=range(7),
)
def test_a_saved_value_comes_back_as_itself_in_another_attempt(value):
    data, entry = (types := SavedTypes(None)).pack(value)
    later = SavedTypes(types.add("", data, entry, None))
    assert repr(later.unpack(data, later.find_entry("", data))) == repr(value)


def test_counts_continue_after_a_retry(broker):
    @task(queue="words")
    def count():
        job = current_job()
        counts = job.saved or Counter()
        counts.update({"the": 3})
        job.save(counts)
        if not job.failures:
            raise ConnectionError
        return counts["the"], job.step("pair", Pair, 1, 2).second

    job = count.submit(broker.connect())
    broker.run_tasks("words", count, until_empty=True)
    assert job.result(30) == (6, 2)


def test_the_shapes_of_0_10_0_are_read():
    shapes = [["decimal:Decimal", []], ["pathlib:Path", []], ["builtins:set", [[f"{__name__}:Size", []]]], None]
    data = pack_plain(("1.10", "a", {2}, Counter("a")))
    value = SavedTypes(None).unpack(data, [["builtins:tuple", shapes], False])
    assert repr(value) == repr((Decimal("1.10"), Path("a"), {Size.LARGE}, {"a": 1}))


def test_a_missing_enum_is_an_error_unless_its_members_equal_their_values(caplog):
    def pack_member(equals_plain):
        return pack([msgpack.ExtType(WITH_CLASS, pack(["enum", ["gone", "Color"], "RED", equals_plain, "red"]))])

    with pytest.raises(InvalidArgument, match="unknown class gone:Color"):
        SavedTypes(None).unpack(pack_member(False), None)
    assert SavedTypes(None).unpack(pack_member(True), None) == ["red"]
    assert "import gone" in caplog.text
