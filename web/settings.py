"""The startup settings of `penstock web`."""

from collections.abc import Callable
from dataclasses import dataclass

LOCAL_NAMES = frozenset(("localhost",))


@dataclass(frozen=True)
class Settings:
    """The settings of the web server.

    - `endpoints` are the endpoints of a broker without users. `key` is then the secret in the URL that `penstock web`
      prints, and grants full access.
    - `address` is the address of a broker with users. `read_address` finds the address again if no node answers.
    - `hosts` are the names under which browsers may reach the server, in addition to IP addresses.
    - `root_path` is the path under which a reverse proxy serves the application, such as "/penstock".
    - `origins` are the sites, such as "https://lab.example", whose scripts may send requests with a token.
    - `trace_url` is the URL of a trace viewer, with "{trace}" in place of the trace id.
    - `behind_proxy` says that all requests come through a reverse proxy, which reports the client's address.
    """

    endpoints: tuple[str, ...]
    address: str | None = None
    key: str = ""
    hosts: frozenset[str] = LOCAL_NAMES
    root_path: str = ""
    origins: tuple[str, ...] = ()
    trace_url: str = ""
    behind_proxy: bool = False
    read_address: Callable[[], str | None] | None = None
