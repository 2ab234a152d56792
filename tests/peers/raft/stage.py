"""Scenarios as texts: a few nodes, driven by commands. Nothing happens that the text does not ask for.

One command in each line; their output is below a line of four dashes:
    nodes 1 2 3 [learners 4] [blank 5]  the nodes; a blank one does not know any other
    campaign N                          let N's election time-out pass
    tick N MS                           let time pass for N alone (everyone: tick all MS)
    deliver [N ..] [drop A>B ..]        deliver messages (to these nodes) until there are none, except on some ways
    step                                deliver only the messages that are under way now
    drop A>B [kind]                     lose the messages that are under way from A to B
    cut A|B C  /  heal                  no message passes between the groups; `cut A>B` one way only
    put N TEXT / read N / change N VERB M / transfer N M / lost N M
    crash N / start N                   a crash loses nothing that was written to disk
    silence N ..                        as if they had received no heartbeat for an election time-out
    limit BYTES                         of an answer to a fetch
    log N / status                      show
    compact N                           delete the log up to the applied index
"""

import re
from collections.abc import Callable
from random import Random
from typing import Any

from penstock.peers.commands import Noop, SetMembers
from penstock.peers.entry import Entry, HardState
from penstock.peers.raft import core
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import RaftLog, SafetyViolation
from penstock.peers.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    FetchEntries,
    Members,
    RequestVote,
    RequestVoteResponse,
    StaleTerm,
    TimeoutNow,
)


class Snapshot:
    """The state up to an index, on its way to another node."""

    def __init__(self, index: int, term: int, members: Members, base: list[Entry]) -> None:
        self.index, self.term, self.members, self.base = index, term, members, base


class Actor:
    """A node: Raft, and a disk with what its turns have written."""

    def __init__(self, node: int, members: Members) -> None:
        self.node, self.members = node, members
        self.hard = HardState(0, 0)
        self.base: list[Entry] = []
        self.log: list[Entry] = []
        self.now_ms = 0
        self.raft: Raft | None = None
        self.reads: list[tuple[int, int]] = []
        self.logged: Any = None  # role and term, as logged last

    def start(self) -> None:
        floor = len(self.base)
        log = RaftLog(
            floor, self.base[-1].term if self.base else 0, lambda a, b, n: self.log[a - floor - 1 : b - floor]
        )
        log.load(self.log)
        self.raft = Raft(self.node, self.hard, log, self.members, Timing(), Random(self.node), self.now_ms)
        self.reads = []
        self.logged = self.raft.role, self.raft.term

    @property
    def last(self) -> int:
        return len(self.base) + len(self.log)


