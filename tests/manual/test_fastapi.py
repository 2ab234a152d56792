"""The application of docs/integrations/fastapi.md passes the test that examples/recipes.md shows."""

import sys

import pytest
from kit.examples import write_files, write_recipe

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_the_page_about_fastapi(desk):
    write_files("integrations/fastapi.md", desk.directory)
    write_recipe("test_orders.py", desk.directory)
    assert "1 passed" in desk.run(sys.executable, "-m", "pytest", "-q", "-p", "no:xdist", PYTEST_ADDOPTS="").stdout
