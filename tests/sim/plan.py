"""One seed, from its first fault to the proof that the world recovers and that every promise was kept."""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import NamedTuple

from faults import history

from penstock.broker.commands import dependencies, endings
from penstock.broker.node import checkpoint_policy, client_connections, housekeeping, thinning
from penstock.broker.node import node as broker_node
from penstock.broker.queues import queue as queues
from penstock.broker.state import sessions
from penstock.broker.storage import damaged_entries
from penstock.broker.tables import changes, table
from penstock.peers.raft import core
from penstock.protocol import buffers, wire

from . import slow_disks, slow_links, transfers
from .checks import Broken
from .consumers import Sender
from .disk import File
from .features import FEATURES, Feature
from .features.jobs import STEPS
from .features.survivors import SURVIVORS
from .nemesis import Nemesis
from .tally import THINNING, Tally
from .workloads import JOBS, TOPIC, WORKLOADS, Producer
from .world import World

logging.getLogger("penstock").addHandler(logging.NullHandler())  # that a disk is damaged is no news here

STORM_MS = 16_000
LONG_LOG_MS = 11_000  # A seed that has drawn a long log keeps it for this part of the storm.
RECOVERY_MS = 10_000  # ten election time-outs
DRAIN_MS = 60_000  # then everything that anybody published is done: leases and sessions of the dead run out first
CALM_MS = 3_000
POLL_MS = 100
PLAYED = (1, 1, 2)  # of the features, in each seed
ELECTIONS_MS = (1_000, 1_000, 10_000)  # on slow disks, by seed
SIZES = (3, 5, 3, 3, 3, 5, 1)  # voters at the start, by seed


class Outcome(NamedTuple):
    """What a seed came to. `fault` None: everything held."""

    seed: int
    fault: str | None
    check: str
    story: str
    terms: int
    acked: int
    answered: int
    recovery_ms: int
    turns: int
    thinned: int
    tally: Tally


def run(seed: int, feature: str = "") -> Outcome:
    """Play one seed through. `feature`: play this one, and not those that the seed draws."""
    size = SIZES[seed % len(SIZES)]
    world = playing = World(seed, size)
    recovery_ms, fault, check, story = 0, None, "", ""
    try:
        with _tight(world):
            recovery_ms = _play(world, feature)
        slow_disks.check_stalls(playing := slow_disks.make_world(seed, size, ELECTIONS_MS[seed % len(ELECTIONS_MS)]))
        slow_disks.check_election(playing)
        if size > 1:
            playing = slow_disks.make_world(seed, size)
            transfers.check_abandoned_transfer(playing)
    except Exception as problem:
        fault, story = f"{type(problem).__name__}: {problem}", playing.story()
        check = problem.check if isinstance(problem, Broken) else type(problem).__name__
    checks = world.checks
    world.tally.count(THINNING, "seeds", checks.thinned > 0)
    terms = max(checks.primaries, default=0)
    counts = checks.acked, checks.answered, recovery_ms, world.turns.count, checks.thinned
    return Outcome(seed, fault, check, story, terms, *counts, world.tally)


@contextmanager
def _tight(world: World) -> Iterator[None]:
    """Bounds that a long life or a large load would meet are drawn near."""
    choice, choice_of_steps = world.random.choice, Random(f"{world.seed} steps").choice
    drawn = (
        ((core,), "FETCH_BYTES", (1000, 4000, 1 << 20)),
        ((core,), "APPLY_BYTES", (2000, 8 << 20)),
        ((checkpoint_policy,), "RETAIN_ENTRIES", (5, 60, 50_000)),
        ((broker_node,), "UNCOMMITTED_MAX", (10, 4000, 4000)),
        ((sessions, client_connections), "WINDOW", (5, 128)),  # what is remembered, and what clients are told of it
    )
    steps = (  # of what one command, or one turn, does
        (queues, "DROP_MAX", (1, 256)),
        (dependencies, "RESOLVED_MAX", (1, 250)),
        (endings, "EXPIRE_MAX", (1, 300)),
        (housekeeping, "EXPIRED_MAX", (1, housekeeping.EXPIRED_MAX)),
        (changes, "CHANGES_KEPT", (3, 50_000)),
        (table, "EXPIRED_MAX", (1, table.EXPIRED_MAX)),
        (thinning, "GAIN_BYTES", (1,)),
        (thinning, "STEP_BYTES", (20_000, thinning.STEP_BYTES)),
        (thinning, "QUIET_MS", (0, 300)),
    )
    values = [(module, name, value) for modules, name, some in drawn for value in [choice(some)] for module in modules]
    values += [(module, name, choice_of_steps(some)) for module, name, some in steps]
    # In half of the seeds, bodies of a few bytes are handled as large ones are.
    bulky_bytes = Random(f"{world.seed} bulky").choice((4, buffers.BULKY_BYTES))
    values += [(module, "BULKY_BYTES", bulky_bytes) for module in (buffers, wire)]
    values.append((damaged_entries, "write_durably", File.write))
    before = [(module, name, getattr(module, name)) for module, name, _ in values]
    for module, name, value in values:
        setattr(module, name, value)
    try:
        yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)


