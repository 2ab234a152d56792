"""Measures the CPU time and the peak memory of the jobs that this process runs.

The kernel tracks the peak memory of a process, and the meter resets that peak between jobs. The kernel knows no peak
for a process together with its children, so a thread samples them while a job runs. Nothing is measured for a job that
takes less than MEASURED_S, because that would slow down tiny jobs.
"""

import os
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from ...common.system import system

if os.name != "nt":  # `penstock.testing` imports this module on Windows, but never enables the meter.
    from resource import RUSAGE_CHILDREN, getrusage

MEASURED_S: Final = 0.005
SAMPLE_S: Final = 0.1
PAUSE_FACTOR: Final = 20  # After a sample, the thread pauses at least this many times as long as the sample took.
IDLE_SAMPLES: Final = 20  # After this many samples without a job, the thread sleeps until the next job starts.


class Used(NamedTuple):
    """What a job has used. A field is None if it was not measured."""

    cpu_us: int | None = None
    memory_bytes: int | None = None


class JobMeter:
    """The meter of one process. It measures nothing until `enable` is called.

    Call `start` before a series of jobs, `lap` between two jobs, and `stop` after the series. `read_usage` returns what
    the process has used since the last `start` or `lap`.
    """

    def __init__(self) -> None:
        self.before_sample: Callable[[], None] = lambda: None  # The sampling thread calls this before each sample.
        self._is_enabled = False
        self._publish: Callable[[Used], None] | None = None  # See `enable`.
        self._lock = threading.Lock()
        self._woken = threading.Event()
        self._is_asleep = False  # Whether the sampling thread waits for `_woken`, because there are no jobs.
        self._since_s: float | None = None  # The time of the last `start` or `lap`, or None after `stop`.
        self._own_us = self._reaped_us = self._reaped_bytes = 0  # The kernel's counters at that time.
        self._children_us: dict[int, int] = {}  # The CPU time of each live descendant when a job last ended, by pid.
        self._old_peak = 0  # The peak of earlier jobs, if the kernel does not let the meter reset it.
        self._sampled_bytes = 0  # The largest sample of the memory.
        self._runner = 0  # The pid of the process that starts the command, if the job runs a command.
        self._command = Used()  # What the runner has reported for that command.
        # Whether the peak has been read since it was last reset, and since the last `start`.
        self._was_read = self._was_read_in_series = True

    def enable(self, publish: Callable[[Used], None] | None = None) -> None:
        """Start measuring. `publish` gets each sample, so that it can be kept where it survives a crash."""
        self._is_enabled = True
        self._publish = publish
        thread = threading.Thread(target=self._sample_forever, name="penstock meter", daemon=True)
        thread.start()

    def start(self) -> None:
        # Reset the peak again, because the last `lap` came before the previous jobs' arguments were freed.
        self._was_read = self._was_read_in_series
        self._was_read_in_series = False
        self.lap()
        if self._is_asleep:
            self._woken.set()

    def lap(self) -> None:
        """Start measuring the next job: read the CPU counters, and reset the peak memory if it has been used."""
        if not self._is_enabled:
            return
        self._own_us, self._reaped_us, self._reaped_bytes = _read_counters()
        with self._lock:
            self._since_s = time.perf_counter()
            self._runner = 0
            if self._was_read or self._sampled_bytes:
                # `_reset_peak` returns 0, or the old peak if the kernel does not allow a reset.
                self._was_read, self._sampled_bytes, self._old_peak = False, 0, _reset_peak()
                if self._publish is not None:
                    self._publish(Used())

    def stop(self) -> None:
        self._since_s = None

    def record_command_start(self, runner: int, earlier_us: int) -> None:
        """Count only the descendants of the process `runner`, whose earlier commands have used `earlier_us`."""
        with self._lock:
            self._runner = runner
            self._children_us = {runner: earlier_us}
            self._sampled_bytes = 0
            self._command = Used()

    def record_command_end(self, cpu_us: int, peak_bytes: int) -> None:
        """Record what the kernel has reported for the processes of a command."""
        self._command = Used(cpu_us, peak_bytes)

    def forget(self, runner: int) -> None:
        """Note that the process `runner` has been reaped."""
        self._children_us = {pid: cpu_us for pid, cpu_us in self._children_us.items() if pid != runner}

    def read_usage(self, started_s: float | None = None) -> Used:
        """Return the CPU time and the peak memory of the job that has just ended. Both are None for a tiny job.

        `started_s` is its start by `time.perf_counter`, if tiny jobs have preceded it since the last `start` or `lap`.
        """
        since_s = self._since_s
        if since_s is None or time.perf_counter() - since_s < MEASURED_S:
            return Used()
        if self._runner:  # The job has run a command, whose CPU time the runner has reported.
            return Used(self._command.cpu_us, self.peak_bytes())

        children = _read_children_cpu()
        cpu_us = self._cpu_us(children)
        self._children_us = children
        # Subtract the time that the preceding tiny jobs have taken.
        earlier_us = 0 if started_s is None else max(0, int(1e6 * (started_s - since_s)))
        return Used(max(0, cpu_us - earlier_us), self.peak_bytes())

    def peak_bytes(self) -> int | None:
        """Return the peak memory since the last `start` or `lap`, or None if it is unknown."""
        # Note that the peak has been used, so that it is reset before the next job.
        self._was_read = self._was_read_in_series = True
        if not self._is_enabled:
            return None
        if self._runner:  # The job has run a command.
            # A new process starts with the peak of its parent, so only a value more than 1 MiB above that peak can be
            # the command's. A result of 0 means that nothing was measured.
            reported_bytes = self._command.memory_bytes or 0
            return (
                max(
                    self._sampled_bytes,
                    reported_bytes if reported_bytes > system.peak_bytes(self._runner) + (1 << 20) else 0,
                )
                or None
            )

        # Take the largest of this process's peak, the samples, and the peak of the children that have exited. A peak
        # that has not risen belongs to an earlier job, so it does not count.
        process_bytes = system.peak_bytes()
        reaped_bytes = system.MAXRSS_BYTES * getrusage(RUSAGE_CHILDREN).ru_maxrss
        process_bytes = process_bytes if process_bytes > self._old_peak else system.resident_bytes(os.getpid())
        return max(process_bytes, self._sampled_bytes, reaped_bytes if reaped_bytes > self._reaped_bytes else 0) or None

    def _cpu_us(self, children: dict[int, int]) -> int:
        own_us, reaped_us, _ = _read_counters()
        # A child that is older than this job has used some of its time for earlier jobs.
        children_us = reaped_us - self._reaped_us + sum(children.values()) - sum(self._children_us.values())
        return max(0, own_us - self._own_us) + max(0, children_us)

    def _sample_forever(self) -> None:
        """Sample the memory of the running job in a loop, and sleep while there are no jobs. Runs in a thread."""
        idle_samples = 0
        pause_s = SAMPLE_S
        children = dict[int, int]()
        while True:
            time.sleep(pause_s)
            self.before_sample()
            since_s = self._since_s
            cpu_before_s = time.thread_time()
            idle_samples = idle_samples + 1 if since_s is None else 0
            if idle_samples >= IDLE_SAMPLES:
                self._sleep()
            elif since_s is not None and time.perf_counter() - since_s >= MEASURED_S:
                children = self._sample(since_s, children)
            # Pause for longer if sampling is slow, so that it takes only a small share of the CPU.
            pause_s = max(SAMPLE_S, PAUSE_FACTOR * (time.thread_time() - cpu_before_s))

    @property
    def running_s(self) -> float:
        """The seconds for which the current job has run, or 0 if there is none."""
        return 0.0 if (since_s := self._since_s) is None else time.perf_counter() - since_s

    def _sleep(self) -> None:
        self._is_asleep = True
        if self._since_s is None:  # Check again, because `start` may not have seen the flag.
            self._woken.wait()
        self._is_asleep = False
        self._woken.clear()

    def _sample(self, since_s: float, previous_children: dict[int, int]) -> dict[int, int]:
        """Sample the memory of the job that started at `since_s`, and keep the sample if it is the largest so far.

        Return the CPU time of each live descendant, by pid. `previous_children` is the result of the previous call.
        """
        children = _read_children_cpu()
        runner = self._runner
        # Collect candidates for the peak in `sizes`: first the peak of each process that this job has started. If the
        # job runs a command, only the descendants of the runner count, and `[1:]` drops the runner itself. A pid in
        # `_children_us` belongs to an earlier job.
        pids = [*system.with_descendants([runner])][1:] if runner else [*children]
        sizes = [system.peak_bytes(pid) for pid in pids if pid not in self._children_us]
        if runner:  # Until the command has started, its process shows the peak of the runner.
            sizes = [size for size in sizes if size != system.peak_bytes(runner)]

        # Then the memory of all processes together. A brand-new child is left out, because it may still use its
        # parent's address space, which would then be counted twice.
        shared_pids = [pid for pid in pids if pid in previous_children] + ([] if runner else [os.getpid()])
        if len(shared_pids) > 1:
            sizes.append(sum([system.proportional_bytes(pid) for pid in shared_pids]))
        # Last, this process's own peak, or its current size if the peak is still the peak of an earlier job.
        if not runner:
            peak = system.peak_bytes()
            sizes.append(peak if peak > self._old_peak else system.resident_bytes(os.getpid()))

        cpu_us = self._cpu_us(children)
        with self._lock:
            if (self._since_s, self._runner) == (since_s, runner):  # The same job is still running.
                self._sampled_bytes = max(self._sampled_bytes, *sizes, 0)
                if self._publish is not None and self._sampled_bytes:
                    self._publish(Used(cpu_us, self._sampled_bytes))
        return children


meter: Final = JobMeter()


def wall_us(at_s: float, now_s: float) -> int:
    """Convert a time on another clock, which now shows `now_s`, to microseconds since 1970."""
    return time.time_ns() // 1000 - int(1e6 * (now_s - at_s))


def total_cpu_us() -> int:
    """Return the CPU time of this process and of the children that it has waited for."""
    return sum(_read_counters()[:2])


def _read_counters() -> tuple[int, int, int]:
    """Return the CPU time of this process, and the CPU time and peak memory of the children that it has waited for."""
    reaped = getrusage(RUSAGE_CHILDREN)
    return time.process_time_ns() // 1000, int(1e6 * (reaped[0] + reaped[1])), system.MAXRSS_BYTES * reaped.ru_maxrss


def _read_children_cpu() -> dict[int, int]:
    """Return the CPU time in microseconds of each live descendant of this process, by pid."""
    if not system.has_children():
        return {}
    return {pid: system.cpu_and_memory(pid)[0] // 1000 for pid in [*system.with_descendants([os.getpid()])][1:]}


def _reset_peak() -> int:
    """Reset the peak memory of this process and return 0, or return the peak if it cannot be reset."""
    return 0 if system.reset_peak() else system.peak_bytes()
