"""The token of a pool is in a file, so that no process list shows it. It is there as long as the pool needs it."""

import os
from pathlib import Path
from typing import Any

import pytest

from penstock.common.errors import NoQuorum, PenstockError, Unauthenticated
from penstock.compute.pool import pool
from penstock.compute.pool.config import PoolConfig


@pytest.mark.parametrize("fault", [NoQuorum("nobody answers"), Unauthenticated("the key was revoked")])
@pytest.mark.parametrize("step", ["connect", "prepare_queues", "Supervisor"])
def test_a_pool_that_cannot_begin_leaves_no_file_with_its_token(
    step: str, fault: PenstockError, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*args: Any, **options: Any) -> Any:
        raise fault

    class Broker:
        """It answers whatever a pool asks before it begins."""

        def __init__(self, *args: Any, **options: Any) -> None: ...
        def __enter__(self) -> Broker:
            return self

        def __exit__(self, *args: object) -> None: ...
        def __getattr__(self, name: str) -> Any:
            return lambda *args, **options: []

    for name in ("log_to_stderr", "keep_freed_memory"):
        monkeypatch.setattr(pool, name, lambda *args: None)
    for name in ("connect", "PoolReporter"):
        monkeypatch.setattr(pool, name, Broker)
    monkeypatch.setattr(pool, "prepare_queues", lambda *args: None)
    monkeypatch.setattr(pool, step, fail)
    monkeypatch.setenv("PENSTOCK_TOKEN", "secret")
    config = PoolConfig("tcp://127.0.0.1:1", (), "penstock.compute.forecast", mpi=False, state_dir=tmp_path)
    with pytest.raises(type(fault)):
        pool.run_pool(config)
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == []
    assert os.environ["PENSTOCK_TOKEN"] == "secret"
