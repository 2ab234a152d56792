"""A new site for each test, so that no test sees the files, processes or Slurm jobs of another. It takes a second."""

from collections.abc import Iterator

import pytest
from hpc.site import Site, why_not


@pytest.fixture
def site() -> Iterator[Site]:
    if reason := why_not():
        pytest.skip(reason)
    with Site() as site:
        yield site
