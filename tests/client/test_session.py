"""The session core against a script: no sockets, no clock."""

from typing import Any

import pytest
from kit.session_script import RETRY_FOR_MS, A, B, C, Script

from penstock.client.session.failure_detector import CONNECT_MS, SILENCE_MS
from penstock.client.session.request import Request
from penstock.client.session.session import REFRESH_MS, State
from penstock.client.session.window import LARGE_BYTES
from penstock.common.errors import (
    Closed,
    InternalError,
    InvalidArgument,
    LimitReached,
    NoQuorum,
    NotFound,
    NotPrimary,
    ProtocolError,
    QueueFull,
    SessionExpired,
    Timeout,
    TooLarge,
    Unauthenticated,
)
from penstock.protocol import wire
from penstock.protocol.refusal_texts import SEQUENCE_GAP_HINT
from penstock.protocol.users.addresses import Address


@pytest.fixture
def script() -> Script:
    script = Script()
    script.ready()
    return script


# -- sequences ---------------------------------------------------------------------------------------------------------


def test_the_first_request_of_a_connection_is_hello() -> None:
    script = Script()
    script.ask("list")
    script.link_up()
    assert script.sent() == [("hello", 0)]


def test_requests_wait_for_the_answer_to_hello() -> None:
    script = Script()
    script.ask("append")
    script.link_up()
    script.sent()
    script.greet()
    assert script.sent() == [("append", 1)]


def test_counted_requests_count_up_and_the_others_down(script: Script) -> None:
    for op in ("append", "list", "append", "list"):
        script.ask(op)
    assert [sequence for _, sequence in script.sent()] == [1, -1, 2, -2]


@pytest.mark.parametrize("ready", [True, False])
@pytest.mark.parametrize("value", [2**64, object(), "\ud800", {"deep": {"er": 2**70}}])
def test_what_cannot_travel_is_refused_by_name_and_leaves_no_gap(ready: bool, value: Any) -> None:
    script = Script()
    if ready:
        script.ready()
    first, wrong, last = (script.ask("append", size=size) for size in (1, value, 3))
    if not ready:
        script.ready()
    assert isinstance(wrong.error, InvalidArgument)
    assert ("er is" if isinstance(value, dict) else "size is") in wrong.error.message
    assert [request.sequence for request in (first, wrong, last)] == [1, 0, 2]
    script.answer(1)
    script.answer(2)
    assert script.session.finished == [wrong, first, last]
    assert not script.session.outstanding


@pytest.mark.parametrize("op", ["nack", "ping"])
def test_a_request_that_would_cut_the_connection_is_refused_and_leaves_no_gap(script: Script, op: str) -> None:
    wrong = script.ask(op, text="x" * (2**20 + 1000))
    right = script.ask("ack")
    assert isinstance(wrong.error, TooLarge)
    assert script.sent() == [("ack", 1)]
    script.answer(1)
    assert script.session.finished == [wrong, right]
    assert not script.session.outstanding


def test_counting_goes_on_where_the_session_is(script: Script) -> None:
    script = Script()
    script.link_up()
    script.greet(last=41)
    script.sent()
    script.ask("append")
    assert script.sent() == [("append", 42)]


