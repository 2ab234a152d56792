"""The API routes for nodes, pools and clients."""

from typing import Any

from ...client.types.cluster_info import ClusterInfo
from ...client.types.info import PoolInfo
from ...client.types.users import ClientInfo
from ..access import Caller
from .answers import Api, Page
from .kinds import Id

api = Api("cluster")


@api.get("/cluster")
async def describe_cluster(client: Caller) -> ClusterInfo:
    """List the broker's nodes as the primary sees them."""
    return await client.cluster()


@api.get("/status")
async def status(client: Caller) -> dict[str, Any]:
    """Return the status of the primary, in the same format as `penstock status --json`."""
    return await client.status()


@api.get("/pools")
async def list_pools(client: Caller) -> Page[PoolInfo]:
    """List the running pools and what each of their ranks is doing."""
    return Page(await client.pools())


@api.get("/clients")
async def list_clients(client: Caller) -> Page[ClientInfo]:
    """List the connected clients."""
    return Page(await client.users.clients())


@api.delete("/clients/{id}", status_code=204)
async def kick_client(id: Id, client: Caller) -> None:
    """Disconnect a client and release its leases."""
    await client.users.kick_client(id)
