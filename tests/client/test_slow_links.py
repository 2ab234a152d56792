"""The session while large messages cross a slow link, and long polls through a reconnect: no sockets, no clock."""

import pytest
from kit.session_script import A, B, Script

from penstock.client.session.request import Request
from penstock.client.session.session import State
from penstock.common.errors import InvalidArgument, Timeout, TooLarge
from penstock.protocol import wire

MIB = 1 << 20
STEP_MS = 250


@pytest.fixture(params=[(A,), (A, B)], ids=["one node", "cluster"])
def script(request):
    script = Script(*request.param)
    script.limits["max_message"] = 64 * MIB
    script.ready()
    return script


def ask(script, op="append", size=0, patience_ms=0, **options):
    request = Request(op, {"wait_ms": options["wait_ms"]} if "wait_ms" in options else {}, bytes(size), **options)
    if patience_ms:
        request.patience_ms = patience_ms
        request.deadline_ms = min(script.now_ms + request.wait_ms + patience_ms, request.last_ms or 1 << 62)
    script.session.ask(request, script.now_ms)
    return request


def wait(script, most_ms, is_moving=False, meanwhile=lambda: None):
    """Let time pass until the session gives up its connection, and return how long that took."""
    link, began_ms = script.session.link, script.now_ms
    while script.session.link == link and script.now_ms - began_ms < most_ms:
        if is_moving:
            script.session.note_movement(script.now_ms, script.now_ms + STEP_MS)
        script.pass_time(STEP_MS)
        meanwhile()
    return script.now_ms - began_ms


def come_back(script):
    """Reconnect to the first node."""
    script.link_up()
    while script.session.endpoint != A:
        script.lose()
        script.link_up()
    script.sent()
    script.greet()


def notify(script, sequence, **body):
    script.session.receive(wire.reply(sequence, wire.PROGRESS, body), script.now_ms)


def test_a_request_can_outlast_a_longer_outage_than_the_others(script):
    script.session.retry_for(4_000)
    usual, waiting = ask(script, "job_status"), ask(script, "job_result", wait_ms=1_000)
    waiting.outage_ms = 25_000
    script.lose()
    for _ in range(24_000 // STEP_MS):
        script.pass_time(STEP_MS)
    assert (isinstance(usual.error, Timeout), waiting.done) == (True, False)
    script.pass_time(2_000)
    assert "within 25 s" in str(waiting.error)


def test_moving_data_keeps_the_connection_but_only_while_it_moves(script):
    request = ask(script, size=MIB, patience_ms=4_500)
    assert wait(script, 100_000, is_moving=True) == 100_000
    assert not request.done
    assert wait(script, 100_000) <= 11_000


def test_moving_data_does_not_extend_the_timeout_of_the_caller(script):
    request = ask(script, size=MIB, patience_ms=4_500, deadline_ms=script.now_ms + 8_000)
    wait(script, 7_750, is_moving=True)
    assert not request.done
    wait(script, STEP_MS, is_moving=True)
    assert isinstance(request.error, Timeout)


def test_traffic_does_not_hide_a_request_that_later_requests_have_overtaken(script):
    def answer_another():
        if script.session.state is State.READY:
            script.answer(ask(script).sequence)

    ask(script, "describe")
    assert wait(script, 100_000, is_moving=True, meanwhile=answer_another) < 16_000


def test_notices_of_a_slow_commit_keep_the_connection_and_confirm_nothing(script):
    request = ask(script, patience_ms=4_500)
    assert wait(script, 40_000, meanwhile=lambda: notify(script, 0, bytes=MIB)) == 40_000
    assert not request.done


def test_a_notice_does_not_extend_a_login(script):
    script.lose()
    script.link_up()
    assert wait(script, 40_000, meanwhile=lambda: notify(script, 0, bytes=MIB)) <= 5_000


@pytest.mark.parametrize("is_reply", [False, True])
def test_without_counters_the_wait_grows_with_the_size_and_with_each_failure(script, is_reply):
    script.session._transfers.has_counters = False
    request, waits = ask(script, "pull" if is_reply else "append", 0 if is_reply else 4 * MIB), []
    while not request.done and len(waits) < 9:
        if is_reply:
            notify(script, request.sequence, bytes=4 * MIB)
        waits.append(wait(script, 200_000))
        come_back(script)
    assert 4_000 < waits[0] < waits[1] < waits[2]
    assert isinstance(request.error, TooLarge)
    assert "4.0 MiB" in request.error.message
    assert script.sent() == ([] if is_reply else [("ping", 1)])


def test_a_large_request_is_not_blamed_for_failing_nodes():
    script = Script(A, B)
    script.limits["max_message"] = 64 * MIB
    script.ready()
    request = ask(script, size=MIB)
    for _ in range(4):
        wait(script, 40_000, is_moving=True)
        script.lose()
        script.ready()
    assert not request.done


def test_an_older_node_gets_a_hello_without_the_request_for_notices():
    script = Script()
    script.link_up()
    assert wire.parse_request(script.session.sends.pop()).args["progress"]
    script.answer(0, InvalidArgument("hello has the unknown argument 'progress'"))
    assert "progress" not in wire.parse_request(script.session.sends.pop()).args
    script.greet()
    assert script.session.state is State.READY


@pytest.mark.parametrize("op", ["pull", "call", "job_result", "outcomes", "read", "rows_changes", "watch"])
@pytest.mark.parametrize("is_sent", [True, False], ids=["sent before", "asked meanwhile"])
def test_a_long_poll_asks_only_for_the_rest_of_its_wait_after_a_reconnect(script, op, is_sent):
    if not is_sent:
        script.lose()
    request = ask(script, op, patience_ms=4_500, wait_ms=20_000)
    script.now_ms += 12_000
    script.lose()
    come_back(script)
    (repeated,) = map(wire.parse_request, script.session.sends)
    assert script.now_ms + repeated.args["wait_ms"] == request.asked_ms + 20_000
