"""Fixtures for tests that use Penstock from a directory of their own."""

from kit.desk import desk, shared_daemon  # noqa: F401
from kit.django_project import project  # noqa: F401

from penstock.testing.fixtures import broker, client  # noqa: F401