def test_large_requests_are_under_way_up_to_a_size_and_at_least_one() -> None:
    script = Script()
    script.limits["max_message"] = 2 * LARGE_BYTES
    script.ready()
    for payload in (bytes(LARGE_BYTES // 2), bytes(LARGE_BYTES), b"", b""):
        script.session.ask(Request("append", {}, payload), script.now_ms)
    assert script.sent() == [("append", 1), ("append", 2)]
    script.answer(1)
    assert script.sent() == []
    script.answer(2)
    assert script.sent() == [("append", 3), ("append", 4)]


def test_no_more_counted_requests_are_under_way_than_the_window() -> None:
    script = Script(window=2)
    script.ready()
    for _ in range(4):
        script.ask("append")
    assert script.sent() == [("append", 1), ("append", 2)]
    script.answer(1)
    assert script.sent() == [("append", 3)]


def test_reads_overtake_counted_requests_that_wait_for_room() -> None:
    script = Script(window=1)
    script.ready()
    script.ask("append")
    script.ask("append")
    script.ask("list")
    assert script.sent() == [("append", 1), ("list", -1)]


def test_no_more_requests_are_parked_than_the_daemon_allows() -> None:
    script = Script(parked=1)
    script.ready()
    script.ask("pull", wait_ms=1000)
    script.ask("pull", wait_ms=1000)
    script.ask("list")
    assert script.sent() == [("pull", -1), ("list", -2)]
    script.answer(-1)
    assert script.sent() == [("pull", -3)]


def test_a_client_that_knows_more_than_the_cluster_asks_again_until_all_nodes_are_upgraded() -> None:
    script = Script()
    script.link_up()
    script.greet(revision=wire.REVISION - 1)
    script.sent()
    script.pass_time(REFRESH_MS)
    ((op, sequence),) = script.sent()
    assert op == "ping"
    script.answer(sequence, now_ms=1, revision=wire.REVISION)
    assert script.session.revision == wire.REVISION
    script.pass_time(REFRESH_MS)
    assert script.sent() == []


def test_the_wait_of_a_parked_request_is_ended_and_does_not_begin_anew_on_the_next_connection() -> None:
    script = Script()
    script.link_up()
    script.greet()
    request = script.ask("pull", wait_ms=1000)
    script.session.sends.clear()
    script.session.end_wait(request, script.now_ms)
    (frames,) = script.session.sends
    assert wire.parse_request(frames) == ("end_wait", -2, {"sequence": -1}, None)
    script.lose()
    script.ready()
    (frames,) = script.session.sends
    assert wire.parse_request(frames) == ("pull", -1, {"wait_ms": 0}, None)


def test_an_answer_ends_its_request(script: Script) -> None:
    request = script.ask("describe")
    script.answer(-1, name="q")
    assert (request.done, request.body, script.session.finished) == (True, {"name": "q"}, [request])


def test_a_refusal_is_an_error_of_its_request(script: Script) -> None:
    request = script.ask("append")
    script.answer(1, QueueFull("full"))
    assert isinstance(request.error, QueueFull)


def test_a_bug_of_the_daemon_is_not_looked_for_at_other_nodes() -> None:
    script = Script(A, B)
    script.ready()
    request = script.ask("append")
    script.answer(1, InternalError("the broker has a bug"))
    script.sent()
    assert isinstance(request.error, InternalError)
    assert (script.session.endpoint, script.sent()) == (A, []), "it stays connected, and sends nothing again"


def test_a_repeated_answer_is_ignored(script: Script) -> None:
    request = script.ask("describe")
    script.answer(-1, name="q")
    script.answer(-1, name="other")
    assert (request.body, len(script.session.finished)) == ({"name": "q"}, 1)


# -- lost connections --------------------------------------------------------------------------------------------------


def test_after_a_reconnect_all_unanswered_requests_are_sent_again_in_order(script: Script) -> None:
    script.ask("append")
    script.ask("pull", wait_ms=1000)
    script.ask("ack")
    before = script.sent()
    script.lose()
    script.ready()
    assert script.sent() == before


def test_what_was_answered_is_not_sent_again(script: Script) -> None:
    script.ask("append")
    script.ask("append")
    script.answer(1)
    script.sent()
    script.lose()
    script.ready()
    assert script.sent() == [("append", 2)]


def test_the_hello_after_a_loss_names_the_session(script: Script) -> None:
    script.lose()
    script.link_up()
    (frames,) = script.session.sends
    assert wire.parse_request(frames).args["session"] == "s1"


def test_a_loss_asks_for_a_new_connection_to_the_same_node_at_once(script: Script) -> None:
    link = script.session.link
    script.lose()
    assert script.session.link > link
    assert (script.session.state, script.session.endpoint) == (State.CONNECTING, A)


def test_the_nodes_are_tried_in_turn() -> None:
    script = Script(A, B, C)
    tried = []
    for _ in range(4):
        while script.session.state is State.DISCONNECTED:
            script.pass_time(10)
        tried.append(script.session.endpoint)
        script.lose()
    assert tried == [A, B, C, A]


@pytest.mark.parametrize("nodes", [(A,), (A, B, C)])
def test_the_pauses_between_rounds_spread_over_a_part_of_the_outage(nodes: tuple[str, ...]) -> None:
    script, pauses, began_ms = Script(*nodes), [], 0
    for _ in range(2_000):
        script.lose()
        before = began_ms = began_ms or script.now_ms
        if script.session.state is State.DISCONNECTED:
            before = script.now_ms
            script.pass_time(script.session.next_ms(before) - before)
            pauses.append((before - began_ms, script.now_ms - before))
    assert all(pause <= max(60, outage // 6) for outage, pause in pauses)
    late = [pause for outage, pause in pauses if outage > 60_000]
    assert min(late) < 100 < 1_900 < max(late) <= 2_000


def test_a_connection_that_does_not_come_about_in_time_is_given_up() -> None:
    script = Script(A, B)
    script.pass_time(0)
    script.pass_time(CONNECT_MS)
    assert script.session.endpoint == B


def test_a_request_without_a_daemon_fails_after_retry_for() -> None:
    script = Script()
    request = script.ask("list")
    for _ in range(RETRY_FOR_MS // 1000):
        assert not request.done
        script.pass_time(1000)
    assert isinstance(request.error, Timeout)


def test_retry_for_counts_for_each_request() -> None:
    script = Script()
    script.pass_time(RETRY_FOR_MS)
    request = script.ask("list")
    script.pass_time(RETRY_FOR_MS - 1)
    assert not request.done


def test_a_counted_request_that_was_given_up_is_replaced_by_a_ping(script: Script) -> None:
    script.ask("append")
    script.sent()
    script.lose()
    while not script.session.finished:
        script.pass_time(500)
        script.lose()
    script.ask("append")
    script.ready()
    assert script.sent() == [("ping", 1), ("append", 2)]


def test_the_ping_in_the_place_of_one_that_was_given_up_is_asked_again_until_it_was_taken(script: Script) -> None:
    """Else its sequence would be left out, and everything after it refused as a gap."""
    append = Request("append", {}, deadline_ms=script.now_ms + 10)
    script.session.ask(append, script.now_ms)
    script.pass_time(10)
    assert isinstance(append.error, Timeout)
    script.answer(1, NoQuorum("alone"))
    script.ready()
    assert script.sent()[-1] == ("ping", 1)


def test_the_late_answer_to_a_request_that_was_given_up_is_ignored(script: Script) -> None:
    request = Request("append", {}, deadline_ms=script.now_ms + 10)
    script.session.ask(request, script.now_ms)
    script.pass_time(10)
    script.answer(1, offset=3)
    assert isinstance(request.error, Timeout)
    assert script.session.finished == [request]
    assert not script.session.outstanding


def test_a_request_that_never_left_is_given_up_without_a_trace() -> None:
    script = Script()
    request = Request("append", {}, deadline_ms=script.now_ms + 10)
    script.session.ask(request, script.now_ms)
    script.pass_time(10)
    assert isinstance(request.error, Timeout)
    script.ready()
    assert script.sent() == []


# -- silence -----------------------------------------------------------------------------------------------------------


def test_an_idle_session_pings_a_third_of_its_time_out(script: Script) -> None:
    script.pass_time(20_000)
    assert [op for op, _ in script.sent()] == ["ping"]


def test_a_daemon_that_owes_an_answer_is_asked_if_it_is_there(script: Script) -> None:
    script.ask("list")
    script.sent()
    script.pass_time(SILENCE_MS + 1)
    assert [op for op, _ in script.sent()] == ["ping"]


def test_a_daemon_that_stays_silent_is_taken_for_lost(script: Script) -> None:
    script.ask("list")
    script.pass_time(SILENCE_MS + 1)
    script.pass_time(SILENCE_MS + 1)
    assert script.session.state is State.CONNECTING


def test_a_parked_request_may_be_silent_for_its_wait(script: Script) -> None:
    script.ask("pull", wait_ms=20_000)
    script.sent()
    script.pass_time(19_000)
    assert script.sent() == []


def test_a_request_whose_reply_was_dropped_is_asked_again(script: Script) -> None:
    script.ask("append")
    for _ in range(4):
        script.pass_time(SILENCE_MS)
        pings = [sequence for op, sequence in script.sent() if op == "ping"]
        for sequence in pings:
            script.answer(sequence)
    script.ready()
    assert script.sent() == [("append", 1)]


# -- sessions that ended -----------------------------------------------------------------------------------------------


def test_an_expired_session_is_followed_by_a_new_one(script: Script) -> None:
    script.lose()
    script.link_up()
    script.sent()
    script.answer(0, SessionExpired("gone"))
    (frames,) = script.session.sends
    assert "session" not in wire.parse_request(frames).args
    script.greet("s2")
    assert (script.session.id, script.session.epoch) == ("s2", 2)


def test_what_was_under_way_when_the_session_ended_fails_if_it_is_counted(script: Script) -> None:
    append, read = script.ask("append"), script.ask("list")
    script.lose()
    script.link_up()
    script.answer(0, SessionExpired("gone"))
    assert isinstance(append.error, SessionExpired)
    assert not read.done


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_request_on_a_forgotten_connection_is_sent_again(script: Script, has_ended) -> None:
    append, session = script.ask("append"), script.session.id
    script.answer(1, ProtocolError("'append' before hello", wire.HELLO_FIRST))
    script.link_up()
    assert wire.parse_request(script.session.sends[-1]).args["session"] == session
    if has_ended:
        script.answer(0, SessionExpired("gone"))
    script.greet("s2" if has_ended else session)
    assert script.sent()[-1] == ("append", 1)
    assert (append.done, script.session.epoch) == (False, 1 + has_ended)


def test_a_session_that_a_restore_has_set_back_is_replaced(script: Script) -> None:
    append = script.ask("append")
    script.answer(1, ProtocolError("sequence 9 leaves a gap", SEQUENCE_GAP_HINT))
    assert isinstance(append.error, SessionExpired)
    script.ready("s2")
    assert (script.session.id, script.session.epoch) == ("s2", 2)


def test_reads_are_asked_again_in_the_new_session_under_new_sequences(script: Script) -> None:
    script.ask("pull", wait_ms=1000)
    script.lose()
    script.link_up()
    script.answer(0, SessionExpired("gone"))
    script.sent()
    script.greet("s2")
    assert script.sent() == [("pull", -2)]


def test_what_was_refused_since_the_session_had_ended_is_asked_in_the_new_one(script: Script) -> None:
    first, second = script.ask("append"), script.ask("append")
    script.answer(1, SessionExpired("gone"))
    assert not first.done
    assert not second.done
    script.ready("s2")
    assert script.sent() == [("append", 1), ("append", 2)]


def test_a_connection_that_has_to_say_hello_first_has_lost_its_session(script: Script) -> None:
    append = script.ask("append")
    script.answer(1, ProtocolError("'append' before hello", "say hello first"))
    assert not append.done
    script.ready("s2")
    assert script.sent() == [("append", 1)]


def test_what_was_sent_before_the_refused_one_may_have_been_done(script: Script) -> None:
    first, second = script.ask("append"), script.ask("append")
    script.answer(2, SessionExpired("gone"))
    assert isinstance(first.error, SessionExpired)
    assert not second.done


def test_acks_do_not_outlive_the_session_of_their_lease(script: Script) -> None:
    ack = script.ask("ack")
    script.answer(1, SessionExpired("gone"))
    assert isinstance(ack.error, SessionExpired)


# -- other nodes -------------------------------------------------------------------------------------------------------


def test_the_client_follows_the_primary() -> None:
    script = Script(A, B)
    script.ready()
    append = script.ask("append")
    script.sent()
    script.session.receive(wire.reply(1, "NotPrimary", {"message": "not me", "endpoint": C}), script.now_ms)
    assert script.session.endpoint == C
    script.ready()
    assert script.sent() == [("append", 1)]
    assert not append.done


def test_without_a_quorum_a_request_is_asked_again_until_retry_for_is_over(script: Script) -> None:
    append = script.ask("append")
    began_ms = script.now_ms
    while not append.done:
        script.answer(1, NoQuorum("alone"))
        script.ready()
    assert isinstance(append.error, NoQuorum)
    assert RETRY_FOR_MS <= script.now_ms - began_ms <= RETRY_FOR_MS + 2000


def test_a_role_that_goes_round_is_told_as_the_lack_of_a_primary(script: Script) -> None:
    append = script.ask("append")
    while not append.done:
        script.answer(1, NotPrimary("node 1 is a replica", "ask the primary"))
        script.ready()
    assert isinstance(append.error, NoQuorum)
    assert str(append.error).startswith("'append' found no primary within 25")


def test_a_limit_that_a_node_names_is_the_error_when_retry_for_is_over() -> None:
    script = Script(A)
    append = script.ask("append")
    while not append.done:
        if script.session.state is State.CONNECTING:
            script.session.connected(script.now_ms)
            body = {"message": "ana has 9 sessions", "hint": "close some clients", "retryable": True}
            script.session.receive(wire.reply(0, "LimitReached", body), script.now_ms)
        script.pass_time(50)
    assert isinstance(append.error, LimitReached)
    assert str(append.error) == "ana has 9 sessions (close some clients)"


def test_a_limit_of_this_machine_is_told_at_once_but_ends_no_session() -> None:
    script, limit = Script(), LimitReached("this process has no file descriptor left")
    script.pass_time(1)
    first = script.ask("list")
    script.session.rejected(limit, script.now_ms)
    assert first.error is limit
    script.ready()
    script.lose()
    later = script.ask("list")
    script.session.rejected(limit, script.now_ms)
    assert not later.done
    script.ready()
    script.answer(later.sequence)
    assert later.done


def test_a_daemon_that_stops_is_looked_for_again(script: Script) -> None:
    append = script.ask("append")
    script.answer(1, Closed("stopping"))
    script.ready()
    assert not append.done
    assert script.sent()[-1] == ("append", 1)


def test_two_replicas_that_point_at_each_other_are_not_asked_without_pause() -> None:
    script = Script(A, B)
    script.ask("append")
    began_ms = script.now_ms
    for turn in range(120):
        script.link_up()
        other = (A, B)[turn % 2]
        script.session.receive(wire.reply(0, "NotPrimary", {"message": "not me", "endpoint": other}), script.now_ms)
    assert script.now_ms - began_ms > 3_000


def test_after_a_loss_the_other_nodes_are_asked_first_and_without_a_pause() -> None:
    script = Script(A, B, C)
    script.ready()
    script.lose()
    asked = []
    for _ in range(3):
        asked.append(script.session.endpoint)
        script.lose()
    assert asked == [B, C, A]


def test_a_round_in_vain_is_followed_by_a_short_pause() -> None:
    script = Script(A, B, C)
    script.ready()
    for _ in range(4):
        script.lose()
    assert script.session.state is State.DISCONNECTED
    assert 1 <= script.session.next_ms(script.now_ms) - script.now_ms <= 60


def test_a_node_that_names_one_already_asked_in_this_round_is_not_followed() -> None:
    script = Script(A, B, C)
    script.ready()
    script.lose()
    assert script.session.endpoint == B
    script.session.connected(script.now_ms)
    script.session.receive(wire.reply(0, "NotPrimary", {"message": "no", "endpoint": A}), script.now_ms)
    assert script.session.endpoint == A
    script.lose()
    assert script.session.endpoint == C
    script.session.connected(script.now_ms)
    script.session.receive(wire.reply(0, "NotPrimary", {"message": "no", "endpoint": A}), script.now_ms)
    assert script.session.state is State.DISCONNECTED


def test_a_node_of_several_that_stays_silent_is_left_within_two_seconds_and_shunned() -> None:
    script = Script(A, B, C)
    script.ready()
    script.ask("pull", wait_ms=20_000)
    began_ms = script.now_ms
    while script.session.endpoint == A:
        script.pass_time(max(1, script.session.next_ms(script.now_ms) - script.now_ms))
    assert script.now_ms - began_ms <= 2_000
    assert script.session.endpoint == B
    script.lose()
    assert script.session.endpoint == C
    script.lose()
    assert script.session.state is State.DISCONNECTED


def test_silence_after_silence_makes_the_session_more_patient() -> None:
    script = Script(A, B)
    waits_ms = []
    for _ in range(3):
        script.ready()
        script.ask("list")
        began_ms = script.now_ms
        while script.session.state is State.READY:
            script.pass_time(50)
        waits_ms.append(script.now_ms - began_ms)
    assert waits_ms[0] < waits_ms[1] < waits_ms[2]


def test_nodes_without_a_primary_are_reported() -> None:
    script = Script(A, B)
    append = script.ask("append")
    while not append.done:
        if script.session.endpoint == B:
            script.session.connected(script.now_ms)
            script.session.receive(wire.reply(0, "NoQuorum", {"message": "alone"}), script.now_ms)
        elif script.session.state is State.CONNECTING:
            script.lose()
        script.pass_time(50)
    assert isinstance(append.error, NoQuorum)


def test_what_must_not_be_asked_of_another_node_fails_with_the_connection() -> None:
    script = Script(A, B)
    script.ready()
    crash = Request("crash", {}, single=True)
    script.session.ask(crash, script.now_ms)
    script.sent()
    script.lose()
    assert isinstance(crash.error, Closed)
    script.ready()
    assert script.sent() == []


# -- reading only ------------------------------------------------------------------------------------------------------


@pytest.fixture
def reader() -> Script:
    script = Script(A, B, read_only=True)
    script.link_up()
    script.sent()
    script.greet(None)
    return script


def test_a_reader_needs_no_session(reader: Script) -> None:
    reader.ask("describe")
    assert reader.sent() == [("describe", -1)]


def test_a_reader_that_reconnects_opens_no_session_either(reader: Script) -> None:
    reader.lose()
    reader.link_up()
    (frames,) = reader.session.sends
    assert wire.parse_request(frames).args == {"version": 1, "client": "test", "read_only": True, "progress": True}


def test_a_reader_changes_nothing(reader: Script) -> None:
    assert isinstance(reader.ask("append").error, InvalidArgument)
    assert reader.sent() == []


# -- refusals of the hello ---------------------------------------------------------------------------------------------


def test_a_wrong_password_is_refused_at_once() -> None:
    script = Script()
    request = script.ask("ping")
    script.link_up()
    script.answer(0, Unauthenticated("wrong password"))
    assert isinstance(request.error, Unauthenticated)


def test_an_answer_to_hello_without_limits_is_no_answer() -> None:
    script = Script()
    script.link_up()
    with pytest.raises(ProtocolError):
        script.answer(0, session="s1", last=0)


def test_garbage_is_no_answer(script: Script) -> None:
    with pytest.raises(ProtocolError):
        script.session.receive([b"HTTP/1.1", b"400"], script.now_ms)


# -- the end -----------------------------------------------------------------------------------------------------------


def test_closing_fails_what_is_unanswered(script: Script) -> None:
    requests = [script.ask("append"), script.ask("list")]
    script.session.close(Closed("bye"))
    assert all(isinstance(request.error, Closed) for request in requests)
    assert script.session.endpoint is None


def test_a_closed_session_takes_no_requests(script: Script) -> None:
    script.session.close(Closed("bye"))
    assert isinstance(script.ask("list").error, Closed)


def test_a_request_that_fails_leaves_the_others_alone(script: Script) -> None:
    one, other = script.ask("describe"), script.ask("describe")
    script.answer(-1, NotFound("no such queue"))
    assert isinstance(one.error, NotFound)
    assert not other.done


def test_a_frozen_node_that_is_listed_first_costs_a_new_client_little() -> None:
    script = Script(A, B, C)
    started_ms = script.now_ms
    script.ask("list")
    script.pass_time(0)
    assert (script.session.state, script.session.endpoint) == (State.CONNECTING, A)
    while script.session.endpoint == A:  # the kernel accepts the connection, and the process is frozen
        script.pass_time(max(1, script.session.next_ms(script.now_ms) - script.now_ms))
    assert script.now_ms - started_ms <= 200
    script.session.connected(script.now_ms)
    script.greet()
    assert script.session.state is State.READY


def test_a_slow_network_gets_more_time_with_each_round() -> None:
    script, needed_ms = Script(A, B, C), 900
    started_ms = script.now_ms
    while script.session.state is not State.GREETING:
        assert script.now_ms - started_ms < 6_000
        link, since_ms = script.session.link, script.now_ms
        while script.session.link == link and script.session.state is State.CONNECTING:
            script.pass_time(10)
            if script.now_ms - since_ms >= needed_ms and script.session.link == link:
                script.session.connected(script.now_ms)
        if script.session.state is State.DISCONNECTED:
            script.pass_time(10)


def test_a_busy_client_learns_of_new_nodes_while_its_connection_stands() -> None:
    """Otherwise it would know none of them when the last one that it knows ends."""
    script = Script(A, address=Address("", {A: "a"}, 1))
    script.link_up()
    script.greet(nodes=[A], keys=["a"], members_index=1)
    pings = []
    for _ in range(11):
        script.answer(script.ask("pull").sequence)
        script.pass_time(1_000)
        pings += [sequence for op, sequence in script.sent() if op == "ping"]
    (ping,) = pings
    script.answer(ping, now_ms=0, nodes=[A, B], keys=["a", "b"], members_index=2)
    script.session.disconnected(script.now_ms, "a test")
    script.link_up()
    assert {script.session.endpoint, *script.session.known_nodes.keys} == {A, B}
