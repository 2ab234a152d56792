"""The directory in a study that holds the keys and settings of the running program. Only its user can read it."""

import json
import os
import re
import shlex
import socket
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ...alloc.allocator import Allocator
from ...alloc.demand import STARTUP_MS
from ...alloc.manager import Manager, Node, filter_environment, run_program
from ...alloc.managers import MANAGERS, check_options, detect_manager
from ...capture.code.variables import SETUP
from ...client import Client, connect
from ...client.login.keys import KEY_FILE
from ...common.errors import InvalidArgument
from ...common.sockets.curve import new_keys
from ...common.text.endpoints import ANY_PORT, Endpoint, parse, to_listen
from ...compute.process.resources import gpus_of, memory_of
from ...protocol.job_needs import Room
from ...protocol.users.addresses import Address, Token
from ..cluster_settings import Nodes
from ..study import LOGS, READERS_KEY
from .node_setup import digest_of_setup
from .setup import run_setup

# The table through which the processes of a run talk. A pool writes its room to `ready/ID` and to `ready/TAG` of its
# allocation, a lead writes RETIRE or STOP to `orders/ID`, and `errors/ID` has a reason why some calls cannot run.
# Under PBS, a pool writes `ended/ID` before a normal exit, because pbsdsh returns 0 whatever its task returns.
TABLE: Final = "nodes"
RETIRE = "retire"
STOP = "stop"
NAME: Final = "nodes"  # The pools of an allocation are called NAME/TAG.
_SETTINGS = "settings.json"
_KEY = "pools.key"
ENVIRONMENT = "environment"
# These variables describe a machine or a shell, or cannot be set in bash.
_NOT_EXPORTED: Final = re.compile(
    r"(BASH\w*|SHELLOPTS|E?UID|PPID|(OLD)?PWD|SHLVL|_|HOST|HOSTNAME|TMPDIR|XDG_RUNTIME_DIR|\w+_VISIBLE_DEVICES)$|.*\W"
)


