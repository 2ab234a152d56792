"""Records brokers at work, cuts their power at any moment, and starts them again."""

import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from faults.cluster import NODES, Cluster
from faults.workers import TESTS, daemon_at
from kit.command_line import PROCESSES
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.broker.node.checkpoint_policy import RETAIN_ENTRIES_ON_REQUEST
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from powercut import image
from powercut.disk import SYNC, Disk, read_events
from powercut.history import LOG, History

SETTINGS = "[limits]\ncheckpoint_entries = 40\n"
# How long each node's syncs take. The primary's are the slowest, so that a replica often answers before they end.
SLOW_PRIMARY = 1
DELAYS_MS = {SLOW_PRIMARY: 5, 2: 2, 3: 2}
COMPILER = "cc"
COMPILE = (COMPILER, "-shared", "-fPIC", "-O2", "-o")


def make_recorder(folder: Path) -> Path:
    """Compile the recorder. Returns the library."""
    library = folder / "recorder.so"
    subprocess.run([*COMPILE, str(library), str(Path(__file__).with_name("recorder.c"))], check=True)
    return library


def record(daemon: PrivateDaemon, library: Path, program: Sequence[str] = PENSTOCK, delay_ms: int = 0) -> Path:
    """Have the recorder note what this broker writes from its start on. Returns the file with the notes."""
    notes = daemon.folder / "notes"
    variables = {
        "LD_PRELOAD": library,
        "PENSTOCK_RECORD_FOLDER": daemon.data,
        "PENSTOCK_RECORD_FILE": notes,
        "PENSTOCK_RECORD_DELAY_MS": delay_ms,
    }
    daemon.program = ["env", f"PYTHONPATH={TESTS}", *(f"{name}={value}" for name, value in variables.items()), *program]
    return notes


class Outage(NamedTuple):
    """A time in which one replica was stopped. `witness` is the other replica."""

    begun_ns: int
    ended_ns: int
    witness: PrivateDaemon

    def covers(self, at_ns: int) -> bool:
        return self.begun_ns <= at_ns <= self.ended_ns


class Recording:
    """What brokers wrote and what clients saw. The brokers are stopped now; `folder` has their data and settings."""

    def __init__(
        self, nodes: Sequence[PrivateDaemon], notes: Sequence[Path], history: History, outage: Outage | None = None
    ) -> None:
        self.nodes = nodes
        self.history = history
        self._notes = notes
        self._outage = outage
        for disk, daemon in zip(self._disks(), nodes, strict=True):
            disk.advance(2**63)
            disk.check(daemon.data)

    def _disks(self) -> list[Disk]:
        return [Disk(daemon.data, notes) for daemon, notes in zip(self.nodes, self._notes, strict=True)]

    def _nodes_to_start(self, cut_ns: int) -> Sequence[PrivateDaemon]:
        """Any majority must have all that was confirmed. An outage's witness could hide that the primary lost some."""
        if self._outage is None or not self._outage.covers(cut_ns):
            return self.nodes
        return [daemon for daemon in self.nodes if daemon is not self._outage.witness]

    def failures(self, images: int, seed: int, alone: bool = False) -> Iterator[str]:
        """Cut the power `images` times and start again. `alone`: of one node only. Yields what went wrong."""
        random = Random(f"{seed} cuts")
        disks = self._disks()
        moments_ns = [
            [fact.confirmed_ns for fact in self.history.facts],  # what was promised must be on disk by now
            [at_ns for disk in disks for at_ns in disk.written_ns],
            [at_ns for disk in disks for at_ns in disk.renamed_ns],
        ]
        if self._outage is not None:  # Half of the cuts follow a confirmation that needed the primary's own flush.
            moments_ns += [[*filter(self._outage.covers, moments_ns[0])]] * len(moments_ns)
        cuts_ns = [random.choice(random.choice(moments_ns)) for _ in range(images)]
        for cut_ns in sorted(cuts_ns):
            victim = random.choice(disks) if alone else None
            for disk in disks:
                disk.advance(cut_ns)
            # A record of the journal is a single write: one that has begun may be there whole.
            begun_ns = min(disk.next_ns for disk in disks)
            for disk, daemon in zip(disks, self.nodes, strict=True):
                shutil.rmtree(daemon.data)
                if victim in (None, disk):
                    disk.write_after_cut(daemon.data, random, disk.next_ns == begun_ns)
                else:
                    disk.write_now(daemon.data)
            try:
                with served(self._nodes_to_start(cut_ns)) as endpoints:
                    found = self.history.violations(endpoints, cut_ns, begun_ns)
            except (AssertionError, penstock.PenstockError) as fault:
                found = [str(fault)]
            for violation in found:
                yield f"power cut at {cut_ns}: {violation}"


