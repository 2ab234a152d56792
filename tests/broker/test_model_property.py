"""The model against a naive second one, step by step; and against itself, replayed and restored from checkpoints."""

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import msgpack
import pytest
from kit.naive import DELAYED, ENDED, HELD, LEASED, NaiveQueue, Place, Refused
from kit.naive_tables import NaiveTables
from kit.random_steps import SEARCH, always, integers, lists, one_of, play, some_of, step, tuples
from kit.table_rules import TableRules, tables_of
from kit.viewer import Viewer, all_figures

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.queues import kind_index, submitters
from penstock.broker.queues import queue as queues
from penstock.broker.queues.consumer_group import Group
from penstock.broker.queues.message_ids import KnownId
from penstock.broker.queues.message_ranges import AWAITING_PARENTS, BLOCKED, READY
from penstock.broker.queues.queue_row import row_of
from penstock.broker.queues.suspects import DEATHS_MAX, Suspects
from penstock.broker.queues.timer_queue import BUCKET_BITS
from penstock.broker.requests.overview import Overview
from penstock.broker.rows.cells import SUBMITTERS
from penstock.broker.state import state
from penstock.broker.state.job_status import Jobs
from penstock.broker.state.queue_info import queue_info
from penstock.broker.state.sessions import WINDOW, Answer
from penstock.broker.storage.recovery import load_state_machine
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import Members
from penstock.protocol.operations import STARTS
from penstock.protocol.wire import pack_payload

NAMES = ("a", "b", "t", "keys", "a.dead", "t.dead")
GROUPS = ("g", "h")
DROP_MAX = 3  # so small that purges and deletes are swept in many commands
FORGET_MAX = 2
RUNS_MAX = 2  # submitters of a queue lie in many cells
CHANGES = (
    "create", "configure", "earliest", "latest", "trim", "forget", "resume", "resume", "purge", "pause", "delete",
    "delete group", "offset", "time", "seek", "retry group",
)  # fmt: skip
REFUSALS = (
    "AlreadyExists",
    "Conflict",
    "InvalidArgument",
    "LeaseLost",
    "NotFound",
    "ProtocolError",
    "QueueFull",
    "SessionExpired",
)

EACH = "each its own"
WANTED: tuple[tuple[str | None, ...], ...] = (("one",), ("two", None), ("one", "two"), ("three",))

picks = integers(0, 1 << 16)
seldom = one_of(*[False] * 9, True)
options = some_of(
    max_messages=one_of(None, 8, 1),
    max_bytes=one_of(None, 200, 1),
    max_failures=one_of(None, 1, 2),
    retry_delay_ms=one_of(0, 5, 50),
    overflow=one_of("drop_oldest", "reject"),
    retry_backoff=one_of("exponential", "constant"),
    retry_delay_max_ms=one_of(20, 3_600_000),
    unique_ms=one_of(30, 0, 1000),
    ordered_by=one_of(None, "key"),
)
jobs_of = one_of(None, "one", "two", EACH, ())
properties = some_of(
    priority=one_of(5, 9, 0),
    delay_ms=one_of(5, 40, 0),
    ttl_ms=one_of(10, 60),
    max_failures=one_of(None, 1, 3),
    retry_delay_ms=one_of(0, 7),
)
# Ranges within what a lease holds: where each begins, and how long it is.
cuts = lists(tuples(picks, integers(1, 3)), 1, 3)


def essence(state_machine: StateMachine) -> bytes:
    """Everything but `applied`, the time and what sessions remember: what a refusal may not change."""
    known = state_machine.state
    leases: dict[int, list[Any]] = {}
    for lease in known.leases.values():
        leases.setdefault(lease.queue_id, []).append(lease)
    packed = [row_of(queue, leases.get(id, [])) for id, queue in known.queues.load_all().items()]
    references = sorted(known.references.shared.items())
    some: bytes = msgpack.packb([packed, sorted(known.sessions), references, tables_of(known)])
    return some


def outcomes_of(queue: queues.Queue) -> list[tuple[Any, ...]]:
    """In order of ending, one by one: (home, offset, status, attempt, failures, dead_offset)."""
    found: list[tuple[Any, ...]] = []
    for home, ended in queue.outcomes.after(0):
        for it in ended:
            for at in range(it.count):
                dead_offset = it.dead_offset + at if it.dead_offset >= 0 else -1
                found.append((home, it.first + at, it.status, it.attempt, it.failures, dead_offset))
    return found


def joined(offsets: list[int]) -> tuple[tuple[int, int], ...]:
    """Ascending offsets as ranges."""
    ranges: list[tuple[int, int]] = []
    for offset in offsets:
        if ranges and sum(ranges[-1]) == offset:
            ranges[-1] = (ranges[-1][0], ranges[-1][1] + 1)
        else:
            ranges.append((offset, 1))
    return tuple(ranges)


def tried(command: Callable[[], Any]) -> tuple[str, Any]:
    """What the naive model says: a code and, if that is "ok", the answer."""
    try:
        return "ok", command()
    except Refused as refused:
        return refused.code, None


SEEN: Counter[tuple[str, str]] = Counter()  # what was tried in this process, by command and answer


def nothing_below(state_machine: StateMachine) -> checkpoint.Consensus:
    """The log is cut at the checkpoint, as a cluster of one does it."""
    return checkpoint.Consensus(state_machine.state.applied, 1, [(0, Members((1,)))])


