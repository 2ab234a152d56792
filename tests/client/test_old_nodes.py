"""A client sends a node before 0.10.0 only the requests that an upgrade needs."""

import pytest
from kit.session_script import Script

from penstock import InvalidArgument, NoQuorum, ProtocolError
from penstock.client.session.old_nodes import PROBE
from penstock.client.session.session import State

UNKNOWN = ProtocolError(f"unknown op '{PROBE}'")
KNOWN = InvalidArgument(f"{PROBE} lacks the argument session")


def greet(script, revision, probe_error=None, nodes=("a",)):
    """Answer `hello` as a node that names no release, and then the probe if `probe_error` is given."""
    script.link_up()
    script.sent()
    script.answer(0, session="s1", last=0, limits=script.limits, revision=revision, nodes=nodes)
    if probe_error is not None:
        assert script.sent() == [(PROBE, 0)]
        script.answer(0, probe_error)


def test_a_node_of_the_last_release_gets_all_requests():
    script = Script()
    script.ask("create", name="q")
    greet(script, 14, KNOWN)
    assert script.sent() == [("create", 1)]


@pytest.mark.parametrize(("revision", "probe_error"), [(8, None), (13, None), (14, UNKNOWN)])
def test_a_single_old_node_shows_its_status_and_gets_nothing_else(revision, probe_error):
    script = Script()
    script.ask("status")
    greet(script, revision, probe_error)
    assert script.sent() == [("status", -1)]
    script.answer(-1)
    request = script.ask("create", name="q")
    assert script.sent() == []
    greet(script, revision, probe_error)
    assert isinstance(request.error, InvalidArgument)
    assert "needs 0.10.0 or later" in request.error.message
    assert script.sent() == []


def test_a_request_waits_until_a_replicated_broker_has_a_newer_primary():
    script = Script()
    request = script.ask("create", name="q")
    greet(script, 14, UNKNOWN, nodes=("a", "b", "c"))
    assert (request.done, script.sent()) == (False, [])
    script.link_up()
    script.greet()
    assert (script.session.state, script.sent()[-1]) == (State.READY, ("create", 1))


def test_a_request_that_finds_no_newer_primary_says_why():
    script = Script()
    request = script.ask("create", name="q")
    for _ in range(1_000):
        if not request.done:
            greet(script, 13, nodes=("a", "b", "c"))
    assert isinstance(request.error, NoQuorum)
    assert "needs 0.10.0 or later" in request.error.message
