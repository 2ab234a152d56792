"""Nodes, pools and clients over HTTP."""

from __future__ import annotations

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
    """The nodes, as the primary sees them."""
    return await client.cluster()


@api.get("/status")
async def status(client: Caller) -> dict[str, Any]:
    """The state of the primary, as `penstock status --json` prints it."""
    return await client.status()


@api.get("/pools")
async def list_pools(client: Caller) -> Page[PoolInfo]:
    """The pools that run, and what their ranks do."""
    return Page(await client.pools())


@api.get("/clients")
async def list_clients(client: Caller) -> Page[ClientInfo]:
    """The clients that are connected."""
    return Page(await client.users.clients())


@api.delete("/clients/{id}", status_code=204)
async def kick_client(id: Id, client: Caller) -> None:
    """Cut the connections of a client, and release what it has leased."""
    await client.users.kick_client(id)
