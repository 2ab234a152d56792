"""The errors for calls that other libraries' clients have."""

import asyncio
import inspect

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon


def test_an_awaited_connect_names_connect_async(daemon: PrivateDaemon) -> None:
    async def main() -> None:
        with pytest.raises(TypeError, match="connect_async"):
            await penstock.connect(daemon.endpoint)
        with pytest.raises(TypeError, match="connect_async"):
            async with penstock.connect(daemon.endpoint):
                pass
        with penstock.connect(daemon.endpoint) as client:
            assert not inspect.isawaitable(client)
        (await asyncio.to_thread(penstock.connect, daemon.endpoint)).close()
        (await asyncio.sleep(0, penstock.connect(daemon.endpoint))).close()

    asyncio.run(main())


@pytest.mark.parametrize("kind", [penstock.Client, penstock.AsyncClient])
@pytest.mark.parametrize(("guess", "right"), [("publish", "producer"), ("subscribe", "consumer")])
def test_a_guessed_method_names_the_right_call(kind: type, guess: str, right: str) -> None:
    with pytest.raises(AttributeError, match=rf"client\.{right}\("):
        getattr(object.__new__(kind), guess)
    assert not hasattr(kind, guess)
