"""Translates the names under which commands show a host into the name that its pools report.

A pool reports its machine's host name. `cluster status` and `health` show a node by its address instead, and
`token list` shows the name with which a host has joined.
"""

from contextlib import suppress
from dataclasses import replace

from ...client import Client
from ...client.alerts import host_of
from ...client.types.cluster_info import MemberInfo
from ...common.errors import PenstockError, PermissionDenied
from ...common.text.endpoints import is_same_host, parse
from ..common.options import Options
from .pool_host import find_tokens

NODE_TIMEOUT_S = 3.0


def find_machine_names(options: Options, client: Client, host: str) -> list[str]:
    """Return the host names of the machines that are also known as `host`, as far as the user may see them."""
    names = set[str]()
    with suppress(PermissionDenied):
        for member in client.cluster().members:
            if any(is_same_host(host, name) for name in _list_names(member)):
                names.add(_fetch_machine_name(options, member))
    with suppress(PermissionDenied):
        # The name of a host's token ends with the host name of its machine.
        names.update(token_name.split()[-1] for token_name, _ in find_tokens(client, host))
    return sorted(names - {""})


def explain_unknown_host(client: Client, host: str) -> str:
    """Return a hint that says which name to use, because the broker has found nothing under the name `host`."""
    pools = client.pools()
    for pool in pools:
        if any(is_same_host(host, rank_host) for rank_host in pool.hosts):
            return f"{host} only has MPI ranks of the pool {pool.name} on {pool.host}, so give that pool or its host"

    hosts = ", ".join(sorted({pool.host for pool in pools})[:20])
    advice = "`penstock pool list` shows the names; for a node that is off, give the host name of its machine"
    return f"pools are running on {hosts}; {advice}" if hosts else f"no pool is running; {advice}"


def _list_names(member: MemberInfo) -> list[str]:
    """Return the names or addresses by which the other nodes and the clients know a node's host."""
    names = [host_of(member)]
    if member.endpoint and member.endpoint.startswith("tcp://"):
        names.append(parse(member.endpoint).host)
    return [name for name in names if name]


def _fetch_machine_name(options: Options, member: MemberInfo) -> str:
    """Ask a node for the host name of its machine. Return "" if it does not answer, or is too old to know."""
    if member.endpoint is not None:
        options = replace(options, endpoint=(member.endpoint,), timeout=min(NODE_TIMEOUT_S, options.connect_timeout_s))
    try:
        with options.connect(read_only=True) as client:
            status = client.status()
    except PenstockError:  # The caller reports that the host is unknown.
        return ""
    return str(status.get("host", "")) if status["node"] == member.node else ""
