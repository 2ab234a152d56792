"""The settings of a broker, which come from daemon.toml, the environment and the command line.

Each setting is a field of one of the section classes below. The field has a default and a reader function, which
`config_file.py` uses to parse and check the value.
"""

import dataclasses
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..peers.node_address import Address
from ..protocol.kinds import FLAG, Bytes, Integer, Memory, Milliseconds, OneOf
from ..protocol.limits import NODE_MAX
from . import config_values as values

if TYPE_CHECKING:
    from ..peers.commands import Create

AUTO = "auto"
CLUSTER_FILE = "cluster.toml"  # `--host` and `--join` write this configuration into the data directory.


def _setting(default: Any, read: values.Reader, key: str = "", reloadable: bool = False) -> Any:
    """Define a setting. `key` is its name in daemon.toml, which defaults to the field's name.

    A `reloadable` setting can be changed with SIGHUP, without a restart.
    """
    return field(default=default, metadata={"read": read, "key": key, "reloadable": reloadable})


@dataclass(frozen=True, slots=True)
class Node:
    id: int = _setting(1, Integer(1, NODE_MAX).pack)
    data: str = _setting("./penstock-data", values.text)
    listen: tuple[str, ...] = _setting(("tcp://127.0.0.1:7470",), values.endpoints)
    # The address at which clients on other machines reach the first `listen` endpoint.
    advertise: str = _setting("", values.endpoint)
    log_level: str = _setting("info", OneOf("debug", "info", "warning", "error").pack, reloadable=True)


@dataclass(frozen=True, slots=True)
class Peer:
    """A node of the cluster. Clients connect to its `client` endpoint, and other nodes to `listen` and `publish`."""

    id: int = _setting(0, Integer(1, NODE_MAX).pack)
    client: str = _setting("", values.endpoint)
    listen: str = _setting("", values.endpoint)
    publish: str = _setting("", values.endpoint)
    public_key: str = _setting("", values.public_key)

    @property
    def address(self) -> Address:
        return Address(self.client, self.listen, self.publish, self.public_key)


@dataclass(frozen=True, slots=True)
class Cluster:
    name: str = _setting("penstock", values.text)
    listen: str = _setting("tcp://127.0.0.1:7471", values.endpoint)
    publish: str = _setting("tcp://127.0.0.1:7472", values.endpoint)
    election_ms: int = _setting(1_000, Milliseconds(100).pack, "election_timeout")
    heartbeat_ms: int = _setting(100, Milliseconds(10).pack, "heartbeat")
    # Whether this node is joining a running cluster. If so, it starts as a learner, which copies the log but cannot
    # vote.
    join: bool = _setting(False, FLAG.pack)
    peers: tuple[Peer, ...] = ()
    is_generated: bool = False  # Whether the peers come from CLUSTER_FILE.


@dataclass(frozen=True, slots=True)
class Storage:
    map_size_bytes: int = _setting(64 * 2**30, Bytes(2**20).pack, "map_size")
    max_message_bytes: int = _setting(64 * 2**20, Bytes(2**10).pack, "max_message")
    max_value_bytes: int | None = _setting(None, Bytes(2**10).pack, "max_value")
    durability: str = _setting("fsync", OneOf("fsync", "interval").pack)
    interval_ms: int = _setting(20, Milliseconds(1).pack, "interval")

    @property
    def value_limits(self) -> tuple[int, int]:
        """The size limits in bytes, as (largest stored value, largest body or result of a job).

        If `max_value` is set, it is both limits. Otherwise only the size of the storage limits them, with one exception
        for compatibility: a `max_message` below its default also limits bodies and results.
        """
        if self.max_value_bytes is not None:
            return self.max_value_bytes, self.max_value_bytes
        is_lowered = self.max_message_bytes < Storage().max_message_bytes
        return self.map_size_bytes, self.max_message_bytes if is_lowered else self.map_size_bytes


@dataclass(frozen=True, slots=True)
class Security:
    curve: bool = _setting(False, FLAG.pack)  # Whether connections between nodes are encrypted with CURVE.
    key_file: str = _setting("curve.key_secret", values.text)
    auth: bool | str = _setting(AUTO, values.flag_or_auto)  # Whether clients must authenticate as users.
    # The names or ids of the other system users who may connect while the broker has no users.
    system_users: tuple[str | int, ...] = _setting((), values.system_users)


