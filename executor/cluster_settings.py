"""The program's side of `Executor.cluster`: its settings, and the test of whether a call can fit on its nodes."""

import os
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from operator import index
from pathlib import Path
from typing import Any, Final, NamedTuple

from ..common.errors import InvalidArgument, shown
from ..common.units import duration_ms, duration_text, size_text
from ..common.warnings import warn_once
from ..protocol.headers import NEEDS, TIME_LIMIT
from ..protocol.job_needs import NEED_OPTIONS, Needs, Room, ranks_for, rounded_ms

# The counts among the settings, with their names in an allocator and their least values.
_COUNTS: Final = {
    "nodes": ("nodes", 1), "cpus": ("cpus", 1), "node_ranks": ("ranks", 1), "node_gpus": ("gpus", 0),
    "min_nodes": ("min_nodes", 0), "max_nodes": ("max_nodes", 1), "waiting": ("waiting", 1),
}  # fmt: skip
UNSUPPORTED_OPTION_HINTS: Final = {
    "max_workers": "give node_ranks for the workers of a node, and max_nodes for the nodes",
    "layout": "leave it out: a call with more ranks than a node has gets several nodes",
    **dict.fromkeys(("tasks", "folder"), "leave it out: the calls bring their code, and run in your working directory"),
    **dict.fromkeys(("scope", "pool"), "that needs a shared broker: see `penstock alloc add`"),
    **{
        name: f'pass it on to sbatch or qsub, as in options=["--{name}=NAME"]'
        for name in ("partition", "account", "qos", "constraint", "reservation")
    },
}
START_ONCE_HINT: Final = (
    "start the script only once, with a plain `python script.py` in the batch script: Executor.cluster then uses all "
    "nodes, and executor.options(ranks=N) starts MPI"
)
_COPY_COUNT_VARIABLES: Final = ("OMPI_COMM_WORLD_SIZE", "PMI_SIZE", "SLURM_STEP_NUM_TASKS")