def _play(world: World, feature: str) -> int:
    nemesis = Nemesis(world)
    features = _draw_features(world)
    if feature:
        features = [known for known in FEATURES if known.name == feature]
    if SURVIVORS in features:
        _shorten_log(world)
        nemesis.pace_ms = max(nemesis.pace_ms, 400)  # Batches must get far enough to leave survivors.
        nemesis.rot_thinned()
    world.populate(WORKLOADS, tuple(features))
    if world.seed % 5 == 4:
        slow_links.slow_down_storm(world)
    nemesis.begin()
    world.run_until(LONG_LOG_MS)
    _shorten_log(world)
    world.run_until(STORM_MS)
    nemesis.stop()
    if not world.checks.thinned:  # The storm has let only a few entries through.
        _shorten_log(world, retained=5, between_checkpoints=7)
    recovery_ms = _recover(world)
    if not world.checks.thinned:  # Let the clients do some work on the nodes that have recovered.
        world.run_until(world.now_ms + CALM_MS)
    world.is_ending = True
    for client in world.clients:
        world.at(world.now_ms + 1, client.wake)
    _drain(world)
    _judge(world)
    _judge_features(world)
    _stay_calm(world)
    slow_links.check_calm(world)
    return recovery_ms


def _draw_features(world: World) -> list[Feature]:
    """Draw the features of a seed. The first features take turns, so that a run cannot miss a feature by chance."""
    cycle, place = divmod(world.seed, len(FEATURES))
    first = Random(cycle).sample(FEATURES, len(FEATURES))[place]
    _, *others = world.random.sample(FEATURES, world.random.choice(PLAYED))
    return [first, *(other for other in others if other is not first)]


def _shorten_log(world: World, retained: int = 60, between_checkpoints: int = 40) -> None:
    """Let the log's floor rise, because only entries below it are thinned. `_tight` restores the limit."""
    checkpoint_policy.RETAIN_ENTRIES = min(checkpoint_policy.RETAIN_ENTRIES, retained)
    world.limits.checkpoint_entries = min(world.limits.checkpoint_entries, between_checkpoints)
    for host in world.hosts.values():
        world.operators.change_limits(host)


def _recover(world: World) -> int:
    """Healed, it has to serve again, and everyone has to have everything, within the time allowed."""
    began_ms, checks = world.now_ms, world.checks
    acked, answered = checks.acked, checks.answered
    goal = 0
    end_ms = max(began_ms, world.network.find_backlog_end_ms()) + RECOVERY_MS
    while world.now_ms < end_ms:
        world.run_until(world.now_ms + POLL_MS)
        if not goal and checks.acked > acked and checks.answered > answered:
            goal = checks.seen
        if goal and (reached := _reached(world)) is not None and reached >= goal:
            return world.now_ms - began_ms
    raise Broken("no recovery", f"within {end_ms - began_ms} ms; goal {goal}; {_about(world)}")


def _about(world: World) -> str:
    """Who is there, for the message."""
    parts = []
    for host in world.hosts.values():
        what = "dead" if host.is_dead else "down"
        if host.machine is not None:
            raft = host.machine.raft
            what = f"{raft.role.value} of term {raft.term} at {host.commit}, members {tuple(raft.members)}"
        parts.append(f"node {host.node}: {what}")
    return ", ".join(parts)


def _reached(world: World) -> int | None:
    """What all members of the one primary have applied."""
    primaries = world.primaries()
    if len(primaries) != 1 or primaries[0].machine is None:
        return None
    members = [world.hosts[node] for node in primaries[0].machine.raft.members.everyone]
    if any(host.machine is None for host in members):
        return None
    return min(host.applied for host in members)


