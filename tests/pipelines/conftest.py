"""Fixtures for tests of pipelines."""

from kit.desk import desk, shared_daemon  # noqa: F401
