"""The managers that Penstock knows."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from typing import Final

from ..peers.errors import InvalidArgument
from .manager import Manager
from .pbs import Pbs
from .slurm import Slurm

MANAGERS: Final[Mapping[str, Manager]] = {manager.NAME: manager for manager in (Slurm(), Pbs())}


def found_manager() -> str:
    """The one of this machine. Raises InvalidArgument if there is none."""
    for name, manager in MANAGERS.items():
        if shutil.which(manager.SUBMIT[0]):
            return name
    raise InvalidArgument("manager is missing, and this machine has neither sbatch nor qsub", "give slurm or pbs")


def check_options(manager: Manager, options: Sequence[str]) -> None:
    """Raises InvalidArgument for one that the script has already."""
    for word in options:
        name = word.partition("=")[0].removeprefix("-l")  # PBS has `-l walltime=` and `-lwalltime=`
        if name in manager.REFUSED or (not word.startswith("--") and word[:2] in manager.REFUSED):
            hint = "see the options of `penstock alloc add`"
            if name == "--clusters" or word[:2] == "-M":
                hint = "set the variable SLURM_CLUSTERS for the agent, so that all programs of Slurm know the cluster"
            raise InvalidArgument(f"options has {word}, which Penstock sets", hint)