class TwoModels(TableRules):
    """Every command goes to both; what they say and what they show must agree."""

    def __init__(self) -> None:
        super().__init__()
        self.disk = MemoryDisk()
        self.model = StateMachine(self.disk)
        self.naive = NaiveTables(FORGET_MAX)
        self.entries: list[Entry] = []
        self.now_ms = 1_000
        self.pulls = 0
        self.sequences: dict[int, int] = {}
        # session, sequence -> command, payload, answer
        self.answered: dict[int, dict[int, tuple[Any, bytes, Answer]]] = {}
        self.all_leases: list[int] = []
        self.attempts: dict[tuple[int, int], int] = {}
        self.seen_groups: list[object] = []
        self.histories = Random(0)
        self.overview = Overview(self.model.state, self.histories)
        self.viewer = Viewer(
            lambda **args: self.overview.build_reply({"until": 0, "limit": 2, **args}, self.now_ms, None)
        )

    # -- the two at once ----------------------------------------------------------------------------------------------

    def log(self, session: int, sequence: int, command: Any, payload: bytes = b"", once: str = "") -> Answer:
        """One entry into the log, the disk and the model."""
        entry = Entry(len(self.entries) + 1, 1, self.now_ms, session, sequence, command, payload, once=once)
        self.entries.append(entry)
        self.naive.index, self.naive.now_ms = entry.index, entry.stamp_ms
        self.disk.commit(checkpoint.Writes(None, [entry], None, None))
        answer = self.model.apply(entry)
        SEEN[type(command).__name__, answer.status] += 1
        return answer

    def both(
        self, session: int, command: Any, expected: Callable[[], Any], payload: bytes = b"", once: str = ""
    ) -> tuple[Answer, Any]:
        """A counted command of a session (0: the node's own). Returns what the model and the naive one answered."""
        before = essence(self.model)
        sequence = 0
        if session:
            sequence = self.sequences[session] = self.sequences[session] + 1
        answer = self.log(session, sequence, command, payload, once)
        self.naive.silent.discard(session)
        if session:
            self.answered[session][sequence] = (command, payload, answer)
        code, wanted = tried(expected)
        assert answer.status == code, (command, answer, code)
        assert code == "ok" or essence(self.model) == before, "a refusal changed something"
        return answer, wanted

    def begin(self) -> None:
        self.open()
        self.open()
        self.make(0, "a", "queue", {"max_failures": 2})
        self.make(0, "b", "queue", {"max_messages": 3})
        self.make(0, "keys", "queue", {"ordered_by": "key"})
        self.make_tables()
        self.make(0, "t", "topic", {})
        self.both(0, cmd.CreateGroup("t", "g", "earliest"), lambda: self.naive.create_group("t", "g", "earliest"))
        self.put("a", 4, 10)
        self.put("t", 3, 10)

    def session(self, pick: int) -> int:
        live = sorted(self.naive.sessions)
        if not live:
            self.open()
            live = sorted(self.naive.sessions)
        return live[pick % len(live)]

    def open(self) -> None:
        client = f"client {len(self.entries) % 3}"
        answer = self.log(0, 0, cmd.OpenSession("5ec7e7", client, 0))
        session = self.naive.open_session(client)
        assert answer.body["session"] == f"{session:x}-5ec7e7"
        self.sequences[session] = 0
        self.answered[session] = {}

    def name(self, pick: int, any_name: bool) -> str:
        """Mostly the name of a queue that is there."""
        there = NAMES if any_name or not self.naive.queues else sorted(self.naive.queues)
        return there[pick % len(there)]

    # -- queues -------------------------------------------------------------------------------------------------------

    @step(
        who=picks, at=picks, wild=seldom, options=options, some=integers(0, 4), pick=picks,
        name=one_of(*NAMES), kind=one_of("queue", "queue", "topic"), group=one_of(*GROUPS),
    )  # fmt: skip
    def change(
        self,
        who: int,
        at: int,
        wild: bool,
        options: dict[str, Any],
        some: int,
        pick: int,
        name: str,
        kind: str,
        group: str,
    ) -> None:
        """One step for what is rarer than messages: each kind of step is taken equally often."""
        verb = CHANGES[(pick + len(self.entries)) % len(CHANGES)]
        if verb == "create":
            self.make(who, name, kind, options)
        elif verb == "configure":
            self.configure(who, at, wild, options)
        elif verb in ("delete group", "seek", "retry group", *STARTS):
            self.change_groups(who, at, wild, group, verb, some)
        elif verb == "trim":
            self.trim(at, wild, some)
        elif verb == "forget":
            self.forget(at, wild, some)
        else:
            self.whole_queue(who, at, wild, verb)

    def make(self, who: int, name: str, kind: str, options: dict[str, Any]) -> None:
        self.both(self.session(who), cmd.Create(name, kind, options), lambda: self.naive.create(name, kind, options))

    def configure(self, who: int, at: int, wild: bool, options: dict[str, Any]) -> None:
        name = self.name(at, wild)
        self.both(self.session(who), cmd.Configure(name, options), lambda: self.naive.configure(name, options))

    def whole_queue(self, who: int, at: int, wild: bool, verb: str) -> None:
        name, session = self.name(at, wild), self.session(who)
        if verb == "delete":
            self.both(session, cmd.Delete(name), lambda: self.naive.delete(name))
        elif verb == "purge":
            answer, count = self.both(session, cmd.Purge(name), lambda: self.naive.purge(name))
            assert count is None or answer.body == {"purged": count}
        else:
            paused = verb == "pause"
            self.both(session, cmd.Pause(name, paused), lambda: self.naive.pause(name, paused))

    def topic(self, pick: int, any_name: bool) -> str:
        topics = [queue.name for queue in self.naive.queues.values() if queue.kind == "topic"]
        return NAMES[pick % len(NAMES)] if any_name or not topics else topics[pick % len(topics)]

    def change_groups(self, who: int, at: int, wild: bool, group: str, verb: str, some: int) -> None:
        topic, session = self.topic(at, wild), self.session(who)
        if verb == "delete group":
            self.both(session, cmd.DeleteGroup(topic, group), lambda: self.naive.delete_group(topic, group))
            return
        if verb == "retry group":
            died = self.naive.died()
            if died and not wild:
                topic, group = died[at % len(died)]
            command = cmd.RetryGroup(topic, group, 1 + some)
            answer, count = self.both(session, command, lambda: self.naive.retry_group(topic, group, 1 + some))
            assert count is None or answer.body == {"count": count}
            return
        start = verb if verb in STARTS else STARTS[(some + at) % len(STARTS)]
        wall_ms = self.now_ms + self.naive.offset_ms
        place = max(0, wall_ms - 5 * some) if start == "time" else some if start == "offset" else 0
        if verb == "seek":
            sought = cmd.SeekGroup(topic, group, start, place)
            self.both(session, sought, lambda: self.naive.seek_group(topic, group, start, place))
        else:
            made = cmd.CreateGroup(topic, group, start, place)
            self.both(session, made, lambda: self.naive.create_group(topic, group, start, place))

    def trim(self, at: int, wild: bool, some: int) -> None:
        topic = self.topic(at, wild)
        before = some + (self.naive.queues[topic].trimmed if topic in self.naive.queues else 0)
        self.both(0, cmd.TrimTopic(topic, before), lambda: self.naive.trim(topic, before))

    # -- messages -----------------------------------------------------------------------------------------------------

    @step(at=picks, wild=seldom, count=integers(1, 5), each=one_of(10, 1, 30), tasks=jobs_of)
    def append(self, at: int, wild: bool, count: int, each: int, tasks: Any) -> None:
        self.put(self.name(at, wild), count, each, None, None, tasks)

    @step(
        at=picks, count=integers(1, 4), asked=properties, ids=seldom, each_its_own=seldom,
        parents=lists(tuples(picks, picks, integers(1, 3)), 0, 2), release=seldom,
        keys=lists(one_of("x", "y", None), 4, 4), due_in_ms=one_of(None, None, 5, 40, -5), tasks=jobs_of,
    )  # fmt: skip
    def append_more(
        self, at: int, count: int, asked: dict[str, Any], ids: bool, each_its_own: bool,
        parents: list[tuple[int, int, int]], release: bool, keys: list[str | None], due_in_ms: int | None, tasks: Any,
    ) -> None:  # fmt: skip
        """With all that a batch may ask for."""
        name = self.name(at, False)
        asked = dict(asked)
        if due_in_ms is not None and "delay_ms" not in asked:
            asked["due_ms"] = max(0, self.now_ms + self.naive.offset_ms + due_in_ms)
        if ids:
            asked["ids"] = tuple(f"id-{(at + number) % 6}" for number in range(count))
        if each_its_own and asked.get("delay_ms"):
            asked["delay_ms"] = tuple(asked["delay_ms"] * (number % 2) for number in range(count))
        elif parents and any(queue.next for queue in self.naive.queues.values()):
            there = sorted(queue.name for queue in self.naive.queues.values() if queue.next)
            asked["after"] = tuple(self.parent(there[pick % len(there)], place, some) for pick, place, some in parents)
            if release:
                asked["on_failure"] = "release"
        self.put(name, count, 10, asked or None, tuple(keys[:count]), tasks)

    def parent(self, name: str, place: int, some: int) -> tuple[str, int, int]:
        last = self.naive.queues[name].next
        first = max(0, last - 1 - place % 6)
        return name, first, some if place % 11 == 0 else min(some, last - first)

    @step(at=picks, late=one_of(False, True))
    def outdate(self, at: int, late: bool) -> None:
        queues_ = [queue for queue in self.naive.queues.values() if queue.kind == "queue"]
        if queues_:
            name = queues_[at % len(queues_)].name
            self.now_ms += 20 if late else 0
            command = cmd.ExpireMessages(self.model.state.queues[name].id)
            self.both(0, command, lambda: self.naive.outdate(name))

    @step(at=picks)
    def forget_ids(self, at: int) -> None:
        queues_ = [queue for queue in self.naive.queues.values() if queue.ids]
        if queues_:
            plain = queues_[at % len(queues_)]
            expected = {id: KnownId(*fields) for id, fields in plain.ids.items()}
            assert {id: self.model.state.queues[plain.name].message_ids.find(id) for id in plain.ids} == expected
            ids = tuple(sorted(plain.ids))[: 1 + at % 3]
            command = cmd.ForgetIds(self.model.state.queues[plain.name].id, ids)
            self.both(0, command, lambda: self.naive.forget_ids(plain.name, ids))

    def put(
        self, name: str, count: int, each: int, asked: dict[str, Any] | None = None,
        keys: tuple[str | None, ...] | None = None, tasks: Any = None,
    ) -> None:  # fmt: skip
        self.sweep()  # what still waits to be dropped counts against max_bytes, and the naive model knows no such thing
        if tasks == EACH:
            tasks = ("one", "two", None, "one", "two")[:count]
        command = cmd.AppendMessages(name, count, count * each, True, asked, keys, tasks)
        payload = pack_payload([b"%d" % at for at in range(count)])
        session = self.session(count)
        by = self.naive.names[session]
        expected = lambda: self.naive.append(name, count, each, asked, keys, by, tasks)  # noqa: E731
        answer, first = self.both(session, command, expected, payload)
        assert first is None or answer.body == {"offset": first, "count": count, "index": len(self.entries)}

    @step(
        who=picks, at=picks, wild=seldom, count=one_of(2, 1, 3, 100),
        size_max=one_of(1 << 20, 25, 1), lease_ms=one_of(20, 5, 1000),
        tasks=one_of(None, *WANTED),
    )  # fmt: skip
    def pull(
        self, who: int, at: int, wild: bool, count: int, size_max: int, lease_ms: int,
        tasks: tuple[str | None, ...] | None,
    ) -> None:  # fmt: skip
        self.take(who, at, wild, count, size_max, lease_ms, tasks)

    @step(who=picks, at=picks, some=integers(2, 6))
    def put_and_pull(self, who: int, at: int, some: int) -> None:
        if any(queue.groups for queue in self.naive.queues.values()):
            there = [queue.name for queue in self.naive.queues.values() for _ in queue.groups]
            self.put(there[at % len(there)], some, 10)
            self.take(who, at, False, 100, 1 << 20, 20)

    def take(
        self, who: int, at: int, wild: bool, count: int, size_max: int, lease_ms: int,
        tasks: tuple[str | None, ...] | None = None,
    ) -> None:  # fmt: skip
        session = self.session(who)
        there = [(queue.name, group) for queue in self.naive.queues.values() for group in queue.groups]
        name, group = (NAMES[at % len(NAMES)], ("", *GROUPS)[at % 3]) if wild or not there else there[at % len(there)]
        self.pulls -= 1
        numbers, ready = None, True
        if tasks is not None and name in self.naive.queues and group in self.naive.queues[name].groups:
            queue = self.model.state.queues[name]
            numbers = queue.groups[group].kinds.numbers_of(kind_index.JobFilter(frozenset(tasks)))
            ready = queue.groups[group].has_ready(queue.next, self.now_ms, numbers)
        command = cmd.Pull(name, group, self.pulls, count, size_max, lease_ms, kinds=numbers)
        answer = self.log(session, 0, command)
        self.naive.silent.discard(session)
        wanted = None if numbers is None else tasks
        code, given = tried(lambda: self.naive.pull(session, name, group, count, size_max, lease_ms, wanted))
        assert answer.status == code
        if code != "ok":
            return
        assert ready or not given
        if not given:
            assert answer.body["lease"] is None
            return
        assert (answer.body["lease"], answer.body["ends_ms"]) == (len(self.entries), self.now_ms + lease_ms)
        self.all_leases.append(answer.body["lease"])
        taken = [
            (
                offset,
                span.attempt,
                span.failures,
                (extent.entry_index, extent.start + offset - extent.first),
            )
            for extent, span in answer.body["pieces"]
            for offset in range(span.first, span.end)
        ]
        assert [it[0] for it in taken] == [it[0] for it in given], "other messages, or in another order"
        assert taken == given, "with another history"
        places = self.naive.queues[name].groups[group]
        for offset, attempt, _, token in given:
            assert attempt > self.attempts.get((id(places), offset), 0), "attempt fell"
            self.attempts[id(places), offset] = attempt
            assert token[0] in self.disk.log, "the body is gone"
        self.seen_groups.append(places)  # keeps its id from being used again

    def lease(self, pick: int, wild: bool) -> int:
        """Mostly one that lives, sometimes one that ended or never was."""
        live = sorted(self.naive.leases)
        if live and not wild:
            return live[pick % len(live)]
        return [*self.all_leases, 999_999][pick % (len(self.all_leases) + 1)]

    def holder(self, lease: int, pick: int, wild: bool) -> int:
        """Mostly the session whose lease it is."""
        known = self.naive.leases.get(lease)
        return known.session if known is not None and not wild else self.session(pick)

    def settle(self, session: int, verb: str, lease: int, ranges: tuple[tuple[int, int], ...]) -> None:
        naive = self.naive
        if verb == "ack":
            self.both(session, cmd.Ack(lease, ranges), lambda: naive.ack(session, lease, ranges))
        elif verb == "complete":
            payload = pack_payload([b"r"] * sum(count for _, count in ranges))
            self.both(session, cmd.Complete(lease, ranges), lambda: naive.complete(session, lease, ranges), payload)
        elif verb == "release":
            self.both(session, cmd.Release(lease, ranges), lambda: naive.release(session, lease, ranges))
        elif verb == "reject":
            command = cmd.Reject(lease, ranges, "poison", False)
            answer, dead = self.both(session, command, lambda: naive.reject(session, lease, ranges, "poison"))
            assert dead is None or answer.body == {"dead": dead}
        else:
            delay_ms = {"nack": None, "nack now": 0, "nack later": 7}[verb]
            command = cmd.Nack(lease, ranges, delay_ms, True)
            expected = lambda: naive.nack(session, lease, ranges, delay_ms)  # noqa: E731
            answer, dead = self.both(session, command, expected, pack_payload([b"e"]))
            assert dead is None or answer.body == {"dead": dead}

    verbs = one_of("ack", "complete", "nack", "reject", "release", "nack now", "nack later")

    @step(lambda self: self.naive.leases, who=picks, at=picks, verb=verbs)
    def settle_all(self, who: int, at: int, verb: str) -> None:
        lease = self.lease(at, False)
        self.settle(self.holder(lease, who, False), verb, lease, joined(self.naive.held(lease)))

    @step(lambda self: self.naive.leases, who=picks, at=picks, verb=verbs, cuts=cuts)
    def settle_a_part(self, who: int, at: int, verb: str, cuts: list[tuple[int, int]]) -> None:
        self.settle_some(who, at, verb, cuts, False, False, False)

    @step(
        lambda self: self.all_leases,
        who=picks,
        at=picks,
        verb=verbs,
        cuts=cuts,
        wild=seldom,
        other=seldom,
        stray=seldom,
    )
    def settle_some(
        self, who: int, at: int, verb: str, cuts: list[tuple[int, int]], wild: bool, other: bool, stray: bool
    ) -> None:
        lease = self.lease(at, wild)
        held = self.naive.held(lease) or [0]
        ranges: list[tuple[int, int]] = []
        for place, count in cuts:
            first = held[place % len(held)]
            end = first + 1
            while end in held and end < first + count:
                end += 1
            if stray:
                end += 1  # perhaps not held
            elif any(first < some + many and some < end for some, many in ranges):
                continue  # twice the same message: LeaseLost, seen often enough by `stray`
            ranges.append((first, end - first))
        self.settle(self.holder(lease, who, other), verb, lease, tuple(ranges))

    @step(who=picks, at=picks, some=integers(1, 4), again=one_of(False, True))
    def bury(self, who: int, at: int, some: int, again: bool) -> None:
        """Dead letters, and perhaps one of them tried again."""
        self.put_and_pull(who, at, some)
        if self.naive.leases:
            lease = max(self.naive.leases)
            self.settle(self.holder(lease, who, False), "reject", lease, joined(self.naive.held(lease)))
        if again and self._dead():
            self.retry(who, at, 0)

    @step(lambda self: self.all_leases, who=picks, at=picks, wild=seldom, other=seldom)
    def release_all(self, who: int, at: int, wild: bool, other: bool) -> None:
        lease = self.lease(at, wild)
        session = self.holder(lease, who, other)
        self.both(session, cmd.Release(lease, None), lambda: self.naive.release(session, lease, None))

    @step(lambda self: self.all_leases, who=picks, at=lists(picks, 1, 3), wild=seldom, lease_ms=one_of(1, 30))
    def extend(self, who: int, at: list[int], wild: bool, lease_ms: int) -> None:
        leases = tuple(self.lease(pick, wild) for pick in at)
        session = self.holder(leases[0], who, False)
        command = cmd.Extend(leases, lease_ms)
        answer, lost = self.both(session, command, lambda: self.naive.extend(session, leases, lease_ms))
        assert answer.body["lost"] == lost

    @step(lambda self: self.all_leases, at=picks, wild=seldom, off=one_of(0, 0, 0, 0, -1, 1), in_time=seldom)
    def expire(self, at: int, wild: bool, off: int, in_time: bool) -> None:
        lease = self.lease(at, wild)
        known = self.naive.leases.get(lease)
        ends_ms = (known.ends_ms if known is not None else 0) + off
        if not in_time:
            self.now_ms = max(self.now_ms, min(ends_ms, self.now_ms + 1000))
        self.both(0, cmd.ExpireLease(lease, ends_ms), lambda: self.naive.expire(lease, ends_ms))

    # -- jobs ---------------------------------------------------------------------------------------------------------

    @step(who=picks, at=picks, wild=seldom, offset=picks)
    def cancel(self, who: int, at: int, wild: bool, offset: int) -> None:
        name = self.name(at, wild)
        if name in self.naive.queues and not wild:
            queue = self.naive.queues[name]
            offset = queue.keeps_from + offset % (queue.next - queue.keeps_from + 1)
        self.both(self.session(who), cmd.Cancel(name, offset), lambda: self.naive.cancel(name, offset))

    def _dead(self) -> list[tuple[str, int]]:
        found = [(q.name, o[1]) for q in self.naive.queues.values() for o in q.outcomes if o[2] == "dead"]
        return sorted(found)

    @step(lambda self: self._dead(), who=picks, at=picks, off=one_of(0, 0, 0, 1))
    def retry(self, who: int, at: int, off: int) -> None:
        self.sweep()
        dead = self._dead()
        name, offset = dead[at % len(dead)][0], dead[at % len(dead)][1] + off
        answer, fresh = self.both(self.session(who), cmd.Retry(name, offset), lambda: self.naive.retry(name, offset))
        assert fresh is None or (answer.body["offset"], answer.body["count"]) == (fresh, 1)

    def forget(self, at: int, wild: bool, back: int) -> None:
        name, home = self.name(at, wild), max(0, len(self.entries) - back)
        self.both(0, cmd.ForgetOutcomes(name, home), lambda: self.naive.forget(name, home))

    # -- sessions and time --------------------------------------------------------------------------------------------

    @step(lambda self: len(self.naive.sessions) < 4)
    def another_session(self) -> None:
        self.open()

    @step(
        who=picks,
        verb=one_of("expires", "says bye", "is not there", "is gone"),
        so=one_of(False, True, False),
    )
    def a_session(self, who: int, verb: str, so: bool) -> None:
        if not so and verb != "is not there":
            return  # it would end all leases of one half of the steps
        if verb == "is not there":
            gone = [session for session in self.answered if session not in self.naive.sessions] or [777_777]
            before = essence(self.model)
            answer = self.log(gone[who % len(gone)], 1, cmd.Create("b", "queue", {}))
            assert answer.status == "SessionExpired"
            assert essence(self.model) == before
            return
        if verb == "is gone":
            session = self.session(who)
            self.both(0, cmd.EndLeases(session), lambda: self.naive.end_leases(session))
            return
        session, expired = self.session(who), verb == "expires"
        command = cmd.EndSession(session, expired)
        self.both(0 if expired else session, command, lambda: self.naive.end_session(session, expired))

    @step(who=picks, at=picks)
    def repeat_a_sequence(self, who: int, at: int) -> None:
        session = self.session(who)
        answered = sorted(self.answered[session])[-WINDOW:]
        if not answered:
            return
        sequence = answered[at % len(answered)]
        command, payload, answer = self.answered[session][sequence]
        before = essence(self.model)
        again = self.log(session, sequence, command, payload)
        assert msgpack.packb(again) == msgpack.packb(answer), "a repeated sequence got another answer"
        assert essence(self.model) == before, "a repeated sequence was carried out again"

    @step(who=picks, gap=integers(2, 5))
    def leave_a_gap(self, who: int, gap: int) -> None:
        session = self.session(who)
        before = checkpoint._pack_session(self.model.state.sessions[session]), essence(self.model)
        answer = self.log(session, self.sequences[session] + gap, cmd.Delete("a"))
        assert answer.status == "ProtocolError"
        assert (checkpoint._pack_session(self.model.state.sessions[session]), essence(self.model)) == before

    @step(ms=one_of(5, 1, 50))
    def time_passes(self, ms: int) -> None:
        self.now_ms += ms

    @step(by_ms=one_of(30, -30, 10**10, -(10**10)))
    def the_wall_clock_is_set(self, by_ms: int) -> None:
        offset_ms = max(-900, self.naive.offset_ms + by_ms)  # the wall clock shows no time before 1970
        self.both(0, cmd.SetClock(offset_ms), lambda: self.naive.set_clock(offset_ms))

    @step()
    def sweep(self) -> None:
        state = self.model.state
        while state.unswept or state.unswept_tables:
            for queue_id in [*state.unswept, *state.unswept_tables]:
                self.log(0, 0, cmd.Sweep(queue_id))

    # -- checkpoints, replays, restarts -------------------------------------------------------------------------------

    @step()
    def checkpoint(self) -> None:
        self.disk.save(checkpoint.take(self.model, nothing_below(self.model)))

    @step()
    def restart(self) -> None:
        """From here on the restored model is the one that must agree."""
        self.disk = self.disk.copy()
        self.model = self.restored(self.disk)
        self.overview = Overview(self.model.state, self.histories)

    def restored(self, disk: MemoryDisk) -> StateMachine:
        state_machine = load_state_machine(disk)
        for entry in disk.replay():
            state_machine.apply(entry)
        return state_machine

    @step()
    def models_that_replayed_and_restored_agree(self) -> None:
        replayed = StateMachine(MemoryDisk())
        for entry in self.entries:
            replayed.apply(entry)
        restored = self.restored(self.disk.copy())
        assert checkpoint.digest(replayed) == checkpoint.digest(self.model), "a replay comes to another state"
        assert checkpoint.digest(restored) == checkpoint.digest(self.model), "a checkpoint comes to another state"
        for name, queue in self.model.state.queues.items():
            for other in (replayed.state.queues[name], restored.state.queues[name]):
                assert outcomes_of(other) == outcomes_of(queue)
                assert kept_extents(other) == kept_extents(queue)

    @step()
    def the_disk_keeps_what_is_needed_and_nothing_else(self) -> None:
        disk = self.disk
        self.sweep()
        disk.save(checkpoint.take(self.model, nothing_below(self.model)))
        extents, steps = owned(disk.tables["extents"]), owned(disk.tables["steps"])
        needed = {home for _, home in steps}
        for queue_id, queue in self.model.state.queues.load_all().items():
            rows = kept_extents(queue)
            assert {extent.first for extent in rows} == {first for id, first in extents if id == queue_id}
            needed |= {extent.entry_index for extent in rows}
        assert set(disk.log) == needed, (set(disk.log) ^ needed, needed)
        others = owned(disk.tables["outcomes"]) | owned(disk.tables["job_records"])
        assert {id for id, _ in extents | steps | others} <= set(self.model.state.queues.load_all())
        state = {(key[:1], int.from_bytes(key[1:], "big")) for key in disk.tables["state"]}
        assert {id for kind, id in state if kind == b"q"} == set(self.model.state.queues.load_all())
        of_submitters = {int.from_bytes(key[1:5], "big") for key in disk.tables["cells"] if key.startswith(SUBMITTERS)}
        assert of_submitters <= set(self.model.state.queues.load_all())
        assert {id for kind, id in state if kind == b"s"} == set(self.model.state.sessions)
        self.the_disk_has_the_rows_and_no_others()

    def end(self) -> None:
        self.models_that_replayed_and_restored_agree()
        self.the_disk_keeps_what_is_needed_and_nothing_else()

    # -- what must hold after every step ------------------------------------------------------------------------------

    @always
    def the_same_queues_with_the_same_counts(self) -> None:
        assert list(self.model.state.queues) == list(self.naive.queues)
        self.naive.now_ms = self.now_ms
        for name, plain in self.naive.queues.items():
            self.compare(self.model.state.queues[name], plain)

    def compare(self, queue: queues.Queue, plain: NaiveQueue) -> None:
        info = queue_info(self.model.state, queue, self.now_ms)
        shown = {group["name"]: group for group in info["groups"]}
        assert set(shown) == set(plain.groups)
        for group in plain.groups:
            assert shown[group].items() >= plain.counts(group, self.now_ms).items(), (plain.name, group)
            free = shown[group]["ready"] - queue.groups[group].pending.blocked
            assert queue.groups[group].has_ready(queue.next, self.now_ms) == (free > 0)
            if plain.kind == "queue":
                assert shown[group]["floor"] == plain.floor(group)
        assert (info["next"], info["first"], info["paused"]) == (plain.next, plain.keeps_from, plain.paused)
        kept = plain.messages[plain.keeps_from :]
        assert info["oldest_ms"] == (self.now_ms - kept[0].stamp_ms if kept else None)
        if not plain.shared and queue.id not in self.model.state.unswept:
            assert info["bytes"] == plain.bytes
        if plain.kind == "queue":
            jobs = Jobs(self.model.state, queue, self.now_ms)
            for offset in range(-1, plain.next + 1):
                job = jobs.describe(offset)
                assert job["status"] == self.naive.status(plain, offset), (plain.name, offset)
                if "submitter" in job:
                    assert job["submitter"] == plain.messages[offset].submitter, (plain.name, offset)
                else:
                    assert job["status"] in ("unknown", "expired"), (plain.name, offset)
            # One entry may end several jobs: among those there is no order.
            assert sorted(outcomes_of(queue)) == sorted(plain.outcomes)

    @always
    def whoever_follows_the_figures_sees_what_is_there(self) -> None:
        if len(self.entries) % 3 == 0:  # several things happen between two looks
            self.viewer.refresh()
            assert self.viewer.rows == all_figures(self.model.state, self.now_ms)

    @always
    def no_message_in_two_leases(self) -> None:
        held: dict[tuple[int, str], set[int]] = {}
        assert sorted(self.model.state.leases) == sorted(self.naive.leases)
        for lease in self.model.state.leases.values():
            mine = {offset for span in lease.spans for offset in range(span.first, span.end)}
            assert mine, "an empty lease is still in the books"
            assert lease.ends_ms == self.naive.leases[lease.id].ends_ms
            assert sorted(mine) == self.naive.held(lease.id)
            others = held.setdefault((lease.queue_id, lease.group.name), set())
            assert not mine & others
            others |= mine
        for queue in self.model.state.queues.values():
            for group in queue.groups.values():
                assert group.leased == len(held.get((queue.id, group.name), ()))
                spots = list(group.pending.ranges())
                assert group.pending.total == sum(spot.end - spot.first for spot in spots)
                for kind, count in (
                    (READY, group.pending.ready),
                    (AWAITING_PARENTS, group.pending.awaiting_parents),
                    (BLOCKED, group.pending.blocked),
                ):
                    assert count == sum(spot.end - spot.first for spot in spots if spot.due_ms == kind)

    @always
    def the_same_messages_are_suspects(self) -> None:
        for name, plain in self.naive.queues.items():
            for group, places in plain.groups.items():
                suspects = self.model.state.queues[name].groups[group].suspects or Suspects()
                for offset, place in places.items():
                    doubts = 0 if place.state in ENDED else min(place.doubts, DEATHS_MAX)
                    assert suspects.deaths(offset, offset + 1) == doubts, (name, group, offset)

    @always
    def peek_shows_what_a_pull_would_give(self) -> None:
        for name, plain in self.naive.queues.items():
            queue = self.model.state.queues[name]
            for group, places in plain.groups.items():
                pieces = queue.groups[group].peek(queue.extents, queue.next, self.now_ms, 3)
                seen = [offset for _, span in pieces for offset in range(span.first, span.end)]
                ready = self.naive.order(plain, group, self.now_ms)
                assert seen == ready[:3], (name, group, ready, list(queue.groups[group].pending.ranges()))
                assert not any(places[offset].state == LEASED for offset in seen)
                for tasks in () if plain.options["ordered_by"] else WANTED:
                    numbers = queue.groups[group].kinds.numbers_of(kind_index.JobFilter(frozenset(tasks)))
                    pieces = queue.groups[group].peek(queue.extents, queue.next, self.now_ms, 3, numbers)
                    seen = [offset for _, span in pieces for offset in range(span.first, span.end)]
                    assert seen == self.naive.order(plain, group, self.now_ms, tasks)[:3], (name, group, tasks)

    @always
    def the_jobs_of_each_kind_are_counted(self) -> None:
        for name, plain in self.naive.queues.items():
            if plain.kind != "queue":
                continue
            queue, places = self.model.state.queues[name], plain.groups[""]
            group, tasks = queue.groups[""], {offset: plain.messages[offset].task for offset in places}
            left = Counter(tasks[offset] for offset, place in places.items() if place.state not in ENDED)
            assert _by_name(group, group.count_unfinished_by_kind(queue.next)) == left, name
            # A delayed job counts as such for up to a second longer.
            least, most = (
                Counter(tasks[o] for o, it in places.items() if it.state == HELD or _is_later(it, self.now_ms - by_ms))
                for by_ms in (0, 1 << BUCKET_BITS)
            )
            assert least <= _by_name(group, group.pending.count_unready_by_kind(self.now_ms)) <= most, name


