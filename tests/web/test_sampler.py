"""What open pages ask the broker."""

import asyncio
from typing import Any

import pytest

from penstock.web.callers import Turns
from penstock.web.console import sampler
from penstock.web.console.sampler import Sampler


class Broker:
    """Answers with the number of the question, after a moment."""

    def __init__(self) -> None:
        self.asked = 0

    async def ask(self) -> int:
        self.asked += 1
        number = self.asked
        await asyncio.sleep(0)
        return number


def test_what_several_pages_want_to_know_is_asked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sampler, "FRESH_S", 60)

    async def look() -> None:
        broker, pages = Broker(), Sampler(Any, Turns())
        assert await asyncio.gather(*(pages.fetch_cached("pools", broker.ask) for _ in range(5))) == [1] * 5
        assert await pages.fetch_cached("pools", broker.ask) == 1
        assert await pages.fetch_cached("nodes", broker.ask) == 2
        pages.forget()  # somebody has changed something
        assert await pages.fetch_cached("pools", broker.ask) == 3

    asyncio.run(look())


def test_old_answers_are_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sampler, "FRESH_S", 0)

    async def look() -> None:
        broker, pages = Broker(), Sampler(Any, Turns())
        assert [await pages.fetch_cached("pools", broker.ask) for _ in range(3)] == [1, 2, 3]

    asyncio.run(look())


def test_a_page_that_was_closed_does_not_take_the_answer_from_others() -> None:
    async def look() -> None:
        broker, pages = Broker(), Sampler(Any, Turns())
        first, second = (asyncio.create_task(pages.fetch_cached("pools", broker.ask)) for _ in range(2))
        await asyncio.sleep(0)
        first.cancel()
        assert await second == 1

    asyncio.run(look())
