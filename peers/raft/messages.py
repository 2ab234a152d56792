"""The Raft messages from the thesis, plus FetchEntries, StaleTerm and NodeProtocol. `peers/transport/` sends them."""

from typing import NamedTuple

from ..entry import Entry


class Members(NamedTuple):
    """The nodes of a replicated broker: the voters, and the learners, which copy the log but do not vote.

    A change of the members applies as soon as it is in a node's log.
    """

    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()

    @property
    def everyone(self) -> tuple[int, ...]:
        return tuple(sorted({*self.voters, *self.learners}))


class AppendEntries(NamedTuple):
    """New entries that follow `prev_index`, and the primary's commit index. Without entries, it is a heartbeat.

    It is broadcast to all nodes, or sent to one node in reply to its FetchEntries.
    """

    term: int
    sender: int
    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...]
    commit: int
    round: int  # The broadcast's number. Responses echo it, which proves that the sender was primary at that time.
    last: int  # The last index in the primary's log.
    fetched: bool  # Whether this is a reply to FetchEntries.
    stamp_ms: int = 0  # The primary's current log timestamp, from which a replica continues if it becomes primary.


class AppendEntriesResponse(NamedTuple):
    """A replica's confirmation that its log matches the primary's log up to the index `match`.

    It must be sent only once those entries are on disk.
    """

    term: int
    sender: int
    match: int
    round: int


class FetchEntries(NamedTuple):
    """Requests the entries that follow index `after`. The sender's entry at `after` has the term `after_term`."""

    term: int
    sender: int
    after: int
    after_term: int


class StaleTerm(NamedTuple):
    """The reply to a message from an older term, which tells its sender to adopt `term`."""

    term: int
    sender: int


class RequestVote(NamedTuple):
    """A request for a vote.

    `pre` marks a pre-vote, which changes no term and promises nothing. `transfer` means that the primary is handing
    over leadership.
    """

    term: int
    sender: int
    last_index: int
    last_term: int
    pre: bool
    transfer: bool


class RequestVoteResponse(NamedTuple):
    """The reply to RequestVote. `term` is the request's term, or the voter's own term if it refuses a pre-vote."""

    term: int
    sender: int
    granted: bool
    pre: bool


class NodeProtocol(NamedTuple):
    """Announces that the sender supports a later protocol version than the nodes are using."""

    term: int
    sender: int
    protocol: int


class TimeoutNow(NamedTuple):
    """Tells the receiver to start an election immediately, because the primary is transferring leadership to it."""

    term: int
    sender: int


RaftMessage = (
    AppendEntries
    | AppendEntriesResponse
    | FetchEntries
    | StaleTerm
    | RequestVote
    | RequestVoteResponse
    | TimeoutNow
    | NodeProtocol
)
