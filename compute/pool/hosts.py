"""Supports pools whose MPI ranks run on several hosts: tells the launcher the hosts, and finds the pool's address."""

import os
import re
import socket
import subprocess
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from ...common.errors import InvalidArgument
from ...common.installation import install_hint
from ..process.lone_mpi import is_in_step
from ..process.places import Place

# The value of --hosts that means all hosts of the Slurm or PBS job. mpiexec finds these hosts by itself.
ALLOCATED = "auto"
# Finds Open MPI's major version in the output of `mpiexec --version`.
OPEN_MPI = re.compile(rb"\((?:Open ?MPI|OpenRTE|PRRTE)\) (\d+)", re.IGNORECASE)
# The only major version of Open MPI that works on several hosts. Version 5 starts its processes differently.
OPEN_MPI_TESTED = 4


def names_of(hosts: str) -> list[str]:
    """Return the host names in a string such as "n1,n2:4"."""
    return [] if hosts == ALLOCATED else [entry.partition(":")[0].strip() for entry in hosts.split(",")]


def count_of(hosts: str, environment: Mapping[str, str]) -> int:
    """Return the pool's number of hosts. An empty `hosts` means only this host."""
    if hosts == ALLOCATED:
        if nodes := environment.get("PBS_NODEFILE"):
            return len({*Path(nodes).read_text().split()})
        return int(environment.get("SLURM_JOB_NUM_NODES", "1"))
    return max(1, len({*names_of(hosts)}))


def write_host_files(hosts: str, directory: Path) -> dict[str, str]:
    """Write host files to a directory, and return the environment variables that make MPICH or Open MPI use them."""
    if hosts == ALLOCATED:
        return {}
    mpich_file = directory / "hosts"
    mpich_file.write_text("".join(f"{entry.strip()}\n" for entry in hosts.split(",")))
    open_mpi_file = directory / "hosts-of-open-mpi"
    entries = [entry.strip().partition(":") for entry in hosts.split(",")]
    open_mpi_file.write_text("".join(f"{name} slots={count or 1}\n" for name, _, count in entries))

    # The HYDRA variables are for MPICH, and the OMPI variables are for Open MPI.
    mpich = {"HYDRA_RMK": "user", "HYDRA_HOST_FILE": str(mpich_file)}
    # Make Open MPI ignore Slurm and start the ranks over ssh, unless Slurm was chosen as the launcher.
    over_ssh = {} if os.environ.get("HYDRA_LAUNCHER") == "slurm" else {"OMPI_MCA_ras": "^slurm", "OMPI_MCA_plm": "rsh"}
    return mpich | over_ssh | {"OMPI_MCA_orte_default_hostfile": str(open_mpi_file)}


def write_rank_host_files(names: Sequence[str], directory: Path, command: Sequence[str]) -> dict[str, str]:
    """Write host files, and return the environment variables that put one rank on each host in `names`.

    Equal names must be adjacent. `command` is the launcher's command line.
    """
    counts_file = directory / "ranks-by-host"
    hosts_file = directory / "host-of-each-rank"
    counts_file.write_text("".join(f"{name}:{count}\n" for name, count in Counter(names).items()))
    hosts_file.write_text("".join(f"{name}\n" for name in names))

    # Set Slurm's variables only if srun is the launcher, because they would disturb an srun that mpiexec calls.
    if any(Path(argument).name == "srun" for argument in command):
        return {"SLURM_HOSTFILE": str(hosts_file), "SLURM_DISTRIBUTION": "arbitrary"}
    # The first variable is for MPICH, and the others are for Open MPI.
    return {
        "HYDRA_HOST_FILE": str(counts_file),
        "OMPI_MCA_orte_default_hostfile": str(hosts_file),
        "OMPI_MCA_rmaps": "seq",
    }


def launcher_names(hosts: str, locations: Sequence[Place], environment: Mapping[str, str]) -> dict[str, str]:
    """Map the names that the pool's hosts call themselves to the names by which the launcher knows them.

    `locations` says where each rank runs. Names are matched by their part before the first dot. Names that do not
    match, such as addresses and aliases, are paired in their order.
    """
    host_names = names_of(hosts)
    if not host_names:  # With --hosts auto, take the names from PBS, or else from Slurm.
        nodes = environment.get("PBS_NODEFILE")
        host_names = (
            Path(nodes).read_text().split() if nodes else [location.node for location in locations if location.node]
        )

    by_short_name = {name.partition(".")[0]: name for name in host_names}
    matches = {location.host: by_short_name.get(location.host.partition(".")[0]) for location in locations}
    unmatched = (name for name in dict.fromkeys(host_names) if name not in matches.values())
    return {host: name or next(unmatched, host) for host, name in matches.items()}


def check_hosts(hosts: str, launcher: str, environment: Mapping[str, str]) -> None:
    """Raise InvalidArgument if this launcher cannot start processes on these hosts."""
    if is_in_step(environment):
        raise InvalidArgument(
            f"srun has started this pool, and would wait forever for the ranks on the hosts {hosts!r}",
            "start a single pool in the batch script, without srun",
        )
    version = subprocess.run([launcher, "--version"], stdin=subprocess.DEVNULL, capture_output=True, check=False)
    match = OPEN_MPI.search(version.stdout)
    if match and int(match[1]) != OPEN_MPI_TESTED:
        raise InvalidArgument(
            f"{launcher} is that of Open MPI {int(match[1])}, with which all ranks of a pool have to run on one host",
            f"use Open MPI {OPEN_MPI_TESTED}, or install MPICH: {install_hint('mpi')}",
        )


def own_address(hosts: str, endpoints: Sequence[str]) -> str:
    """Return the address at which the other hosts can reach this host. Raises InvalidArgument if there is none.

    This is the local address from which this host reaches the other hosts or, failing that, the broker.
    """
    names = names_of(hosts)
    broker_hosts = [
        endpoint.removeprefix("tcp://").rpartition(":")[0] for endpoint in endpoints if endpoint.startswith("tcp://")
    ]
    address_by_host = {name: _address_towards(name) for name in (*names, *broker_hosts, socket.gethostname())}
    for address in address_by_host.values():
        if address and not ip_address(address).is_loopback:
            return address
    # Every host name refers to this machine, so the loopback address works.
    if names and all(address_by_host[name] for name in names):
        return address_by_host[names[0]]
    raise InvalidArgument(
        "the other hosts of the pool cannot reach this host: it has only a loopback address",
        "give its address, or the name of its network interface, as --address",
    )


def _address_towards(host: str) -> str:
    """Return the local address that is used to reach `host`, or "" if there is no route."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.connect((host, 9))  # Connecting a UDP socket only selects a route and sends nothing.
        return str(sender.getsockname()[0])
    return ""
