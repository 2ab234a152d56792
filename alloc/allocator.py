"""The settings of an allocator."""

import re
import shlex
import zlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any, Final

from ..common.errors import InvalidArgument
from ..common.units import duration_text

NAME: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,99}")
ACTIVE = "active"
PAUSED = "paused"
REMOVED = "removed"
ENDING = "ending"
TIME_MIN_MS: Final = 60_000
# The allocator settings that do not affect the batch script.
NOT_SUBMITTED: Final = ("min_nodes", "max_nodes", "waiting", "state", "resumed_ms")


@dataclass(frozen=True, kw_only=True)
class Allocator:
    """The settings of an allocator: how to request nodes, and what to start on them.

    - `manager` is "slurm" or "pbs". `options` are extra options for sbatch or qsub.
    - `queues` are values for `penstock pool start --queue`, such as "sim=3". `pool` holds extra options for that
      command. The allocator of `Executor.cluster` has no queues, because it starts its pools in its own way.
    - `tasks` names the modules with the tasks, separated by commas. `folder` is the directory that contains them.
    - `time_ms` and `nodes` are the duration and size of one allocation.
    - `layout` is "nodes" for one pool per node, or "world" for one pool across all nodes.
    - `cpus`, `gpus` and `memory_bytes` are per node. None means all CPUs, or the batch manager's default memory.
    - `ranks` is the number of ranks per node. None means one per CPU.
    - `min_nodes` and `max_nodes` limit the total of all allocations. `waiting` limits the pending allocations.
    - `idle_ms` is how long a pool without work keeps running.
    - `save_ms` is how long before an allocation ends its jobs are asked to save their state.
    - `scope` holds the pools' extra permissions, such as "push:other".
    - `setup` holds shell commands to run before the pool starts.
    - `state` is `ACTIVE`, `PAUSED`, `REMOVED` or `ENDING`. `ENDING` also cancels running allocations.
    - `resumed_ms` is when the user last resumed the allocator. Earlier failures are ignored.
    """

    manager: str
    queues: tuple[str, ...]
    time_ms: int
    tasks: str = ""
    nodes: int = 1
    layout: str = "nodes"
    cpus: int | None = None
    gpus: int = 0
    memory_bytes: int | None = None
    ranks: int | None = None
    min_nodes: int = 0
    max_nodes: int = 10
    waiting: int = 10
    idle_ms: int = 300_000
    save_ms: int = 60_000
    scope: tuple[str, ...] = ()
    setup: str = ""
    options: tuple[str, ...] = ()
    pool: str = ""
    folder: str = "."
    state: str = ACTIVE
    resumed_ms: int = 0

    def __post_init__(self) -> None:
        """Raise InvalidArgument if the settings are inconsistent."""
        for is_wrong, message, hint in self._list_checks():
            if is_wrong:
                raise InvalidArgument(message, hint)

    def _list_checks(self) -> list[tuple[bool, str, str]]:
        """Return the consistency checks of the settings, each as (whether it fails, error message, hint)."""
        all_nodes = f"an allocation has {self.nodes} nodes"
        minimum_time = duration_text(TIME_MIN_MS + self.save_ms)
        return [
            (
                self.time_ms < TIME_MIN_MS + self.save_ms,
                f"time is only {duration_text(self.time_ms)}",
                f"give at least {minimum_time}: `save` plus one minute",
            ),
            (self.nodes > self.max_nodes, f"max_nodes is {self.max_nodes}", f"{all_nodes}: give at least as many"),
            (self.min_nodes > self.max_nodes, f"min_nodes is {self.min_nodes}", "give at most max_nodes"),
            (not _is_quoted_well(self.pool), f"pool is {self.pool!r}", "a quotation mark is missing"),
            (
                self.manager == "pbs" and self.cpus is None,
                "cpus is missing",
                "PBS requires the number of CPUs per node",
            ),
            (
                self.manager == "pbs" and self.nodes > 1 and bool(self.queues),
                all_nodes,
                "with PBS, use one node per allocation",
            ),
        ]

    @property
    def queue_names(self) -> list[str]:
        return [queue.partition("=")[0] for queue in self.queues]

    @property
    def is_world(self) -> bool:
        return self.layout == "world"

    @property
    def node_ranks(self) -> int | None:
        """The number of ranks per node, or None for one per CPU of whatever node is allocated."""
        return self.ranks or self.cpus

    @property
    def request(self) -> str:
        """A checksum of the settings that affect the batch script.

        Settings with default values are excluded, so that a field added in a later release does not change the
        checksum.
        """
        settings = [
            (field.name, getattr(self, field.name)) for field in fields(self) if field.name not in NOT_SUBMITTED
        ]
        defaults = {field.name: field.default for field in fields(self)}
        non_default = [(name, str(value)) for name, value in settings if value != defaults[name]]
        return f"{zlib.crc32(repr(non_default).encode()):08x}"

    def to_row(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> Allocator:
        """Create an allocator from a table row, ignoring unknown fields that a later release may have written."""
        return cls(**{field.name: row[field.name] for field in fields(cls) if field.name in row})


def check_allocator_name(name: str) -> str:
    """Return `name`, or raise InvalidArgument if it is not a valid allocator name."""
    if not NAME.fullmatch(name):
        raise InvalidArgument(f"the name of an allocator is {name!r}", "use letters, digits, '.', '_' and '-'")
    return name


def _is_quoted_well(text: str) -> bool:
    try:
        shlex.split(text)
    except ValueError:
        return False
    return True