@dataclass(frozen=True)
class Run:
    """The settings of one run. `job` is the id of the batch job that the program is in, or "" on a login node."""

    directory: Path
    settings: Allocator
    job: str
    path: list[str]  # the program's `sys.path`
    jobs_per_process: int | None
    address: str

    @classmethod
    def plan(cls, directory: Path, request: Mapping[str, Any]) -> Run | None:
        """Return the run that a program's `request` describes, or None if there is no batch system.

        Inside a batch job, this also runs the `setup` commands. Raises InvalidArgument.
        """
        fields = {**request["cluster"], "queues": (), "folder": os.getcwd()}
        address = fields.pop("address")
        manager_name = fields.pop("manager")
        # The batch systems in whose job this program is running, if any.
        enclosing = [
            name for name, manager in MANAGERS.items() if os.environ.get(manager.JOB) and manager_name in (None, name)
        ]
        # Prefer the batch system of the enclosing job, then the one that the user has named, then one that is
        # installed. If there is none, the name stays None.
        with suppress(InvalidArgument):
            if enclosing:
                manager_name = enclosing[0]
            elif not manager_name:
                manager_name = detect_manager()

        # Create preliminary settings, which checks them. Inside a batch job, and without a batch system, only the
        # settings that apply everywhere can be wrong, so no manager is given then.
        settings = Allocator(**fields, manager=manager_name if manager_name and not enclosing else "")
        if manager_name is None:
            return None

        check_options(MANAGERS[manager_name], settings.options)
        job_id = os.environ.get(MANAGERS[manager_name].JOB, "")
        if settings.setup:
            os.environ[SETUP] = digest_of_setup(settings.setup)
            if job_id:
                run_setup(settings.setup, request["path"])

        # Build the final settings. By default, a node has one rank for each GPU.
        gpus = settings.gpus
        if job_id:
            job_nodes = MANAGERS["slurm"].list_job_nodes(run_program, os.environ) if manager_name == "slurm" else []
            gpus = _count_gpus_per_node(job_nodes)
            fields["cpus"] = 1
        fields["ranks"] = settings.ranks or gpus or None
        settings = Allocator(**fields, manager=manager_name)
        run = cls(directory, settings, job_id, request["path"], request["jobs_per_process"], address)
        _ = run.listen  # This raises InvalidArgument if the address is invalid.
        return run

    @classmethod
    def load(cls, directory: Path) -> Run:
        fields = json.loads((directory / _SETTINGS).read_text())
        return cls(directory, Allocator.from_row(fields.pop("settings")), **fields)

    @property
    def manager(self) -> Manager:
        return MANAGERS[self.settings.manager]

    @property
    def study(self) -> Path:
        return self.directory.parent.parent

    @property
    def endpoint(self) -> str:
        """The string with which the processes on the nodes connect to the program's broker."""
        return f"{KEY_FILE}{self.directory / _KEY}"

    @property
    def listen(self) -> Endpoint:
        """The endpoint on which the broker listens for the nodes. Raises InvalidArgument."""
        address = self.address
        if not re.search(r":\d+$", address):  # It has no port.
            address = f"{address or '0.0.0.0'}:{ANY_PORT}"
        return parse(to_listen(f"tcp://{address}", "address"))

    def read_exports(self) -> dict[str, str]:
        """Return the variables that an allocation gets from the program."""
        tokens = shlex.split(os.fsdecode((self.directory / ENVIRONMENT).read_bytes()))
        assignments = tokens[1::2]  # Each follows the word `export`.
        return {name: value for name, _, value in (assignment.partition("=") for assignment in assignments)}

    def log_of(self, tag: str) -> Path:
        return self.study / LOGS / f"{tag}.log"

    def connect(self, name: str, retry_for: float) -> Client:
        return connect(self.endpoint, name=name, retry_for=retry_for)

    def list_job_nodes(self) -> list[Node]:
        """Return the nodes of the batch job that this process is in. Raises ManagerFailed."""
        nodes = self.manager.list_job_nodes(run_program, os.environ)
        if self.job or not self.settings.cpus:
            return nodes
        return [node._replace(cpus=self.settings.cpus) for node in nodes]  # Use only the CPUs that were requested.

    def describe_nodes(self) -> Nodes:
        """Return what is known about the nodes before any pool has started. Raises ManagerFailed."""
        settings = self.settings
        # On a login node, only the settings are known. GPUs that cannot be divided evenly among the ranks do not count.
        if not self.job:
            ranks = settings.node_ranks
            time_ms = settings.time_ms - settings.save_ms - STARTUP_MS
            gpus = settings.gpus // ranks * ranks if ranks else settings.gpus
            return Nodes(Room(ranks, settings.cpus, gpus, settings.memory_bytes, time_ms), settings.max_nodes)

        # In a batch job, describe the smallest node. Its GPUs and memory are known only if this process runs on a node.
        job_nodes = self.list_job_nodes()
        cpus = min(node.cpus for node in job_nodes)
        ranks = settings.ranks or cpus
        is_on_node = "SLURMD_NODENAME" in os.environ or settings.manager == "pbs"
        # Round the GPUs down to a number that can be divided evenly among the ranks.
        gpus = _count_gpus_per_node(job_nodes) // ranks * ranks
        room = Room(ranks, cpus, gpus, memory_of(os.environ)) if is_on_node else Room(ranks, cpus)
        total_ranks = sum(settings.ranks or node.cpus for node in job_nodes)
        return Nodes(room, most=len(job_nodes), is_in_job=True, ranks=total_ranks)

    def write(self, keys: Keys, port: str) -> None:
        """Write the keys, the settings and the environment that the nodes need, once the broker listens at `port`."""
        listens_everywhere = self.listen.host in ("0.0.0.0", "::")
        hosts = _find_local_addresses() if listens_everywhere else [self.listen.host]
        address = Address("", {str(Endpoint(host, port)): keys.broker.public for host in hosts})
        fields = {name: value for name, value in vars(self).items() if name != "directory"}
        # The calls get the program's own PENSTOCK variables, as they do with `Executor.local`.
        penstock_variables = {name: value for name, value in os.environ.items() if name.startswith("PENSTOCK_")}
        for name, text in (
            (_KEY, str(Token(address, keys.pools.secret))),
            (READERS_KEY, str(Token(address, keys.readers.secret))),
            (_SETTINGS, json.dumps(fields | {"settings": self.settings.to_row()})),
            (ENVIRONMENT, exports_of(filter_environment(os.environ) | penstock_variables)),
        ):
            write_private(self.directory / name, text)
        self.log_of("").parent.mkdir(exist_ok=True)


class Keys:
    """The key pairs of the broker, of the pools, and of `penstock look` on other hosts."""

    def __init__(self) -> None:
        self.broker = new_keys()
        self.pools = new_keys()
        self.readers = new_keys()


def _count_gpus_per_node(nodes: list[Node]) -> int:
    """Return the number of GPUs that every node of this batch job has, apart from nodes without any."""
    return min((node.gpus for node in nodes if node.gpus), default=len(gpus_of(os.environ)[1]))


def exports_of(environment: Mapping[str, str]) -> str:
    """Return the shell commands that set these variables on another machine."""
    names = (name for name in environment if not _NOT_EXPORTED.match(name) and not name[:1].isdigit())
    return "".join(f"export {name}={shlex.quote(environment[name])}\n" for name in names)


def write_private(path: Path, text: str) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(os.fsencode(text))


def read_log_tail(path: Path, start: int = 0) -> str:
    """Return the end of a log from the position `start` on, or "" if there is none."""
    with suppress(OSError), path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(max(start, size - 2_000))
        return "\n".join(file.read().decode(errors="replace").strip().splitlines()[-12:])
    return ""


def _find_local_addresses() -> list[str]:
    """Return this machine's name and its IPv4 addresses. On a cluster with several networks, only some may work."""
    output = ""
    with suppress(OSError):
        output = subprocess.run(["hostname", "-I"], capture_output=True, text=True, check=False).stdout
    return [socket.gethostname(), *re.findall(r"(?<!\S)\d+\.\d+\.\d+\.\d+(?!\S)", output)]