def _by_name(group: Group, counts: Counter[int]) -> Counter[Any]:
    return Counter({group.kinds.names[number]: count for number, count in counts.items() if count})


def _is_later(place: Place, now_ms: int) -> bool:
    return place.state == DELAYED and place.until_ms > now_ms


def owned(rows: dict[bytes, bytes]) -> set[tuple[int, int]]:
    """What the keys of these rows say: (queue id, offset or log entry)."""
    return {(int.from_bytes(key[:4], "big"), int.from_bytes(key[4:], "big")) for key in rows}


def kept_extents(queue: queues.Queue) -> list[Any]:
    found = []
    offset = queue.dropped
    while offset < queue.next:
        if (end := queue.holes.end_at(offset)) is not None:
            offset = end
            continue
        extent = queue.extents.at(offset)
        found.append(extent)
        offset = extent.end
    return found


# Of a node, not of messages; what is damaged, which test_salvage tries; and what test_bounded_commands and test_restore
# do.
ELSEWHERE = {
    "Noop", "RecordRefusal", "UseSequence", "SetMembers", "DiscardEntries", "SkipEntries", "SetProtocol",
    "ResolveDependencies", "Measure",
    "Secure", "SetUser", "RemoveUser", "SetRole", "RemoveRole", "AddKey", "RemoveKey", "AllowPasswords",
    "AddRecord", "SaveValue", "Restore", "RestoreAnswers", "RestorePool", "Replace", "DeclareTasks", "Rerun",
    "NotePool", "LosePool", "SetWatch", "Reclaim", "KeepArray", "ForgetArrays", "StartJobs", "DrainPools",
    "DropResults",  # The simulation and test_older_results.py cover this command.
    "RestoreFinishedTimes",  # tests/cli/test_finished_times.py covers this command.
    "EndOrphans",  # tests/upgrade covers this command.
    "PutValue", "ReleaseValues", "FreeValue",  # The simulation and tests/executor/values cover these.
}  # fmt: skip
FEW, RUNS, STEPS = 40, 150, 50
SEARCH_RUNS = 5_000


