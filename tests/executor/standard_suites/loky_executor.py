"""The tests of loky for its process executors, with executors of Penstock. The directory `tests` here is that of
loky."""

import os
import time
from typing import Any

import pytest
from chosen import leave_out

import penstock
from tests import _test_process_executor as cases

EXCLUDED = {
    "counts, kills or replaces the processes of the executor, or looks at attributes that are not public": [
        "test_interpreter_shutdown", "test_processes_terminate", "test_processes_terminate_on_executor_gc",
        "test_processes_crash_handling_after_executor_gc", "test_context_manager_shutdown", "test_del_shutdown",
        "test_shutdown_no_wait", "test_shutdown_and_kill_workers", "test_killed_child",
        "test_killed_child_with_cancelled_work_items", "test_exited_child", "test_worker_timeout",
        "test_memory_leak_protection", "test_reference_cycle_collection", "test_max_depth",
        "test_manager_thread_crash_breaks_executor", "test_feeder_error_hook_crash_breaks_executor",
    ],
    "starts a program that creates an executor of loky by its name": ["test_hang_gh94440", "test_hang_issue39205"],
    "gives options to new processes; the processes of a pool are there before the program": [
        "test_max_workers_negative", "test_serialization", "test_child_env_executor",
    ],
    "shares a multiprocessing.Event with its processes": ["test_first_exception", "test_timeout"],
    "expects the future, and not submit(), to say that an argument cannot be pickled": [
        "test_shutdown_with_pickle_error", "test_shutdown_with_sys_exit_at_pickle", "test_shutdown_deadlock_pickle",
    ],
    "expects the traceback of the worker as an exception of loky": ["test_traceback"],
    "makes 210 calls one after the other, and allows 5 s for them": ["test_submit_from_callback"],
    "sends 2 GB in one call, which `make drill-values` covers": ["test_no_failure_on_large_data_send"],
    "needs viztracer, tblib, or a module that not every Python has": [
        "test_viztracer_profiler", "test_viztracer_profiler_with_custom_init", "test_exception_cause_with_tblib",
        "test_no_deprecation_warning_is_raised_on_fork",
    ],
}  # fmt: skip


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    applies = {"test_max_workers_negative"} if os.environ.get("LOCAL_EXECUTORS") else set()
    leave_out(items, {reason: {*names} - applies for reason, names in EXCLUDED.items()})


class WithPool:
    """Stands for `ExecutorMixin` of loky, which also counts the processes of an executor."""

    worker_count = 5

    @pytest.fixture(autouse=True)
    def setup_method(self) -> Any:
        with self.executor_type() as self.executor:
            list(self.executor.map(time.sleep, [0.1] * self.worker_count))  # loky also starts its workers first
            yield

    def executor_type(self, max_workers: int | None = None, context: object = None) -> penstock.Executor:
        if os.environ.get("LOCAL_EXECUTORS"):
            return penstock.Executor.local(max_workers=self.worker_count if max_workers is None else max_workers)
        return penstock.Executor(os.environ["PENSTOCK_ENDPOINT"], pickled_results=True)


class TestShutdown(WithPool, cases.ExecutorShutdownTest):
    pass


class TestWait(WithPool, cases.WaitTests):
    pass


class TestAsCompleted(WithPool, cases.AsCompletedTests):
    pass


class TestExecutor(WithPool, cases.ExecutorTest):
    pass
