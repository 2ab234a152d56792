"""Collects what a command prints: for the job's log, as an excerpt for its result, and on request as a whole."""

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from tempfile import TemporaryFile
from typing import IO, Any, Final

from ...client.jobs.commands import OUTPUT_MAX, WHOLE_OUTPUT, checksum_excerpt, is_excerpt
from ...common.errors import PenstockError
from ...protocol.large_values import PART_BYTES, InPieces, pack_stub
from ...protocol.limits import SAVED_BYTES
from ...protocol.values import pack
from ..tasks.job_metadata import JobMetadata
from ..tasks.progress import LINE_MAX
from ..tasks.saved_values import JobOrigin

EXCERPT_BYTES: Final = 30_000  # The bytes of an excerpt that come from the start, and again from the end.
SAVE_TIMEOUT_S: Final = 60.0  # How long storing an output may take, apart from the time for its size.
SLOW_BYTES_PER_S: Final = 1 << 20


class Output:
    """A collector for a command's stdout or stderr. It passes complete lines to `log`, and keeps the start and end.

    With `keeps_all`, output that does not fit into the excerpt goes to a temporary file.
    """

    def __init__(self, log: Callable[[str], None], keeps_all: bool) -> None:
        self._log = log
        self._keeps_all = keeps_all
        self._head = self._tail = self._partial_line = b""
        self._size = 0
        self._file: IO[bytes] | None = None
        self._lost_reason = ""  # why the file is incomplete

    def add(self, data: bytes) -> None:
        """Append a chunk of output. Pass `b""` at EOF to flush the last line."""
        self._size += len(data)
        # Once the output exceeds the excerpt's head and tail, write it to the temporary file, unless that has failed.
        if self._keeps_all and self._size > 2 * EXCERPT_BYTES and not self._lost_reason:
            self._spool(data)

        # Fill the head of the excerpt first. The tail keeps the latest of the remaining bytes.
        free_bytes = EXCERPT_BYTES - len(self._head)
        self._head += data[:free_bytes]
        self._tail = (self._tail + data[free_bytes:])[-EXCERPT_BYTES:]

        # Log the complete lines. An incomplete line is logged too at EOF, or if it is too long.
        self._partial_line += data
        end = max(self._partial_line.rfind(b"\n"), self._partial_line.rfind(b"\r")) + 1  # progress bars use only \r
        if not data or len(self._partial_line) - end > LINE_MAX:
            end = len(self._partial_line)
        lines = self._partial_line[:end]
        self._partial_line = self._partial_line[end:]
        if lines:
            self._log(lines.decode(errors="replace"))

    def _spool(self, data: bytes) -> None:
        try:
            if self._file is None:
                self._file, data = TemporaryFile(), self._head + self._tail + data  # noqa: SIM115  # see `close`
            self._file.write(data)
            self._file.flush()
        except OSError as error:
            self._lost_reason = f"the pool could not write it to its temporary directory: {error.strerror}"
            self.close()

    @property
    def text(self) -> str:
        left_out = self._size - len(self._head) - len(self._tail)
        if not left_out:
            return (self._head + self._tail).decode(errors="replace")
        first, last = (part.decode(errors="ignore") for part in (self._head, self._tail))
        return f"{first}\n... {left_out} bytes left out ...\n{last}"

    def save(self, stream: str, origin: JobOrigin, job: JobMetadata, has_failed: bool, end_s: float) -> None:
        """Save the whole output with the job, unless its result or error will have it. Give up at the time `end_s`.

        `stream` is "stdout" or "stderr". A failure to save must not fail the job. Whoever reads the output later is
        told that it is missing, with the reason if that could be saved.
        """
        # Nothing needs saving if the result has the whole text, or if the job has failed and its error has room for it.
        if not self._keeps_all or not (is_excerpt(self.text) or (has_failed and self._size > OUTPUT_MAX)):
            return
        from ...client.connection.operations import save_value  # Imported late to keep startup fast.
        from ...client.connection.steps import Deadline, within
        from ...client.large.files import files_of
        from ...client.large.stubs import stub_threshold
        from ..tasks.large_results import store_once

        # Allow more time for a larger output. The output is still in the excerpt, or else in the temporary file.
        end_s = min(end_s, time.monotonic() + SAVE_TIMEOUT_S + self._size / SLOW_BYTES_PER_S)
        blocks: Any = [self._head + self._tail] if self._file is None else _Blocks(self._file, self._size)
        with suppress(PenstockError):
            connection = origin.get_client(min(SAVE_TIMEOUT_S, max(0.1, end_s - time.monotonic())))._connection
            # The saved value is a msgpack array of two items (0x92): the checksum of the excerpt, and then the output
            # or the reason why it was lost.
            prefix = b"\x92" + pack(checksum_excerpt(self.text))
            value = None
            try:
                # Small output goes into the value itself; the 5 bytes are for its msgpack header. Large output is
                # stored separately, and the value is a stub that refers to it.
                if (
                    not self._lost_reason
                    and self._size < min(SAVED_BYTES, stub_threshold(connection)) - len(prefix) - 5
                ):
                    value = prefix + pack(b"".join(blocks))
                elif not self._lost_reason:
                    steps = store_once(connection, job, blocks, self._size, files_of(connection))
                    # Stop a second early, so that there is time to save the reason for a failure.
                    ref = connection.run(within(Deadline(max(0.0, end_s - time.monotonic() - 1)), steps))
                    value = pack_stub([prefix + InPieces.pack_header(self._size), ref])
            except (PenstockError, OSError) as error:
                self._lost_reason = str(error)

            name = WHOLE_OUTPUT + stream
            save_steps = save_value(job.queue, job.offset, job.lease, name, value or prefix + pack(self._lost_reason))
            connection.run(within(Deadline(max(0.1, end_s - time.monotonic())), save_steps))

    def close(self) -> None:
        if self._file is not None:
            with suppress(OSError):  # `_spool` has noted the same error.
                self._file.close()


class _Blocks(Sequence[bytes]):
    """The contents of a file, which are read block by block."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._descriptor = file.fileno()
        self._starts = range(0, size, PART_BYTES)

    def __len__(self) -> int:
        return len(self._starts)

    def __getitem__(self, index: Any) -> Any:
        return os.pread(self._descriptor, PART_BYTES, self._starts[index])
