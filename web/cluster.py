"""Tracks the address of a broker with users, whose nodes may move while the web server runs."""

import asyncio
from collections.abc import Awaitable, Callable

from ..client.async_client import AsyncClient
from ..client.connection.closing import log
from ..client.connection.credentials import query_mechanism
from ..client.login.keys import get_published_address
from ..common.errors import PenstockError, Timeout
from ..protocol.users.addresses import Address


class Cluster:
    """The current address of a broker that has users.

    `read_address` is a function that reads the address again from where `penstock web` found it, such as the saved
    login.
    """

    def __init__(self, address: str, read_address: Callable[[], str | None] | None = None) -> None:
        self.address = Address.parse(address)
        self._read_address = read_address

    def update_address(self, client: AsyncClient) -> None:
        """Update the address from a client, whose connection is notified when the nodes change."""
        if client._connection.session.known_nodes.members_index > self.address.members_index:
            self.address = get_published_address(client._connection)

    async def is_reachable(self) -> bool:
        """Return whether any node of the broker answers.

        If none does and the broker has moved, its new address is tried too.
        """
        return await self._has_node() or (await self._has_moved() and await self._has_node())

    async def reach[T](self, connect: Callable[[str], Awaitable[T]]) -> T:
        """Call `connect` with the address. If it times out and the broker has moved, retry with the new address."""
        try:
            return await connect(str(self.address))
        except Timeout:
            if not await self._has_moved():
                raise
        return await connect(str(self.address))

    async def _has_node(self) -> bool:
        return any(
            await asyncio.gather(*(asyncio.to_thread(query_mechanism, endpoint) for endpoint in self.address.nodes))
        )

    async def _has_moved(self) -> bool:
        """Look for a new address of the same broker, and return whether one was found and adopted."""
        try:
            text = None if self._read_address is None else await asyncio.to_thread(self._read_address)
            address = self.address if text is None else Address.parse(text)
        except PenstockError as error:
            log.warning("cannot look up the broker's address: %s", error)
            return False

        # The realm identifies a cluster, so an address with another realm belongs to another broker.
        if address.realm != self.address.realm or address.nodes == self.address.nodes:
            return False
        self.address = address
        return True
