"""The requests that the methods of a client send, with replies that the tests make up."""

from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest

from penstock.client.connection import operations
from penstock.client.connection.steps import AllOf, Steps
from penstock.client.jobs import retries
from penstock.client.jobs.call import call
from penstock.client.jobs.spec import JobSpec
from penstock.client.session.request import Request
from penstock.client.session.terms import Terms
from penstock.common.errors import AlreadyExists, InvalidArgument, NotFound, PenstockError
from penstock.common.units import Duration

GROUP = {
    "name": "billing",
    "ready": 3,
    "delayed": 0,
    "waiting": 0,
    "leased": 0,
    "done": 0,
    "dead": 0,
    "floor": 0,
    "lag": 3,
    "oldest_ms": 5,
}
QUEUE = {
    "name": "jobs", "kind": "queue", "options": {}, "paused": False, "created_ms": 0, "ready": 0, "delayed": 0,
    "waiting": 0, "leased": 0, "done": 0, "dead": 0, "bytes": 0, "oldest_ms": None, "next": 0, "first": 0, "groups": [],
}  # fmt: skip
TOPIC = {**QUEUE, "name": "events", "kind": "topic", "groups": [GROUP]}

UNTRACED: Any = SimpleNamespace(tracing=None, tracker=None, session=SimpleNamespace(terms=Terms()))

T = TypeVar("T")


def play[T](steps: Steps[T], *answers: dict[str, object] | PenstockError) -> tuple[T, list[Request]]:
    """Take the steps with these answers, one for each request: what came of it, and what was asked."""
    asked: list[Request] = []
    left = iter(answers)
    try:
        step = next(steps)
        while True:
            some = list(step.requests) if isinstance(step, AllOf) else [step]  # type: ignore[list-item]  # nobody waits
            asked += some
            for request in some:
                answer = next(left, None)
                assert answer is not None, f"{request.op!r} has no answer"
                if isinstance(answer, PenstockError):
                    request.error = answer
                else:
                    request.body = answer
            fault = next((request.error for request in some if request.error is not None), None)
            step = steps.send(step) if fault is None else steps.throw(fault)
    except StopIteration as end:
        return end.value, asked


def test_what_exists_is_described_where_that_is_fine() -> None:
    info, asked = play(operations.create("jobs", "queue", {}, exist_ok=True), AlreadyExists("jobs"), QUEUE)
    assert (info.name, [each.op for each in asked]) == ("jobs", ["create", "describe"])


def test_what_exists_is_an_error_otherwise() -> None:
    with pytest.raises(AlreadyExists):
        play(operations.create("jobs", "queue", {}, exist_ok=False), AlreadyExists("jobs"))


def test_a_queue_is_no_topic_even_where_existing_is_fine() -> None:
    with pytest.raises(AlreadyExists, match="'jobs' is a queue"):
        play(operations.create("jobs", "topic", {}, exist_ok=True), AlreadyExists("jobs"), QUEUE)


LATEST = {"start": "latest"}


def test_a_group_that_exists_is_described_where_that_is_fine() -> None:
    steps = operations.create_group("events", "billing", LATEST, exist_ok=True)
    info, asked = play(steps, AlreadyExists("billing"), TOPIC)
    assert (info.ready, [each.op for each in asked]) == (3, ["group_create", "describe"])


def test_a_deleted_group_is_reported() -> None:
    with pytest.raises(NotFound, match="no group"):
        play(
            operations.create_group("events", "other", LATEST, exist_ok=True),
            AlreadyExists("other"),
            NotFound("no group 'other'"),
        )


def test_changes_are_counted_and_questions_are_not() -> None:
    _, changes = play(operations.purge("jobs"), {"purged": 2})
    _, questions = play(operations.describe("jobs"), QUEUE)
    assert (changes[0].counted, questions[0].counted) == (True, False)


def test_jobs_are_asked_for_until_there_are_no_more() -> None:
    pages = [{"jobs": [{"offset": n, "status": "done"}], "more": n > 6, "next": n} for n in (9, 8, 6)]
    (found, infos), asked = play(operations.find_all_jobs("jobs", {"task": "draw"}), *pages)
    assert found == [(6, 1), (8, 2)]
    assert {info.offset for info in infos} == {6, 8, 9}
    assert [(each.args["after"], each.args["task"]) for each in asked] == [(-1, "draw"), (9, "draw"), (8, "draw")]


# -- many jobs ---------------------------------------------------------------------------------------------------------


def test_many_jobs_are_cancelled_some_thousands_at_a_time() -> None:
    cancelled, asked = play(operations.cancel_jobs("jobs", [(0, 5_000), (30_000, 1)]), *[{"cancelled": 5}] * 4)
    assert cancelled == 20
    assert [(each.args["offset"], each.args["count"]) for each in asked] == [
        (0, 2_000),
        (2_000, 2_000),
        (4_000, 1_000),
        (30_000, 1),
    ]


def test_one_job_of_an_array_that_has_ended_is_no_error() -> None:
    gone = InvalidArgument("job jobs/7 has ended already (done)")
    assert play(operations.cancel_jobs("jobs", [(7, 1), (9, 1)]), gone, {"cancelled": 1})[0] == 1
    queue_still_exists = {"jobs": []}
    retrying = retries.retry_jobs("jobs", [(7, 1)], fresh=False, checks_steps=True, should_warn=True)
    assert play(retrying, gone, gone, queue_still_exists)[0] == []


def test_dead_jobs_are_retried_until_there_are_no_more_or_enough() -> None:
    pages = [{"offset": 0, "count": n, "retried": [[0, n, 50_000]]} for n in (2_000, 4)]
    plan, children = {"runs": [], "forgotten": None}, [{"dependents": []}] * retries.WARNED_MAX
    retry_dead = partial(retries.retry_dead, "jobs", fresh=False, once=None, checks_steps=True)
    again, asked = play(retry_dead(None), plan, pages[0], plan, pages[1], *children)
    assert again == [(50_000, 2_000), (50_000, 4)]
    assert [each.args["limit"] for each in asked[:4]] == [2_000] * 4
    nothing = {"offset": None, "count": 0, "retried": []}
    assert play(retry_dead(3), plan, nothing)[1][1].args["limit"] == 3


def test_messages_are_moved_until_there_are_no_more_or_enough() -> None:
    moved, asked = play(operations.move("jobs", "others", 3_000), {"moved": 2_000}, {"moved": 1_000})
    assert (moved, [each.args["limit"] for each in asked]) == (3_000, [2_000, 1_000])
    assert play(operations.move("jobs", "others", None), {"moved": 3})[0] == 3


# -- calls -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("timeout", "keep", "options", "ttl_ms"),
    [
        ("5s", False, {}, range(1, 5_001)),
        (0, False, {}, [1]),
        ("9999999d", False, {}, [10 * 365 * 86_400_000]),
        (None, False, {}, [None]),
        ("5s", True, {}, [None]),  # it should go on
        ("5s", False, {"ttl": "1m"}, [60_000]),
    ],
)
def test_a_call_lives_as_long_as_its_caller_waits(
    timeout: Duration | None, keep: bool, options: dict[str, str], ttl_ms: Sequence[int | None]
) -> None:
    _, asked = play(
        call(UNTRACED, JobSpec("jobs", None, options), b"", timeout, keep), {"offset": 0, "status": "done"}, {}
    )
    assert [each.op for each in asked] == ["call", "job_forget"]
    assert asked[0].args.get("ttl_ms") in ttl_ms
