"""Fixtures for tests that use Penstock from a directory of their own."""

from kit.desk import desk, shared_daemon  # noqa: F401
