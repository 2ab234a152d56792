"""How many descriptors and threads a client takes, and what it says if there are none left."""

import contextlib
import os
import resource

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

CLIENTS = 3


def taken() -> tuple[int, int]:
    """By this process: descriptors, and threads."""
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))


def test_each_further_client_of_a_process_takes_six_descriptors_and_a_thread(
    client: penstock.Client, daemon: PrivateDaemon
) -> None:
    files, threads = taken()
    with contextlib.ExitStack() as closing:
        for _ in range(CLIENTS):
            closing.enter_context(penstock.connect(daemon.endpoint))
        more_files, more_threads = taken()
        assert (more_files - files, more_threads - threads) <= (6 * CLIENTS, CLIENTS)
    wait_until(lambda: taken() <= (files, threads), "the clients to leave nothing behind")
    client.status()


def test_a_process_without_descriptors_says_so_at_once(client: penstock.Client, daemon: PrivateDaemon) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(map(int, os.listdir("/proc/self/fd")))
    filling: list[int] = []
    resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 2, hard))
    try:
        with contextlib.suppress(OSError):  # there are no more
            while True:
                filling.append(os.dup(0))
        with pytest.raises(penstock.LimitReached, match=rf"it may have {highest + 2} .*`ulimit -n {hard}`"):
            penstock.connect(daemon.endpoint)
        assert client.status()["primary"], "a client that is connected works"
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        for each in filling:
            os.close(each)
