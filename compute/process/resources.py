"""What a pool may use of its host: cores, memory and GPUs."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ...peers.job_needs import Room

GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")  # batch systems set the second one for GPUs of AMD
NO_GPUS = ("", "-1", "NoDevFiles")  # what such a variable says if there are none
LOCAL_RANKS = (  # which process on this host this one is, and how many there are, as MPICH and Open MPI say it
    ("MPI_LOCALRANKID", "MPI_LOCALNRANKS"),
    ("OMPI_COMM_WORLD_LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_SIZE"),
)
TASKS: Final = re.compile(r"(\d+)(?:\(x(\d+)\))?")  # as Slurm writes how many there are on each node: "2(x3),1"
SLURM_MEMORY: Final = (  # in MiB; the second variable says how many times
    ("SLURM_MEM_PER_NODE", ""),
    ("SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE"),
    ("SLURM_MEM_PER_GPU", "SLURM_GPUS_ON_NODE"),
)
ROOT = Path("/")
MEMORY_FILES = ("memory.max", "memory.limit_in_bytes")  # of version 2 and 1 of cgroups


class Resources(NamedTuple):
    """What all ranks of a pool have together. `gpus`: those of each host, as `gpu_variable` names them."""

    cores: int
    memory_bytes: int
    gpus: tuple[str, ...] = ()
    gpu_variable: str = "CUDA_VISIBLE_DEVICES"
    hosts: int = 1

    def gpus_each(self, ranks: int) -> int:
        """How many GPUs each of so many ranks has for itself."""
        return len(self.gpus) * self.hosts // ranks

    def gpus_of(self, taken: tuple[int, ...], ranks: int) -> tuple[str, ...]:
        """The GPUs that a process sees which has `taken` of the `ranks`. If there are more ranks than GPUs, several
        ranks see the same one."""
        each = self.gpus_each(ranks)
        if not each:
            return tuple(self.gpus[rank * len(self.gpus) // ranks] for rank in taken[:1] if self.gpus)
        return tuple(gpu for rank in taken for gpu in self.gpus[rank * each : (rank + 1) * each])

    def room(self, ranks: int) -> Room:
        """The largest job that so many ranks can run."""
        return Room(ranks, self.cores, self.gpus_each(ranks) * ranks, self.memory_bytes)


def gpus_of(environment: Mapping[str, str]) -> tuple[str, tuple[str, ...]]:
    """The variable by which programs know their GPUs, and these GPUs."""
    for variable in GPU_VARIABLES:
        if variable in environment:
            text = environment[variable].strip()
            return variable, () if text in NO_GPUS else tuple(each.strip() for each in text.split(","))
    count = environment.get("SLURM_GPUS_ON_NODE", "")
    return GPU_VARIABLES[0], tuple(map(str, range(int(count)))) if count.isdecimal() else ()


def gpus_of_mpi_process(environment: Mapping[str, str]) -> dict[str, str]:
    """The variable that shows this process only its own GPUs. {}: there are none, or its launcher does not say which of
    the processes on this host it is."""
    variable, gpus = gpus_of(environment)
    if not gpus or (place := _place_of(environment)) is None:
        return {}
    rank, ranks = place
    return {variable: ",".join(Resources(1, 1, gpus).gpus_of((rank,), ranks))}


def _place_of(environment: Mapping[str, str]) -> tuple[int, int] | None:
    """Which of how many MPI processes on this host this one is. None: its launcher does not say it."""
    for rank, ranks in LOCAL_RANKS:
        if rank in environment and ranks in environment:
            return int(environment[rank]), int(environment[ranks])
    if "SLURM_GPUS_PER_TASK" in environment:  # srun has divided them
        return None
    if "SLURM_LOCALID" in environment and "SLURM_STEP_TASKS_PER_NODE" in environment:
        parts = TASKS.findall(environment["SLURM_STEP_TASKS_PER_NODE"])
        nodes = [int(tasks) for tasks, times in parts for _ in range(int(times or 1))]
        return int(environment["SLURM_LOCALID"]), nodes[int(environment.get("SLURM_NODEID", "0"))]
    return None


def memory_of(environment: Mapping[str, str], root: Path = ROOT) -> int:
    """How many bytes of memory this process may use. `root`: where /proc and /sys are."""
    found = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for folder in _cgroups("memory", root):
        for name in MEMORY_FILES:
            with suppress(OSError, ValueError):  # there is no such file, or it says "max"
                found.append(int((folder / name).read_text()))
    for each, count in SLURM_MEMORY:
        slurm_mb, times = environment.get(each, ""), environment.get(count, "") if count else "1"
        if slurm_mb.isdecimal() and times.isdecimal() and int(slurm_mb) * int(times):  # 0: all of the machine
            found.append((int(slurm_mb) << 20) * int(times))
    return min(found)


def cores_of(root: Path = ROOT) -> int:
    """How many cores this process may keep busy, at least 1. A container with half a core may run on all of them."""
    found = [float(len(os.sched_getaffinity(0)))]
    for folder in _cgroups("cpu", root):
        with suppress(OSError, ValueError):  # version 2: "50000 100000", or "max 100000"
            quota, period = (folder / "cpu.max").read_text().split()
            found.append(int(quota) / int(period))
        with suppress(OSError, ValueError):
            quota_us = int((folder / "cpu.cfs_quota_us").read_text())
            if quota_us > 0:  # -1: no limit
                found.append(quota_us / int((folder / "cpu.cfs_period_us").read_text()))
    return max(1, math.floor(min(found)))


def _cgroups(controller: str, root: Path) -> Iterator[Path]:
    """The cgroups of this process that can limit it, and those around them."""
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers and controller not in controllers.split(","):
                continue
            mounted = root / "sys/fs/cgroup" / (controller if controllers else "")
            folder = mounted / path.lstrip("/")
            for each in (folder, *folder.parents):
                yield each
                if each == mounted:
                    break
