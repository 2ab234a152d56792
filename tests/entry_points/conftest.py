"""Fixtures for the tests of the ways to submit a task."""

from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.testing.fixtures import broker, client  # noqa: F401
