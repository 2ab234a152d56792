"""Starts a pool's child processes: the worker processes, and the MPI launcher, whose command comes from a template."""

import importlib.util
import itertools
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from ...common.errors import InvalidArgument, NotFound
from ...common.installation import install_hint, python_command
from ...common.system import system
from ..process import program_runner
from ..process.forked import Child, start_forked
from ..process.resources import cores_of
from ..process.startup import share_cores, without_threads_of_pbs
from ..protocol.pool_settings import OWN_SAFE_PATH
from .forked_workers import TITLE

DEFAULT = "{bin}/mpiexec -n {ranks}"
# By default, Open MPI pins each rank to one core and refuses to start more ranks than there are cores. MPICH does
# neither. The first two variables disable this in Open MPI 4, and the last two in Open MPI 5.
UNBOUND = {
    "OMPI_MCA_hwloc_base_binding_policy": "none",
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "PRTE_MCA_hwloc_default_binding_policy": "none",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
}
# Matches host-specific environment variables, which are not forwarded to other hosts. Open MPI forwards only the
# variables that are listed explicitly, whereas MPICH forwards all of them.
HOST_SPECIFIC = re.compile("OMPI_|OPAL_|PMI|PRTE_|SLURM|HOSTNAME$|PWD$|_$|BASH_FUNC")
# If this environment variable is set, a pool without working MPI still runs its other tasks.
MPI_IS_OPTIONAL = "PENSTOCK_MPI_IS_OPTIONAL"
WORKER_PROGRAM = "penstock.compute.rank.worker_process"
_OPTIONS: list[str] = []  # the options of the interpreter in workers and ranks
_RANK = "{python} -m mpi4py -m penstock.compute.rank"


class NoMpi(NotFound):
    """MPI is missing or does not work on this machine. Users see this error as `NotFound`."""

    @property
    def code(self) -> str:
        return NotFound.__name__

    def format_warning(self, tasks: Iterable[str]) -> str:
        """Return a warning that the pool runs without MPI, and so cannot run the given `tasks`."""
        return f"{self.message}, so no pool runs the task {', '.join(tasks)}: {self.hint}"


def _how_to_install() -> str:
    return f"install it with `{install_hint('mpi')}`; a pool with --no-mpi runs all other tasks"


def command_of(template: str | None, ranks: int) -> list[str]:
    """Return the argument list that starts MPI, built from a launcher template.

    In the template, {bin} is the directory of mpiexec, {ranks} is the number of ranks, and {python} is this
    interpreter. The command for the ranks is appended unless the template already contains it. An executable without a
    path is looked up next to this interpreter first.

    Raises NoMpi if the executable or mpi4py is missing, and InvalidArgument if the template is invalid.
    """
    if importlib.util.find_spec("mpi4py") is None:
        raise NoMpi("mpi4py is not installed", _how_to_install())
    template = template or DEFAULT
    if "penstock.compute.rank" not in template:
        template = f"{template} {_RANK}"

    placeholders = {"ranks": str(ranks), "python": sys.executable}
    if "{bin}" in template:
        placeholders["bin"] = str(Path(_find_program("mpiexec")).parent)
    try:
        argv = [argument.format_map(placeholders) for argument in shlex.split(template)]
    except (KeyError, ValueError, IndexError) as error:
        raise InvalidArgument(
            f"launcher {template!r} cannot be filled in: {error!r}", "the placeholders are {bin}, {ranks} and {python}"
        ) from error

    # Insert the interpreter's options after each occurrence of the interpreter.
    arguments = ([argument, *_OPTIONS] if argument == sys.executable else [argument] for argument in argv[1:])
    return [_find_program(argv[0]), *itertools.chain.from_iterable(arguments)]


def pass_on_options() -> None:
    """Start this process's workers and ranks with its own options -O, -W and -X. Shared pools do not call this."""
    _OPTIONS[:] = python_command()[1:]


def has_mpi(template: str | None) -> bool:
    """Return whether mpi4py and the launcher are installed."""
    try:
        return bool(command_of(template, 1))
    except NoMpi:
        return False


def make_launch_error(command: Sequence[str], reason: str) -> NoMpi:
    """Return the error for a launcher that fails to start any ranks."""
    launcher = shlex.join(itertools.takewhile(lambda argument: argument != sys.executable, command))
    hint = f"`{launcher} true` shows its full output; --launcher sets another command"
    return NoMpi(f"{command[0]} cannot start MPI: {reason.rstrip('.')}", hint)


