"""Bugs in the node: what it sends and when, what it does as it gains or loses the primary's role, its disk."""

from dataclasses import replace
from unittest.mock import patch

import msgpack

from penstock.broker.node.checkpoint import has_only_entries
from penstock.broker.state.sessions import Answer
from penstock.peers.commands import ExpireLease, FireSchedule

from .planting import plant

NODE = "penstock.broker.node.node.Node"
OUTBOX = "penstock.broker.node.outbox.Outbox"
RECEIVER = "penstock.broker.replication.snapshot_transfer.SnapshotReceiver"
RAFT = "penstock.peers.raft.core.Raft"
IDENTITIES = "penstock.peers.transport.node_identity.NodeIdentities"
OVERLAP = "penstock.broker.node.flush_overlap.FlushOverlap"
JOURNAL = "penstock.broker.storage.journal"
FOREVER = 1 << 62


# -- the disks of other nodes ------------------------------------------------------------------------------------------


@plant("a node with an older copy of its disk is accepted", 7, f"{IDENTITIES}.is_outdated")
def _(right, identities, node, report):
    return False


# -- replies -----------------------------------------------------------------------------------------------------------


@plant("a reply leaves before its entry is committed", 2, f"{OUTBOX}.release")
def _(right, outbox, commit, confirmed_round):
    return right(outbox, FOREVER, confirmed_round)


@plant("a deposed primary sends the replies in its outbox", 2, f"{NODE}._step_down")
def _(right, node, *args):
    held = node.outbox.release(FOREVER, FOREVER)
    turn = right(node, *args)
    return replace(turn, replies=held + turn.replies)


@plant("the replies of a session are not remembered", 31, "penstock.broker.state.sessions.Session.recall")
def _(right, session, sequence, request_crc=0):
    return Answer("ok", {}) if sequence <= session.last else right(session, sequence, request_crc)


@plant("a repeated request is carried out again", 31, "penstock.broker.state.sessions.Session.recall")
def _(right, session, sequence, request_crc=0):
    return None


@plant(
    "a call returns the outcome of another job",
    31,
    "penstock.broker.node.blocking_requests.BlockingRequests.call",
    feature="calls",
)
def _(right, blocking, route, session, sequence, wait_ms):
    answer, queue, request_crc = session.calls[sequence]
    wrong = answer._replace(body=answer.body | {"offset": max(0, answer.body["offset"] - 1)})
    with patch.dict(session.calls, {sequence: (wrong, queue, request_crc)}):
        right(blocking, route, session, sequence, wait_ms)


# -- local reads -------------------------------------------------------------------------------------------------------


@plant(
    "a local read returns what is not committed",
    9,
    "penstock.broker.node.request_handler.RequestHandler._answer_locally",
    feature="local reads",
)
def _(right, handler, *args):
    with patch.object(handler.context.state, "applied", handler.raft.log.last):
        right(handler, *args)


@plant("a local read returns the state of a deposed primary", 9, f"{NODE}._turn_as_replica", feature="local reads")
def _(right, node, received, may_answer):
    right(node, received, may_answer or node.context.state.applied >= node.raft.log.commit)


@plant("a local read returns the state of an old checkpoint", 9, f"{NODE}.reset", feature="local reads")
def _(right, node, *args):
    right(node, *args)
    node._exposed_index = 0


# -- a new primary, and a deposed one ----------------------------------------------------------------------------------


@plant("a deposed primary keeps its uncommitted state", 10, f"{NODE}._end_turn")
def _(right, node, now_ms, deposed=False, is_last=False):
    return right(node, now_ms, is_last=is_last)


@plant("a new primary expires leases before it knows what is committed", 10, f"{NODE}._turn_as_primary")
def _(right, node, *args):
    right(node, *args)
    if not node.raft.has_committed and not node.raft.transferee:
        for command in node.housekeeping.due_commands(
            node.context.now_ms, node.context.limits.session_timeout_ms, lambda: 1 << 40
        ):
            node.context.propose(0, 0, command)


@plant("a replica expires leases by itself", 10, f"{NODE}._turn_as_replica")
def _(right, node, received, may_answer):
    state = node.context.state
    for command in list(node.housekeeping.due_commands(node.context.now_ms, FOREVER, lambda: 1 << 40)):
        if isinstance(command, ExpireLease):
            state.end_lease(state.leases[command.lease])
    right(node, received, may_answer)


@plant(
    "the time without a primary counts against leases",
    10,
    "penstock.broker.node.housekeeping.Housekeeping._build_timers",
)
def _(right, housekeeping, late_ms):
    return right(housekeeping, 0)


@plant("a client that has a new connection loses its leases", 10, f"{NODE}.forget_connections")
def _(right, node, routes, now_ms):
    connections = node.requests.connections
    ended = {route: known for route, known in connections._connections.items() if route in routes}
    with patch.object(connections, "_connections", ended):
        right(node, routes, now_ms)


# -- schedules ---------------------------------------------------------------------------------------------------------


