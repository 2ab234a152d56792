"""Fixtures for tests of MPI calls and of `Executor.cluster` without a real batch system."""

from kit.desk import desk, shared_daemon  # noqa: F401
