"""Draws the chain of handlers of a seed, and the event that disturbs it."""

from dataclasses import dataclass
from itertools import product
from random import Random

KEYS = 7
PARTS = 2  # A generator yields this many outputs for each input.
RESULTS = "results"  # The last handler sends to this queue.
STYLES = ("plain", "async", "generator", "async_generator")
SOURCES = ("queue", "topic")
HARMLESS_EVENTS = (
    "sigterm",  # A pool stops within its grace period, and another pool starts.
    "restart",  # `penstock pool restart` restarts all pools.
    "drain",  # A pool is drained and resumed.
    "full",  # Nobody reads the results until their queue is full.
    "rename",  # New code renames a field. It runs beside the old code, and inputs of both shapes arrive.
    "broken_hook",  # `pool restart` is run for code whose `around_worker` hook raises.
    "missing_send_to",  # `pool restart` is run for code whose last handler sends to a queue that does not exist.
)
REPEATING_EVENTS = (
    "kill_handler",  # The process of a handler is killed.
    "kill_pool",  # The main process of a pool is killed, and another pool starts.
    "failover",  # The primary of three nodes is killed.
    "grace",  # A pool gets SIGTERM, and a call outlasts the grace period.
    "full_grace",  # A pool gets SIGTERM, and the queue of results stays full beyond the grace period.
    "hung_call",  # `pool restart` is run while a call hangs until its time limit.
    "rename_restart",  # The broker is killed and started again while old and new code run side by side.
)
EVENTS = HARMLESS_EVENTS + REPEATING_EVENTS


@dataclass(frozen=True)
class Link:
    """One handler of a chain."""

    index: int
    style: str
    source_kind: str
    send_to: str

    @property
    def source(self) -> str:
        return f"step{self.index}"

    @property
    def group(self) -> str:
        return "chain" if self.source_kind == "topic" else ""

    @property
    def is_generator(self) -> bool:
        return self.style.endswith("generator")


@dataclass(frozen=True)
class Plan:
    """A chain of handlers, the pools that run it, and one event."""

    seed: int
    event: str
    styles: tuple[str, ...]
    sources: tuple[str, ...]
    target: int  # A kill or a long call affects the handler with this index.
    pools: int
    concurrency: int
    keyed: bool  # Whether the sources have `ordered_by="key"`.

    @property
    def links(self) -> list[Link]:
        outputs = [f"step{index}" for index in range(1, len(self.styles))] + [RESULTS]
        parts = zip(self.styles, self.sources, outputs, strict=True)
        return [Link(index, *link_parts) for index, link_parts in enumerate(parts)]

    @property
    def paths(self) -> list[tuple[int, ...]]:
        """The paths of the results of one input, in order. A path has the part that each handler has added."""
        return [*product(*(range(PARTS if link.is_generator else 1) for link in self.links))]

    @property
    def may_repeat(self) -> bool:
        return self.event in REPEATING_EVENTS

    @property
    def has_limits(self) -> bool:
        return self.event in ("full", "full_grace")

    @property
    def outlasts_grace(self) -> bool:
        return self.event in ("grace", "full_grace")


def choose_key(number: int) -> str:
    """Return the key of an input."""
    return f"key{number % KEYS}"


def draw(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed. Consecutive seeds take the events in turn, so that a short run has all of them.

    `styles` and `sources` are changed for all handlers at once. Raises ValueError if a change is not a valid choice.
    """
    unused_changes = dict(changes)

    def pick(part, choices, index=0):
        unused_changes.pop(part, None)
        choice = changes.get(part, Random(f"{seed} {part} {index}").choice(choices))
        if choice not in choices:
            raise ValueError(f"{part} must be one of {', '.join(map(str, dict.fromkeys(choices))).lower()}")
        return choice

    event = pick("event", ("none", *EVENTS)) if "event" in changes else EVENTS[seed % len(EVENTS)]
    indexes = range(pick("length", (1, 2, 2, 3)))
    plan = Plan(
        seed=seed,
        event=event,
        styles=tuple(pick("styles", STYLES, index) for index in indexes),
        sources=tuple(pick("sources", SOURCES, index) for index in indexes),
        target=pick("target", indexes),
        pools=pick("pools", (1, 2)),
        concurrency=pick("concurrency", (1, 1, 4)),
        keyed=pick("keyed", (False, True)),
    )
    if unused_changes:
        raise ValueError(f"a plan of handlers has no part {', '.join(unused_changes)}")
    return plan
