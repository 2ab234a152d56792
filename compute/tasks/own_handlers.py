"""Notices that a signal of a batch system has reached a task's own handler, which may have stopped its work early.

Such a task may save its state, but the value that it returns cannot be trusted. Solvers often restore the earlier
handler before they return, so the meter's thread samples the handlers. While compiled code holds the GIL, there are no
samples, and a signal counts unless the worker's own handler has seen it.
"""

import ctypes
import math
import signal
import time
from collections.abc import Sequence
from typing import Final

from ...common.system import system
from ..process.job_meter import meter
from ..process.startup import NOTICES, WARNINGS, Handler
from .current_job import Running
from .ending import pool_stop

# Slurm signals one process after the other. So in a batch job, a value is held back for a share of the time for which
# a signal could have spoiled it, within these bounds.
DELAY_FRACTION = 0.05
DELAY_MIN_S = 0.01
DELAY_MAX_S = 0.2
SAMPLE_GAP_MAX_S: Final = 1.0  # After so long without a sample, any handler may have been installed in the meantime.
_WATCHED_SIGNALS: Final = {signal.SIGTERM, *WARNINGS} - {system.STACK_SIGNAL}
_get_c_handler: Final = ctypes.PYFUNCTYPE(ctypes.c_size_t, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))


class HandlerWatch:
    """Finds the handlers, in Python or in C, that differ from `worker_handler`. Create it in the main thread."""

    def __init__(self, worker_handler: Handler) -> None:
        # Installing a handler reveals the C function that is behind all handlers in Python.
        signal.signal(signal.SIGTERM, worker_handler)
        self._usual_handlers = (signal.SIG_DFL, signal.SIG_IGN, worker_handler, _get_c_handler(signal.SIGTERM))
        self.received_s = dict.fromkeys(map(int, NOTICES), -math.inf)  # when `worker_handler` last got each signal
        self._sampled_s = 0.0

    def sample(self, calls: Sequence[Running]) -> None:
        """Record on each call which signals the task may be handling itself, and since when.

        That is so if a signal has a foreign handler, which the worker has not installed, or if the last sample is too
        old to rule one out.
        """
        now_s = time.monotonic()
        # If the job has started after the previous sample, use the time of its start instead.
        previous_sample_s = max(self._sampled_s, now_s - meter.running_s)
        if calls:
            for number in _WATCHED_SIGNALS:
                is_foreign = (
                    signal.getsignal(number) not in self._usual_handlers
                    or _get_c_handler(number) not in self._usual_handlers
                )
                # NOTICES are the signals for which the worker installs its own handler.
                if is_foreign or (number in NOTICES and now_s - previous_sample_s > SAMPLE_GAP_MAX_S):
                    for call in calls:
                        # The existing entries are unpacked last, so an earlier time for the same signal is kept.
                        call.handled_since_s = {number: previous_sample_s, **(call.handled_since_s or {})}
                        call.handles_signals |= is_foreign
        self._sampled_s = now_s

    def check(self, call: Running) -> None:
        """Raise Interrupted or warn if a signal may have spoiled the value that a call or its step is returning.

        Interrupted is raised if the pool is stopping. Otherwise the call goes on, but its result is not reused.
        """
        # Take a new sample if the last one is too old. A command (`polls_notices`) has no handlers in this process.
        if time.monotonic() > self._sampled_s + SAMPLE_GAP_MAX_S and not call.polls_notices:
            self.sample([call])
        # `handled_since_s` maps each signal that the task may be handling itself to the time since when that is so.
        if (handled_since_s := call.handled_since_s) is None:
            return

        # Wait for a signal that is still on its way, for a fraction of the time at risk since the previous check.
        at_risk_since_s = max(call.checked_s, min(handled_since_s.values()))
        time.sleep(min(DELAY_MAX_S, DELAY_FRACTION * (time.monotonic() - at_risk_since_s)))
        call.checked_s = time.monotonic()

        warning_signal, warned_s = pool_stop.warning()  # The latest warning signal that the pool has received.
        if not call.handles_signals:
            # No foreign handler was seen, so leave out the signals that the worker's own handler has received since.
            handled_since_s = {
                signal_number: start_s
                for signal_number, start_s in handled_since_s.items()
                if self.received_s.get(signal_number, -math.inf) < start_s
            }

        # Check whether the warning signal came while the task may have been handling it.
        is_warned = warned_s > handled_since_s.get(warning_signal, math.inf)
        is_pool_stopping = pool_stop.deadline_s() < math.inf
        if is_pool_stopping and (is_warned or signal.SIGTERM in handled_since_s):
            call.interrupt("the job may have handled a signal by stopping early")
        elif is_warned:
            call.distrust(f"{signal.Signals(warning_signal).name} has reached a signal handler")
