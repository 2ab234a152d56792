"""The state of a replicated broker, as one node reports it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from .older_pickles import load_older_pickles


@load_older_pickles
@dataclass(frozen=True, slots=True)
class MemberInfo:
    """One node of a replicated broker.

    Only the primary knows `match`, `lag`, `lag_bytes` and `heard_ms`, so a replica reports them as `None`. The first
    three are also `None` if the node has not answered since the last election.

    Attributes:
        node: The id of the node.
        voter: Whether the node has a vote. A new node has none until it has caught up.
        endpoint: The node's endpoint for clients.
        match: The last log entry that the node is known to share with the primary.
        lag: How many log entries the node is behind.
        lag_bytes: How many bytes the node is behind, not counting deleted entries.
        heard_ms: The milliseconds since the node's last message, or `None` if the connection broke.
        connected: Whether the reporting node is connected to this node.
        refusal: Why the reporting node cannot connect to this node, such as a wrong key, if that is known.
        room_bytes: How many more bytes can be published before the node's storage is full. It is `None` if the node is
            not connected.
        listen: The endpoint at which the node receives messages from other nodes, if any.
        publish: The endpoint at which the node publishes to other nodes, if any.
        public_key: The node's public key, if any.
    """

    node: int
    voter: bool
    endpoint: str | None
    match: int | None
    lag: int | None
    lag_bytes: int | None
    heard_ms: int | None
    connected: bool
    refusal: str | None = None  # older brokers do not report `refusal` or the fields below it
    room_bytes: int | None = None
    listen: str | None = None
    publish: str | None = None
    public_key: str | None = None


@dataclass(frozen=True, slots=True)
class SnapshotInfo:
    """The result of `Client.snapshot_node`.

    Attributes:
        node: The id of the node.
        applied: The last log entry that the checkpoint contains.
        floor: The log entry after which the remaining log starts.
        entries: The number of deleted log entries.
        freed_bytes: The number of freed bytes.
        ms: How long the operation took, in milliseconds.
    """

    node: int
    applied: int
    floor: int
    entries: int
    freed_bytes: int
    ms: int

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> SnapshotInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(**{name: body[name] for name in cls.__slots__})


class Majority(NamedTuple):
    """How close a replicated broker is to losing its majority.

    Attributes:
        voters: The number of nodes that have a vote.
        answering: The number of voters that answer.
        spare: How many more voters may fail. If it is negative, nothing can be written.
    """

    voters: int
    answering: int
    spare: int


@load_older_pickles
@dataclass(frozen=True, slots=True)
class ClusterInfo:
    """The state of a replicated broker, as one node reports it.

    Attributes:
        node: The id of the reporting node.
        role: `"primary"` or `"replica"`, or during an election `"asking"` or `"candidate"`.
        term: A number that rises with each election.
        primary: The id of the primary, or `None` if none is known.
        commit: The last log entry that a majority has on disk.
        applied: The last log entry that the reporting node has applied.
        floor: The log entry up to which the log has been deleted.
        members: All nodes.
        protocol: The newest protocol version that all nodes support. It rises once the last node is upgraded.
        free_id: The id to use for the next new node.
        warning: Why the node runs alone although its configuration lists other nodes, or `""`.
    """

    node: int
    role: str
    term: int
    primary: int | None
    commit: int
    applied: int
    floor: int
    members: tuple[MemberInfo, ...]
    protocol: int = 1  # `cluster status` also works with old nodes, which may omit this field and the next
    free_id: int | None = None
    warning: str = ""

    @property
    def primary_endpoint(self) -> str | None:
        """The primary's endpoint for clients, or `None` if it is unknown."""
        return next((member.endpoint for member in self.members if member.node == self.primary), None)

    def answers(self, member: MemberInfo) -> bool:
        """Return whether `member` is alive, as far as the reporting node knows."""
        return member.connected or member.node == self.node

    @property
    def majority(self) -> Majority:
        """The number of nodes that have a vote, how many of them answer, and how many more may fail."""
        voters = [member for member in self.members if member.voter]
        answering = sum(map(self.answers, voters))
        return Majority(len(voters), answering, answering - (len(voters) // 2 + 1))

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> ClusterInfo:
        """Build an instance from the broker's reply. For internal use."""
        members = tuple(
            MemberInfo(**{name: item[name] for name in MemberInfo.__slots__ if name in item})
            for item in body["members"]
        )
        fields = {name: body[name] for name in cls.__slots__ if name in body}
        fields["members"] = members
        return cls(**fields)
