"""What must hold at every moment, whatever the world does. Each check names the rule of the design that it guards."""

from typing import Any

from penstock.broker.node import checkpoint
from penstock.broker.node.node import Turn
from penstock.client.session.session import State
from penstock.peers.commands import EndLeases, EndSession, ExpireLease, Extend, SetMembers
from penstock.peers.entry import Entry, decode
from penstock.peers.node_address import Address
from penstock.peers.raft import quorum
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    RequestVoteResponse,
    TimeoutNow,
)
from penstock.peers.transport.messages import SnapshotChunk

from .bodies import lost_bodies

FETCH_WINDOW_MS, FETCHES_MAX = 300, 8
DIGEST_EVERY = 16  # entries


class Broken(AssertionError):
    """A rule does not hold. `check` is its name in the table of mutants."""

    def __init__(self, check: str, what: str) -> None:
        super().__init__(f"{check}: {what}")
        self.check = check


class Checks:
    """Everything that was seen of a run, as far as later moments are judged by it."""

    def __init__(self, hosts: dict[int, Any]) -> None:
        self.hosts = hosts
        self.canon: list[Entry] = []  # what was committed anywhere, in order
        self.changes: list[Entry] = []  # those of the members, in there
        self.known: dict[tuple[int, int], tuple[Entry, int | None]] = {}  # (index, term) -> entry, term before it
        self.commits: dict[int, int] = {}  # the last entry that the primary of each term has committed
        self.primaries: dict[int, tuple[int, int]] = {}  # term -> node and its life
        self.votes: dict[tuple[int, int], int] = {}
        self.proven = 0  # committed up to here, and seen on the disks of a majority
        self.seen = 0  # the latest index that a client knows to be done
        self.told_next: dict[str, int] = {}  # by queue: what a read has to see
        self.digests: dict[tuple[int, int], tuple[str, int]] = {}  # (applied, its term) -> of the model, at which node
        self.acked = 0
        self.answered = 0
        self.thinned = 0
        self.shown_at: dict[tuple[int, str], tuple[Any, int]] = {}  # (applied, queue) -> what was read locally, where

    def started(self, host: Any) -> None:
        """A node goes by the last change in its log, also one that is not committed (rule 6)."""
        members = host.machine.raft.members
        if host.disk.changes and members != host.disk.changes[-1][1]:
            raise Broken(
                "members forgotten", f"node {host.node} goes by {members}, its log sends {host.disk.changes[-1]}"
            )
        self.model(host, always=True)

    # -- at the end of a turn, before anything of it leaves or is written ----------------------------------------------

    def turn(self, host: Any, turn: Turn) -> None:
        raft = host.machine.raft
        tail = raft.log
        if raft.term < host.term:
            raise Broken("term falls", f"node {host.node} went from term {host.term} back to {raft.term}")
        if tail.commit < host.commit:
            raise Broken("commit falls", f"node {host.node} went from {host.commit} back to {tail.commit}")
        if raft.is_primary:
            self.commits[raft.term] = tail.commit
            self._quorum(host, raft)
            self._transfer(host, raft)
            if tail.commit > host.commit and host.primary_term == raft.term and tail.term_at(tail.commit) != raft.term:
                raise Broken(
                    "earlier term committed", f"primary {host.node} of term {raft.term} commits {tail.commit} (rule 4)"
                )
        host.term, host.commit = raft.term, tail.commit
        self._check_change_is_in_log(host)
        self._one_change(host, turn)
        self._time(host, turn)

    def shown(self, host: Any, turn: Turn) -> None:
        """Something of the turn leaves, or it is durable. What was only thought and lost breaks no rule."""
        raft = host.machine.raft
        if raft.is_primary:
            self._primary(host, raft)
        if turn.writes.entries:
            self._log_matching(host.node, turn.writes.entries, raft.log)

    def _quorum(self, host: Any, raft: Any) -> None:
        """A primary that has received no majority for two election time-outs has stepped down (rule 5)."""
        if host.primary_term != raft.term or host.members != raft.members:
            host.members, host.members_ms = raft.members, host.now_ms
        silence_ms = 2 * raft.timing.election_ms + 100
        if host.primary_term != raft.term or host.now_ms - max(host.primary_since_ms, host.members_ms) <= silence_ms:
            return
        voters = raft.members.voters
        received = [
            v
            for v in voters
            if v == host.node or v not in host.received or host.now_ms - host.received[v] <= silence_ms
        ]
        if len(received) < quorum.size(voters):
            raise Broken(
                "primary without a quorum",
                f"node {host.node} received only {received} of {voters} in {silence_ms} ms (rule 5)",
            )

    def _check_change_is_in_log(self, host: Any) -> None:
        """Check that a change of the members is undone when its entry is truncated or replaced (rule 6)."""
        raft = host.machine.raft
        for index, _ in raft.member_history[1:]:  # The first item has the members at the start of the log.
            problem = f"node {host.node} applies a change at index {index}"
            if index > raft.log.last:
                raise Broken("change not undone", f"{problem}, but its log ends at {raft.log.last}")
            entry, _ = self.known.get((index, raft.log.term_at(index)), (None, None))
            if entry is not None and type(entry.command) is not SetMembers:
                raise Broken("change not undone", f"{problem}, but its log has {show(entry)} there")

    def _one_change(self, host: Any, turn: Turn) -> None:
        """Check that the primary makes one change at a time, and only after a commit in its own term (rule 6)."""
        raft = host.machine.raft
        changes = any(type(entry.command) is SetMembers and entry.term == raft.term for entry in turn.writes.entries)
        if not changes or not raft.is_primary:
            return
        commit, before = raft.log.commit, [index for index, _ in raft.member_history[-2:-1]]
        if raft.log.term_at(commit) != raft.term or max(before, default=0) > commit:
            what = f"primary {host.node} of term {raft.term}, committed {commit}: {raft.member_history[-2:]}"
            raise Broken("hasty change", what)

    def _transfer(self, host: Any, raft: Any) -> None:
        """Either it succeeds within an election time-out, or the primary goes on (rule 8)."""
        if raft.transferee and host.now_ms > raft.transfer_ms:
            raise Broken("endless transfer", f"of primary {host.node} to {raft.transferee} (rule 8)")

    def _primary(self, host: Any, raft: Any) -> None:
        who = host.node, host.life
        first = self.primaries.setdefault(raft.term, who)
        if first != who:
            what = f"term {raft.term}: node {first[0]} (life {first[1]}) and node {who[0]} (life {who[1]})"
            raise Broken("two primaries", what)
        if host.primary_term != raft.term:
            host.primary_term, host.matches, host.received, host.primary_since_ms = raft.term, {}, {}, host.now_ms
            host.round_said = 0
            if not raft.is_alone and (bad := host.machine.peer_io.repair.log.list_damaged()):
                raise Broken("led from a bad entry", f"primary {host.node} of term {raft.term} lacks {bad} (rule 24)")
            count = len(self.canon)
            while count and self.canon[count - 1].term >= raft.term:
                count -= 1  # of a later term: it is not up to a primary that nobody has received of yet
            if self.canon and self.canon[-1].term > raft.term:  # A later primary may have committed old entries too.
                count = min(count, max((it for term, it in self.commits.items() if term < raft.term), default=0))
            if raft.log.floor <= count and raft.log.term_at(count) != (self.canon[count - 1].term if count else 0):
                raise Broken("leader completeness", f"primary {host.node} of term {raft.term} lacks entry {count}")
        for node, peer in raft.peers.items():
            before = host.matches.get(node, 0)
            if peer.match != before:
                if peer.match < before:
                    raise Broken(
                        "match falls", f"of node {node} at primary {host.node}: {before} to {peer.match} (rule 13)"
                    )
                host.matches[node] = peer.match
                self._held(host, raft, node, peer.match)

    def received(self, host: Any, items: list[Any]) -> None:
        """From whom a primary receives; who never spoke is left out, since it may have just been added."""
        for item in items:
            if (sender := getattr(item, "sender", 0)) > 0:
                host.received[sender] = host.now_ms

    def _held(self, host: Any, raft: Any, node: int, match: int) -> None:
        """What the primary counts for another is there, durably, unless it has gone on to a later term."""
        disks = self.hosts[node].promised_disks
        if all(disk.hard.term <= raft.term for disk in disks) and match >= raft.log.floor:
            terms = {disk.term_at(match) for disk in disks if disk.hard.term == raft.term} - {None}
            if raft.log.term_at(match) not in terms:
                what = f"primary {host.node} counts entry {match} for node {node}, which does not hold it (rules 1, 13)"
                raise Broken("false match", what)

    def _log_matching(self, node: int, entries: Any, tail: Any) -> None:
        before = tail.term_at(entries[0].index - 1)
        for entry in entries:
            first = self.known.setdefault((entry.index, entry.term), (entry, before))
            if first[0] != entry or (before is not None and first[1] is not None and before != first[1]):
                raise Broken(
                    "log matching",
                    f"node {node}: {show(entry)} after term {before}; first seen: {show(first[0])} after {first[1]}",
                )
            before = entry.term

    def _committed(self, host: Any) -> None:
        """What is committed is the same everywhere and forever."""
        tail, log = host.machine.raft.log, host.disk.log
        while host.applied < tail.commit:
            index = host.applied + 1
            entry = tail.recent(index)
            if entry is None and index in log and not host.disk.is_broken:
                entry = decode(index, log[index])
            if entry is None:
                entry = self.known.get((index, host.disk.term_at(index) or 0), (None, None))[0]
            host.applied = index
            if index > len(self.canon):
                if entry is None or index != len(self.canon) + 1:
                    raise Broken("commit out of nothing", f"node {host.node} has {index} committed and nobody has it")
                self.canon.append(entry)
                if type(entry.command) is SetMembers:
                    self.changes.append(entry)
            elif entry is not None and self.canon[index - 1] is not entry and self.canon[index - 1] != entry:
                first = self.canon[index - 1]
                raise Broken("committed entries change", f"node {host.node}: {show(entry)}; first seen: {show(first)}")

    def installed(self, host: Any, before: int) -> None:
        """A snapshot took the place of what was there (rule 21)."""
        state, tail = host.machine.node.context.state, host.machine.raft.log
        if state.applied <= before or state.applied > len(self.canon) or tail.commit < state.applied:
            what = f"node {host.node}, committed up to {before}, installed one of {state.applied}"
            raise Broken("snapshot", f"{what}; committed anywhere: {len(self.canon)} (rule 21)")
        host.applied = host.commit = state.applied
        self.model(host, always=True)
        self.bodies(host, host.disk.log)

    def bodies(self, host: Any, indexes: Any) -> None:
        """Check that these entries have all bodies that the node would need after a restart (rule 25)."""
        for problem in lost_bodies(host.disk, self.canon, indexes):
            raise Broken("body lost", f"node {host.node}: {problem} (rule 25)")

    def model(self, host: Any, always: bool = False) -> None:
        """Equal models where as much was applied, speculation included: the term of the last entry names the log."""
        node = host.machine.node
        applied = node.context.state.applied
        if not always and (applied % DIGEST_EVERY or applied == host.digested):
            return
        term = host.machine.raft.log.term_at(applied)
        if term is None:
            return
        host.digested = applied
        state = node.context.state
        # Until the first change of members these are what each node finds in its own configuration.
        addresses, state.addresses = state.addresses, {}
        digest = checkpoint.digest(node.context.state_machine)
        state.addresses = addresses
        first, where = self.digests.setdefault((applied, term), (digest, host.node))
        if first != digest:
            what = f"node {host.node} and node {where} differ, both having applied {applied} of term {term}"
            raise Broken("models differ", what)

    def _time(self, host: Any, turn: Turn) -> None:
        """What time asks for waits for an entry of the own term; leases go on with what was left of them (rule 10)."""
        raft, desk = host.machine.raft, host.machine.node.context
        if not raft.is_primary:
            return
        if host.lease_term != raft.term:
            host.lease_term, host.lease_term_ms = raft.term, desk.now_ms
            stamp_ms = self._last_stamp_ms(raft, desk.now_ms)
            host.left = {(it.id, it.ends_ms): it.ends_ms - stamp_ms for it in desk.state.leases.values()}
        for entry in turn.writes.entries:
            command = entry.command
            if type(command) is EndLeases and entry.term == raft.term:
                self._left(host, command.session)
            if type(command) is Extend and entry.term == raft.term:
                for lease in command.leases:  # it may have been extended to the very end that it had
                    host.left.pop((lease, entry.stamp_ms + command.lease_ms), None)
            if type(command) is not ExpireLease and not (type(command) is EndSession and command.expired):
                continue
            if entry.term != raft.term:
                continue  # received as a replica, in the very turn that made it the primary
            if raft.log.term_at(raft.log.commit) != raft.term:
                raise Broken("hasty end", f"primary {host.node} of term {raft.term}: {show(entry)} (rule 10)")
            left_ms = host.left.get(tuple(command), 0)  # an end that this primary granted is not in there
            if entry.stamp_ms - host.lease_term_ms < left_ms:
                what = f"lease {command[0]} had {left_ms} ms left at the change of primaries"
                raise Broken("lease cut short", f"{what}, and got {entry.stamp_ms - host.lease_term_ms} (rule 10)")

    def _left(self, host: Any, session: int) -> None:
        """The primary ends the leases of a client because its connection broke: so it must have none here."""
        for channel in host.channels.values():
            its = channel.client.session
            if channel.stands and its.state is State.READY and (its.id or "").startswith(f"{session:x}-"):
                raise Broken(
                    "present client", f"primary {host.node} ended the leases of {channel.client.name} (rule 10)"
                )

    def written(self, host: Any, turn: Turn) -> None:
        """The turn is durable: only now what it committed is a fact. A lone voter commits what it has yet to write."""
        term, match = host.promised
        if term == host.disk.hard.term and match >= (turn.writes.truncate_from or match + 1):
            what = f"node {host.node} had answered {match} in term {term}, and truncates {turn.writes.truncate_from}"
            raise Broken("promise broken", f"{what} (rule 3)")
        self._committed(host)
        self._addresses(host)
        if turn.writes.thinned:
            self.thinned += len(turn.writes.thinned)
            self.bodies(host, dict(turn.writes.thinned))

    def _addresses(self, host: Any) -> None:
        """Since the first change of members, a node knows those that the log names, and not also its configuration."""
        machine = host.machine
        state = machine.node.context.state
        changes = [entry.command for entry in self.changes if entry.index <= state.applied]
        if not changes or state.applied > machine.raft.log.commit:
            return
        named = {node: Address(*address) for node, *address in changes[-1].addresses}
        if state.addresses != named:
            what = f"node {host.node}, at {state.applied}, knows {[*state.addresses]}, and the log names {[*named]}"
            raise Broken("strange addresses", f"{what} (rule 19)")

    @staticmethod
    def _last_stamp_ms(raft: Any, now_ms: int) -> int:
        """The latest moment at which anybody could renew a lease, before this primary."""
        index = raft.term_start - 1
        while (entry := raft.log.recent(index)) is not None:
            if entry.stamp_ms:
                return int(entry.stamp_ms)
            index -= 1
        return now_ms  # it is long ago, nothing is known of it

    # -- when messages leave -------------------------------------------------------------------------------------------

    def sent(self, host: Any, message: Any, to: int = 0) -> None:
        """A message leaves now; the disk is as it is now."""
        kind = type(message)
        if kind is AppendEntries:
            host.round_said = max(host.round_said, message.round)
            if message.commit > self.proven:
                self._durable(host, message.commit, f"an append of primary {host.node} sends")
        elif kind is AppendEntriesResponse:
            if host.disk.hard.term == message.term and host.disk.last < message.match:
                what = f"node {host.node} answers {message.match}, its disk ends at {host.disk.last} (rule 1)"
                raise Broken("answer before fsync", what)
            if (primary := self.primaries.get(message.term, (to,))[0]) != to:
                what = f"node {host.node} answers {to}, and term {message.term} belongs to {primary} (rule 5)"
                raise Broken("answer to a former primary", what)
            host.promised = max(host.promised, (message.term, message.match))
        elif kind is FetchEntries:
            self._fetch(host, message)
        elif kind is TimeoutNow:
            raft, ends = host.machine.raft, max(disk.last for disk in self.hosts[to].promised_disks)
            if raft.is_primary and raft.term == message.term and ends < raft.log.last:
                what = f"primary {host.node} to {to}, which ends at {ends} of {raft.log.last} (rule 8)"
                raise Broken("hasty transfer", what)
        elif kind is RequestVoteResponse and message.granted and not message.pre and host.disk.hard.term < message.term:
            raise Broken("vote before fsync", f"node {host.node} in term {message.term} (rule 1)")

    def _fetch(self, host: Any, fetch: FetchEntries) -> None:
        """A gap is asked for once, and again if no answer came: never in crowds (rule 14)."""
        first_ms, count = host.fetches.get((fetch.term, fetch.after), (host.now_ms, 0))
        if host.now_ms - first_ms > FETCH_WINDOW_MS:
            first_ms, count = host.now_ms, 0
        host.fetches[fetch.term, fetch.after] = first_ms, count + 1
        if count >= FETCHES_MAX:
            raise Broken(
                "fetch storm",
                f"node {host.node} asked {count + 1} times in {host.now_ms - first_ms} ms: {fetch} (rule 14)",
            )

    def voted(self, host: Any, vote: RequestVoteResponse, to: int) -> None:
        first = self.votes.setdefault((vote.sender, vote.term), to)
        if first != to:
            raise Broken("two votes", f"node {vote.sender} in term {vote.term}: for {first} and for {to}")

    # -- what clients are told -----------------------------------------------------------------------------------------

    def accepted(self, queue: str, next_offset: int, index: int) -> None:
        """A publish was confirmed, which is entry `index`."""
        self.acked += 1
        self.seen = max(self.seen, index)
        self.told_next[queue] = max(self.told_next.get(queue, 0), next_offset)

    def replied(self, host: Any, body: Any) -> None:
        """A node is about to answer a publish: it is committed, on the disks of a majority."""
        index = body.get("index")
        if index is not None and index > self.proven:
            self._durable(host, index, f"primary {host.node} acknowledges")
        if index is not None and index > host.disk.last:
            raise Broken("confirmed before fsync", f"primary {host.node} confirms {index}, which its backup would lack")
        if "lag_ms" in body:
            self._local(host, body)

    def _local(self, host: Any, body: Any) -> None:
        """One node sends what it has applied: that is committed, it never goes back, and is the same at all nodes."""
        applied = body["applied"]
        if applied > self.proven:
            self._durable(host, applied, f"node {host.node} shows to who reads locally that")
        if applied < host.told_applied:
            what = f"node {host.node} showed {applied} to who reads locally, after {host.told_applied}"
            raise Broken("local read goes back", what)
        host.told_applied = applied
        if "groups" in body:
            shown = body["next"], body["done"], body["dead"], body["leased"], body["paused"]
            first, where = self.shown_at.setdefault((applied, body["name"]), (shown, host.node))
            if first != shown:
                what = f"of {body['name']} at {applied} node {host.node} shows {shown}, and node {where} showed {first}"
                raise Broken("local reads differ", what)

    def read(self, queue: str, due: int, body: Any) -> None:
        self.answered += 1
        if body["next"] < due:
            raise Broken("stale read", f"{queue} was said to go up to {body['next']}, after {due} was told (rule 9)")

    def _durable(self, host: Any, index: int, who: str) -> None:
        """Committed is what a majority of the voters holds on disk; while members change, the majority of before."""
        raft = host.machine.raft
        term = raft.log.term_at(index) or host.disk.term_at(index)
        for _, members in raft.member_history[-2:]:
            voters = (self.hosts[node] for node in members.voters)
            held = sum(any(disk.term_at(index) == term for disk in voter.promised_disks) for voter in voters)
            if term is not None and held >= quorum.size(members.voters):
                self.proven = index
                return
        raise Broken(
            "commit without a majority", f"{who} {index} is committed, which no majority holds on disk (rules 1, 4)"
        )


def show(message: Any) -> str:
    """Short, for a history."""
    if isinstance(message, Entry):
        command = message.command
        return f"{message.index}/t{message.term} {type(command).__name__}{tuple(command) or ''}"
    if isinstance(message, AppendEntries):
        what = ", ".join(show(entry) for entry in message.entries[:4]) + (" .." if len(message.entries) > 4 else "")
        kind = "fetched" if message.fetched else "append"
        where = f"after {message.prev_index}/t{message.prev_term}"
        return (
            f"{kind} t{message.term} {where} [{what}] commit {message.commit} round {message.round} last {message.last}"
        )
    if isinstance(message, SnapshotChunk):
        last = ", the last" if message.last else ""
        return f"piece {message.number} of the snapshot of {message.index}/t{message.index_term}{last}"
    return repr(message)