class Stage:
    """Carries out commands and collects their output."""

    def __init__(self) -> None:
        self.actors: dict[int, Actor] = {}
        self.under_way: list[tuple[int, int, Any]] = []
        self.cut: set[tuple[int, int]] = set()
        self.output: list[str] = []

    def play(self, line: str) -> str:
        """Carry out one command. Returns its output."""
        self.output = []
        verb, *words = line.split()
        command: Callable[..., None] | None = getattr(self, f"do_{verb}", None)
        if command is None:
            raise ValueError(f"no such command: {line!r}")
        command(*words)
        return "\n".join(self.output) or "ok"

    # -- nodes -------------------------------------------------------------------------------------------------------

    def do_nodes(self, *words: str) -> None:
        lists: dict[str, list[int]] = {"voters": [], "learners": [], "blank": []}
        at = "voters"
        for word in words:
            if word in lists:
                at = word
            else:
                lists[at].append(int(word))
        members = Members(tuple(lists["voters"]), tuple(lists["learners"]))
        for kind, nodes in lists.items():
            for node in nodes:
                self.actors[node] = Actor(node, Members(()) if kind == "blank" else members)
                self.actors[node].start()

    def do_crash(self, node: str) -> None:
        self._actor(node).raft = None

    def do_start(self, node: str) -> None:
        self._actor(node).start()

    # -- time ---------------------------------------------------------------------------------------------------------

    def do_campaign(self, node: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        actor.now_ms = max(actor.now_ms, actor.raft.next_ms())
        self._turn(actor)

    def do_tick(self, node: str, ms: str) -> None:
        for actor in self.actors.values() if node == "all" else [self._actor(node)]:
            end_ms = actor.now_ms + int(ms)
            while actor.raft is not None and actor.raft.next_ms() <= end_ms:
                actor.now_ms = max(actor.now_ms, actor.raft.next_ms())
                self._turn(actor)
            actor.now_ms = end_ms

    # -- network ------------------------------------------------------------------------------------------------------

    def do_cut(self, *words: str) -> None:
        text = " ".join(words)
        if ">" in text:
            self.cut |= {(int(a), int(b)) for a, b in (word.split(">") for word in words)}
            return
        groups = [[int(node) for node in group.split()] for group in text.split("|")]
        self.cut |= {(a, b) for g in groups for h in groups if g is not h for a in g for b in h}

    def do_heal(self) -> None:
        self.cut = set()

    def do_drop(self, way: str, kind: str = "") -> None:
        a, b = (int(node) for node in way.split(">"))
        kept = [w for w in self.under_way if w[:2] != (a, b) or (kind and type(w[2]).__name__.lower() != kind)]
        self.output.append(f"dropped {len(self.under_way) - len(kept)}")
        self.under_way = kept

    def do_deliver(self, *words: str) -> None:
        ways = {tuple(int(node) for node in word.split(">")) for word in words if ">" in word}
        nodes = {int(word) for word in words if word.isdigit()}
        for _ in range(1000):
            if not (now := [w for w in self.under_way if (not nodes or w[1] in nodes)]):
                return
            self.under_way = [w for w in self.under_way if w not in now]
            self._arrive([w for w in now if w[:2] not in ways])
        raise AssertionError("the messages never end")

    def do_step(self) -> None:
        now, self.under_way = self.under_way, []
        self._arrive(now)

    def _arrive(self, messages: list[tuple[int, int, Any]]) -> None:
        for source, target, message in messages:
            actor = self.actors.get(target)
            if actor is None or actor.raft is None:
                continue
            self.output.append(f"{source}>{target} {describe(message)}")
            if isinstance(message, Snapshot):
                if actor.raft.snapshot_installed(message.index, message.term, message.members):
                    actor.base, actor.log, actor.members = list(message.base), [], message.members
                    self.output.append(f"  {target} has everything up to {message.index} from a snapshot")
                else:
                    self.output.append(f"  {target} ignores the snapshot")
            else:
                try:
                    actor.raft.step(message, actor.now_ms)
                except SafetyViolation as violation:
                    self.output.append(f"  {target} stops: {violation}")
                    actor.raft = None
                    continue
            self._turn(actor, tick=False)

    # -- clients and operators ----------------------------------------------------------------------------------------

    def do_put(self, node: str, *text: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        if not actor.raft.may_propose:
            self.output.append(f"refused: {node} takes no writes now")
            return
        actor.raft.propose(0, 0, 0, Noop(), " ".join(text).encode())
        self._turn(actor, tick=False)

    def do_read(self, node: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        if not actor.raft.has_committed:
            self.output.append(f"refused: {node} does not know what is committed")
            return
        actor.reads.append((actor.raft.request_round(), actor.raft.log.commit))
        self._turn(actor, tick=False)

    def do_change(self, node: str, verb: str, other: str) -> None:
        actor = self._actor(node)
        raft = actor.raft
        assert raft is not None
        voters, learners = ({*part} - {int(other)} for part in raft.members)
        {"learn": learners, "promote": voters, "remove": set[int]()}[verb].add(int(other))
        members = Members(tuple(sorted(voters)), tuple(sorted(learners)))
        if why := raft.member_change_error(members):
            self.output.append(f"refused: {why}")
            return
        if missed := raft.missing_voters(members, actor.now_ms):
            self.output.append(f"refused: nothing was received from {list(missed)}")
            return
        raft.propose(0, 0, 0, SetMembers(*members))
        self._turn(actor, tick=False)

    def do_transfer(self, node: str, to: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        actor.raft.transfer(int(to), actor.now_ms)
        self._turn(actor, tick=False)

    def do_lost(self, node: str, other: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        actor.raft.on_disconnected(int(other), actor.now_ms)

    def do_silence(self, *nodes: str) -> None:
        for node in nodes:
            raft = self._actor(node).raft
            assert raft is not None
            raft.on_disconnected(raft.primary, self._actor(node).now_ms)

    def do_limit(self, fetch_bytes: str) -> None:
        core.FETCH_BYTES = int(fetch_bytes)

    def do_compact(self, node: str) -> None:
        actor = self._actor(node)
        assert actor.raft is not None
        log = actor.raft.log
        count = log.applied - log.floor
        actor.members = [members for index, members in actor.raft.member_history if index <= log.applied][-1]
        log.raise_floor(log.applied)
        actor.base += actor.log[:count]
        del actor.log[:count]

    # -- show ---------------------------------------------------------------------------------------------------------

    def do_log(self, node: str) -> None:
        actor = self._actor(node)
        gone = [f"(..{len(actor.base)} in the checkpoint)"] if actor.base else []
        self.output.append(f"{node}: " + " ".join(gone + [brief(entry) for entry in actor.log]))

    def do_status(self) -> None:
        for node, actor in sorted(self.actors.items()):
            if actor.raft is None:
                self.output.append(f"{node}: down, term {actor.hard.term}, log to {actor.last}")
                continue
            raft = actor.raft
            voters, learners = raft.members
            about = f"voters {list(voters)}" + (f" learners {list(learners)}" if learners else "")
            where = f"committed {raft.log.commit} of {raft.log.last}"
            self.output.append(f"{node}: {raft.role.value}, term {raft.term}, {where}, {about}")

    # -- a turn -------------------------------------------------------------------------------------------------------

    def _turn(self, actor: Actor, tick: bool = True) -> None:
        raft = actor.raft
        assert raft is not None
        if tick:
            raft.tick(actor.now_ms)
        ready = raft.take_ready(actor.now_ms)
        if ready.hard is not None:
            actor.hard = ready.hard
        if ready.truncate_from is not None:
            gone = actor.log[ready.truncate_from - len(actor.base) - 1 :]
            del actor.log[ready.truncate_from - len(actor.base) - 1 :]
            self.output.append(f"  {actor.node} truncates {' '.join(map(brief, gone))}")
        actor.log += ready.entries
        others = [node for node in self.actors if node != actor.node]
        peer_messages = [(to, message) for message in ready.broadcasts for to in others] + list(ready.messages)
        for to in dict.fromkeys(ready.snapshot_targets):
            peer_messages.append((to, Snapshot(len(actor.base), actor.base[-1].term, actor.members, actor.base)))  # type: ignore[arg-type]
        self.under_way += [
            (actor.node, to, message) for to, message in peer_messages if (actor.node, to) not in self.cut
        ]
        if ready.committed:
            self.output.append(f"  {actor.node} applies {' '.join(map(brief, ready.committed))}")
        raft.entries_durable(raft.log.last)
        if (raft.role, raft.term) != actor.logged:
            actor.logged = raft.role, raft.term
            self.output.append(f"  {actor.node} is {raft.role.value} at term {raft.term}")
        for read in list(actor.reads):
            if not raft.is_primary:
                self.output.append(f"  {actor.node} refuses a read: it is no longer primary")
                actor.reads.remove(read)
            elif raft.confirmed_round >= read[0] and raft.log.applied >= read[1]:
                self.output.append(f"  {actor.node} answers a read as of {raft.log.applied}")
                actor.reads.remove(read)
        if raft.log.applied < raft.log.commit:
            self._turn(actor, tick=False)

    def _actor(self, node: str) -> Actor:
        return self.actors[int(node)]


def brief(entry: Entry) -> str:
    """index/term and what it is."""
    if type(entry.command) is SetMembers:
        return f"{entry.index}/t{entry.term}:voters{list(entry.command.voters)}".replace(" ", "")
    return f"{entry.index}/t{entry.term}" + (f":{entry.payload.decode()}" if entry.payload else "")


def describe(message: Any) -> str:
    """A message in one line."""
    match message:
        case AppendEntries():
            entries = " ".join(map(brief, message.entries)) or "nothing"
            kind, prev = "fetched" if message.fetched else "append", f"{message.prev_index}/t{message.prev_term}"
            return f"{kind} t{message.term} {entries} after {prev}, committed {message.commit}"
        case AppendEntriesResponse():
            return f"appended t{message.term} up to {message.match}"
        case FetchEntries():
            return f"fetch t{message.term} after {message.after}/t{message.after_term}"
        case RequestVote():
            kind = "pre-vote" if message.pre else "transfer, vote" if message.transfer else "vote"
            return f"{kind} t{message.term} (log ends {message.last_index}/t{message.last_term})"
        case RequestVoteResponse():
            return f"{'pre-vote' if message.pre else 'vote'} {'yes' if message.granted else 'no'} t{message.term}"
        case StaleTerm():
            return f"stale, it is t{message.term}"
        case TimeoutNow():
            return f"campaign now t{message.term}"
        case Snapshot():
            return f"snapshot up to {message.index}/t{message.term}"
    raise AssertionError(message)


def blocks(text: str) -> list[tuple[str, str]]:
    """(command lines, transcript) in the order of the text; comments begin with #."""
    found = []
    for part in re.split(r"\n\s*\n", text.strip()):
        commands, _, transcript = part.partition("\n----")
        found.append((commands, transcript.strip("\n")))
    return found