@plant(
    "due times without a primary are skipped",
    10,
    "penstock.broker.requests.schedule_runner.ScheduleRunner._build_fire_command",
    feature="schedules",
)
def _(right, runner, schedule, now_ms):
    with patch.object(schedule, "missed", "each"):
        return right(runner, schedule, now_ms)


AGAIN = "a new primary repeats the last due times"


@plant(AGAIN, 10, "penstock.broker.requests.schedule_runner.ScheduleRunner.iter_due_commands", feature="schedules")
def _(right, runner, now_ms):
    if not hasattr(runner, "has_repeated"):
        runner.has_repeated = True
        for schedule in list(runner.state.schedules.by_name.values()):
            if schedule.last is not None:
                yield FireSchedule(schedule.name, schedule.last.due_ms, schedule.last.due_ms, schedule.next_ms)
    yield from right(runner, now_ms)


@plant(AGAIN, 10, "penstock.broker.commands.schedules.fire", feature="schedules")
def _(right, state, entry, command):
    if command.name in state.schedules.by_name:
        state.schedules.by_name[command.name].next_ms = command.due_ms
    return right(state, entry, command)


# -- checkpoints, entries and snapshots --------------------------------------------------------------------------------


@plant("a checkpoint contains what is not committed", 10, f"{NODE}._take_checkpoint")
def _(right, node, *args):
    with patch.object(node.raft.log, "commit", node.raft.log.last):
        return right(node, *args)


@plant("a checkpoint lacks the replies of sessions", 31, "penstock.broker.node.checkpoint.restore")
def _(right, state_machine, *args):
    right(state_machine, *args)
    for session in state_machine.state.sessions.values():
        session.answers.clear()


@plant("the checksum of an entry is not checked", 24, "penstock.peers.entry.verify")
def _(right, index, raw):
    pass


@plant("a replica leaves replaced entries on its disk", 3, "penstock.peers.raft.log.RaftLog.take_unwritten")
def _(right, log):
    _, entries = right(log)
    return None, entries


OLD = "a snapshot of what is committed already is installed"


@plant(OLD, 21, f"{RAFT}.snapshot_installed")
def _(right, raft, index, term, members):
    if index <= raft.log.floor:
        return False
    raft.log.restart(index, term)
    raft.member_history = [(index, members)]
    raft.matched = 0
    return True


@plant(OLD, 21, f"{RECEIVER}.handle")
def _(right, receiver, chunk, commit, now_ms):
    return right(receiver, chunk, 0, now_ms)


@plant(OLD, 21, f"{RECEIVER}.discard_outdated")
def _(right, receiver, commit):
    pass


@plant("an incomplete snapshot is installed", 21, f"{RECEIVER}.handle")
def _(right, receiver, chunk, commit, now_ms):
    if receiver.sink is not None and receiver.arrived is None:
        receiver._next = chunk.number
        if chunk.last:
            receiver._record_count, receiver._digest = msgpack.unpackb(chunk.payload)
    return right(receiver, chunk, commit, now_ms)


# -- the journal -------------------------------------------------------------------------------------------------------


@plant("a record of the journal is not flushed", 38, f"{JOURNAL}.Journal.commit")
def _(right, journal):
    pass


@plant("an old record of the journal is taken for a new one", 38, f"{JOURNAL}._is_same_run")
def _(right, run, its_run):
    return any(its_run)


@plant("a torn record of the journal is believed", 38, f"{JOURNAL}._is_intact")
def _(right, body, check):
    return bool(body)


# -- thinning ----------------------------------------------------------------------------------------------------------


@plant("thinning does not count the references", 25, "penstock.broker.node.thinning.Thinning._examine", "survivors")
def _(right, thinning, index):
    thinning._shared.pop(index, None)
    thinning._holders[index] = dict([*thinning._holders[index].items()][:1])
    return right(thinning, index)


@plant("a lagging node accepts a thinned copy", 25, "penstock.broker.node.node.Node.admits_copy", "survivors")
def _(right, node, index, thinned_at):
    return right(node, index, 0)


# -- flushes in the background -----------------------------------------------------------------------------------------


@plant("a primary counts a flush before it has ended", 1, f"{OVERLAP}.mark_flushing")
def _(right, overlap):
    overlap.count_flush()
    right(overlap)


@plant("the end of a flush also counts the entries that were collected meanwhile", 1, f"{OVERLAP}.count_flush")
def _(right, overlap):
    right(overlap)
    overlap._raft.entries_durable(overlap._raft.log.last)


@plant("a primary writes to its journal during a flush", 38, f"{OVERLAP}.plan")
def _(right, overlap, writes):
    return (writes, True) if overlap.is_flushing and has_only_entries(writes) else right(overlap, writes)


@plant("a primary confirms what only the replicas have flushed", 1, f"{NODE}._end_turn")
def _(right, node, *args, **flags):
    turn = right(node, *args, **flags)
    if turn.may_reply_first:
        turn.replies += node.outbox.release(node.raft.log.commit, node.raft.confirmed_round)
    return turn
