"""The batch managers that Penstock supports."""

import shutil
from collections.abc import Mapping, Sequence
from typing import Final

from ..common.errors import InvalidArgument
from .manager import Manager
from .pbs import Pbs
from .slurm import Slurm

MANAGERS: Final[Mapping[str, Manager]] = {manager.NAME: manager for manager in (Slurm(), Pbs())}


def detect_manager() -> str:
    """Return the name of the batch manager installed on this machine. Raise InvalidArgument if there is none."""
    for name, manager in MANAGERS.items():
        if shutil.which(manager.SUBMIT[0]):
            return name
    raise InvalidArgument("manager is missing, and this machine has neither sbatch nor qsub", "give slurm or pbs")


def check_options(manager: Manager, options: Sequence[str]) -> None:
    """Raise InvalidArgument if `options` includes an option that the batch script already sets."""
    for option in options:
        name = option.partition("=")[0].removeprefix("-l")  # PBS accepts both `-l walltime=` and `-lwalltime=`.
        if name in manager.REFUSED or (not option.startswith("--") and option[:2] in manager.REFUSED):
            hint = "see the options of `penstock alloc add`"
            if name == "--clusters" or option[:2] == "-M":
                hint = "set the variable SLURM_CLUSTERS for the agent, so that every Slurm command uses that cluster"
            raise InvalidArgument(f"options has {option}, which Penstock sets", hint)
