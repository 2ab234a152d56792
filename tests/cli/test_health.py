"""penstock health: whether a node answers, and whether it can serve clients."""

from unittest.mock import MagicMock

import pytest

from penstock.cli.common import health
from penstock.cli.common.health import check_readiness
from penstock.cli.common.options import Options

from ..client.test_concerns import counts
from .conftest import Here

pytestmark = pytest.mark.slow


NOBODY = "tcp://127.0.0.1:1"


def test_a_daemon_that_answers_is_healthy_and_ready(here: Here) -> None:
    ready = ("health", "--ready", "--timeout", "30s")  # by default, a broker has only a second
    assert here.ok("health") == here.ok(*ready) == "ok\n"
    assert here.json(*ready) == [{"ok": True, "problems": []}]


@pytest.mark.parametrize("ready", [(), ("--ready",)])
def test_the_exit_code_tells_that_no_daemon_answers_and_the_output_why(here: Here, ready: tuple[str, ...]) -> None:
    done = here("health", *ready, "--endpoint", NOBODY, "--timeout", "100ms")
    assert (done.returncode, done.stderr) == (1, "")
    assert done.stdout == f"no broker answers at {NOBODY} within 0.1 s\n"


def test_a_wrong_option_is_no_statement_about_the_daemon(here: Here) -> None:
    assert here("health", "--endpoint", "tcp://127.0.0.1:7470/").returncode == 2


@pytest.mark.quick
def test_a_node_without_a_primary_or_without_room_is_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    client = MagicMock()
    client.__enter__.return_value = client
    client.status.return_value = {
        "node": 2,
        "primary": None,
        "storage": {"full": True},
        "failed_entry": [7, "Ack", "a bug"],
    }
    monkeypatch.setattr(Options, "connect", lambda options, read_only: client)
    assert check_readiness(Options()) == [
        "node 2 knows no primary", "the storage of node 2 is full", "node 2 cannot apply log entry 7 (Ack)",
    ]  # fmt: skip


def test_all_that_needs_attention_is_listed_with_a_command_that_helps(here: Here) -> None:
    here.ok("queue", "create", "held-up")
    here.ok("push", "held-up", "x")
    here.ok("queue", "pause", "held-up")
    done = here("health", "--all")
    assert (done.returncode, done.stderr) == (1, "")
    assert "held-up: paused with 1 ready (penstock queue resume held-up)" in done.stdout.splitlines()
    here.ok("queue", "delete", "held-up", "--yes")


def test_a_full_queue_is_named_at_once(here: Here) -> None:
    here.ok("queue", "create", "brimming", "--max-messages", "1")
    here.ok("push", "brimming", "x")
    done = here("health", "--all")
    here.ok("queue", "delete", "brimming", "--yes")
    assert done.returncode == 1
    assert "brimming: 1 unfinished, full" in done.stdout


@pytest.mark.quick
@pytest.mark.parametrize("asked_max", [0, health.DETAILS_MAX])
@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_a_key_that_holds_up_the_others_is_named(kind: str, asked_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "DETAILS_MAX", asked_max)
    client = MagicMock()
    client.overview().queues = {name: counts(name, kind=kind, ready=20_000) for name in ("orders", "long")}
    client.describe = lambda name: MagicMock(kind=kind, blocking_key="acme" if name == "orders" else None)
    (alert,) = health._find_queue_alerts(client, [], 0)
    assert alert.name == "orders"
    assert alert.text.endswith("unfinished, the key 'acme' holds up all other keys")
