"""A restart that waits for one handler lets the others go on, and a call that seems to hang is named."""

import os
from contextlib import closing
from itertools import accumulate
from selectors import DefaultSelector
from types import SimpleNamespace

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.messages.delivery import Delivery
from penstock.compute.pool import handler_processes
from penstock.compute.pool.handler_processes import HandlerProcesses
from penstock.compute.protocol import handler_slots
from penstock.compute.rank import handler_calls
from penstock.compute.rank.handler_calls import SlotGuard

pytestmark = pytest.mark.slow

# This program stands in for a handler. After SIGTERM, it exits as soon as no file has the name of its source.
PROGRAM = """
import os, pathlib, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.write(int(sys.argv[1]), b'["running", "", 0, 0]\\n')
signal.sigwait([signal.SIGTERM])
while pathlib.Path(__file__).with_name(sys.argv[3]).exists():
    time.sleep(0.01)
"""


def test_other_handlers_go_on_while_a_restart_waits_for_a_slow_one(tmp_path, monkeypatch):
    (tmp_path / "stand_in.py").write_text(PROGRAM)
    monkeypatch.setattr(handler_processes, "PROGRAM", "stand_in")
    monkeypatch.setattr(handler_processes, "SLOW_STOP_S", 0.5)
    monkeypatch.setattr(handler_processes, "START_INTERVAL_S", 0)
    handlers = tuple(penstock.handler(source)(lambda event: None) for source in ("first", "second"))
    selector = DefaultSelector()
    processes = HandlerProcesses(handlers, selector, lambda: os.environ | {"PYTHONPATH": str(tmp_path)}, (1, 2), 1000)

    def run_until(phases, step=processes.pause_for_restart):
        def has_phases():
            step()
            for key, _ in selector.select(0.01):
                key.data()
            processes.check(())
            return [handler["phase"] for handler in processes.describe()] == phases

        wait_until(has_phases, f"the handlers are {phases}")

    try:
        run_until(["running", "running"], processes.resume)
        (tmp_path / "first").touch()
        processes.pause_for_restart()
        run_until(["stopping", "running"])

        # The handlers do not take turns, so the restart comes to an end.
        (tmp_path / "first").rename(tmp_path / "second")
        run_until(["stopped", "stopping"])
        (tmp_path / "second").unlink()
        run_until(["stopped", "stopped"])
        assert (processes.running, processes.restarts) == (0, 0)
        run_until(["running", "running"], processes.resume)
    finally:
        processes.close()
        selector.close()


def make_delivery(ranges):
    delivery = object.__new__(Delivery)
    delivery.ranges = ranges
    delivery.starts = [*accumulate((count for _, count, *_ in ranges[:-1]), initial=0)]
    return delivery


def test_a_slot_shows_the_offset_of_each_message_also_when_quick_calls_are_not_timed(monkeypatch):
    monkeypatch.setattr(handler_calls, "monotonic", lambda: 1.0)
    slot = [0.0] * handler_slots.SLOT_LENGTH
    guard = SlotGuard(penstock.handler("parcels")(lambda event: None), slot)
    offsets = []
    for delivery in make_delivery([(5, 2, 1, 0, 0), (9, 1, 1, 0, 0)]), make_delivery([(1, 3, 1, 0, 0)]):
        for index in range(3):
            guard.begin(SimpleNamespace(_delivery=delivery, _index=index))
            offsets.append(slot[handler_slots.OFFSET])
            guard.end(None)
            assert (slot[handler_slots.STARTED], guard.is_timed) == (0, False)
    assert offsets == [5, 6, 9, 1, 2, 3]


@pytest.mark.parametrize(
    ("running_s", "usual_s", "limit", "is_named"),
    [(70, 1, None, True), (50, 1, None, False), (70, 30, None, False), (400, 30, None, True), (70, 1, "1h", False)],
)
def test_a_call_is_named_if_it_takes_far_longer_than_usual(monkeypatch, running_s, usual_s, limit, is_named):
    handler = penstock.handler("parcels", time_limit=limit)(lambda event: None)
    delivery = make_delivery([(2, 1, 1, 0, 0), (7, 1, 1, 0, 0)])
    with (
        DefaultSelector() as selector,
        closing(HandlerProcesses((handler,), selector, dict, (1, 2), 1000)) as processes,
    ):
        guard = SlotGuard(handler, processes._members[0].slots.get_slot(0))
        monkeypatch.setattr(handler_calls, "monotonic", iter([1, 1 + usual_s, 1000]).__next__)
        guard.begin(SimpleNamespace(_delivery=delivery, _index=0))
        guard.end(None)
        guard.begin(SimpleNamespace(_delivery=delivery, _index=1))
        monkeypatch.setattr(handler_slots, "time", SimpleNamespace(monotonic=lambda: 1000 + running_s))
        assert ("its call for parcels/7 has run for" in processes.describe()[0]["problem"]) == is_named