class Nodes(NamedTuple):
    """The nodes that an executor can get: at most `most` of them, each with `room`. None in `room` means unknown.

    If the nodes of a batch job differ, `room` describes the smallest, and `ranks` is the number of ranks on all nodes.
    """

    room: Room
    most: int
    is_in_job: bool = False
    ranks: int = 0

    def count_nodes_for(self, needs: Needs) -> int:
        """Return the number of nodes that one call occupies, or 1 while the size of a node is unknown."""
        if self.room.ranks is None:
            return 1
        shares_per_rank = ranks_for(needs, self.room.ranks, self.room)
        count = -(-max(1, needs.ranks) // max(1, self.room.ranks // shares_per_rank))
        return min(count, self.most) if shares_per_rank == 1 and needs.ranks <= self.ranks else count

    def find_misfit(self, needs: Needs, limit_ms: int) -> InvalidArgument | None:
        """Return the error for a call that can never run on these nodes, or None."""
        room = self.room
        is_in_job = self.is_in_job
        # A pool gives GPUs only to ranks that have them to themselves.
        gpus = room.gpus // room.ranks if needs.ranks and room.gpus and room.ranks else room.gpus
        # Each row has the call's need, what a node has (None if unknown), the option's name, and the setting to raise.
        amounts = (
            (needs.cores, room.cores, "cores", "cpus"),
            (needs.gpus, gpus, "gpus", "node_gpus, with at most one of node_ranks for each"),
            (needs.memory_bytes, room.memory_bytes, "memory", "node_memory"),
        )
        for need, available, name, setting in amounts:
            if available is not None and need > available:
                need_text, available_text = (
                    size_text(amount) if name == "memory" else amount for amount in (need, available)
                )
                hint = "request more for the batch job" if is_in_job else f"raise {setting}"
                hint += ", or set node_ranks to the number of GPUs" * (is_in_job and name == "gpus")
                return InvalidArgument(
                    f"a call needs {name}={need_text}, and a node can give it {available_text}", hint
                )

        if (nodes := self.count_nodes_for(needs)) > self.most:
            limit_text = f"this batch job has {self.most}" if is_in_job else f"max_nodes is {self.most}"
            return InvalidArgument(
                f"a call with ranks={needs.ranks} needs {nodes} nodes of {room.ranks} ranks, and {limit_text}",
                "request more nodes or CPUs for the batch job" if is_in_job else "raise max_nodes or cpus",
            )

        if limit_ms and room.time_ms is not None and rounded_ms(limit_ms) > room.time_ms:
            limit = duration_text(limit_ms)
            remaining = duration_text(room.time_ms)
            message = (
                f"a call has a time_limit of {limit}, and an allocation has {remaining} left after its start and `save`"
            )
            return InvalidArgument(message, "raise the time of Executor.cluster")
        return None


def needs_in(header: Mapping[str, Any] | None) -> tuple[Needs, int]:
    """Return the needs of a job with these headers, and its time limit in milliseconds or 0."""
    return Needs(*(header or {}).get(NEEDS, ())), (header or {}).get(TIME_LIMIT, 0)


def allocator_fields(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Check the settings of `Executor.cluster`, and convert them to the fields of an allocator.

    Raises InvalidArgument.
    """
    fields = {f"{name}_ms": duration_ms(settings[name], name) for name in ("time", "idle", "save")}
    for name, (field, minimum) in _COUNTS.items():
        if (value := settings[name]) is not None:
            if isinstance(value, bool) or not hasattr(value, "__index__") or value < minimum:
                raise InvalidArgument(f"{name} is {shown(value)}", f"give an integer of at least {minimum}")
            fields[field] = index(value)

    if settings["node_memory"] is not None:
        fields["memory_bytes"] = NEED_OPTIONS["memory"].pack(settings["node_memory"], "node_memory")
    if settings["manager"] not in (None, "slurm", "pbs"):
        raise InvalidArgument(f"manager is {shown(settings['manager'])}", 'give "slurm" or "pbs", or leave it out')

    setup = "\n".join(_check_strings(settings["setup"], "setup", '"module load python"'))
    options = _check_strings(settings["options"], "options", '["--partition=main"]')
    try:
        options = shlex.split(options[0]) if isinstance(settings["options"], str) else options
    except ValueError as error:
        raise InvalidArgument(f"options is {shown(settings['options'])}", "a quotation mark is missing") from error

    if not isinstance(settings["address"], str):
        raise InvalidArgument(f"address is {shown(settings['address'])}", 'give "HOST" or "HOST:PORT"')
    return {
        **fields,
        "manager": settings["manager"],
        "setup": setup,
        "options": options,
        "address": settings["address"],
    }


def _check_strings(value: Any, name: str, example: str) -> list[str]:
    strings = [value] if isinstance(value, str) else value
    if not isinstance(strings, Sequence) or not all(isinstance(item, str) for item in strings):
        raise InvalidArgument(f"{name} is {shown(value)}", f"give a string or a list of strings, such as {example}")
    return [*strings]


def describe_current_job(nodes: Nodes, fields: Mapping[str, Any]) -> str:
    """Return a sentence on what an executor uses of the batch job that it runs in, or "" if nothing is surprising.

    The sentence is needed if settings in `fields` are ignored, if there is only one worker, or under PBS.
    """
    # For each setting that applies only on a login node, whether the user has changed it from its default.
    login_settings = {
        "cpus": fields.get("cpus"),
        "max_nodes": fields.get("max_nodes", 10) != 10,
        "options": fields["options"],
    }
    login_settings |= {
        "nodes": fields.get("nodes", 1) > 1,
        "node_gpus": fields.get("gpus"),
        "node_memory": fields.get("memory_bytes"),
    }
    ignored = ", ".join(filter(login_settings.get, login_settings))
    if not (ignored or nodes.ranks == 1 or "PBS_JOBID" in os.environ):
        return ""

    counts = (nodes.ranks, "worker"), (nodes.most, "node"), (nodes.room.cores, "CPU")
    workers, hosts, cpus = (f"{count} {noun}{'s' * (count != 1)}" for count, noun in counts)
    text = f"Executor.cluster runs {workers} in this batch job, which has {hosts} of {cpus}"
    return f"{text}. These settings apply only on a login node: {ignored}" if ignored else text


def is_in_a_call() -> bool:
    """Return whether this process belongs to a pool, which has already divided the nodes among its calls."""
    return "PENSTOCK_POOL" in os.environ


def count_script_copies() -> int:
    """Return how many copies of this script srun or mpirun has started."""
    counts = (os.environ.get(name, "") for name in _COPY_COUNT_VARIABLES)
    return 1 if is_in_a_call() else next((int(count) for count in counts if count.isdecimal()), 1)


def warn_of_unused_nodes() -> None:
    """Warn if this process has a batch job of several nodes to itself."""
    count = int(text) if (text := os.environ.get("SLURM_JOB_NUM_NODES", "")).isdecimal() else 1
    with suppress(KeyError, OSError):
        count = len({*Path(os.environ["PBS_NODEFILE"]).read_text().split()})
    if count > 1 and count_script_copies() == 1 and not is_in_a_call():
        warn_once(f"Executor.local uses only one of this batch job's {count} nodes: Executor.cluster uses all of them")
