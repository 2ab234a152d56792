"""The host, cores, GPUs and threads of an MPI rank.

A launcher assumes that a world has its hosts to itself, so it would give the same cores and GPUs to every small world.
The pool therefore starts a world with all its ranks first, and those report their places. The ranks of a smaller world
then take over the places of the pool's ranks that they stand for.
"""

import json
import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from ...common.system import system
from .resources import GPU_VARIABLES, gpus_of, gpus_of_mpi_process
from .threads import NUMBA_VARIABLE, THREAD_VARIABLES

VARIABLE = "PENSTOCK_PLACES"
# Launchers give a process its rank in one of these variables. The later ones may be inherited from an outer srun.
_RANK_VARIABLES = ("OMPI_COMM_WORLD_RANK", "PMI_RANK", "PMIX_RANK", "SLURM_PROCID")


class Place(NamedTuple):
    host: str
    node: str  # Slurm's name for the host, or "".
    cores: tuple[int, ...]
    variables: tuple[tuple[str, str], ...]

    @classmethod
    def detect(cls) -> Place:
        cores = sorted(system.affinity())
        names = (*GPU_VARIABLES, *THREAD_VARIABLES, NUMBA_VARIABLE)
        variables = tuple((name, os.environ[name]) for name in names if name in os.environ)
        return cls(socket.gethostname(), os.environ.get("SLURMD_NODENAME", ""), tuple(cores), variables)

    @classmethod
    def unpack(cls, fields: Sequence[Any]) -> Place:
        host, node, cores, variables = fields
        return cls(host, node, tuple(cores), tuple(map(tuple, variables)))

    @property
    def gpus(self) -> set[tuple[str, str]]:
        """Return the host and the id of each GPU."""
        return {(self.host, gpu) for gpu in gpus_of(dict(self.variables))[1]}


def place_variables(locations: Sequence[Place]) -> dict[str, str]:
    """Return the environment variable that gives each rank of a world its place. Equal places are listed once."""
    indexes: dict[object, int] = {}
    index_by_rank = [indexes.setdefault((location.cores, location.variables), len(indexes)) for location in locations]
    return {VARIABLE: json.dumps([[*indexes], index_by_rank])} if locations else {}


def prepare_place() -> None:
    """Select this rank's GPUs and cores before MPI starts, because MPI may initialize CUDA."""
    if VARIABLE not in os.environ:
        os.environ.update(gpus_of_mpi_process(os.environ))
    elif (rank := next(filter(None, map(os.environ.get, _RANK_VARIABLES)), "")).isdecimal():
        _apply_place(os.environ[VARIABLE], int(rank))


def take_place(rank: int) -> None:
    """Select this rank's GPUs and cores once MPI has started, and its rank is certain."""
    if text := os.environ.pop(VARIABLE, ""):
        _apply_place(text, rank)


def _apply_place(text: str, rank: int) -> None:
    locations, index_by_rank = json.loads(text)
    if rank < len(index_by_rank):  # Otherwise the launcher has ignored the size, which the supervisor notices.
        cores, variables = locations[index_by_rank[rank]]
        os.environ.update(variables)
        if cores and hasattr(os, "sched_setaffinity"):
            with suppress(OSError):  # The batch system confines the process to other cores, which it then keeps.
                os.sched_setaffinity(0, cores)
