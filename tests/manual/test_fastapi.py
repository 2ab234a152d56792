"""The application of docs/integrations/fastapi.md passes the test that the page shows."""

import sys

import pytest
from kit.examples import write_files

pytestmark = pytest.mark.slow


def test_the_page_about_fastapi(desk):
    write_files("integrations/fastapi.md", desk.directory)
    assert "1 passed" in desk.run(sys.executable, "-m", "pytest", "-q", "-p", "no:xdist", PYTEST_ADDOPTS="").stdout
