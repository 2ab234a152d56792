"""A temporary replicated broker for a command or a test, running on loopback addresses."""

import shutil
import tempfile
import time
import tomllib
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...common.errors import AlreadyExists, PenstockError, Timeout
from ...peers import node_address
from .node_folder import KEY_FILE, node_token, peer_tables
from .ports import ReservedPorts
from .private_daemon import CONNECT_S, POLL_S, START_S, PrivateDaemon
from .processes import Started

if TYPE_CHECKING:
    from ...client.types.cluster_info import ClusterInfo

QUERY_TIMEOUT_S: Final = 0.5  # Seconds to wait for a node that may be down.
NO_KEYS: Final[Mapping[int, str]] = {}
Address = tuple[str, str, str]  # The `client`, `listen` and `publish` endpoints of a [[cluster.peer]].


class PrivateCluster(Started):
    """A context manager that runs a replicated broker with `size` nodes, numbered from 1, and waits for a primary.

    `settings` is appended to each node's daemon.toml, and must not contain [node] or [cluster]. Without `folder`, a
    temporary directory is used and removed on exit. If `folder` already holds a cluster, that cluster is restarted with
    its original size, and AlreadyExists is raised if it is still running. With `curve`, the nodes have keys, as they do
    after `penstock init`.
    """

    def __init__(self, size: int = 3, settings: str = "", folder: Path | None = None, curve: bool = True) -> None:
        self._is_temporary = folder is None
        self.folder = Path(tempfile.mkdtemp(prefix="penstock-")) if folder is None else folder
        self._settings = settings
        self._curve = curve
        self.keys: dict[int, str] = {}  # The public key of each node.
        self._ports = ReservedPorts()
        # The addresses of the cluster's first nodes, by node number. An earlier cluster in the directory keeps its own.
        self._founders = self._restore_addresses() or {node: self._new_address(node) for node in range(1, size + 1)}
        for node in self._founders:
            self._make_directory(node)
        self.nodes = {node: self._make_daemon(node, self._founders) for node in self._founders}

    @property
    def endpoints(self) -> list[str]:
        """The client endpoints of all nodes in order, including nodes that are down."""
        return [daemon.listen for daemon in self.nodes.values()]

    def start(self) -> None:
        """Start all nodes that are down, and wait until all nodes follow one primary."""
        launched = [(daemon, daemon.launch()) for daemon in self.nodes.values() if not daemon.running]
        for daemon, process in launched:
            daemon.await_start(process)
        self.settle()

    def add(self, node: int, instead_of: int | None = None) -> Address:
        """Start an additional node, which is not yet a member, and return its addresses. Its public key is in `keys`.

        `instead_of` is a lost node whose addresses and key the new node takes over.
        """
        peers = dict(self._founders)
        self._make_directory(node)
        if instead_of is None:
            peers[node] = self._new_address(node)
        else:
            peers[node] = peers.pop(instead_of)
            if self._curve:
                shutil.copy(self._node_directory(instead_of) / KEY_FILE, self._node_directory(node) / KEY_FILE)
                self.keys[node] = self.keys[instead_of]

        self.nodes[node] = self._make_daemon(node, peers, join=True)
        self.nodes[node].start()
        return peers[node]

    def give_keys(self) -> None:
        """Give all nodes keys by rewriting their configuration. The nodes must be stopped."""
        self._curve = True
        for node in self.nodes:
            self._make_directory(node)
        self.nodes = {node: self._make_daemon(node, self._founders) for node in self.nodes}

    def info(self, node: int) -> ClusterInfo | None:
        """Return one node's view of the cluster, or None if the node does not answer."""
        from ...client import connect

        daemon = self.nodes[node]
        if not daemon.running:
            return None
        try:
            token = node_token(daemon.data, daemon.folder / KEY_FILE)
            token_text = None if token is None else str(token)  # If the broker has users, this query needs a key.
            with connect(daemon.listen, token=token_text, read_only=True, retry_for=QUERY_TIMEOUT_S) as client:
                return client.cluster()
        except PenstockError:
            return None  # The node is starting or stopping.

    def primary(self) -> int | None:
        """Return the number of the primary node, or None if there is currently no primary."""
        infos = [info for node in self.nodes if (info := self.info(node)) is not None and info.role == "primary"]
        # A former primary may not know yet that another node was elected: the highest term counts.
        return max(infos, key=lambda info: info.term).node if infos else None

    def settle(self, timeout_s: float = START_S, lag_max: int = 1000) -> int:
        """Wait until all running nodes follow one primary and lag by at most `lag_max` entries. Return the primary."""
        primary = 0

        def is_settled() -> bool:
            """Return whether all running members have caught up with a primary, and store its number in `primary`."""
            nonlocal primary
            primary = self.primary() or 0
            info = self.info(primary) if primary else None
            if info is None:
                return False
            members = {member.node: member for member in info.members}
            running = [node for node, daemon in self.nodes.items() if daemon.running and node in members]
            # `match` is the last log entry that a node has. It is 0 until the primary has found that out.
            return all(
                members[node].connected and members[node].match and (members[node].lag or 0) <= lag_max
                for node in running
            )

        wait_until(is_settled, f"the nodes in {self.folder} did not agree on a primary", timeout_s)
        return primary

    def close(self) -> None:
        with ExitStack() as stack:
            if self._is_temporary:
                stack.callback(shutil.rmtree, self.folder, ignore_errors=True)
            stack.callback(self._ports.close)
            for daemon in self.nodes.values():
                stack.callback(daemon.close)

    def _restore_addresses(self) -> dict[int, Address]:
        """Return the nodes of an earlier cluster in this directory, and reserve their old addresses."""
        file = self._node_directory(1) / "daemon.toml"
        if not file.exists():
            return {}

        peers = tomllib.loads(file.read_text(encoding="utf-8")).get("cluster", {}).get("peer", ())
        addresses = {peer["id"]: (peer["client"], peer["listen"], peer["publish"]) for peer in peers}
        try:
            for endpoint in chain.from_iterable(addresses.values()):
                self._ports.reserve(endpoint)
        except AlreadyExists as error:
            self._ports.close()
            hint = "if another program is already using this data, stop it, or take another directory"
            raise AlreadyExists(f"{error.message}, where {self.folder} has a node", hint) from error
        return addresses

    def _new_address(self, node: int) -> Address:
        reserve = self._ports.endpoint if self._is_temporary else self._ports.lasting_endpoint
        return reserve(), reserve(), reserve()

    def _make_daemon(self, node: int, peers: dict[int, Address], join: bool = False) -> PrivateDaemon:
        text = configuration(node, peers, join, self.keys) + self._settings
        return PrivateDaemon(text, self._node_directory(node), listen=peers[node][0])

    def _node_directory(self, node: int) -> Path:
        return self.folder / f"node-{node}"

    def _make_directory(self, node: int) -> None:
        self._node_directory(node).mkdir(parents=True, exist_ok=True)
        if self._curve:
            from ...common.sockets.curve import make_keys, read_keys

            file = self._node_directory(node) / KEY_FILE
            self.keys[node] = (read_keys if file.exists() else make_keys)(file).public


def configuration(node: int, peers: dict[int, Address], join: bool = False, keys: Mapping[int, str] = NO_KEYS) -> str:
    """Return one node's daemon.toml, without the data directory. Traffic is encrypted if public `keys` are given."""
    _, listen, publish = peers[node]
    lines = ["[node]", f"id = {node}", "[cluster]", f'listen = "{listen}"', f'publish = "{publish}"']
    lines += ["join = true"] if join else []
    lines += peer_tables((peer, node_address.Address(*address, keys.get(peer, ""))) for peer, address in peers.items())
    lines += ["[security]", "curve = true"] if keys else []
    return "\n".join([*lines, ""])


def wait_until(condition: Callable[[], object], message: str, timeout_s: float = CONNECT_S) -> None:
    """Wait until `condition` is true. After `timeout_s` seconds, raise Timeout with the message `message`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise Timeout(f"{message} within {timeout_s:g} s")
        time.sleep(POLL_S)
