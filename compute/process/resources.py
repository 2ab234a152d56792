"""Detects the cores, memory and GPUs that a pool may use on its host."""

import math
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ...common.system import system
from ...protocol.job_needs import Room

GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")  # Batch systems set the second variable for AMD GPUs.
# With this prefix, those variables apply only where srun sets none. MPICH would otherwise copy them to every host.
OF_FIRST_HOST = "PENSTOCK_FIRST_"
NO_GPUS = ("", "-1", "NoDevFiles")  # The values of a GPU variable that mean "no GPUs".
# For MPICH and Open MPI, the environment variables with a process's rank on its host and the host's number of ranks.
LOCAL_RANKS = (
    ("MPI_LOCALRANKID", "MPI_LOCALNRANKS"),
    ("OMPI_COMM_WORLD_LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_SIZE"),
)
TASKS: Final = re.compile(r"(\d+)(?:\(x(\d+)\))?")  # Parses Slurm's tasks-per-node format, such as "2(x3),1".
SLURM_MEMORY: Final = (  # Pairs of Slurm variables: an amount of memory in MiB, and the count to multiply it by.
    ("SLURM_MEM_PER_NODE", ""),
    ("SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE"),
    ("SLURM_MEM_PER_GPU", "SLURM_GPUS_ON_NODE"),
)
ROOT = Path("/")
MEMORY_FILES = ("memory.max", "memory.limit_in_bytes")  # The memory limit files of cgroups version 2 and version 1.


class Resources(NamedTuple):
    """The total resources of a pool's ranks. `gpus` lists the GPUs of one host, with the ids used in `gpu_variable`."""

    cores: int
    memory_bytes: int
    gpus: tuple[str, ...] = ()
    gpu_variable: str = "CUDA_VISIBLE_DEVICES"
    hosts: int = 1
    overbooks: bool = False  # If true, an MPI job may have more processes than the pool has ranks.

    def gpus_per_rank(self, ranks: int) -> int:
        """Return how many GPUs each rank has to itself in a pool with this number of ranks."""
        return len(self.gpus) * self.hosts // ranks

    def gpus_of(self, occupied: tuple[int, ...], ranks: int) -> tuple[str, ...]:
        """Return the GPUs for a process that occupies the ranks `occupied`, in a pool with `ranks` ranks.

        If there are more ranks than GPUs, several ranks share one GPU.
        """
        per_rank = self.gpus_per_rank(ranks)
        if not per_rank:
            return tuple(self.gpus[rank * len(self.gpus) // ranks] for rank in occupied[:1] if self.gpus)
        return tuple(gpu for rank in occupied for gpu in self.gpus[rank * per_rank : (rank + 1) * per_rank])

    def room(self, ranks: int) -> Room:
        """Return the resources of the largest job that a pool with this number of ranks can run."""
        return Room(ranks, self.cores, self.gpus_per_rank(ranks) * ranks, self.memory_bytes)


def gpus_of(environment: Mapping[str, str]) -> tuple[str, tuple[str, ...]]:
    """Return the name of the environment variable that selects GPUs, and the ids of the available GPUs."""
    for variable in GPU_VARIABLES:
        if (value := environment.get(variable, environment.get(OF_FIRST_HOST + variable))) is not None:
            text = value.strip()
            return variable, () if text in NO_GPUS else tuple(gpu.strip() for gpu in text.split(","))
    count = environment.get("SLURM_GPUS_ON_NODE", "")
    return GPU_VARIABLES[0], tuple(map(str, range(int(count)))) if count.isdecimal() else ()


def gpus_of_mpi_process(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variable that restricts this MPI process to its own GPUs.

    The result is empty if there are no GPUs, or if the launcher does not provide the process's local rank.
    """
    variable, gpus = gpus_of(environment)
    if not gpus or (position := _find_local_rank(environment)) is None:
        return {}
    rank, ranks = position
    # Only the GPUs matter here, so the cores and the memory are placeholders.
    return {variable: ",".join(Resources(1, 1, gpus).gpus_of((rank,), ranks))}


def _find_local_rank(environment: Mapping[str, str]) -> tuple[int, int] | None:
    """Return this process's local rank and the number of MPI processes on this host, or None if they are unknown."""
    for rank_variable, count_variable in LOCAL_RANKS:
        if rank_variable in environment and count_variable in environment:
            return int(environment[rank_variable]), int(environment[count_variable])
    if "SLURM_GPUS_PER_TASK" in environment:  # srun has already assigned GPUs to each process.
        return None
    if "SLURM_LOCALID" in environment and "SLURM_STEP_TASKS_PER_NODE" in environment:
        # Expand a value such as "2(x3),1" to the number of processes on each node: [2, 2, 2, 1].
        parts = TASKS.findall(environment["SLURM_STEP_TASKS_PER_NODE"])
        tasks_by_node = [int(tasks) for tasks, times in parts for _ in range(int(times or 1))]
        return int(environment["SLURM_LOCALID"]), tasks_by_node[int(environment.get("SLURM_NODEID", "0"))]
    return None


def memory_of(environment: Mapping[str, str], root: Path = ROOT) -> int:
    """Return how many bytes of memory this process may use. `root` is the directory that contains proc and sys."""
    # The result is the lowest of the physical memory, the limits of the cgroups, and Slurm's limits.
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for directory in cgroups_of("memory", root):
        for name in MEMORY_FILES:
            with suppress(OSError, ValueError):  # The file does not exist, or it contains "max".
                limits.append(int((directory / name).read_text()))
    for variable, count_variable in SLURM_MEMORY:
        slurm_mb = environment.get(variable, "")
        times = environment.get(count_variable, "") if count_variable else "1"
        # Slurm uses 0 to mean all of the machine's memory, so 0 is not a limit.
        if slurm_mb.isdecimal() and times.isdecimal() and int(slurm_mb) * int(times):
            limits.append((int(slurm_mb) << 20) * int(times))
    return min(limits)


def cores_of(root: Path = ROOT) -> int:
    """Return how many cores this process may keep busy, which is at least 1.

    CPU quotas are taken into account, because a container that is limited to half a core may still see all cores.
    """
    limits = [float(system.cores())]
    for directory in cgroups_of("cpu", root):
        with suppress(OSError, ValueError):  # In cgroups version 2, the file contains "50000 100000" or "max 100000".
            quota, period = (directory / "cpu.max").read_text().split()
            limits.append(int(quota) / int(period))
        with suppress(OSError, ValueError):  # Version 1 has the quota and the period in separate files.
            quota_us = int((directory / "cpu.cfs_quota_us").read_text())
            if quota_us > 0:  # -1 means no limit.
                limits.append(quota_us / int((directory / "cpu.cfs_period_us").read_text()))
    return max(1, math.floor(min(limits)))


def cgroups_of(controller: str, root: Path) -> Iterator[Path]:
    """Yield the directories of this process's cgroups for a controller, and of their ancestors."""
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            # Each line is "id:controllers:path". In cgroups version 2, the list of controllers is empty.
            _, controllers, path = line.split(":", 2)
            if controllers and controller not in controllers.split(","):
                continue
            mount_point = root / "sys/fs/cgroup" / (controller if controllers else "")
            directory = mount_point / path.lstrip("/")
            for ancestor in (directory, *directory.parents):
                yield ancestor
                if ancestor == mount_point:
                    break
