"""Each law fails on a made-up history that breaks it, and on no other."""

import pytest

from laws.services.history import History, Send
from laws.services.laws import judge
from laws.services.plan import INPUTS, draw

ALL = [*range(INPUTS)]
SAME_KEY_SWAPPED = [3, 1, 2, 0, *ALL[4:]]
WITHOUT_BAD = [number for number in ALL if number != 7]


@pytest.mark.parametrize(
    ("arrivals", "parts", "facts", "broken"),
    [
        (ALL, {}, {}, []),
        (ALL[1:], {}, {}, ["forwarded"]),
        (ALL, {"send": "two_outputs"}, {}, ["forwarded"]),
        (ALL[1:], {}, {"left": 1}, ["finishes"]),
        (ALL[2:], {}, {"left": 1}, ["forwarded", "finishes"]),
        (WITHOUT_BAD, {}, {"dead": {7}, "crashed_on": {8}}, ["innocent"]),
        (WITHOUT_BAD, {}, {"dead": {7}, "crashed_on": {7}}, []),
        (WITHOUT_BAD, {"bad": "raise"}, {"dead": {7}}, []),
        (WITHOUT_BAD, {"bad": "raise"}, {}, ["forwarded"]),
        (SAME_KEY_SWAPPED, {}, {}, ["order"]),
        (SAME_KEY_SWAPPED, {"receive": "workers"}, {}, []),
        (SAME_KEY_SWAPPED, {"receive": "workers", "keyed": True}, {}, ["order"]),
        ([1, 0, *ALL[2:]], {"receive": "workers", "keyed": True}, {}, []),
        ([*ALL, 0], {}, {}, ["once"]),
        ([*ALL, 0], {"event": "kill_worker"}, {}, []),
        (ALL, {}, {"seconds": 5.1, "careful_seconds": 1}, ["prompt"]),
        (ALL, {}, {"seconds": 5, "careful_seconds": 1}, []),
    ],
)
def test_a_made_up_history_is_judged(arrivals, parts, facts, broken):
    plan = draw(0, "manual", **parts)
    sent = [Send(n if plan.receive == "workers" else 0, "out", line) for n in ALL for line in plan.lines_of(n)]
    history = History(plan, sent, **facts)
    indexes = [index for n in arrivals for index, send in enumerate(sent) if send.line[0] == n]
    history.arrived["out"] = dict(enumerate(indexes))
    assert [*judge(history)] == broken
