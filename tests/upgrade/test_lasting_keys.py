"""The queues and schedules of 0.10.0 keep their keys, and a backfill does not guess which of their times have run."""

import subprocess

import pytest
from kit.scheduled import backfill

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK

from .old_release import TENTH, unpack_release
from .test_due_times import WAIT_S, restart_as, start_empty_as

pytestmark = pytest.mark.slow

QUEUE = "dated"


def ack_next_job(client):
    """Ack the next job, which then leaves no result, and return its idempotency key."""
    with client.consumer(QUEUE, prefetch=0) as consumer:
        message = consumer.receive(timeout=WAIT_S)
        message.ack().wait()
    return message.idempotency_key


def check_refusal(daemon):
    with pytest.raises(penstock.InvalidArgument, match=r"may have finished: .* since version 0\.11\.0") as refusal:
        backfill(daemon.endpoint, "2020-01-01", "2020-01-02")
    assert "--repeat" in refusal.value.hint


def copy_data(program, source, target):
    export = subprocess.run([*program, "export", source.data], capture_output=True, check=True, timeout=WAIT_S).stdout
    subprocess.run([*PENSTOCK, "--endpoint", target.endpoint, "import"], input=export, check=True, timeout=WAIT_S)


@pytest.mark.long
@pytest.mark.parametrize("way", ["upgrade", pytest.param("old export", marks=pytest.mark.long)])
def test_old_queues_keep_their_keys_and_old_times_are_in_doubt(tmp_path, way):
    old = unpack_release(tmp_path / "old", TENTH)
    with PrivateDaemon(folder=tmp_path / "node") as daemon, PrivateDaemon() as target:
        start_empty_as(daemon, old.program)
        with penstock.connect(daemon.endpoint) as client:
            client.create_queue(QUEUE)
            client.schedules.add("s", QUEUE, {}, cron="@yearly")
            assert backfill(daemon.endpoint, "2020-01-01", "2022-01-02").id == f"{QUEUE}/0-2", "no job is forgotten"
            assert ack_next_job(client) == f"{QUEUE}/0"
        check_refusal(daemon)

        if way == "upgrade":
            restart_as(daemon, PENSTOCK)
            with penstock.connect(daemon.endpoint) as client:
                assert ack_next_job(client) == f"{QUEUE}/1"
            check_refusal(daemon)
        copy_data(daemon.program, daemon, target)
        check_refusal(target)

        with penstock.connect(target.endpoint) as client:
            client.purge(QUEUE)
            assert backfill(target.endpoint, "2020-01-01", "2020-01-02", may_repeat=True).id == f"{QUEUE}/3"
            assert ack_next_job(client) == f"{QUEUE}/3"
        assert backfill(target.endpoint, "2020-01-01", "2020-01-02").finished_count == 1
