"""Implements `penstock alloc explain`, which says why an allocator does not have more nodes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ..client.types.demand import KindDemand
from ..client.types.info import Reason
from ..common.units import age_text, moment_text
from .allocation import LOST_MS, STARTING, SUBMITTING, WAITING, WORKING
from .allocator import ACTIVE, PAUSED
from .decisions import missing_nodes
from .learned import AllocatorRecords, Observation, find_obstacle

SLOW_START_MS = 60_000
FAILURES = {
    "refused": "the manager refused the last allocation",
    "failed_start": "no pool became ready in the last allocation",
    "failed": "the pools of the last allocation failed without having run a job",
    "cancelled": "somebody, or a failing prolog of its node, ended the last allocation before a pool was ready",
    "node_lost": "the last allocation lost its node before a pool was ready",
    "time": "no pool became ready in the time of the last allocation",
}


def list_reasons(
    records: AllocatorRecords, seen: Observation, agent: Mapping[str, Any], has_agent: bool
) -> list[Reason]:
    """Return all reasons why an allocator does not have more nodes, the most actionable first.

    `agent` is the status that the most recent agent has stored.
    """
    return [Reason(code, text) for code, text in _find_reasons(records, seen, agent, has_agent)]


def _find_reasons(
    records: AllocatorRecords, seen: Observation, agent: Mapping[str, Any], has_agent: bool
) -> Iterator[tuple[str, str]]:
    """Yield a code and a sentence for each reason why an allocator does not have more nodes.

    `agent` is the status that the most recent agent has stored, and `has_agent` says whether an agent is running.
    """
    name, settings, learned, allocations = records
    if not has_agent:
        last_agent = (
            f"the last one ran on {agent['host']} until {moment_text(agent['at_ms'])}" if agent else "none ever ran"
        )
        yield "no_agent", f"no agent runs ({last_agent}): start `penstock alloc agent` where you submit batch jobs"
    if name in agent.get("faults", {}):
        yield "agent_failed", f"the agent on {agent['host']} says: {agent['faults'][name]}"

    if settings.state == PAUSED:
        yield "paused", f"it is paused: `penstock alloc resume {name}`"
    elif settings.state != ACTIVE:
        yield "removed", "it is being removed"

    if learned.failures:
        tag = learned.tag
        note = next((allocation.note for allocation in allocations if allocation.tag == learned.tag), "")
        retry_text = f"the next try is at {moment_text(learned.next_ms)}, or after `penstock alloc resume {name}`"
        log_hint = f"; `penstock alloc log {name}/{tag}` has its output" if learned.reason != "refused" else ""
        yield learned.reason, f"{FAILURES[learned.reason]}: {note}; {retry_text}{log_hint}"

    yield from _find_job_reasons(records, seen.demand, seen.now_ms)
    yield from _find_allocation_reasons(records, seen)

    # To decide whether there are enough nodes, leave out working allocations whose pools the broker does not see.
    reachable = [
        allocation for allocation in allocations if allocation.state != WORKING or seen.pools.get(allocation.tag)
    ]
    working_nodes = sum(allocation.nodes for allocation in reachable if allocation.is_useful and allocation.started_ms)
    if working_nodes and missing_nodes(settings, learned, reachable, seen) <= 0:
        yield "enough", f"the nodes that work are enough for the jobs: {working_nodes}"


def _find_job_reasons(
    records: AllocatorRecords, demand: Sequence[KindDemand], now_ms: int
) -> Iterator[tuple[str, str]]:
    """Yield a code and a sentence if no job waits, and for each kind of waiting jobs that cannot use new nodes."""
    waiting = [kind for kind in demand if kind.ready]
    if not waiting:
        yield "no_work", f"no job waits in {', '.join(records.settings.queue_names)}"
    for kind in waiting:
        code, text = find_obstacle(kind, records.settings, records.learned, now_ms)
        if code:
            task = "" if kind.task is None else f" of the task {kind.task}"
            yield code, f"jobs{task} in {kind.queue} (waiting: {kind.ready}) {text}"


def _find_allocation_reasons(records: AllocatorRecords, seen: Observation) -> Iterator[tuple[str, str]]:
    """Yield a code and a sentence for the limit on nodes, and for each allocation that is unreachable or not ready."""
    name, settings, _, allocations = records
    alive = [allocation for allocation in allocations if allocation.is_alive]
    for allocation in alive:
        if allocation.state == WORKING and not seen.pools.get(allocation.tag):
            yield (
                "not_reached",
                f"{name}/{allocation.tag} runs, but the broker hears nothing of its pool: has the node lost its "
                f"network? The agent replaces it when {settings.manager} notices that, or when you cancel its job "
                f"{allocation.job} there",
            )

    nodes = sum(allocation.nodes for allocation in alive)
    if nodes + settings.nodes > settings.max_nodes:
        yield "at_max", f"it has {nodes} of at most {settings.max_nodes} nodes"

    for allocation in alive:
        age_ms = seen.now_ms - allocation.since_ms
        # `missing_ms` is when the batch manager stopped listing the allocation, or 0.
        if allocation.missing_ms:
            missing_for = age_text((seen.now_ms - allocation.missing_ms) / 1000)
            yield (
                "not_listed",
                f"{settings.manager} has not listed {name}/{allocation.tag} for {missing_for}, but does not say that "
                f"its job {allocation.job} has ended: until then it counts. The agent cancels it after "
                f"{age_text(LOST_MS / 1000)}",
            )
        elif allocation.state in (SUBMITTING, WAITING):
            yield (
                "waiting",
                f"{name}/{allocation.tag} waits since {age_text(age_ms / 1000)}: "
                f"{allocation.note or 'no reason given'}",
            )
        elif allocation.state == STARTING and age_ms > SLOW_START_MS:
            yield "not_reached", f"{name}/{allocation.tag} runs since {age_text(age_ms / 1000)}, but no pool has come"
