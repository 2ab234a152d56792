"""Guesses of one user's password from many addresses."""

import asyncio
from types import SimpleNamespace

import pytest

from penstock.common.errors import Unauthenticated
from penstock.web import attempts


def test_guesses_from_changing_addresses_are_slowed_and_the_user_still_logs_in(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    clock = SimpleNamespace(monotonic=lambda: 1000.0)
    give_way = asyncio.sleep

    async def pause(seconds: float) -> None:
        pauses.append(seconds)
        await give_way(0)

    async def log_in(tries: attempts.Attempts, user: str, host: str, is_right: bool = True) -> None:
        async with tries.attempt(user, host):
            await give_way(0)
            if not is_right:
                raise Unauthenticated("wrong")

    async def story() -> None:
        tries = attempts.Attempts()
        await log_in(tries, "ana", "home")
        guesses = [log_in(tries, "ana", f"forged {number}", False) for number in range(attempts.REFUSED_MAX + 21)]
        *refusals, at_new_host = await asyncio.gather(*guesses, log_in(tries, "ana", "hotel"), return_exceptions=True)
        assert ({type(each) for each in refusals}, at_new_host) == ({Unauthenticated}, None)
        assert pauses == [attempts.USER_PAUSE_S] * 21
        pauses.clear()
        await log_in(tries, "ana", "home")
        await log_in(tries, "bob", "office")
        clock.monotonic = lambda: 2000.0
        await log_in(tries, "ana", "train")
        assert not pauses

    monkeypatch.setattr(attempts, "time", clock)
    monkeypatch.setattr(attempts.asyncio, "sleep", pause)
    asyncio.run(story())
