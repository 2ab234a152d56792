"""The loop that runs a broker and its pools, with stand-ins for the processes."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from penstock.cli.local import supervisor
from penstock.cli.local.supervisor import POLL_S, START_POLL_S

ENDPOINT = "ipc://broker"


@pytest.fixture
def stand_ins(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The broker exits after three rounds of the loop. Its pool is ready from the second one."""
    stand_ins = Mock()
    stand_ins.signals.is_stopping = False
    stand_ins.daemon.configure_mock(pid=1, returncode=0, **{"poll.side_effect": [None, None, None, 0]})
    stand_ins.pool.failures = 0
    replacements = {
        "start_command": Mock(return_value=stand_ins.daemon),
        "wait_listening": Mock(return_value=ENDPOINT),
        "_Signals": Mock(return_value=stand_ins.signals),
        "_plan_pool_processes": Mock(return_value=[stand_ins.pool]),
        "_find_ready_queues": Mock(side_effect=[None, ["work"], ["work"]]),
        "_export_node_token": Mock(side_effect=[False, True]),
        "_stop_all": Mock(),
        "stop": Mock(return_value=0),
    }
    for name, replacement in replacements.items():
        monkeypatch.setattr(supervisor, name, replacement)
    return stand_ins


def list_timeouts(stand_ins: Mock) -> list[float | None]:
    return [call.args[0] for call in stand_ins.signals.wait.call_args_list]


def test_ready_pools_are_announced_once_and_then_the_polling_ends(stand_ins: Mock, tmp_path: Path) -> None:
    assert supervisor.supervise([], tmp_path, [], on_ready=stand_ins.on_ready) == 0
    stand_ins.on_ready.assert_called_once_with(ENDPOINT, ["work"])
    assert list_timeouts(stand_ins) == [START_POLL_S, None, None]


def test_pools_wait_for_their_key_and_their_confinement(stand_ins: Mock, tmp_path: Path) -> None:
    stand_ins.confinement.refresh.return_value = []
    supervisor.supervise([], tmp_path, [], key_file=tmp_path / "key", has_users=True, confinement=stand_ins.confinement)
    assert [call[0] for call in stand_ins.pool.method_calls] == ["confine", "restart_if_ended", "restart_if_ended"]
    assert list_timeouts(stand_ins) == [START_POLL_S, POLL_S, POLL_S]


def test_a_pool_that_started_before_the_users_appeared_is_killed() -> None:
    process = Mock(**{"poll.return_value": None})
    supervisor._PoolProcess("commands", [], process).confine(Mock())
    process.kill.assert_called_once_with()
