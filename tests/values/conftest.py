"""Fixtures for tests of large values and of blocks of calls."""

from kit.desk import desk, shared_daemon  # noqa: F401
