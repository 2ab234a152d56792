"""The program's side of `Executor.cluster`: its settings, and the test of whether a call can fit on its nodes.

Each worker of a node has an equal *share* of its cores, GPUs and memory. A call or an MPI rank that needs more takes
several shares. An *allocation* is a batch job that the executor requests from a login node.
"""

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
        ranks_per_node = max(1, self.room.ranks // shares_per_rank)
        count = -(-max(1, needs.ranks) // ranks_per_node)  # This division rounds up.

        # `room` describes the smallest node, so a call may fit on all nodes together although `count` is higher.
        fits_on_all_nodes = shares_per_rank == 1 and needs.ranks <= self.ranks
        return min(count, self.most) if fits_on_all_nodes else count

    def find_misfit(self, needs: Needs, limit_ms: int) -> InvalidArgument | None:
        """Return the error for a call that can never run on these nodes, or None."""
        return (
            self._find_lack_of_resources(needs) or self._find_lack_of_nodes(needs) or self._find_lack_of_time(limit_ms)
        )

    def _find_lack_of_resources(self, needs: Needs) -> InvalidArgument | None:
        """Return the error for a call that needs more cores, GPUs or memory than a node has, or None."""
        room = self.room
        gpus = room.gpus
        if needs.ranks and room.gpus and room.ranks:  # A pool gives GPUs only to ranks that have them to themselves.
            gpus = room.gpus // room.ranks

        # Each row has the call's need, what a node has (None if unknown), the option's name, and the setting to raise.
        amounts = (
            (needs.cores, room.cores, "cores", "cpus"),
            (needs.gpus, gpus, "gpus", "node_gpus, with at most one of node_ranks for each"),
            (needs.memory_bytes, room.memory_bytes, "memory", "node_memory"),
        )
        for need, available, name, setting in amounts:
            if available is None or need <= available:
                continue
            hint = "request more for the batch job" if self.is_in_job else f"raise {setting}"
            if self.is_in_job and name == "gpus":
                hint += ", or set node_ranks to the number of GPUs"
            show = size_text if name == "memory" else str
            return InvalidArgument(f"a call needs {name}={show(need)}, and a node can give it {show(available)}", hint)
        return None

    def _find_lack_of_nodes(self, needs: Needs) -> InvalidArgument | None:
        """Return the error for a call that needs more nodes than the executor can get, or None."""
        count = self.count_nodes_for(needs)
        if count <= self.most:
            return None

        need_text = f"a call with ranks={needs.ranks} needs {count} nodes of {self.room.ranks} ranks"
        if self.is_in_job:
            hint = "request more nodes or CPUs for the batch job"
            return InvalidArgument(f"{need_text}, and this batch job has {self.most}", hint)
        return InvalidArgument(f"{need_text}, and max_nodes is {self.most}", "raise max_nodes or cpus")

    def _find_lack_of_time(self, limit_ms: int) -> InvalidArgument | None:
        """Return the error for a call whose time limit is longer than an allocation lasts, or None."""
        available_ms = self.room.time_ms
        if not limit_ms or available_ms is None or rounded_ms(limit_ms) <= available_ms:
            return None

        limit = duration_text(limit_ms)
        remaining = duration_text(available_ms)
        return InvalidArgument(
            f"a call has a time_limit of {limit}, and an allocation has {remaining} left after its start and `save`",
            "raise the time of Executor.cluster",
        )


def needs_in(header: Mapping[str, Any] | None) -> tuple[Needs, int]:
    """Return the needs of a job with these headers, and its time limit in milliseconds or 0."""
    header = header or {}
    return Needs(*header.get(NEEDS, ())), header.get(TIME_LIMIT, 0)


def allocator_fields(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Check the settings of `Executor.cluster`, and convert them to the fields of an allocator.

    Raises InvalidArgument.
    """
    fields = {f"{name}_ms": duration_ms(settings[name], name) for name in ("time", "idle", "save")}
    for name, (field, minimum) in _COUNTS.items():
        if settings[name] is not None:
            fields[field] = _check_count(settings[name], name, minimum)

    if settings["node_memory"] is not None:
        fields["memory_bytes"] = NEED_OPTIONS["memory"].pack(settings["node_memory"], "node_memory")
    if settings["manager"] not in (None, "slurm", "pbs"):
        raise InvalidArgument(f"manager is {shown(settings['manager'])}", 'give "slurm" or "pbs", or leave it out')

    setup = "\n".join(_check_strings(settings["setup"], "setup", '"module load python"'))
    options = _split_options(settings["options"])

    if not isinstance(settings["address"], str):
        raise InvalidArgument(f"address is {shown(settings['address'])}", 'give "HOST" or "HOST:PORT"')
    return {
        **fields,
        "manager": settings["manager"],
        "setup": setup,
        "options": options,
        "address": settings["address"],
    }


def _check_count(value: Any, name: str, minimum: int) -> int:
    is_integer = not isinstance(value, bool) and hasattr(value, "__index__")
    if not is_integer or value < minimum:
        raise InvalidArgument(f"{name} is {shown(value)}", f"give an integer of at least {minimum}")
    return index(value)


def _split_options(options: Any) -> list[str]:
    """Return the options for sbatch or qsub as a list. A single string is split as a shell would split it."""
    if not isinstance(options, str):
        return _check_strings(options, "options", '["--partition=main"]')
    try:
        return shlex.split(options)
    except ValueError as error:
        raise InvalidArgument(f"options is {shown(options)}", "a quotation mark is missing") from error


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
    is_changed = {
        "cpus": fields.get("cpus"),
        "max_nodes": fields.get("max_nodes", 10) != 10,
        "options": fields["options"],
        "nodes": fields.get("nodes", 1) > 1,
        "node_gpus": fields.get("gpus"),
        "node_memory": fields.get("memory_bytes"),
    }
    ignored = ", ".join(name for name in is_changed if is_changed[name])
    if not (ignored or nodes.ranks == 1 or "PBS_JOBID" in os.environ):
        return ""

    counts = (nodes.ranks, "worker"), (nodes.most, "node"), (nodes.room.cores, "CPU")
    workers, hosts, cpus = (f"{count} {noun}{'s' * (count != 1)}" for count, noun in counts)
    text = f"Executor.cluster runs {workers} in this batch job, which has {hosts} of {cpus}"
    if ignored:
        text += f". These settings apply only on a login node: {ignored}"
    return text


def is_in_a_call() -> bool:
    """Return whether this process belongs to a pool, which has already divided the nodes among its calls."""
    return "PENSTOCK_POOL" in os.environ


def count_script_copies() -> int:
    """Return how many copies of this script srun or mpirun has started."""
    if is_in_a_call():
        return 1
    counts = (os.environ.get(name, "") for name in _COPY_COUNT_VARIABLES)
    return next((int(count) for count in counts if count.isdecimal()), 1)


def warn_of_unused_nodes() -> None:
    """Warn if this process has a batch job of several nodes to itself."""
    slurm_count = os.environ.get("SLURM_JOB_NUM_NODES", "")
    count = int(slurm_count) if slurm_count.isdecimal() else 1
    with suppress(KeyError, OSError):  # Only PBS has this file.
        count = len({*Path(os.environ["PBS_NODEFILE"]).read_text().split()})
    if count > 1 and count_script_copies() == 1 and not is_in_a_call():
        warn_once(f"Executor.local uses only one of this batch job's {count} nodes: Executor.cluster uses all of them")
