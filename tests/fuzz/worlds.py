"""What is attacked, and by whom: a broker without users, and one with users, by those who have no key or no right."""

import contextlib
import math
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from random import Random

import zmq

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.login.keys import log_in
from penstock.common.sockets.curve import pair_of, raw
from penstock.protocol.users.addresses import Address, Token

from .actors import ACTORS, SECRET, Actor, WithoutRight
from .keys import Guesser, KeyTaker
from .without_key import WithoutKey

SETTINGS = '[storage]\nmap_size = "4GiB"\nmax_message = "64MiB"\n'


@dataclass(frozen=True)
class World:
    """`cost`: for how many of the FRAMES a message or connection of the attackers counts, since some take longer.
    `token`: of the honest client. `peak_max_bytes`: how much more memory than at the beginning the broker may need at
    any moment; `connect_max_s`: how long the honest client may need to connect. Who may use the broker may also keep it
    busy, and fill its memory for a while."""

    daemon: PrivateDaemon
    make_actors: Callable[[Random], list[Actor]]
    cost: int = 1
    token: str | None = None
    peak_max_bytes: float = math.inf
    connect_max_s: float = math.inf


@contextlib.contextmanager
def without_users() -> Iterator[World]:
    with PrivateDaemon(SETTINGS) as daemon:
        yield World(daemon, lambda random: _several(ACTORS, daemon.endpoint, random))


def _several(kinds: tuple[type[Actor], ...], endpoint: str, random: Random) -> list[Actor]:
    return [kind(endpoint, Random(random.random()), number) for number, kind in enumerate(kinds)]


@contextlib.contextmanager
def _with_users() -> Iterator[tuple[PrivateCluster, Token]]:
    """A cluster of one node, which has ports for other nodes, too."""
    with contextlib.closing(PrivateCluster(1, f"auth = true\n{SETTINGS}")) as cluster:
        daemon = cluster.nodes[1]
        daemon.start()
        address = Address.parse((daemon.data / "address").read_text())
        yield cluster, log_in(address, "admin", (daemon.data / "admin.login").read_text().strip())


@contextlib.contextmanager
def without_key() -> Iterator[World]:
    with _with_users() as (cluster, token):
        client, listen, publish = cluster._founders[1]
        ports = {client: zmq.DEALER, listen: zmq.DEALER, publish: zmq.SUB}

        def make_actors(random: Random) -> list[Actor]:
            return [
                WithoutKey(endpoint, Random(random.random()), number, kind, cluster.keys[1])
                for number, (endpoint, kind) in enumerate(ports.items())
            ]

        yield World(cluster.nodes[1], make_actors, 300, str(token), 50_000_000, 1.0)


@contextlib.contextmanager
def without_right() -> Iterator[World]:
    with _with_users() as (cluster, token):
        daemon = cluster.nodes[1]
        with penstock.connect(token=str(token)) as admin:
            admin.users.add(f"{SECRET.decode()}-ana", "four random words", ["manager"])
            admin.users.add("eve", "four random words", ["other"])
            eve = Token.parse(admin.users.add_token("eve", user="eve"))

        known = [raw(cluster.keys[1]), raw(pair_of(token.secret).public)]  # of the node, and of the honest client

        def make_actors(random: Random) -> list[Actor]:
            actors: list[Actor] = [
                WithoutRight(daemon.endpoint, Random(random.random()), number, eve) for number in range(4)
            ]
            actors.append(KeyTaker(daemon.endpoint, Random(random.random()), 4, eve, known))
            return [*actors, Guesser(daemon.endpoint, Random(random.random()), 5, eve)]

        yield World(daemon, make_actors, 5, str(token))


WORLDS: dict[str, Callable[[], AbstractContextManager[World]]] = {
    "without users": without_users, "without a key": without_key, "without a right": without_right,
}  # fmt: skip
