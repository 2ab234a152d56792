"""What Python and the command line say when nodes answer, but none serves the client."""

import pytest
from kit.session_script import RETRY_FOR_MS, A, B, C, Script

from penstock.cli.common.options import Options
from penstock.client.session.session import State
from penstock.common.errors import Closed, NoQuorum, NotPrimary, PenstockError, Timeout

REPLICAS = dict.fromkeys((A, B), NotPrimary("a replica", "ask the primary", C))
UNREACHABLE = f"replicas answer, but the primary at {C} does not"


def fail(script: Script, answers: dict[str, PenstockError], is_silent: bool = False) -> PenstockError:
    """Return the error of a request while only the nodes in `answers` can be reached."""
    request = script.ask("append")
    for _ in range(RETRY_FOR_MS // 100):
        script.pass_time(100)
        if script.session.endpoint in answers:
            script.link_up()
            script.answer(0, answers[script.session.endpoint])
        elif script.session.state is State.CONNECTING and not is_silent:
            script.lose()
    assert request.error is not None
    return request.error


def reword(error: PenstockError, **options: bool) -> PenstockError:
    """Return the error as the command line reports it."""
    with pytest.raises(PenstockError) as caught, Options().explain_connect_errors([A, B, C], **options):
        raise error
    return caught.value


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("endpoints", [(A,), (A, B, C)])
def test_an_unreachable_primary_is_named(endpoints: tuple[str, ...], is_silent: bool) -> None:
    script = Script(*endpoints)
    error = fail(script, REPLICAS, is_silent)
    assert (type(error), type(reword(error))) == (Timeout, Closed)
    for text in str(error), str(reword(error)), script.session.missing:
        assert UNREACHABLE in text
        assert "no broker" not in text


def test_an_unreachable_primary_is_named_after_an_election() -> None:
    script = Script(A, B, C)
    fail(script, {A: NoQuorum("electing")})
    error = reword(fail(script, REPLICAS))
    assert isinstance(error, NoQuorum)
    assert UNREACHABLE in error.message


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("later", [{}, {A: NoQuorum("alone")}, {**REPLICAS, C: NotPrimary("a replica", "", A)}])
def test_the_primary_is_not_blamed_once_the_answers_change(later: dict[str, PenstockError], is_silent: bool) -> None:
    script = Script(A, B, C)
    fail(script, REPLICAS)
    assert "replicas answer" not in str(fail(script, later, is_silent))


def test_a_new_outage_does_not_blame_the_primary_of_the_last() -> None:
    script = Script(A, B, C)
    fail(script, REPLICAS)
    script.ready()
    script.lose()
    assert script.session.missing.startswith("no broker at")


def test_the_reason_and_the_advice_of_a_node_without_a_primary_are_passed_on() -> None:
    error = fail(Script(A), {A: NoQuorum("all are connected", "see their logs")})
    for each in error, reword(error):
        assert isinstance(each, NoQuorum)
        assert " s: all are connected (see their logs" in str(each)
    problem = reword(error, read_only=True).message  # This is one of the `problems` of `health --ready`.
    assert problem == "the cluster elected no primary within 5 s: too few of its nodes are connected"
