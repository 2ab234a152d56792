"""Determines where a request comes from, even if it passed through a reverse proxy."""

import logging
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

from starlette.datastructures import Headers
from starlette.types import Scope

from .settings import Settings

log = logging.getLogger("penstock")

# IPv6 addresses are grouped by this prefix length, because one customer controls a whole /64 network.
NETWORK_BITS: Final = 64
ADVICE: Final = (
    "requests are arriving through a reverse proxy whose X-Forwarded-For header is not trusted: start with "
    "--behind-proxy, or all users' failed logins count against one host"
)
_FORWARDED = frozenset({b"x-forwarded-proto", b"x-forwarded-for"})


class Proxies:
    """Applies the X-Forwarded headers, but only from proxies that `penstock web` was configured to trust."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._has_advised = False

    def apply_forwarded_headers(self, scope: Scope) -> None:
        """Replace the client address and scheme in `scope` with those that a trusted proxy reports.

        If a local proxy reports a client address but is not trusted, log advice once.
        """
        if _FORWARDED.isdisjoint(dict(scope["headers"])):
            return

        # Only a configured proxy or a sender on this machine may be trusted. `scope["client"]` is (host, port) or None.
        address = _parse_address((scope.get("client") or ("",))[0])
        is_local = address is not None and address.is_loopback
        headers = Headers(scope=scope)
        is_behind_proxy = self._settings.behind_proxy
        if not (is_behind_proxy or is_local):
            return

        scheme = headers.get("x-forwarded-proto", "").strip().lower()
        # Trust X-Forwarded-Proto from local senders too. Forging it only makes the sender's own cookie less secure.
        if scheme in ("http", "https"):
            scope["scheme"] = scheme

        clients = headers.getlist("x-forwarded-for")
        if not clients:
            return
        # A root path is configured only for a reverse proxy, so it makes a local sender trusted too.
        if is_behind_proxy or self._settings.root_path:
            # Trust only the last address in X-Forwarded-For, which our proxy appended. Earlier addresses can be forged.
            client = _parse_address(clients[-1].rpartition(",")[2].strip())
            if client is not None:
                scope["client"] = (str(client), 0)
        elif not self._has_advised:
            self._has_advised = True
            log.warning(ADVICE)


def host_of(scope: Scope) -> str:
    """Return the request's origin for rate limiting: an IPv4 address or an IPv6 /64 network."""
    return _origin_of((scope.get("client") or ("",))[0])


@lru_cache(maxsize=128)
def _origin_of(host: str) -> str:
    address = _parse_address(host)
    if isinstance(address, IPv6Address):
        return str(ip_network((int(address), NETWORK_BITS), strict=False))
    return host if address is None else str(address)


@lru_cache(maxsize=128)
def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    """Parse an IP address, ignoring the port that some proxies append. Return None if it is invalid."""
    if text.startswith("["):  # "[IPv6]:port"
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:  # "IPv4:port"
        text = text.partition(":")[0]
    try:
        address = ip_address(text)
    except ValueError:
        return None
    # Convert an address such as ::ffff:192.0.2.1 to plain IPv4.
    return getattr(address, "ipv4_mapped", None) or address
