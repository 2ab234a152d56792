"""penstock events."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing
from subprocess import PIPE
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


def test_events_are_printed_in_order(shell: Any, patient: Any, queue: str) -> None:
    created = patient.json("events", "queue.created", "--after", "earliest", "--timeout", "1s")[-1]
    assert (created["type"], created["queue"]) == ("queue.created", queue)
    shell.ok("queue", "pause", queue)
    shell.ok("queue", "resume", queue)
    found = shell.json("events", "queue.*", "--after", created["cursor"], "-n", "2")
    assert [(it["type"], it["queue"]) for it in found] == [("queue.paused", queue), ("queue.resumed", queue)]
    line = shell.ok("events", "queue.*", "--after", created["cursor"], "-n", "1").rstrip("\n").split("\t")
    assert (line[0], line[2], line[3]) == (found[0]["cursor"], "queue.paused", queue)


def test_nothing_within_the_timeout_is_6(patient: Any) -> None:
    assert patient("events", "member.*", "--timeout", "300ms").returncode == 6


def test_a_pattern_that_nothing_is_like_is_usage(shell: Any) -> None:
    done = shell("events", "quue.*", "--json")
    assert done.returncode == 2
    assert "quue" in json.loads(done.stderr)["error"]["message"]


def test_events_stream_until_they_are_interrupted(shell: Any, queue: str) -> None:
    words = [sys.executable, "-m", "penstock.cli", "events", "queue.paused", "--json", "--after", "earliest"]
    environment = os.environ | {"PENSTOCK_ENDPOINT": shell.endpoint}
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=environment, text=True) as process:
        shell.ok("queue", "pause", queue)
        assert process.stdout is not None
        while json.loads(process.stdout.readline())["queue"] != queue:
            pass
        process.send_signal(signal.SIGINT)
        assert process.wait(20) == 130


@pytest.mark.long
def test_a_stream_of_events_waits_for_a_daemon_that_is_away() -> None:
    words = [sys.executable, "-m", "penstock.cli", "events", "queue.created"]
    ports = ReservedPorts()
    with closing(ports), PrivateDaemon(listen=ports.endpoint()) as daemon:
        environment = os.environ | {"PENSTOCK_ENDPOINT": daemon.endpoint}
        with subprocess.Popen(words, stdout=PIPE, stderr=PIPE, env=environment, text=True) as process:
            assert process.stdout is not None
            assert process.stderr is not None
            with penstock.connect(daemon.endpoint) as client:
                wait_until(lambda: client.status()["parked"], "it watches")
            daemon.kill()
            assert "waiting until one is back" in process.stderr.readline()
            daemon.start()
            with penstock.connect(daemon.endpoint) as client:
                client.create_queue("later")
            assert "\tlater\t" in process.stdout.readline()
            process.terminate()
            assert process.wait(20) == 143


def test_events_can_be_about_one_job(shell: Any, queue: str) -> None:
    shell.ok("job", "submit", queue, "--array", "0-2")
    shell.ok("job", "cancel", f"{queue}/1")
    (row,) = shell.json("events", "job.cancelled", "--about", f"{queue}/1", "--after", "earliest", "-n", "1")
    assert (row["queue"], row["first"]) == (queue, 1)
    assert (
        shell("events", "job.cancelled", "--about", f"{queue}/2", "--after", "earliest", "--timeout", "300ms").stdout
        == ""
    )