@contextmanager
def served(nodes: Sequence[PrivateDaemon]) -> Iterator[list[str]]:
    """Brokers that start on the present data of `nodes`."""
    processes = [
        # Images are served by forks of a process that has imported everything: 100 starts of Python would take minutes.
        PROCESSES.Process(target=image.serve, args=(daemon.folder, daemon.data, daemon.listen))
        for daemon in nodes
    ]
    logs = [daemon.folder / image.LOG_FILE for daemon in nodes]
    for process, log in zip(processes, logs, strict=True):
        log.write_text("")
        process.start()

    def settled() -> bool:
        return any(process.exitcode is not None for process in processes) or all(
            "started node" in log.read_text() for log in logs
        )

    try:
        wait_until(settled, "the brokers have started, or one has ended")
        assert all(process.exitcode is None for process in processes), [log.read_text()[-1000:] for log in logs]
        yield [daemon.listen for daemon in nodes]
    finally:
        for process in processes:
            process.kill()
            process.join()


def record_one(folder: Path, seed: int, rounds: int, program: Sequence[str] = PENSTOCK) -> Recording:
    """One broker, which is restarted in between."""
    daemon, history = daemon_at(folder, SETTINGS), History(seed)
    notes = record(daemon, make_recorder(folder), program)
    for run in range(2):
        with daemon, penstock.connect(daemon.endpoint) as client:
            if not run:
                history.create(client)
            history.work(client, rounds // 2)
            client.snapshot_node()
            history.work(client, 5)
    return Recording([daemon], [notes], history)


def record_three(folder: Path, seed: int, rounds: int) -> Recording:
    """A cluster. One node installs a snapshot, and one has to delete an entry that only it has."""
    cluster, history = Cluster(folder, SETTINGS), History(seed)
    library = make_recorder(folder)
    notes = [record(daemon, library) for daemon in cluster.nodes.values()]
    with cluster, penstock.connect(cluster.endpoints, retry_for=60) as client:
        history.create(client)
        history.work(client, rounds // 2)
        late = cluster.replicas()[0]
        cluster.stop(late)
        history.flood(client, RETAIN_ENTRIES_ON_REQUEST + 100)
        client.snapshot_node()
        cluster.start(late)
        cluster.alike()
        wait_for_log(cluster.nodes[late].log, "snapshot")
        _leave_an_entry(cluster, history, client)
        history.work(client, rounds // 2)
        cluster.alike()
        cluster.stop(*NODES)
    return Recording([*cluster.nodes.values()], notes, history)


def record_slow_three(folder: Path, seed: int, rounds: int) -> Recording:
    """A cluster with slow disks and several senders, so its primary flushes in the background.

    One replica is stopped for a while. The primary's own flush is then needed for a majority.
    """
    cluster = Cluster(folder, SETTINGS)
    history = History(seed)
    library = make_recorder(folder)
    notes = {node: record(daemon, library, delay_ms=DELAYS_MS[node]) for node, daemon in cluster.nodes.items()}
    stopped, witness = cluster.replicas(SLOW_PRIMARY)

    with cluster:
        cluster.lead(SLOW_PRIMARY)
        with penstock.connect(cluster.endpoints, retry_for=60) as client:
            history.create(client)
        history.send_together(cluster.endpoints, rounds // 4)

        cluster.stop(stopped)
        begun_ns = time.monotonic_ns()
        history.send_together(cluster.endpoints, rounds // 2)
        outage = Outage(begun_ns, time.monotonic_ns(), cluster.nodes[witness])

        cluster.start(stopped)
        history.send_together(cluster.endpoints, rounds // 4)
        cluster.alike()
        cluster.stop(*NODES)

    events = read_events(notes[SLOW_PRIMARY])
    background_ns = [event.at_ns for event in events if event.kind == SYNC and event.is_background]
    assert any(map(outage.covers, background_ns)), "the primary never flushed in the background during the outage"
    return Recording([*cluster.nodes.values()], [*notes.values()], history, outage)


def _leave_an_entry(cluster: Cluster, history: History, client: penstock.Client) -> None:
    """Let the primary write an entry that no other node gets. The next primary has another one at this index."""
    former = cluster.primary()
    others = cluster.replicas(former)
    for node in others:
        cluster.freeze(node)
    notes = cluster.nodes[former].folder / "notes"
    size = notes.stat().st_size
    with client.producer(LOG) as producer:
        receipt = producer.send(b"late")
        wait_until(lambda: notes.stat().st_size > size, "the entry is on disk")
        cluster.kill(*others)  # with the entry in their sockets
        cluster.stop(former)
        cluster.start(*others)
        receipt.wait()
    cluster.start(former)
