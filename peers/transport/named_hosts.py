"""Resolves the addresses of other nodes that are configured by host name.

libzmq is given IP addresses, not names. A name is resolved again as long as there is no connection, because it may
point elsewhere by then, or have another address that answers.
"""

import time
from collections.abc import Mapping

from ...common.sockets.host_search import HostSearch
from ...common.text.endpoints import parse, parse_ip_address

POLL_INTERVAL_S = 0.02  # The interval between checks for finished lookups.
# The delays before a host name is looked up again: after a successful lookup, and after a failed lookup.
REFRESH_S = 2.0
RETRY_S = 0.5


class NamedHosts:
    """Tracks the IP addresses of nodes with host names. `reasons` says, by endpoint, why the last lookup failed."""

    def __init__(self) -> None:
        self.reasons: dict[str, str] = {}
        self._hosts: dict[str, str] = {}  # Maps an endpoint to the IP address of its host.
        self._searches: dict[str, HostSearch] = {}
        self._next_s: dict[str, float] = {}  # When to look up each endpoint again.
        self._next_poll_s = 0.0

    def resolve(self, endpoint: str, listen: str) -> str | None:
        """Return `endpoint` with its host name resolved, or None if the address is not known yet.

        `listen` is the main endpoint of the same node, whose lookup is used, and started if necessary. An endpoint
        without a host name, or with another host than `listen`, is returned unchanged.
        """
        parsed = parse(endpoint)
        host = self._hosts.get(listen)
        if not parsed.is_name or parsed.host != parse(listen).host:
            return endpoint
        if host is not None:
            return str(parsed._replace(host=host))
        if listen not in self._searches:
            self._searches[listen] = HostSearch.of(listen)
        return None

    def poll_moved(self, missing: Mapping[int, str]) -> list[int]:
        """Return the nodes whose address has been found or has changed, so that the caller can reconnect.

        `missing` maps each disconnected node to the endpoint on which it listens.
        """
        now_s = time.monotonic()
        if now_s < self._next_poll_s:
            return []
        self._next_poll_s = now_s + POLL_INTERVAL_S
        return [node for node, listen in missing.items() if parse(listen).is_name and self._has_moved(listen, now_s)]

    def _has_moved(self, listen: str, now_s: float) -> bool:
        """Advance the lookup of an endpoint's host name, and return whether it has just found a new address.

        This starts a lookup if one is due, or collects the result of a finished one and updates `reasons`.
        """
        search = self._searches.get(listen)
        if search is None:
            if now_s >= self._next_s.get(listen, 0.0):
                self._searches[listen] = HostSearch.of(listen)
            return False
        if not search.is_done:
            return False

        del self._searches[listen]
        search.close()
        self._next_s[listen] = now_s + (RETRY_S if search.resolved_endpoint is None else REFRESH_S)
        if search.resolved_endpoint is None:
            self.reasons[listen] = search.failure_reason
            return False

        old_host = self._hosts.get(listen)
        new_host = search.resolved_endpoint.host
        self._hosts[listen] = new_host
        address = parse_ip_address(new_host)
        # The node is still unreachable at the same loopback address, which suggests a wrong entry in /etc/hosts.
        if old_host == new_host and address is not None and address.is_loopback:
            self.reasons[listen] = f"on this machine, {parse(listen).host} is {new_host}: see /etc/hosts"
        else:
            self.reasons.pop(listen, None)
        return old_host != new_host

    def close(self) -> None:
        for search in self._searches.values():
            search.close()
