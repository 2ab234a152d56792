"""Why jobs died: all of them are counted, at a bounded cost for each request."""

from collections import Counter
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.broker.requests import job_search
from penstock.broker.state.job_errors import kind_of_error
from penstock.protocol import values, wire


@pytest.fixture(params=[8192, 1], ids=["in memory", "on disk"])
def world(request: pytest.FixtureRequest) -> World:
    return World(limits=Limits(checkpoint_entries=request.param))


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1})
    return ana


def submit(client: Client, count: int, **properties: Any) -> None:
    payload = wire.pack_payload([values.pack(None)] * count)
    assert client.do("append", payload, queue="jobs", count=count, **properties).ok["count"] == count


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("ValueError: frame 17 of 20 is dark", "ValueError: frame … of … is dark"),
        ("KeyError: 'x17'\n  more", "KeyError: …"),
        ("no such customer", "no such customer"),
        ("17 18 19", "…"),
        ("x" * 500, "x" * 200),
    ],
)
def test_words_with_digits_make_no_difference(text: str, kind: str) -> None:
    assert kind_of_error(text) == kind


def errors(client: Client) -> dict[str, int]:
    found: Counter[str] = Counter()
    after = 0
    while after is not None:
        body = client.do("job_errors", queue="jobs", after=after).ok
        found.update(dict(body["errors"]))
        after = body["next"]
    return dict(found)


def test_all_dead_jobs_are_counted_by_their_error_as_long_as_they_are_dead(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert errors(ana) == {}
    submit(ana, 60)
    for number in range(20):
        delivery = ana.pull("jobs", 3).ok
        reason = f"ValueError: frame {number} is dark" if number % 4 else "MemoryError"
        ana.do("reject", lease=delivery["lease"], ranges=[[3 * number, 3]], reason="", error_text=reason)
    expected = {"ValueError: frame … is dark": 45, "MemoryError": 15}
    assert errors(ana) == expected
    monkeypatch.setattr(job_search, "SEARCH_WORK", 20)  # so it takes several requests
    assert errors(ana) == expected
    ana.do("job_retry", queue="jobs", offset=0, count=7)
    assert errors(ana) == {"ValueError: frame … is dark": 41, "MemoryError": 12}