@dataclass
class Limits:
    """The limits that can be configured. `broker/node/turn_context.py` adds further, internal limits."""

    # The most messages in one append request.
    max_batch: int = _setting(100_000, Integer(1, 10**6).pack, reloadable=True)
    session_timeout_ms: int = _setting(60_000, Milliseconds(1_000).pack, "session_timeout", reloadable=True)
    reconnect_timeout_ms: int = _setting(1_500, Milliseconds(100).pack, "reconnect_timeout", reloadable=True)
    # The most blocked requests, such as pulls that wait for messages, that one session may have.
    parked: int = _setting(1_000, Integer(1, 10**4).pack, reloadable=True)
    # The most blocked requests of all sessions together.
    parked_total: int = _setting(100_000, Integer(1, 10**7).pack, reloadable=True)
    sessions: int = _setting(10_000, Integer(1, 10**6).pack, reloadable=True)
    queues: int = _setting(20_000, Integer(1, 10**7).pack, reloadable=True)  # The most queues and topics in total.
    groups: int = _setting(2_000, Integer(1, 10**6).pack, reloadable=True)  # The most consumer groups per topic.
    schedules: int = _setting(10_000, Integer(1, 10**6).pack, reloadable=True)
    # The most jobs per second that all schedules together may create.
    schedule_rate: int = _setting(1_000, Integer(1, 10**6).pack, reloadable=True)
    # The most messages that one session may have leased at a time.
    leased_max: int = _setting(100_000, Integer(1, 10**7).pack, reloadable=True)
    # The most messages that one queue or consumer group may have leased at a time.
    in_flight_max: int = _setting(200_000, Integer(1, 10**7).pack, reloadable=True)
    lease_max_ms: int = _setting(12 * 3_600_000, Milliseconds(1_000).pack, "lease_max", reloadable=True)
    # The `user_` limits apply to each user, if authentication is enabled.
    user_connections: int = _setting(1_000, Integer(1, 10**6).pack, reloadable=True)
    # The most new connections per second for one user.
    user_connection_rate: int = _setting(50, Integer(1, 10**5).pack, reloadable=True)
    # The most requests per second for one user.
    user_request_rate: int = _setting(10_000, Integer(1, 10**6).pack, reloadable=True)
    user_sessions: int = _setting(1_000, Integer(1, 10**6).pack, reloadable=True)
    # The most queues and topics per user. Admins are exempt.
    user_queues: int = _setting(1_000, Integer(1, 10**7).pack, reloadable=True)
    # The most schedules per user. Admins are exempt.
    user_schedules: int = _setting(1_000, Integer(1, 10**6).pack, reloadable=True)
    # The percentage of `in_flight_max` that one user may lease from a queue or consumer group.
    user_share: int = _setting(50, Integer(1, 100).pack, reloadable=True)
    hello_timeout_ms: int = _setting(5_000, Milliseconds(100).pack, "hello_timeout", reloadable=True)
    # The most bytes of replies that a client may leave unread before its connection is paused.
    unread_bytes: int = _setting(16 * 2**20, Bytes(2**16).pack, reloadable=True)
    unread_timeout_ms: int = _setting(30_000, Milliseconds(1_000).pack, "unread_timeout", reloadable=True)
    # The most bytes of requests that may have arrived without the broker having read them.
    backlog_bytes: int = _setting(2**30, Bytes(2**20).pack, reloadable=True)
    # The most requests that the broker reads in one iteration of its main loop.
    heard_max: int = _setting(1024, Integer(1, 10**6).pack, reloadable=True)
    heard_bytes: int = _setting(8 * 2**20, Bytes(2**16).pack, reloadable=True)
    cache_bytes: int = _setting(32 * 2**20, Bytes(0).pack, reloadable=True)
    checkpoint_entries: int = _setting(8192, Integer(1, 10**7).pack, reloadable=True)
    checkpoint_bytes: int = _setting(64 * 2**20, Bytes(2**16).pack, reloadable=True)


