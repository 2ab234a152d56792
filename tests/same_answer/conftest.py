"""Fixtures for scripts whose answers are compared with a control. runner.py explains how the scripts are written."""

from pathlib import Path

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from same_answer.runner import Comparison, Study


@pytest.fixture
def same(tmp_path: Path) -> Comparison:
    return Comparison(tmp_path)


@pytest.fixture
def study(tmp_path: Path) -> Study:
    return Study(tmp_path)
