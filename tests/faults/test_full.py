"""No room: in the map, on the disk, and for the commit itself. What was acknowledged stays, and room brings it back."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from faults.disk import fill_at_once, fill_to_the_last_byte, small_disk
from faults.workers import daemon_at
from penstock import Client, Producer, StorageFull
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


SETTINGS = '[storage]\nmap_size = "4MiB"\nmax_message = "1MiB"\n'
BODY_BYTES = 50_000
DISK_BYTES = 64 << 20
SENT_MAX = 5_000
IMPATIENT = """
from penstock.broker.node import cluster_room
cluster_room.FULL_TIMEOUT_MS = 3000
from penstock.cli.main import main
main()
"""
WITHOUT_SPACE_AHEAD = """
from penstock.broker.storage import space_ahead
space_ahead.SpaceAhead.preallocate = lambda *sizes: True
from penstock.cli.main import main
main()
"""
AGAIN = b"again" * (BODY_BYTES // 5)
QUEUES = 200  # each is written to the disk


def fill(producer: Producer, queue: str = "q") -> int:
    """Publish until StorageFull; how many messages were taken."""
    for number in range(SENT_MAX):
        try:
            producer.send(body(number)).wait()
        except StorageFull:
            return number
    raise AssertionError(f"{SENT_MAX} messages of {BODY_BYTES} bytes were all taken")


def body(number: int) -> bytes:
    return f"{number:08d} ".encode() + bytes([number % 251]) * BODY_BYTES


def publishes(producer: Producer, message: bytes = AGAIN) -> bool:
    """Is a message taken again? Producers that ask again and again must not keep room from being made."""
    try:
        producer.send(message).wait()
    except StorageFull:
        return False
    return True


def take(client: Client, count: int, first: int) -> None:
    """Receive and ack `count` messages, the right ones."""
    with client.consumer("q", prefetch=0) as consumer:
        for number in range(first, first + count):
            message = consumer.receive(timeout=30)
            assert message is not None
            assert message.body == body(number)
            message.ack().wait()


@pytest.mark.long
def test_a_full_map_refuses_messages_takes_acks_and_deletes_and_survives_kills(short: Path) -> None:
    with daemon_at(short, SETTINGS) as daemon, penstock.connect(daemon.endpoint, retry_for=60) as client:
        client.create_queue("q")
        client.create_queue("other")
        with client.producer("other") as other:
            other.send_many([body(number) for number in range(4)]).wait()
        with client.producer("q") as producer:
            taken = fill(producer)
            assert 20 < taken < 4 * 2**20 // BODY_BYTES
            storage = client.status()["storage"]
            assert storage["used_bytes"] > 0.8 * storage["map_bytes"]
            assert storage["room_bytes"] < 2 * BODY_BYTES
            assert wait_for_log(daemon.log, "storage full").count("storage full") == 1, (
                "once a minute, however often it is asked"
            )
            daemon.kill()
            daemon.start()
            assert not publishes(producer), "a restart makes no room"
            take(client, 5, first=0)
            daemon.kill()
            daemon.start()
            take(client, 5, first=5)
            client.delete("other")
            wait_until(lambda: publishes(producer), "acks and deletes have made room")
            daemon.kill()
            daemon.start()
            take(client, taken - 10, first=10)
            with client.consumer("q") as consumer:
                message = consumer.receive(timeout=30)
                assert message is not None
                assert message.body == AGAIN


def test_a_purge_makes_room_in_a_full_map_while_producers_keep_asking(short: Path) -> None:
    with daemon_at(short, SETTINGS) as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("q")
        with client.producer("q") as producer:
            taken = fill(producer)
            assert client.purge("q") == taken
            wait_until(lambda: publishes(producer), "the purge has made room")
            assert not client.status()["storage"]["full"]


# -- a disk of our own ------------------------------------------------------------------------------------------------


@pytest.fixture
def disk(short: Path) -> Iterator[Path]:
    with small_disk(short / "disk", DISK_BYTES) as folder:
        yield folder


@pytest.mark.long
def test_a_full_disk_is_refused_before_it_is_an_error_and_goes_on_after_a_purge(short: Path, disk: Path) -> None:
    with daemon_at(short, data=disk / "data") as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("q")
        with client.producer("q") as producer:
            taken = fill(producer)
            left = os.statvfs(disk)
            assert left.f_bavail * left.f_frsize > 0, "StorageFull came before the disk was full"
            take(client, 5, first=0)
            assert client.purge("q") == taken - 5
            wait_until(lambda: publishes(producer), "the purge has made room")


@pytest.mark.long
def test_a_daemon_runs_on_when_others_fill_its_disk_at_once_and_take_all_that_becomes_free(
    short: Path, disk: Path
) -> None:
    with daemon_at(short, data=disk / "data") as daemon, penstock.connect(daemon.endpoint) as client:
        client.create_queue("q")
        with client.producer("q") as producer, ThreadPoolExecutor(1) as threads:
            publishing = threads.submit(fill, producer)
            wait_until(lambda: client.describe("q").ready > 50, "the producer is at work")
            fill_at_once(disk / "another-file")
            taken = publishing.result()
            wait_until(lambda: not (disk / "data" / "reserve").exists(), "the broker has seen it")
            fill_to_the_last_byte(disk / "another-file")
            for number in range(QUEUES):
                client.create_queue(f"q{number}")
            assert not publishes(producer)
            take(client, 5, first=0)  # The next checkpoint frees these messages, so a publish may succeed from now on.
            (disk / "another-file").unlink()
            wait_until(lambda: publishes(producer), "there is room again")
            take(client, taken - 5, first=5)
        assert daemon.running


@pytest.mark.long
def test_a_commit_that_fails_ends_the_daemon_and_loses_nothing_that_was_acknowledged(short: Path, disk: Path) -> None:
    with daemon_at(short, data=disk / "data") as daemon:
        daemon.stop()
        daemon.program = (sys.executable, "-P", "-c", WITHOUT_SPACE_AHEAD)
        daemon.start()
        with penstock.connect(daemon.endpoint, retry_for=1) as client:
            client.create_queue("q")
            with client.producer("q") as producer:
                taken = [producer.send(body(number)).wait() for number in range(100)]
            (disk / "data" / "reserve").unlink()  # else the broker would use it first
            fill_to_the_last_byte(disk / "another-file")
            # Refusals and new queues are entries of the log, too: sooner or later there is no page left for them.
            with pytest.raises(penstock.PenstockError):
                make_many_queues(client)
        assert daemon.wait() == 1
        log = daemon.log.read_text()
        # LMDB reports a write that was cut short as "Input/output error", so its own message can be either error.
        assert re.search(r"^error: the broker stopped: .*the disk of .* has \d+ bytes free", log, re.MULTILINE), log
        assert "hint: keep the data directory: free some space" in log
        assert "Traceback" not in log
        (disk / "another-file").unlink()
        restarted(daemon)
        with penstock.connect(daemon.endpoint) as client:
            take(client, len(taken), first=0)


def make_many_queues(client: Client) -> None:
    for number in range(SENT_MAX):
        client.create_queue(f"q{number}")


def restarted(daemon: PrivateDaemon) -> None:
    """Start it where it ended by itself."""
    daemon.stop()
    daemon.start()


@pytest.mark.long
def test_a_daemon_starts_on_a_disk_that_others_have_filled_and_a_purge_makes_room(short: Path, disk: Path) -> None:
    with daemon_at(short, data=disk / "data") as daemon, penstock.connect(daemon.endpoint, retry_for=60) as client:
        client.create_queue("q")
        with client.producer("q") as producer:
            for number in range(100):
                producer.send(body(number)).wait()
            daemon.kill()
            fill_to_the_last_byte(disk / "another-file")
            daemon.start()
            more = fill(producer)  # into the space that was set aside
            take(client, 5, first=0)
            assert client.purge("q") == 95 + more
            (disk / "another-file").unlink()
            wait_until(lambda: publishes(producer), "there is room again")


# -- clusters: one replica has less room than the others --------------------------------------------------------------


def follower(cluster: PrivateCluster) -> int:
    """A replica, which will be the one with little room."""
    primary = cluster.settle(lag_max=0)
    return next(node for node in cluster.nodes if node != primary)


def room_of(cluster: PrivateCluster, node: int) -> int | None:
    info = cluster.info(cluster.settle())
    return None if info is None else next(member.room_bytes for member in info.members if member.node == node)


@pytest.mark.long
def test_a_replica_with_less_room_is_named_before_it_is_full_and_a_purge_helps() -> None:
    with PrivateCluster(3) as cluster, penstock.connect(cluster.endpoints, retry_for=60) as client:
        small = follower(cluster)
        cluster.nodes[small].stop()
        cluster.nodes[small]._settings += SETTINGS
        cluster.nodes[small].start()
        wait_until(lambda: 0 < (room_of(cluster, small) or 0) < 4 << 20, "the primary knows how much room it has")
        client.create_queue("q")
        with client.producer("q") as producer:
            taken = fill(producer)
            while publishes(producer):  # for a moment, what the replica had yet to copy counted twice
                taken += 1
            assert 20 < taken < 8 * 2**20 // BODY_BYTES, "what it reports about its room is a moment old"

            def publish_on() -> None:
                nonlocal taken
                while True:  # its next report may still find room for some
                    producer.send(AGAIN).wait()
                    taken += 1

            with pytest.raises(StorageFull, match=f"the storage of node {small} is 90 % full"):
                publish_on()
            assert client.purge("q") == taken
            # Before the others go on without this node, which would take half a minute.
            wait_until(lambda: publishes(producer), "the purge has made room there, too", 15)


@pytest.mark.long
def test_a_replica_on_a_full_disk_lives_on_and_catches_up_when_there_is_room(short: Path, disk: Path) -> None:
    with PrivateCluster(3) as cluster, penstock.connect(cluster.endpoints, retry_for=60) as client:
        small = follower(cluster)
        daemon = cluster.nodes[small]
        daemon.stop()
        (daemon.data / "reserve").unlink()  # it is as large as the disk there allows
        shutil.move(daemon.data, disk / "data")
        daemon.data.symlink_to(disk / "data")
        daemon.start()
        client.create_queue("q")
        cluster.settle(lag_max=0)  # A node that catches up preallocates more space, which nobody can take from it.
        with client.producer("q") as producer:
            for number in range(100):
                producer.send(body(number)).wait()
            cluster.settle(lag_max=0)
            fill_to_the_last_byte(disk / "another-file")
            wait_until(lambda: not (disk / "data" / "reserve").exists(), "the broker has seen it")

            def has_stopped_copying():
                # The node could go on with the space of that file, which the kernel frees after the name has gone.
                fill_to_the_last_byte(disk / "another-file")
                return "copies no more of the log" in daemon.log.read_text()

            wait_until(has_stopped_copying, "it takes no more entries")
            wait_until(lambda: not publishes(producer), "the primary knows it")
            daemon.kill()
            wait_until(lambda: publishes(producer), "a node that is down holds nobody up")
            for number in range(100, 200):
                producer.send(body(number)).wait()
            daemon.start()
            wait_until(lambda: room_of(cluster, small) == 0, "it is there again")
            assert daemon.running
            (disk / "another-file").unlink()
            cluster.settle(lag_max=0)
            wait_until(lambda: publishes(producer), "there is room again")


@pytest.mark.long
def test_a_full_replica_holds_the_others_up_for_a_limited_time_and_catches_up_on_a_larger_disk(
    short: Path, disk: Path
) -> None:
    """All three have a program that waits for 3 s, not for a minute."""
    with PrivateCluster(3) as cluster, penstock.connect(cluster.endpoints, retry_for=60) as client:
        small = follower(cluster)
        for daemon in cluster.nodes.values():
            daemon.stop()
            daemon.program = (sys.executable, "-P", "-c", IMPATIENT)
        daemon = cluster.nodes[small]
        (daemon.data / "reserve").unlink()  # it is as large as the disk there allows
        shutil.move(daemon.data, disk / "data")
        daemon.data.symlink_to(disk / "data")
        cluster.start()
        client.create_queue("q")
        with client.producer("q") as producer:
            taken = fill(producer)
            assert 500 < taken < DISK_BYTES // BODY_BYTES
            # A single message may still fit on the full replica, so it would not show that the others go on.
            for number in range(200):
                wait_until(partial(publishes, producer, body(number)), "the others go on without it")
            assert daemon.running
            wait_for_log(daemon.log, "copies no more of the log")
            subprocess.run(["mount", "-o", f"remount,size={4 * DISK_BYTES}", str(disk)], check=True)
            wait_until(lambda: "the disk has room again" in daemon.log.read_text(), "it has noticed")
            cluster.settle(lag_max=0)
            assert daemon.running


@pytest.mark.long
@pytest.mark.parametrize("role", ["single", pytest.param("replica", marks=pytest.mark.long)])
def test_a_fragmented_file_refuses_a_large_message_until_it_is_compacted(disk: Path, role: str) -> None:
    cluster = PrivateCluster(3 if role == "replica" else 1)
    with cluster, penstock.connect(cluster.endpoints) as client:
        number = follower(cluster) if role == "replica" else 1
        daemon, large = cluster.nodes[number], bytes(28 << 20)
        daemon.stop()
        (daemon.data / "reserve").unlink()
        shutil.move(daemon.data, disk / "data")
        daemon.data.symlink_to(disk / "data")
        daemon._settings += '[storage]\nmap_size = "128MiB"\nmax_message = "30MiB"\n'
        daemon.start()
        client.create_queue("q")
        client.create_queue("kept")
        with client.producer("q") as producer, client.producer("kept") as kept:
            for at in range(10):
                producer.send(bytes(4 << 20)).wait()
                kept.send(body(at) * 4).wait()
            client.purge("q")
            with penstock.connect(daemon.endpoint, read_only=True) as own:
                wait_until(lambda: own.status()["storage"]["used_bytes"] < 12 << 20, "the purge has freed the pages")
                assert own.status()["storage"]["file_bytes"] > 40 << 20
            with pytest.raises(StorageFull, match="penstock compact"):
                producer.send(large).wait()
            assert publishes(producer)
            daemon.stop()
            subprocess.run([sys.executable, "-P", "-m", "penstock", "compact", "--data", daemon.data], check=True)
            daemon.start()
            wait_until(lambda: (room_of(cluster, number) or 0) > len(large), "the node is back, and has room")
            assert publishes(producer, large)
        cluster.settle(lag_max=0)
        assert [it.body for it in client.peek("kept")] == [body(at) * 4 for at in range(10)]


@pytest.mark.long
def test_the_rows_that_the_next_checkpoint_writes_count_as_used(short: Path, disk: Path) -> None:
    with daemon_at(short, data=disk / "data") as daemon, penstock.connect(daemon.endpoint, retry_for=2) as client:
        table = client.create_table("rows") and client.table("rows")
        with pytest.raises(StorageFull):
            [table.put(str(key), bytes(900_000)) for key in range(100)]
        daemon.stop()
        daemon.start()
        assert table.get("0") is not None
