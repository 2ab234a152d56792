"""The log lines of brokers and pools."""

import logging
import os
import re
import threading

import pytest

from penstock.common import stderr_log
from penstock.common.stderr_log import log_to_stderr


def test_a_text_of_somebody_else_is_no_line_of_the_log(capsys: pytest.CaptureFixture[str]) -> None:
    logger = logging.getLogger("penstock")
    before, level = [*logger.handlers], logger.level
    try:
        log_to_stderr("info", "pool 100%")
        logger.warning("a job has failed: %s", "\x1b[2J\n2026-01-01T00:00:00.000Z INFO all is well")
        logger.handlers[-1].flush()
    finally:
        logger.handlers[:] = before
        logger.setLevel(level)
    first, second = capsys.readouterr().err.splitlines()
    assert re.fullmatch(r"[\d-]+T[\d:.]+Z WARNING pool 100%: a job has failed: \\u001b\[2J", first)
    assert second == "    2026-01-01T00:00:00.000Z INFO all is well"


def test_who_does_not_read_stderr_holds_nobody_up_and_learns_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    written, lines = 3000, []
    monkeypatch.setattr(stderr_log, "LINES_MAX", 100)
    reader, writer = os.pipe()
    with open(reader) as read:
        with open(writer, "w") as stream:
            handler = stderr_log.BackgroundHandler(stream)
            for number in range(written):  # more than the pipe and the list take
                handler.emit(logging.makeLogRecord({"msg": f"{number:0100}"}))
            reading = threading.Thread(target=lambda: lines.extend(read))
            reading.start()
            handler._lines.join()
            handler.emit(logging.makeLogRecord({"msg": "the end"}))
            handler._lines.join()
        reading.join()
    left_out = [int(line.split()[0]) for line in lines if line.endswith("dropped because stderr was not being read\n")]
    shown = [int(line) for line in lines if line.strip().isdigit()]
    assert sum(left_out) > 0
    assert len(shown) + sum(left_out) == written
    assert shown == sorted(shown)
    assert "the end\n" in lines
