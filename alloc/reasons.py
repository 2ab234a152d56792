"""Implements `penstock alloc explain`, which says why an allocator does not have more nodes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ..client.types.demand import KindDemand
from ..client.types.info import Reason
from ..common.units import age_text, moment_text
from .allocation import LOST_MS, STARTING, SUBMITTING, WAITING, WORKING
from .allocator import ACTIVE, PAUSED
from .decisions import missing_nodes
from .learned import AllocatorRecords, Seen, misfit

SLOW_START_MS = 60_000
FAILURES = {
    "refused": "the manager refused the last allocation",
    "failed_start": "no pool became ready in the last allocation",
    "failed": "the pools of the last allocation failed without having run a job",
    "cancelled": "somebody, or a failing prolog of its node, ended the last allocation before a pool was ready",
    "node_lost": "the last allocation lost its node before a pool was ready",
    "time": "no pool became ready in the time of the last allocation",
}


def reasons(records: AllocatorRecords, seen: Seen, agent: Mapping[str, Any], has_agent: bool) -> list[Reason]:
    """Return all reasons why an allocator does not have more nodes, the most actionable first.

    `agent` is the status that the most recent agent has stored.
    """
    return [Reason(code, text) for code, text in _found(records, seen, agent, has_agent)]


def _found(
    records: AllocatorRecords, seen: Seen, agent: Mapping[str, Any], has_agent: bool
) -> Iterator[tuple[str, str]]:
    name, settings, learned, allocations = records
    if not has_agent:
        last = f"the last one ran on {agent['host']} until {moment_text(agent['at_ms'])}" if agent else "none ever ran"
        yield "no_agent", f"no agent runs ({last}): start `penstock alloc agent` where you submit batch jobs"
    if name in agent.get("faults", {}):
        yield "agent_failed", f"the agent on {agent['host']} says: {agent['faults'][name]}"
    if settings.state == PAUSED:
        yield "paused", f"it is paused: `penstock alloc resume {name}`"
    elif settings.state != ACTIVE:
        yield "removed", "it is being removed"
    if learned.failures:
        tag = learned.tag
        note = next((each.note for each in allocations if each.tag == learned.tag), "")
        again = f"the next try is at {moment_text(learned.next_ms)}, or after `penstock alloc resume {name}`"
        more = f"; `penstock alloc log {name}/{tag}` has its output" if learned.reason != "refused" else ""
        yield learned.reason, f"{FAILURES[learned.reason]}: {note}; {again}{more}"
    yield from _of_jobs(records, seen.demand, seen.now_ms)
    yield from _of_allocations(records, seen)
    heard = [each for each in allocations if each.state != WORKING or seen.pools.get(each.tag)]
    working = sum(each.nodes for each in heard if each.is_useful and each.started_ms)
    if working and missing_nodes(settings, learned, heard, seen) <= 0:
        yield "enough", f"the nodes that work are enough for the jobs: {working}"


def _of_jobs(records: AllocatorRecords, demand: Sequence[KindDemand], now_ms: int) -> Iterator[tuple[str, str]]:
    waiting = [kind for kind in demand if kind.ready]
    if not waiting:
        yield "no_work", f"no job waits in {', '.join(records.settings.queue_names)}"
    for kind in waiting:
        code, text = misfit(kind, records.settings, records.learned, now_ms)
        if code:
            task = "" if kind.task is None else f" of the task {kind.task}"
            yield code, f"jobs{task} in {kind.queue} (waiting: {kind.ready}) {text}"


def _of_allocations(records: AllocatorRecords, seen: Seen) -> Iterator[tuple[str, str]]:
    name, settings, _, allocations = records
    alive = [each for each in allocations if each.is_alive]
    for each in alive:
        if each.state == WORKING and not seen.pools.get(each.tag):
            yield (
                "not_reached",
                f"{name}/{each.tag} runs, but the broker hears nothing of its pool: has the node lost its network? The "
                f"agent replaces it when {settings.manager} notices that, or when you cancel its job {each.job} there",
            )
    nodes = sum(each.nodes for each in alive)
    if nodes + settings.nodes > settings.max_nodes:
        yield "at_max", f"it has {nodes} of at most {settings.max_nodes} nodes"
    for each in alive:
        age_ms = seen.now_ms - each.since_ms
        if each.missing_ms:
            missing = age_text((seen.now_ms - each.missing_ms) / 1000)
            yield (
                "not_listed",
                f"{settings.manager} has not listed {name}/{each.tag} for {missing}, but does not say that its job "
                f"{each.job} has ended: until then it counts. The agent cancels it after {age_text(LOST_MS / 1000)}",
            )
        elif each.state in (SUBMITTING, WAITING):
            yield (
                "waiting",
                f"{name}/{each.tag} waits since {age_text(age_ms / 1000)}: {each.note or 'no reason given'}",
            )
        elif each.state == STARTING and age_ms > SLOW_START_MS:
            yield "not_reached", f"{name}/{each.tag} runs since {age_text(age_ms / 1000)}, but no pool has come"