@dataclass(frozen=True, slots=True)
class Pool:
    """The settings of a worker pool that the broker starts.

    - `queue` lists the queues to serve. If it is empty, the pool serves all queues that its tasks name.
    - `allow` lists modules whose plain functions the pool may run.
    - `allow_commands` lets the pool run any command that a job names.
    - `memory_bytes` and `gpus` limit what all jobs may use together. None means everything that the host has.
    - `jobs_per_process` is the number of jobs after which a worker process is replaced. None means never.
    - `hosts` says where the MPI ranks run. An empty string means this host.
    """

    queue: tuple[str, ...] = _setting((), values.texts)
    tasks: tuple[str, ...] = _setting((), values.texts)
    allow: tuple[str, ...] = _setting((), values.texts)
    allow_commands: bool = _setting(False, FLAG.pack)
    ranks: int = _setting(2, Integer(1, 10**5).pack)
    memory_bytes: int | None = _setting(None, lambda value, key: Memory(1).pack(str(value), key), "memory")
    gpus: int | None = _setting(None, Integer(0, 10**4).pack)
    jobs_per_process: int | None = _setting(None, Integer(1, 10**9).pack)
    launcher: str = _setting("", values.text)
    hosts: str = _setting("", values.text)
    mpi: str = _setting("auto", OneOf("auto", "mpich", "openmpi", "none").pack)

    @property
    def runs_jobs(self) -> bool:
        return bool(self.tasks or self.allow or self.allow_commands)


@dataclass(frozen=True, slots=True)
class Compute:
    pools: tuple[Pool, ...] = ()


@dataclass(frozen=True, slots=True)
class Destination:
    """A section [notify.NAME], which says where notices go. It has exactly one of `email`, `webhook` and `command`."""

    name: str = ""
    email: tuple[str, ...] = _setting((), values.mail_addresses)
    smtp: tuple[str, int] = _setting(("localhost", 25), values.mail_server)
    sender: str = _setting("", values.mail_address)
    user: str = _setting("", values.text)
    password_file: str = _setting("", values.text)
    webhook: str = _setting("", values.url)
    command: tuple[str, ...] = _setting((), values.command)
    ca_file: str = _setting("", values.text)


@dataclass(frozen=True, slots=True)
class Notify:
    destinations: tuple[Destination, ...] = ()


@dataclass(frozen=True, slots=True)
class Declared:
    """The sections [queues.NAME] or [topics.NAME], as the commands that create them."""

    commands: tuple[Create, ...] = field(default=(), metadata={"reloadable": True, "key": "*"})


@dataclass(frozen=True, slots=True)
class Config:
    node: Node = Node()
    cluster: Cluster = Cluster()
    storage: Storage = Storage()
    security: Security = Security()
    limits: Limits = field(default_factory=Limits)
    compute: Compute = Compute()
    notify: Notify = Notify()
    queues: Declared = Declared()
    topics: Declared = Declared()

    @property
    def has_users(self) -> bool:
        """Whether clients must authenticate. By default they must if other machines can reach this node."""
        auth = self.security.auth
        return bool(self.reachable_endpoints()) if auth == AUTO else bool(auth)

    def reachable_endpoints(self) -> list[str]:
        """Return the client endpoints that other machines can reach."""
        return [*filter(values.is_reachable, (*self.node.listen, *(peer.client for peer in self.cluster.peers)))]


def key_path(config: Config, source: str | Path | None) -> Path:
    """Return the path of the node's secret key file. `source` is the path of the configuration file.

    A relative path is resolved against the configuration file's directory. If there is no key file at that path, a
    single node keeps its key in the data directory. A node that was set up with `--host` or `--join` prefers the data
    directory, unless only the configured file exists.
    """
    configured_path = (Path(source).parent if source is not None else Path()) / config.security.key_file
    data_path = Path(config.node.data) / configured_path.name
    if config.cluster.is_generated:
        return configured_path if configured_path.is_file() and not data_path.exists() else data_path
    return configured_path if config.cluster.peers or configured_path.is_file() else data_path


def compare_settings(old: Config, new: Config) -> tuple[list[str], list[str]]:
    """Return the settings that differ between two configurations, as two lists.

    The settings in the first list can be applied immediately, and those in the second need a restart.
    """
    reloadable: list[str] = []
    restart: list[str] = []
    for section in dataclasses.fields(Config):
        old_section = getattr(old, section.name)
        new_section = getattr(new, section.name)
        for setting in dataclasses.fields(old_section):
            if getattr(old_section, setting.name) != getattr(new_section, setting.name):
                keys = reloadable if setting.metadata.get("reloadable") else restart
                keys.append(f"{section.name}.{setting.metadata.get('key') or setting.name}")
    return reloadable, restart
