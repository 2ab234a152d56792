"""Collects what a command prints: for the job's log, for its result, and as a saved value beyond the result's size."""

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from tempfile import TemporaryFile
from typing import IO, Any, Final

from ...client.jobs.commands import OUTPUT_MAX, WHOLE_OUTPUT, checksum_excerpt, is_excerpt
from ...client.types.job_errors import SHORTENED, cut_middle
from ...common.errors import PenstockError
from ...protocol.large_values import PART_BYTES, InPieces, pack_stub
from ...protocol.limits import SAVED_BYTES
from ...protocol.values import pack
from ..tasks.job_metadata import JobMetadata
from ..tasks.progress import LINE_MAX
from ..tasks.saved_values import JobOrigin

EXCERPT_BYTES: Final = 30_000  # The bytes of an excerpt that come from the start, and again from the end.
IN_RESULT_BYTES: Final = 16 << 20  # The bytes of each stream that a result holds. A longer output goes to a file.
KEPT_BYTES: Final = 1 << 30  # The bytes of each stream that are kept by default, since a command may print forever.
OTHER_FIELDS_BYTES: Final = 1_000  # The room in a result for everything but the output.
SAVE_TIMEOUT_S: Final = 60.0  # How long storing an output may take, apart from the time for its size.
LIMITS_TIMEOUT_S: Final = 2.0  # How long to wait for a connection that tells the broker's limits.
SLOW_BYTES_PER_S: Final = 1 << 20


class Output:
    """A collector for a command's stdout or stderr. It passes complete lines to `log`, and keeps the output.

    Output beyond IN_RESULT_BYTES goes to a temporary file, and only its start and end stay in memory as an "excerpt".
    The file is given up beyond KEPT_BYTES, unless `keeps_all` is set.
    """

    def __init__(self, log: Callable[[str], None], keeps_all: bool) -> None:
        self._log = log
        self._keeps_all = keeps_all
        self._head = self._tail = self._partial_line = b""
        self._chunks: list[bytes] = []  # The whole output, as long as a result may hold it.
        self._size = 0
        self._file: IO[bytes] | None = None
        self._lost_reason = ""  # why the file is incomplete

    def add(self, data: bytes) -> None:
        """Append a chunk of output. Pass `b""` at EOF to flush the last line."""
        self._size += len(data)
        if not self._lost_reason:
            self._chunks.append(data)
            if self._size > IN_RESULT_BYTES:
                self._spool()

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

    def _spool(self) -> None:
        """Move the chunks to the temporary file, or give up the file and record why."""
        chunks, self._chunks = self._chunks, []
        if self._size > KEPT_BYTES and not self._keeps_all:
            self._lost_reason = (
                f"it has more than the {KEPT_BYTES:,} bytes that are kept by default: let the command write to a file, "
                "or submit it with `job run --keep-output`"
            )
            self.close()
            return

        try:
            if self._file is None:
                self._file = TemporaryFile()  # noqa: SIM115  # see `close`
            self._file.writelines(chunks)
            self._file.flush()
        except OSError as error:
            self._lost_reason = f"the pool could not write it to its temporary directory: {error.strerror}"
            self.close()

    @property
    def size(self) -> int:
        return self._size

    def decode(self, size_max: int) -> str | None:
        """Return the whole output as a string, or None if that would have more than `size_max` bytes."""
        if self._size > min(size_max, IN_RESULT_BYTES):
            return None
        text = b"".join(self._chunks).decode(errors="replace")
        # A replacement character takes three bytes, and may stand for a single one.
        return text if 3 * self._size <= size_max or len(text.encode()) <= size_max else None

    @property
    def excerpt(self) -> str:
        left_out = self._size - len(self._head) - len(self._tail)
        if not left_out:
            return (self._head + self._tail).decode(errors="replace")
        first, last = (part.decode(errors="ignore") for part in (self._head, self._tail))
        return f"{first}\n... {left_out} bytes left out ...\n{last}"

    def save(self, stream: str, text: str, origin: JobOrigin, job: JobMetadata, has_failed: bool, end_s: float) -> None:
        """Save the whole output with the job, unless its result or error will have it. Give up at the time `end_s`.

        `stream` is "stdout" or "stderr", and `text` is what the result or the error has of it. A failure to save must
        not fail the job. A later reader is told that the output is missing, with the reason if that could be saved.
        """
        # Nothing needs saving if the result has the whole text, or if the job has failed and its error has room for it.
        if not (is_excerpt(text) or (has_failed and self._size > OUTPUT_MAX)):
            return
        if origin.local_values is not None:  # A job that is being debugged stores nothing.
            return
        from ...client.connection.operations import save_value  # Imported late to keep startup fast.
        from ...client.connection.steps import Deadline, within
        from ...client.large.files import files_of
        from ...client.large.stubs import stub_threshold
        from ..tasks.large_results import store_once

        # Allow more time for a larger output. The output is still in memory, or else in the temporary file.
        end_s = min(end_s, time.monotonic() + SAVE_TIMEOUT_S + self._size / SLOW_BYTES_PER_S)
        blocks: Any = [b"".join(self._chunks)] if self._file is None else _Blocks(self._file, self._size)
        with suppress(PenstockError):
            connection = origin.get_client(min(SAVE_TIMEOUT_S, max(0.1, end_s - time.monotonic())))._connection
            # The saved value is a msgpack array of two items (0x92): the checksum of the excerpt, and then the output
            # or the reason why it was lost.
            prefix = b"\x92" + pack(checksum_excerpt(text))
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
            self._file = None


def choose_texts(
    outputs: Mapping[str, Output], origin: JobOrigin, has_failed: bool
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the text of each stream for a command's result or error, and any item that marks a shortened result.

    The strings stay within the broker's limits, because a result that the broker refuses would fail the job.
    """
    if has_failed:
        return {stream: output.excerpt for stream, output in outputs.items()}, {}

    limit = origin.result_max
    if sum(output.size for output in outputs.values()) > 2 * EXCERPT_BYTES:  # A small output needs no connection.
        with suppress(PenstockError):  # During an outage, assume that `max_value` is not below `max_message`.
            limit = min(limit, origin.get_client(LIMITS_TIMEOUT_S)._connection.session.max_body)

    # Take the shorter stream first, so that the longer one gets the room that is left.
    free_bytes = limit - OTHER_FIELDS_BYTES
    texts: dict[str, str] = {}
    mark = {}
    for stream, output in sorted(outputs.items(), key=lambda item: item[1].size):
        room = free_bytes // (len(outputs) - len(texts))
        text = output.decode(room)
        if text is None:
            text = cut_middle(output.excerpt, max(room, OTHER_FIELDS_BYTES // 4))
            mark[SHORTENED] = (
                f"its {stream} has {output.size:,} bytes, and its result holds only {min(room, IN_RESULT_BYTES):,} "
                "bytes of text"
            )
        texts[stream] = text
        free_bytes -= len(text.encode())
    return texts, mark


class _Blocks(Sequence[bytes]):
    """The contents of a file, which are read block by block."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._descriptor = file.fileno()
        self._starts = range(0, size, PART_BYTES)

    def __len__(self) -> int:
        return len(self._starts)

    def __getitem__(self, index: Any) -> Any:
        return os.pread(self._descriptor, PART_BYTES, self._starts[index])
