"""The helper behind `Executor.local` watches its children. These tests replace the children and the signals."""

import os
import signal
import tempfile
from unittest import mock

from penstock.executor.local import process


def test_the_pool_that_replaces_an_interrupted_one_is_watched(tmp_path, monkeypatch, capsys):
    broker, first_pool, second_pool = object(), object(), object()
    monkeypatch.setattr(tempfile, "mkdtemp", lambda **options: str(tmp_path))
    monkeypatch.setattr(process, "_fork", mock.Mock(side_effect=[broker, first_pool, second_pool]))
    monkeypatch.setattr(process, "_stop_child", mock.Mock())
    monkeypatch.setattr(process, "_reap_children", mock.Mock(side_effect=[[first_pool], [second_pool]]))
    monkeypatch.setattr(process, "system", mock.Mock(**{"wait_for_signal.side_effect": [signal.SIGUSR1, None]}))
    monkeypatch.setattr(process._Helper, "_is_study_disk_full", lambda self: False)
    (tmp_path / "log").write_text("the last words")

    helper = process._Helper({"study": str(tmp_path / "study" / "data"), "ranks": 1, "parent": os.getppid()})
    assert (helper.run(), process._reap_children.call_count) == (1, 2)
    assert "the last words" in capsys.readouterr().err
