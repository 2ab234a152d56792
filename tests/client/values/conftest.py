"""These tests use a broker in their own process, or run programs in a directory of their own."""

from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.testing.fixtures import broker, client  # noqa: F401