@pytest.fixture(autouse=True)
def _small_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "DROP_MAX", DROP_MAX)
    monkeypatch.setattr(state, "FORGET_MAX", FORGET_MAX)
    monkeypatch.setattr(state, "SWEPT_MAX", DROP_MAX)
    monkeypatch.setattr(submitters, "RUNS_MAX", RUNS_MAX)
    monkeypatch.setattr(kind_index, "BLOCK_BITS", 2)
    monkeypatch.setattr(kind_index, "BLOCK", 4)


@pytest.mark.long
@pytest.mark.slow
def test_the_state_machine_agrees_with_a_naive_one_in_a_few_runs() -> None:
    for seed in range(FEW):
        play(TwoModels, seed, STEPS)


@pytest.mark.long
def test_the_state_machine_agrees_with_a_naive_one_and_with_its_own_replay() -> None:
    SEEN.clear()
    first = Random().randrange(1 << 32) if SEARCH else 0
    for seed in range(first, first + (SEARCH_RUNS if SEARCH else RUNS)):
        play(TwoModels, seed, STEPS)
    worked = {
        kind: SEEN[kind, "ok"]
        for kind in (kind.__name__ for kind in cmd.CODES)
        if kind not in ELSEWHERE and "Schedule" not in kind  # see test_schedules
    }
    refused = Counter({status: sum(n for (_, s), n in SEEN.items() if s == status) for _, status in SEEN})
    # A machine that only tries what is refused agrees with anything: every command must have worked, many times.
    assert min(worked.values()) >= 3, worked
    assert min(refused[code] for code in REFUSALS) >= 3, refused


