"""Starts the private broker and the pools of `Executor.local` or `Executor.cluster` in a child process.

The *witness* is an idle process that Ctrl-C kills. Its death reveals a Ctrl-C that the program has caught.
"""

import atexit
import json
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

from ...client.jobs.spec import JobSpec
from ...common.errors import InvalidArgument, PenstockError
from ...common.installation import install_hint, python_command
from ...common.units import size_text
from ...common.warnings import warn, warn_once
from ...protocol.headers import AS_TASK
from ...protocol.job_needs import NEED_OPTIONS, Room, pack_needs, ranks_for
from ..cluster_settings import Nodes, describe_current_job, is_in_a_call, needs_in
from ..study import DATA, OPENED, full_disk_error, lock
from ..unfinished_runs import mark_stopped

PROGRAM = "penstock.executor.local.process"
CTRL_C_POLL_S = 0.002
REOPEN_POLL_S = 0.01
RANKS_MAX = 64  # An MPI call may have this many ranks even on a machine with fewer cores.
ErrorOf = Callable[[Any], PenstockError | None]


class LocalBroker:
    """A private broker at `endpoint`, with a pool of `ranks` ranks. Both exit whenever this process does.

    If `prints` is true, the worker processes write to this process's stdout and stderr. It is false if those streams
    were replaced, as in a notebook; the executor then prints the jobs' logs instead.

    `study` is a directory that keeps the broker's data. `secrets` is a temporary directory that all workers see, for
    what must not be kept. With 0 `ranks`, there is no pool. `cluster` has the settings of `Executor.cluster`.
    With `commands`, the pool runs the commands in the queue of that name instead of calls.
    `meanwhile` is called while the processes start.
    `nodes` describes the nodes that the pools run on. It is None if there is one pool on this machine.
    """

    def __init__(
        self,
        ranks: int | None,
        jobs_per_process: int | None,
        study: Path | None = None,
        cluster: Mapping[str, Any] | None = None,
        commands: str = "",
        meanwhile: Callable[[], object] = object,
    ) -> None:
        """Start the child process, and wait until it reports that the broker is running."""
        if os.name == "nt":
            raise InvalidArgument(
                "Executor.local() needs Linux or macOS",
                'connect to a broker in WSL 2 or on a Linux host: Executor("tcp://HOST:7470")',
            )

        self.prints = sys.stdout is sys.__stdout__ and sys.stderr is sys.__stderr__
        self.environment = dict(os.environ)
        self.study = study
        self.jobs_per_process = jobs_per_process
        self._pid = os.getpid()
        self._is_closing = self._is_watched = False
        self._witness: subprocess.Popen[bytes] | None = None
        self._next_poll_s = 0.0  # when `forget_ctrl_c` next checks the witness

        # The child process inherits the study's lock. It reads its settings from stdin, and replies through a pipe.
        locks = [] if study is None else [lock(study)]
        reply_reader, reply_writer = os.pipe()
        settings = {
            "parent": self._pid, "answer": reply_writer, "ranks": ranks, "jobs_per_process": jobs_per_process,
            "prints": self.prints, "path": [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)],
            "study": study and str(study / DATA), "locks": locks, "commands": commands,
            "cluster": None if is_in_a_call() else cluster,
        }  # fmt: skip

        reply = self._start_child(settings, reply_reader, [reply_writer, *locks], meanwhile)

        self.endpoint: str = reply["endpoint"]
        self.ranks: int = reply["ranks"]
        self.secrets: str = reply["directory"]
        self._room: list[int] = reply["room"]  # the resources of this machine, as the fields of a `Room`
        self.nodes: Nodes | None = None
        # the nodes of this batch job or of one allocation, as known at the start
        self._initial_nodes: Nodes | None = None
        self.setup = ""  # the digest of the commands that prepare the nodes
        if cluster is not None and settings["cluster"] is not None:
            self._use_nodes(cluster, reply["nodes"])

    def _start_child(
        self, settings: Mapping[str, Any], reply_reader: int, inherited: Sequence[int], meanwhile: Callable[[], object]
    ) -> Any:
        """Start the child process, and return the reply that it writes to the pipe `reply_reader`.

        The descriptors in `inherited` are handed over to the child. If it fails to start, everything is closed again.
        """
        with ExitStack() as stack:
            self._pipe = stack.enter_context(open(reply_reader, "rb"))
            # The settings are not an argument, because all users can read those, and `setup` may hold a secret.
            settings_file = stack.enter_context(TemporaryFile("w+"))
            json.dump(settings, settings_file)
            settings_file.seek(0)
            try:
                self._process = subprocess.Popen(
                    [*python_command(), "-P", "-m", PROGRAM],
                    stdin=settings_file,
                    pass_fds=inherited,
                    start_new_session=True,  # Ctrl-C reaches only this program, which then cancels its calls
                )
            finally:
                for descriptor in inherited:
                    os.close(descriptor)
            atexit.register(self.close)

            # Do other work while the child starts, and then wait for its reply, which is one line of JSON.
            try:
                self._witness = _start_witness()
                meanwhile()
                reply = json.loads(self._pipe.readline() or b"{}")
                _check_start(reply, self.study)
            except BaseException:
                self.close()
                raise
            settings_file.close()
            stack.pop_all()  # The pipe stays open, because `watch` reads events from it.
        return reply

    def _use_nodes(self, cluster: Mapping[str, Any], node_fields: Sequence[Any] | None) -> None:
        """Record the cluster nodes that the child process has found, and warn about settings that may surprise.

        `node_fields` has the fields of `Nodes`. It is None if this machine has no batch manager.
        """
        if node_fields is None:
            warn(f"Executor.cluster runs {self.ranks} workers on this machine, since it has no Slurm or PBS")
            return

        nodes = self._update_nodes(node_fields)
        self.prints = False  # The workers of a cluster do not write to this process's streams.
        # Outside a batch job, the executor submits allocations. `_initial_nodes` then describes one of them.
        self._initial_nodes = nodes if nodes.is_in_job else nodes._replace(most=cluster.get("nodes", 1))
        if nodes.is_in_job and (text := describe_current_job(nodes, cluster)):
            warn(text)

        if cluster["setup"]:
            from ..cluster.node_setup import digest_of_setup, warn_of_early_reads

            self.setup = digest_of_setup(cluster["setup"])
            warn_of_early_reads(cluster["setup"])

    def _update_nodes(self, node_fields: Sequence[Any]) -> Nodes:
        """Set `nodes` and `ranks` from the fields of `Nodes` that the child has sent as JSON, and return `nodes`."""
        room_fields, *other_fields = node_fields
        self.nodes = Nodes(Room(*room_fields), *other_fields)
        self.ranks = self.nodes.most * (self.nodes.room.ranks or 1)
        return self.nodes

    def fit_needs(self, spec: JobSpec) -> JobSpec:
        """Lower the needs of some jobs to what this machine has, with a warning. They would wait forever otherwise.

        Raises InvalidArgument if the jobs cannot run here, or do not fit on the nodes of a cluster.
        """
        if spec.uses_mpi and find_spec("mpi4py") is None:
            raise InvalidArgument(f"{spec} has ranks, but mpi4py is not installed", f"run `{install_hint('mpi')}`")

        if self.nodes is not None:
            if error := self.nodes.find_misfit(*needs_in(spec.header())):
                raise error
            return spec

        # Compare the ranks, cores, GPUs and memory that a job needs with what this machine has.
        for name, need, available in zip(NEED_OPTIONS, pack_needs(spec.options) or (), self._room, strict=False):
            if name == "ranks" and need > max(RANKS_MAX, available):
                hint = f"give at most {max(RANKS_MAX, available)} here, or use Executor.cluster with Slurm or PBS"
                raise InvalidArgument(f"a call with ranks={need} can never fit on this machine", hint)
            if name == "ranks" and need > available:  # Fewer ranks could give another result.
                warn_once(f"a call with ranks={need} shares the {available} workers of this machine, and may be slow")
            elif need > available:
                available_text = size_text(available) if name == "memory" else available
                need_text = f"{name}={spec.options[name]!r}"
                warn_once(
                    f"{spec} needs {need_text}, but this machine can give it only {available_text}; "
                    "the calls run anyway"
                )
                spec = spec._replace(options={**spec.options, name: available})
        return spec

    def with_all_ranks(self, spec: JobSpec) -> JobSpec:
        """Return the spec of an MPI task that asks for all ranks, with the actual number of ranks filled in.

        The number lets a call span nodes, and counts for reuse. Other specs are returned unchanged. Raises
        InvalidArgument if the size of the nodes is unknown.
        """
        # An MPI task without a number of ranks has `ranks="all"`. Batch tasks, with the header AS_TASK, keep that.
        if not spec.uses_mpi or spec.options.get("ranks") or spec.headers.get(AS_TASK):
            return spec

        # Without a cluster, this machine counts as a batch job with one node.
        nodes = self._initial_nodes or Nodes(Room(*self._room), most=1, is_in_job=True)
        if not (ranks_per_node := nodes.room.ranks):
            hint = "give Executor.cluster cpus and nodes, or write executor.options(ranks=8)"
            raise InvalidArgument(f'{spec} has ranks="all", but the size of the nodes is not known in advance', hint)

        # A share is one worker's part of a node. An MPI rank that needs more cores, GPUs or memory takes several.
        needs, _ = needs_in(spec.header())
        shares_per_rank = ranks_for(needs, ranks_per_node, nodes.room)
        # `nodes.ranks` is the total of the workers on all nodes, or 0 if unknown. `nodes.most` is the number of nodes.
        if nodes.ranks and shares_per_rank == 1:
            total_ranks = nodes.ranks
        else:
            total_ranks = max(1, ranks_per_node // shares_per_rank) * nodes.most
        if not nodes.is_in_job:
            warn_once(f'ranks="all" means the {total_ranks} ranks of one allocation: for more, raise nodes or cpus')
        return spec._replace(options={**spec.options, "ranks": total_ranks})

    def watch(self, on_lost: Callable[[], object], on_refusal: Callable[[ErrorOf], object]) -> None:
        """Follow the helper process in another thread.

        `on_lost` is called if the broker or the pool exits before `close`. `on_refusal` is called if some calls cannot
        get nodes, with a function that returns the error for a job's headers, or None.
        """

        def follow() -> None:
            # Only for a cluster does the child process send events, one JSON object per line, until it exits.
            if self.nodes is not None:
                for line in self._pipe:
                    if (error_of := self._handle_event(json.loads(line))) is not None:
                        with suppress(PenstockError):  # The program may end as soon as it has seen the error.
                            on_refusal(error_of)

            self._process.wait()
            self._pipe.close()
            if not self._is_closing:
                on_lost()

        self._is_watched = True
        threading.Thread(target=follow, name="penstock local broker", daemon=True).start()

    def _handle_event(self, event: Mapping[str, Any]) -> ErrorOf | None:
        """Handle an event about the nodes of a cluster, which is either a warning (`note`) or an update of the nodes.

        Return None for a warning. For an update, return a function that takes a job's headers, and returns the error
        that the job should fail with, or None. An `error` in the event applies to the jobs that need at least `width`
        nodes.
        """
        if "note" in event:
            warn(event["note"])
            return None

        nodes = self._update_nodes(event["nodes"])
        if "error" not in event:
            return lambda header: nodes.find_misfit(*needs_in(header))
        error = PenstockError(event["error"], event["hint"])

        def refuse_if_wide(header: Any) -> PenstockError | None:
            needs, _ = needs_in(header)
            return error if nodes.count_nodes_for(needs) >= event["width"] else None

        return refuse_if_wide

    def write_stamps(self, stamps: Iterable[object]) -> str:
        """Write the stamps of a study's declared files where its workers can read them, and return the path."""
        data = json.dumps([*stamps]).encode()
        path = Path(self.secrets, f"stamps-{sha256(data).hexdigest()[:16]}")
        if not path.exists():
            draft = path.with_suffix(f".{threading.get_ident()}")
            draft.write_bytes(data)
            draft.replace(path)
        return str(path)

    def interrupt(self) -> None:
        """Let the running calls of a study save their state, and then cancel all its unfinished calls.

        The pool stops as it does after SIGTERM. A new pool replaces it, because the program may continue.
        """
        mark_stopped()
        opened_file = Path(self.secrets, OPENED)
        opened_file.unlink(missing_ok=True)
        self._process.send_signal(signal.SIGUSR1)
        while not opened_file.exists() and self._process.poll() is None:
            time.sleep(REOPEN_POLL_S)

    def has_seen_ctrl_c(self) -> bool:
        """Return whether the user has pressed Ctrl-C since the last submission or the last call of this method."""
        if isinstance(sys.exception(), KeyboardInterrupt):
            return True
        has_default_handler = signal.getsignal(signal.SIGINT) is signal.default_int_handler
        return has_default_handler and self._renew_witness() == -signal.SIGINT

    def forget_ctrl_c(self) -> None:
        """Forget an earlier Ctrl-C if the main thread is submitting a call, because the program has then continued."""
        # A loop of tiny calls must not make a system call for each one.
        if (now_s := time.monotonic()) >= self._next_poll_s and threading.current_thread() is threading.main_thread():
            self._next_poll_s = now_s + CTRL_C_POLL_S
            if self._witness is not None and self._witness.poll() is not None:
                self._renew_witness()

    def _renew_witness(self) -> int:
        """Replace the witness with a new process, and return the exit status of the old one."""
        status = self._end_witness()
        if os.getpid() == self._pid and not self._is_closing:
            self._witness = _start_witness()
        return status

    def _end_witness(self) -> int:
        """End the process that waits for Ctrl-C, and return its status. An earlier signal decides that status."""
        if self._witness is None or os.getpid() != self._pid:
            return 0
        with self._witness:
            self._witness.kill()
        status = self._witness.wait()
        if status in (-signal.SIGINT, -signal.SIGTERM):
            mark_stopped()
        return status

    def close(self) -> None:
        """Stop the private broker and its pool, and wait until their processes and files are gone."""
        # After a fork, only the process that has started the broker may stop it.
        if os.getpid() == self._pid:
            has_lost_broker = not self._is_closing and self._process.poll() is not None
            if has_lost_broker or _is_from_signal(sys.exception()):
                mark_stopped()
            self._is_closing = True
            self._process.terminate()
            self._end_witness()
            self._process.wait()
            if not self._is_watched:  # Otherwise, the thread of `watch` closes the pipe.
                self._pipe.close()
            atexit.unregister(self.close)


def _is_from_signal(error: BaseException | None) -> bool:
    """Return whether an exception comes from Ctrl-C, or from the program's handler of SIGINT or SIGTERM."""
    if error is None or isinstance(error, KeyboardInterrupt):
        return error is not None
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in (signal.SIGINT, signal.SIGTERM)]
    return any(frame.f_code in handlers for frame, _ in traceback.walk_tb(error.__traceback__))


def _check_start(reply: Mapping[str, Any], study: Path | None) -> None:
    """Raise an error unless the reply of the child process says that the broker has started."""
    if "error" in reply:
        raise InvalidArgument(reply["error"], reply["hint"])
    if study is not None and reply.get("is_full"):
        raise full_disk_error(study)
    if "endpoint" not in reply:
        raise PenstockError("the private broker has not started", "it has printed the reason to stderr")


def _start_witness() -> subprocess.Popen[bytes] | None:
    """Start an idle process that a terminal's Ctrl-C ends. It shows a Ctrl-C that the program has caught."""
    try:
        return subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    except OSError:  # Only a shutdown inside the `except` block then stops the running calls.
        return None
