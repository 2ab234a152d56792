"""What the author of a model has declared about its JSON is sent, with pydantic's own JSON as the control."""

import dataclasses
import math
from datetime import UTC, datetime, timedelta, timezone
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import BaseModel, Field, PlainSerializer, computed_field, field_serializer, model_serializer

import penstock

BERLIN = datetime(2030, 1, 1, 1, 0, 0, 5, tzinfo=ZoneInfo("Europe/Berlin"))
type Rounded = Annotated[float, PlainSerializer(lambda number: round(number, 2))]


@pytest.fixture
def carry(timed):
    def send_and_peek(value):
        timed.producer("q").send_json(value).wait()
        return timed.peek("q")[-1]

    return send_and_peek


def make(annotation, value, default=..., **config):
    """Return a model whose only field is `x`."""
    return pydantic.create_model("Event", x=(annotation, default), __config__=config)(x=value)


class Base(BaseModel):
    n: int = 1
    _seen: bool = False


class Sub(Base):
    k: int = 2


class Stamp(BaseModel):
    at: datetime
    earlier: Stamp | None = None

    @field_serializer("at", when_used="json")
    def write(self, at):
        return at.astimezone(UTC).isoformat(timespec="seconds")

    @pydantic.model_validator(mode="after")
    def check(self):
        return self


class Tagged(BaseModel):
    share: float = 1 / 3
    parts: list[Base] = []
    other: Any = None

    @model_serializer(mode="wrap")
    def write(self, handler):
        return handler(self) | {"share": round(self.share, 2)}


@dataclasses.dataclass
class Share:
    share: Rounded


@pydantic.dataclasses.dataclass
class Account:
    share: Rounded
    token: str = Field("", exclude=True)


class Doubled(BaseModel):
    share: Rounded = 1 / 3
    stamp: Stamp = Stamp(at=BERLIN)
    n: Annotated[int, pydantic.AfterValidator(lambda n: 2 * n)]


def mark_as_seen(event):
    event._seen = True
    return event


@pytest.mark.parametrize(
    "event",
    [
        make(str, "a", Field("", exclude=True)),
        make(str, "a", Field(exclude=True)),
        make(int, -1, Field(0, exclude_if=lambda n: n < 0)),
        make(datetime, BERLIN, Field(default_factory=datetime.now, exclude=True)),
        make(Any, [math.nan, mark_as_seen(Sub())], Field(None, exclude=True)),
        make(Rounded, 1 / 3),
        make(dict[str, list[Rounded | None]], {"a": [1 / 3, None]}),
        make(Annotated[list[int], PlainSerializer(lambda items: items[:1])], [1, 2]),
        make(Annotated[float | None, PlainSerializer(lambda number: None, when_used="json")], math.nan),
        make(Share, Share(1 / 3)),
        make(Account, Account(1 / 3, "a")),
        make(datetime, BERLIN, ser_json_temporal="seconds"),
        make(dict[str, Any], {"a": timedelta(1), "b": {timedelta(2)}, "c": BERLIN.astimezone(UTC), "d": b"x"}),
        pydantic.RootModel[list[Rounded]]([1 / 3]),
        Stamp(at=BERLIN, earlier=Stamp(at=BERLIN)),
        Tagged(parts=[Base()]),
    ],
)
def test_a_model_is_sent_as_its_author_has_declared(carry, event):
    assert carry(event).json() == event.model_dump(mode="json")
    assert carry({"a": [event]}).json() == {"a": [event.model_dump(mode="json")]}


@pytest.mark.parametrize(
    ("event", "words"),
    [
        (Doubled(n=1), r"Doubled\.n"),
        (make(Rounded, math.nan), "(?i)nan"),
        (Tagged(other=[math.inf]), "NaN"),
        (Tagged(other=make(Rounded, math.nan)), "NaN"),
        (make(pydantic.SecretBytes, b"a"), "SecretBytes"),
        (Tagged(other=pydantic.SecretStr("a")), "SecretStr"),
        (Tagged(parts=[Sub()]), "would arrive as Base"),
        (Tagged(parts=[mark_as_seen(Base())]), "_seen"),
    ],
)
def test_a_serializer_excuses_no_other_loss(carry, event, words):
    with pytest.raises(penstock.InvalidArgument, match=words):
        carry(event)


def test_an_excluded_field_may_refer_to_its_parent(carry):
    event = make(Any, [], Field(None, exclude=True))
    event.x.append(event)
    assert carry(event).json() == {}


class Ratio(BaseModel, frozen=True):
    n: int

    @computed_field
    @property
    def inverse(self) -> float:
        return math.nan if self.n < 0 else 1 / self.n

    @computed_field(alias="Twice")
    @property
    def twice(self) -> int:
        return 2 * self.n


def test_only_the_computed_field_that_fails_is_left_out(carry):
    ratios = [Ratio(n=0), Ratio(n=-1), Ratio(n=2)]
    expected = [{"n": 0, "Twice": 0}, {"n": -1, "Twice": -2}, {"n": 2, "inverse": 0.5, "Twice": 4}]
    assert carry(ratios).json() == carry(pydantic.RootModel[list[Ratio]](ratios)).json() == expected
    event = make(dict[str, list[Ratio]], {"a": ratios})
    assert (carry(event).json(), carry(event).json(type(event))) == ({"x": {"a": expected}}, event)
    assert carry(make(set[Ratio], {ratios[0]})).json() == {"x": [{"n": 0}]}
    assert carry(pydantic.RootModel[set[Ratio]]({ratios[0]})).json() == [{"n": 0}]


@pytest.mark.parametrize("fails_in_round_trip", [True, False])
def test_the_error_of_a_serializer_is_not_taken_for_that_of_a_computed_field(carry, fails_in_round_trip):
    class Broken(Ratio):
        @field_serializer("n")
        def write(self, n, info):
            return {}["broken"] if info.round_trip == fails_in_round_trip else n

    with pytest.raises(penstock.InvalidArgument, match="broken"):
        carry(Broken(n=0))


@dataclasses.dataclass
class Visit:
    at: datetime


@pytest.mark.slow
def test_a_zone_is_compared_by_its_name(carry):
    paris = BERLIN.astimezone(pytest.importorskip("dateutil.tz").gettz("Europe/Paris"))
    assert repr(carry(Visit(paris)).json(Visit).at) == repr(BERLIN.astimezone(ZoneInfo("Europe/Paris")))
    event = make(datetime, BERLIN.astimezone(timezone(timedelta(hours=1), "CET")))
    assert carry(event).json(type(event)) == event


@dataclasses.dataclass
class Score:
    count: int
    share: float
    is_best: bool


def test_a_number_of_numpy_is_written_as_a_number(carry):
    numpy = pytest.importorskip("numpy")
    assert carry({"n": numpy.int64(3), numpy.uint8(1): [numpy.True_]}).body == b'{"n":3,"1":[true]}'
    score = Score(numpy.int64(3), numpy.float32(0.5), numpy.True_)
    assert repr(carry(score).json(Score)) == repr(Score(3, 0.5, True))
    assert carry(make(dict[str, Any], {"n": numpy.int64(3)})).body == b'{"x":{"n":3}}'
    for value in numpy.float32("nan"), numpy.timedelta64(1, "ns"), make(Any, numpy.float32("nan")), make(Any, object()):
        with pytest.raises(penstock.InvalidArgument):
            carry([value])
