"""What the processes of a pool print."""

import errno
import io
import os
import sys

import pytest

from penstock.compute.pool.output import Output

pytestmark = pytest.mark.quick


class ClosedTerminal(io.StringIO):
    def flush(self) -> None:
        raise OSError(errno.EIO, "Input/output error")


def test_a_pool_goes_on_when_its_terminal_was_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    output = Output()
    monkeypatch.setattr(sys, "stderr", ClosedTerminal())
    os.write(output.write_end, b"one\ntwo\n")
    output.copy()
    assert output.tail == "one\ntwo"
    output.close()