def test_a_restored_session_fails_its_leases_in_the_order_of_a_session_that_was_not() -> None:
    """Otherwise dead-letter queues are made in another order, and two replicas give them other ids."""
    disk = MemoryDisk()
    state_machine = StateMachine(disk)
    entries: list[Entry] = []

    def log(session: int, command: Any) -> Answer:
        entries.append(Entry(len(entries) + 1, 1, 1_000, session, 0, command, b""))
        return state_machine.apply(entries[-1])

    session = int(log(0, cmd.OpenSession("5ec7e7", "test", 0)).body["session"].split("-")[0], 16)
    for name in ("first", "second"):
        log(0, cmd.Create(name, "queue", {"max_failures": 1}))
        log(0, cmd.AppendMessages(name, 1, 1, True))
    for deaths in range(3):  # after two, each of the two messages fails alone
        for name in ("second", "first"):  # not in the order in which the queues lie on disk
            log(session, cmd.Pull(name, "", -len(entries), 1, 1, 1_000))
        if deaths < 2:
            log(0, cmd.EndLeases(session))
    disk.save(checkpoint.take(state_machine, nothing_below(state_machine)))
    restored = load_state_machine(disk.copy())
    log(0, cmd.EndSession(session, True))
    restored.apply(entries[-1])
    assert list(state_machine.state.queues) == ["first", "second", "second.dead", "first.dead"]
    assert checkpoint.digest(restored) == checkpoint.digest(state_machine)
