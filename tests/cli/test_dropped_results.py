"""The commands that read a job say why its result is gone."""

import pytest

from penstock.testing import Broker

pytestmark = pytest.mark.slow

WHY = "because it keeps only 2 KiB of older results. To keep more: penstock queue configure q --keep-results 1GiB"


def test_each_command_that_reads_a_dropped_result_says_why_once(shell):
    with Broker() as broker, broker.connect() as client:
        endpoint = ("--endpoint", broker.endpoints[0])
        client.create_queue("q")
        assert "keep_results\t2048" in shell.ok("queue", "configure", "q", "--keep-results", "2KiB", *endpoint)
        for _ in range(2):
            client.submit_many("q", range(2))
            with client.consumer("q", prefetch=0) as consumer:
                for message in consumer.receive_many(2, timeout=0):
                    message.complete(7)
            broker.advance("21d")

        assert shell.ok("job", "result", "q/2-3", *endpoint) == "7\n7\n"
        for command in ("result q/0", "result q/0-3", "show q/0", "show q/0 --json", "log q/0", "explain q/0"):
            done = shell("job", *command.split(), *endpoint)
            assert " ".join((done.stdout + done.stderr).split()).count(WHY) == 1, command
