"""What `penstock web` was told when it started."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

LOCAL_NAMES = frozenset(("localhost",))


@dataclass(frozen=True)
class Settings:
    """`endpoints`: of a broker without users, and then `key` is the secret in the link that the command prints: whoever
    has it may do everything. `address`: of a broker with users, who log in; `look`: finds it again when no node answers
    there. `hosts`: the names under which browsers may reach this process, beside IP addresses. `root_path`: where a
    reverse proxy has put it, such as "/penstock". `origins`: the web sites, such as "https://lab.example", whose
    scripts may send requests with a token. `trace_url`: where people look at traces, with "{trace}" in the place of the
    id. `behind_proxy`: all requests come through a reverse proxy, which says whose they are."""

    endpoints: tuple[str, ...]
    address: str | None = None
    key: str = ""
    hosts: frozenset[str] = LOCAL_NAMES
    root_path: str = ""
    origins: tuple[str, ...] = ()
    trace_url: str = ""
    behind_proxy: bool = False
    look: Callable[[], str | None] | None = None
