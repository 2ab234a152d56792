"""`make bench-console` measures what open pages cost."""

import asyncio

import open_pages
import pytest

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_the_cost_of_open_pages_is_measured() -> None:
    figures = asyncio.run(open_pages.measure(queues=60, jobs=600, seconds=2.5))
    assert figures.first_ms < 10_000  # the target is 1000 on an idle machine with 10,000 queues
    assert figures.event_bytes > 0
