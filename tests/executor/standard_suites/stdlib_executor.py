"""The tests of Python's standard library for `ProcessPoolExecutor`, with `Executor.local()`."""

import multiprocessing
import unittest
from concurrent.futures import BrokenExecutor
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest
from chosen import leave_out
from test import test_concurrent_futures as cases

import penstock

if hasattr(cases, "__path__"):  # Later releases of Python have split the module into a package.
    PARTS = [
        "util",
        "test_init",
        "test_shutdown",
        "test_wait",
        "test_as_completed",
        "test_process_pool",
        "test_deadlock",
    ]
    modules = [import_module(f"{cases.__name__}.{part}") for part in PARTS]
    cases = SimpleNamespace(**{name: value for module in modules for name, value in vars(module).items()})

EXCLUDED = {
    "looks at the processes, threads or queues of the executor, which are not public": [
        "test_processes_terminate", "test_context_manager_shutdown", "test_del_shutdown", "test_shutdown_no_wait",
        "test_killed_child", "test_idle_process_reuse_one", "test_idle_process_reuse_multiple", "test_saturation",
        "test_max_tasks_per_child", "test_max_tasks_per_child_defaults_to_spawn_context",
        "test_python_finalization_error", "test_shutdown_deadlock_pickle",
        "test_gh105829_should_not_deadlock_if_wakeup_pipe_full",
    ],
    "starts a program that creates a ProcessPoolExecutor by its name": [
        "test_interpreter_shutdown", "test_submit_after_interpreter_shutdown", "test_hang_issue39205",
        "test_hang_gh83386", "test_hang_gh94440",
    ],
    "expects the traceback as a private exception of the standard library": ["test_traceback"],
    "expects that a call can no longer be cancelled as soon as submit() returns": ["test_cancel_futures"],
    "expects a call that cannot be pickled to fail its future, but submit() raises": ["test_error_at_task_pickle"],
    "expects a pickle that cannot be loaded to break the pool, but only its own future fails": [
        "test_error_at_task_unpickle", "test_exit_at_task_unpickle",
        "test_error_during_result_unpickle_in_result_handler",
    ],
    "expects a future to raise the SystemExit of a worker, but it raises JobFailed": [
        "test_exit_during_func_exec_on_worker", "test_exit_during_result_pickle_on_worker",
    ],
    "is for Windows": ["test_max_workers_too_large"],
}  # fmt: skip


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    names = {item.name for item in items}  # they differ between the patch releases of Python
    leave_out(items, {reason: names & {*some} for reason, some in EXCLUDED.items()})


class WithLocal(cases.ExecutorMixin):
    worker_count = 3  # Each test starts its own workers, and no test needs more.

    @staticmethod
    def executor_type(max_workers: int | None = None, mp_context: object = None, **options: Any) -> penstock.Executor:
        return penstock.Executor.local(max_workers=max_workers, **options)

    def get_context(self) -> multiprocessing.context.BaseContext:
        return multiprocessing.get_context("spawn")


class TestInitializer(cases.InitializerMixin, WithLocal, unittest.TestCase):
    pass


class TestFailingInitializer(WithLocal, unittest.TestCase):
    def test_initializer(self) -> None:
        """The original also expects a record in a logger of `concurrent.futures`."""
        with self.executor_type(1, initializer=cases.init_fail) as executor, pytest.raises(BrokenExecutor):
            executor.submit(cases.get_init_status).result()


class TestShutdown(WithLocal, cases.ProcessPoolShutdownTest, unittest.TestCase):
    pass


class TestWait(WithLocal, cases.WaitTests, unittest.TestCase):
    pass


class TestAsCompleted(WithLocal, cases.AsCompletedTests, unittest.TestCase):
    pass


class TestExecutor(WithLocal, cases.ProcessPoolExecutorTest, unittest.TestCase):
    pass


class TestDeadlock(WithLocal, cases.ExecutorDeadlockTest, unittest.TestCase):
    pass
