"""Temporary storage for the jobs of a bulk submission, after they are validated and before they are sent."""

from __future__ import annotations

from collections.abc import Iterator
from tempfile import SpooledTemporaryFile
from types import TracebackType
from typing import Any, Final, Self

from ...protocol import values

MEMORY_BYTES: Final = 16 << 20  # Beyond this size, the jobs are moved to a temporary file.
LENGTH_BYTES: Final = 8  # The size of the length prefix before each job.


class PackedJobs:
    """The serialized arguments of many jobs.

    All jobs are read before the first is sent, so that one invalid job means that nothing is submitted. Large
    submissions spill to a temporary file.
    """

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(max_size=MEMORY_BYTES)  # noqa: SIM115  # closed by __exit__
        self._count = 0

    def add(self, args: Any) -> None:
        """Append a job's arguments. Raise InvalidArgument if they cannot be serialized."""
        body = values.pack(args)
        self._file.write(len(body).to_bytes(LENGTH_BYTES, "big"))
        self._file.write(body)
        self._count += 1

    def as_labels(self) -> dict[str, Any]:
        """Return the option that makes these values the labels of jobs, or no option if there are none."""
        from ...client.jobs.submit import PackedLabels  # Imported late to keep startup fast.

        return {"labels": PackedLabels(self)} if self._count else {}

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(0)
        for _ in range(self._count):
            yield self._file.read(int.from_bytes(self._file.read(LENGTH_BYTES), "big"))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._file.close()