def make_library_mismatch_error(command: Sequence[str], ranks: int, library: str) -> NoMpi:
    """Return the error for a launcher that belongs to a different MPI library than the one that mpi4py uses."""
    message = f"{command[0]} did not join the {ranks} ranks into one MPI world, because mpi4py uses {library}"
    hint = "use the mpiexec of that library: `penstock pool start --launcher '/path/to/mpiexec -n {ranks}'`"
    hint += "; if pip has replaced it, uninstall mpich and install that library again"
    return NoMpi(message, hint)


class StartedWorker(NamedTuple):
    """A worker process, and the supervisor's end of the socket to it."""

    process: Child
    stream: socket.socket


def start_worker(env: dict[str, str], output: tuple[int, int], is_for_bundle: bool = False) -> StartedWorker:
    """Start a worker process. `output` holds the file descriptors for its stdout and stderr.

    Like `start_mpi`, this starts a new session, so that only the supervisor receives Ctrl-C. Call both functions from
    the thread that runs the pool, because the kernel kills the processes when the calling thread exits.
    """
    arguments = ["bundle"] * is_for_bundle  # A worker for a code bundle gets one extra argument.
    # Use a process that was forked in advance if there is one. Otherwise start a new interpreter.
    if (forked := start_forked(TITLE, arguments, env, output)) is not None:
        return StartedWorker(forked, forked.stream)

    pool_socket, child_socket = socket.socketpair()
    with child_socket:
        command = [
            sys.executable,
            *_OPTIONS,
            "-m",
            WORKER_PROGRAM,
            str(child_socket.fileno()),
            str(os.getpid()),
            *arguments,
        ]
        process = subprocess.Popen(
            command,
            env=env,
            pass_fds=[child_socket.fileno()],
            stdin=subprocess.DEVNULL,
            stdout=output[0],
            stderr=output[1],
            start_new_session=True,
        )
    return StartedWorker(process, pool_socket)


def start_mpi(
    command: list[str], env: dict[str, str], output: int, remote: bool = False, stdout: int | None = None
) -> subprocess.Popen[bytes]:
    """Start the MPI launcher, which is killed when the pool exits.

    If `remote` is true, the processes that it uses to reach other hosts, such as ssh, are also killed. `output` is the
    file descriptor for its stderr, and for its stdout unless `stdout` is given.
    """
    env = {**UNBOUND, **env}
    setpriv = shutil.which("setpriv")
    before_exec = None

    if remote:
        # Open MPI forwards only the variables in this list to other hosts.
        env.setdefault("OMPI_MCA_mca_base_env_list", ";".join(name for name in env if not HOST_SPECIFIC.match(name)))

    # Choose how the launcher is killed with the pool: by a watching process, or by a signal from the kernel.
    if remote or not system.HAS_PRCTL:
        # The watching process is `program_runner`. It gets this pool's pid, and stops the launcher when that process
        # exits.
        runner = [sys.executable, "-I", "-S", program_runner.__file__, program_runner.PATIENT, str(os.getpid())]
        command = [*runner, command[0], *command]  # The runner takes the executable, and then the full argv.
    elif setpriv is not None:  # setpriv sets the parent-death signal without running Python code between fork and exec.
        command = [setpriv, "--pdeathsig", "KILL", *command]
    else:
        before_exec = system.before_exec()

    return subprocess.Popen(
        command,
        env=env,
        stdin=subprocess.DEVNULL,
        stdout=output if stdout is None else stdout,
        stderr=output,
        start_new_session=True,
        preexec_fn=before_exec,
    )


def environment(extra: Mapping[str, str], ranks: int | None) -> dict[str, str]:
    """Return the environment for the pool's child processes: this process's environment plus `extra`.

    Unless it already sets thread counts, the cores are divided among `ranks` ranks. If `ranks` is None, the ranks
    divide the cores themselves on each host.
    """
    variables = {**without_threads_of_pbs(os.environ, ranks or cores_of()), **extra}
    defaults = {} if ranks is None else share_cores(variables, ranks)
    # By default, OpenTelemetry buffers spans for 5 s, and a crash would lose the buffered spans.
    defaults["OTEL_BSP_SCHEDULE_DELAY"] = "200"
    # Without PYTHONSAFEPATH, a file in the current directory, such as random.py, could shadow a standard module.
    return {**defaults, "PYTHONUNBUFFERED": "1", "PYTHONSAFEPATH": OWN_SAFE_PATH, **variables}


def _find_program(name: str) -> str:
    """Return the path of an executable, preferring the directory of this interpreter. Raises NoMpi if it is missing."""
    if os.sep in name:
        path = shutil.which(name)
    else:
        python_directory = str(Path(sys.executable).parent)
        path = shutil.which(name, path=python_directory) or shutil.which(name)
    if path is None:
        hint = f"{_how_to_install()}, or set [compute] launcher"
        raise NoMpi(f"there is no program {name!r} to start MPI with", hint)
    return path
