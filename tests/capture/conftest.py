"""Fixtures for scripts whose answers are compared with a control. kit/same_answer.py explains these scripts."""

from pathlib import Path

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.same_answer import Comparison, Study


@pytest.fixture
def same(tmp_path: Path) -> Comparison:
    return Comparison(tmp_path)


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path)
