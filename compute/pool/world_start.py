"""Builds the command, the environment and the connections with which one MPI world starts."""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from selectors import BaseSelector

from ..process.lone_mpi import make_overlap_variables
from ..process.places import Place, place_variables
from ..protocol.cancel_flags import CancelFlags
from ..protocol.frames import Frame
from ..protocol.pool_settings import VARIABLE, PoolSettings
from .config import PoolPlan
from .hosts import launcher_names, write_host_files, write_rank_host_files
from .launcher import command_of, environment, make_launch_error, start_mpi
from .local_ranks import LocalRanks
from .mpi_world import Connect, MpiWorld
from .output import Output
from .watched_ranks import WatchedRanks


class WorldStart:
    """Starts worlds whose ranks have `locations`, which are some of `all_locations`.

    Without `locations`, a world has all ranks of the pool, and the launcher places them.
    """

    def __init__(
        self,
        plan: PoolPlan,
        settings: PoolSettings,
        variables: Mapping[str, str],
        cancel_flags: CancelFlags,
        locations: Sequence[Place],
        all_locations: Sequence[Place],
    ) -> None:
        config = plan.config
        self.size = len(locations) or config.ranks
        self.command = command_of(config.launcher, self.size)
        self._plan = plan
        self._settings = settings
        self._cancel_flags = cancel_flags

        # Collect the environment variables for the ranks and the launcher.
        self._variables = {**variables, VARIABLE: settings.to_text(), **place_variables(locations)}
        if "SLURM_JOB_ID" in os.environ:
            self._variables |= make_overlap_variables(os.environ)

        # On several hosts, the launcher reads the hosts from files in this directory.
        self._directory = Path(settings.folder, f"hosts-{settings.world}")
        if config.hosts:
            self._directory.mkdir()
            self._variables |= write_host_files(config.hosts, self._directory)
        if config.hosts and locations:  # A smaller world needs each of its ranks on a certain host.
            names = launcher_names(config.hosts, all_locations, os.environ)
            self._variables |= write_rank_host_files(
                [names[location.host] for location in locations], self._directory, self.command
            )

    def start_world(self, selector: BaseSelector, output: Output, handle: Callable[[Frame], None]) -> MpiWorld:
        """Start a world. Raises OSError if the launcher cannot be run."""
        plan = self._plan
        config = self._plan.config

        def start(variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
            env = environment({**self._variables, **variables}, None if config.hosts else config.ranks)
            return start_mpi(self.command, env, output.write_end, bool(config.hosts), output.stdout)

        # Ranks on this host connect directly. Ranks on several hosts get the code and the host files from the pool.
        connect: Connect = partial(LocalRanks, self._settings, selector, output)
        if config.hosts:
            address = plan.own_address
            code = plan.code.pack()
            # Map each variable that names a host file to the contents of that file.
            texts = {str(path): path.read_text() for path in self._directory.iterdir()}
            files = {name: texts[value] for name, value in self._variables.items() if value in texts}
            connect = partial(WatchedRanks, address, config.host_timeout_s, code, files, self._cancel_flags, selector)
        return MpiWorld(start, self.size, connect, selector, handle)

    def close(self) -> None:
        for directory in (self._directory, self._settings.bundles_folder):
            shutil.rmtree(directory, ignore_errors=True)


def start_probe(plan: PoolPlan, directory: str, host: str) -> subprocess.Popen[bytes]:
    """Start the pool's launcher with a Python that does nothing, to test whether it can reach one host.

    Return the launcher's process. Raises NoMpi if the launcher cannot be run.
    """
    probe_directory = Path(directory, f"probe-{host}")
    probe_directory.mkdir(exist_ok=True)
    argv = command_of(plan.config.launcher, 1)
    # Replace the rank's module in the command line with an empty program.
    command = shlex.split(re.sub(r"(-m mpi4py )?-m penstock\.compute\.rank", "-S -c pass", shlex.join(argv)))
    variables = make_overlap_variables(os.environ) if "SLURM_JOB_ID" in os.environ else {}
    variables = {
        **plan.config.env,
        **variables,
        **write_host_files(plan.config.hosts, probe_directory),
        **write_rank_host_files([host], probe_directory, command),
    }
    try:
        # None leaves the thread counts unset, and True means that the launcher reaches other hosts.
        return start_mpi(command, environment(variables, None), subprocess.DEVNULL, True, subprocess.DEVNULL)
    except OSError as error:
        raise make_launch_error(command, str(error)) from error
