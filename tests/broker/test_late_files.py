"""The small files of the data directory on a full disk."""

import errno
import logging
from pathlib import Path

import pytest

from penstock.broker.storage import late_files
from penstock.broker.storage.late_files import LateFiles


def test_a_file_without_room_is_written_when_there_is_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    files, fault = LateFiles(tmp_path), OSError(errno.ENOSPC, "No space left on device")

    def refuse(path: Path, content: bytes) -> None:
        raise fault

    with monkeypatch.context() as patch, caplog.at_level(logging.WARNING):
        patch.setattr(late_files, "write_durably", refuse)
        assert not files.write("address", "old")
        assert not files.write("address", "new")
        assert not files.write("address", "new")
        files.write_outstanding()
        assert len(caplog.records) == 2, "once for each text"
        fault.errno = errno.EIO
        with pytest.raises(OSError, match="No space"):
            files.write_outstanding()
    files.write_outstanding()
    assert (tmp_path / "address").read_text() == "new"
    assert files.write("address", "new")
    files.remove("address")
    assert not [*tmp_path.iterdir()]
