"""Supports pools whose MPI ranks run on several hosts: tells the launcher the hosts, and finds the pool's address."""

from __future__ import annotations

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
    return [] if hosts == ALLOCATED else [each.partition(":")[0].strip() for each in hosts.split(",")]


def count_of(hosts: str, environment: Mapping[str, str]) -> int:
    """Return the pool's number of hosts. An empty `hosts` means only this host."""
    if hosts == ALLOCATED:
        if nodes := environment.get("PBS_NODEFILE"):
            return len({*Path(nodes).read_text().split()})
        return int(environment.get("SLURM_JOB_NUM_NODES", "1"))
    return max(1, len({*names_of(hosts)}))


def placement(hosts: str, folder: Path) -> dict[str, str]:
    """Write host files to a directory, and return the environment variables that make MPICH or Open MPI use them."""
    if hosts == ALLOCATED:
        return {}
    file = folder / "hosts"
    file.write_text("".join(f"{each.strip()}\n" for each in hosts.split(",")))
    slots = folder / "hosts-of-open-mpi"
    places = [each.strip().partition(":") for each in hosts.split(",")]
    slots.write_text("".join(f"{name} slots={count or 1}\n" for name, _, count in places))
    mpich = {"HYDRA_RMK": "user", "HYDRA_HOST_FILE": str(file)}
    over_ssh = {} if os.environ.get("HYDRA_LAUNCHER") == "slurm" else {"OMPI_MCA_ras": "^slurm", "OMPI_MCA_plm": "rsh"}
    return mpich | over_ssh | {"OMPI_MCA_orte_default_hostfile": str(slots)}


def placement_on(names: Sequence[str], folder: Path, command: Sequence[str]) -> dict[str, str]:
    """Write host files, and return the variables that put one rank on each of these hosts. Equal names are adjacent."""
    counts = folder / "ranks-by-host"
    lines = folder / "host-of-each-rank"
    counts.write_text("".join(f"{name}:{count}\n" for name, count in Counter(names).items()))
    lines.write_text("".join(f"{name}\n" for name in names))
    if any(Path(word).name == "srun" for word in command):  # These variables would disturb an srun that mpiexec calls.
        return {"SLURM_HOSTFILE": str(lines), "SLURM_DISTRIBUTION": "arbitrary"}
    return {"HYDRA_HOST_FILE": str(counts), "OMPI_MCA_orte_default_hostfile": str(lines), "OMPI_MCA_rmaps": "seq"}


def launcher_names(hosts: str, places: Sequence[Place], environment: Mapping[str, str]) -> dict[str, str]:
    """Map the names that the pool's hosts call themselves to the names by which the launcher knows them.

    Names that are not alike, such as addresses and aliases, are paired in their order.
    """
    known = names_of(hosts)
    if not known:
        nodes = environment.get("PBS_NODEFILE")
        known = Path(nodes).read_text().split() if nodes else [each.node for each in places if each.node]
    by_short_name = {name.partition(".")[0]: name for name in known}
    alike = {each.host: by_short_name.get(each.host.partition(".")[0]) for each in places}
    others = (name for name in dict.fromkeys(known) if name not in alike.values())
    return {host: name or next(others, host) for host, name in alike.items()}


def check_hosts(hosts: str, launcher: str, environment: Mapping[str, str]) -> None:
    """Raise InvalidArgument if this launcher cannot start processes on these hosts."""
    if is_in_step(environment):
        raise InvalidArgument(
            f"srun has started this pool, and would wait forever for the ranks on the hosts {hosts!r}",
            "start a single pool in the batch script, without srun",
        )
    version = subprocess.run([launcher, "--version"], stdin=subprocess.DEVNULL, capture_output=True, check=False)
    found = OPEN_MPI.search(version.stdout)
    if found and int(found[1]) != OPEN_MPI_TESTED:
        raise InvalidArgument(
            f"{launcher} is that of Open MPI {int(found[1])}, with which all ranks of a pool have to run on one host",
            f"use Open MPI {OPEN_MPI_TESTED}, or install MPICH: {install_hint('mpi')}",
        )


def own_address(hosts: str, endpoints: Sequence[str]) -> str:
    """Return the address at which the other hosts can reach this host. Raises InvalidArgument if there is none.

    This is the local address from which this host reaches the other hosts or, failing that, the broker.
    """
    names = names_of(hosts)
    daemons = [each.removeprefix("tcp://").rpartition(":")[0] for each in endpoints if each.startswith("tcp://")]
    found = {name: _address_towards(name) for name in (*names, *daemons, socket.gethostname())}
    for address in found.values():
        if address and not ip_address(address).is_loopback:
            return address
    # Every host name refers to this machine, so the loopback address works.
    if names and all(found[name] for name in names):
        return found[names[0]]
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