def _drain(world: World) -> None:
    """Consumers finish what there is: whatever was acknowledged has to come to somebody."""
    limit_ms = DRAIN_MS
    if any(host.machine.node.housekeeping._failed for host in world.primaries()):
        limit_ms = housekeeping.FAILED_MS + RECOVERY_MS  # A command that has met a bug, such as an expiry, must wait.
    end_ms = world.now_ms + limit_ms
    while (left := _left(world)) and world.now_ms < end_ms:
        world.run_until(world.now_ms + POLL_MS)
    if left:
        raise Broken("not drained", f"{left} left after {limit_ms} ms; {_about(world)}")


def _left(world: World) -> str:
    """What is not done yet."""
    for client in world.clients:
        if not client.is_ready:
            return f"what {client.name} began"
    host = next(iter(world.primaries()), None)
    if host is None or host.machine is None:
        return "no primary"
    state = host.machine.node.context.state
    for queue in state.queues.values():
        for group in queue.groups.values():
            if count := group.count_unfinished(queue.next):
                return f"{count} of {queue.name} {group.name}"
    for client in world.clients:
        if client.watched and next(state.queues[client.watched].outcomes.after(client.after), None) is not None:
            return f"outcomes of {client.watched} after {client.after}"
    busy = [client.name for client in world.clients if client.is_alive and isinstance(client, (Producer, Sender))
            and client.under_way]  # fmt: skip
    return f"requests of {busy}" if busy else ""


def _judge(world: World) -> None:
    """What clients did and saw, against every promise."""
    record = history.for_groups(world.record, TOPIC)
    record = [event for event in record if event.queue != TOPIC]
    found = history.check(record, drained=True, jobs=(JOBS,))
    if found:
        world.note(0, "history", "\n".join(["", *found[:5], *_events(world, found[0])]))
        raise Broken("history", f"{found[0]} ({len(found)} such)")


def _judge_features(world: World) -> None:
    """What they promise, by the order of the log."""
    ledger = world.ledger
    ledger.close(world.checks.canon)
    ledger.lines = _lines(world)
    for feature in world.features:
        found = list(feature.judge(ledger))
        if found:
            world.note(0, feature.name, "\n".join(["", *found[:5]]))
            raise Broken(feature.name, f"{found[0]} ({len(found)} such)")


def _lines(world: World) -> dict[int, Sequence[str]]:
    """The logs of jobs, as the primary has them."""
    machine = world.primaries()[0].machine
    queue = machine.node.context.state.queues.get(STEPS) if machine is not None else None
    if queue is None:
        return {}
    notes = {offset: queue.job_records.at(offset) for offset in range(queue.next)}
    return {offset: record.lines for offset, record in notes.items() if record is not None}


def _events(world: World, sentence: str) -> list[str]:
    """Everything that befell the message which a sentence of the checker is about."""
    id = sentence.split()[1].rstrip(":")
    return [
        f"{event.at_ms / 1000:9.3f}  {event.actor}  {event.kind} {event.op} of {event.queue} attempt {event.attempt}"
        for event in world.record
        if id in event.ids
    ]


def _disconnect_one_replica(world: World) -> None:
    """Break one replica's connection to the primary, so that this replica alone believes that the primary is gone."""
    for primary in world.primaries():
        replicas = [world.hosts[node] for node in primary.machine.raft.members.voters if node != primary.node]
        for replica in replicas[:1]:
            world.lose(replica, replica.life, primary.node)


def _stay_calm(world: World) -> None:
    """Check that no node disturbs a working primary, not even a removed node or a mistaken replica (rule 5)."""
    if world.transfer_arrival_ms >= world.now_ms:  # A transfer from the storm may still cause its election (rule 8).
        world.run_until(world.transfer_arrival_ms + CALM_MS)
    terms = max(host.term for host in world.primaries()) if world.primaries() else 0
    world.is_calm = True
    world.at(world.now_ms + CALM_MS // 2, _disconnect_one_replica, world)
    world.run_until(world.now_ms + CALM_MS)
    primaries = world.primaries()
    if [host.term for host in primaries] != [terms]:
        now = [(host.node, host.term) for host in primaries]
        raise Broken("disturbed", f"the primary of term {terms} is gone though nothing was wrong; now {now} (rule 5)")
    for host in world.hosts.values():
        if host.machine is not None:
            world.checks.model(host, always=True)
            world.checks.bodies(host, host.disk.log)
