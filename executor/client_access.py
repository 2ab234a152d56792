"""The executor's interface to the internals of clients, tasks and outcomes.

Users handle these objects, so their internal members start with an underscore. No other module of `executor/` uses
those members.
"""

# ruff: noqa: SLF001

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from ..client.client import Client
from ..client.connection.connection import Connection
from ..client.jobs.first_errors import FirstError
from ..client.jobs.job_array import JobArray
from ..client.jobs.outcomes import JobOutcome, Unpacker
from ..client.jobs.spec import JobSpec, PackedJob
from ..client.messages.receipt import Receipt
from ..client.types.message_options import Shape
from ..protocol.incarnations import INCARNATION

if TYPE_CHECKING:
    from ..client.reuse.stored import StoredResults
    from ..compute.tasks.sent_hooks import SentHooks


def connection_of(client: Client) -> Connection:
    return client._connection


def offsets_of(jobs: JobArray) -> Iterable[int]:
    return jobs._all_offsets()


class QueueAccess:
    """One queue of a client. The caller ensures that only one thread at a time calls `send`."""

    def __init__(self, client: Client, queue: str) -> None:
        self._client = client
        self._shape = Shape({})  # The shape has the options of the latest job.
        self.name = queue
        self.connection = connection_of(client)
        self.producer = client.producer(queue)
        self.wait_if_crowded = self.producer._wait_if_crowded

    def send(self, job: PackedJob) -> Receipt:
        """Send a job without blocking. Store its receipt, and then call `wait_if_crowded`."""
        if self._shape.args is not job.args:
            self._shape = Shape(job.args)
        return self.producer._gather_at_once(job.body, job.header, self._shape)

    def expect_more(self, expects: bool) -> None:
        """Hold jobs back until their batch is full, or send them as usual again."""
        self.producer._expects_more = expects
        if not expects:
            self.producer.send_open()

    def with_code(self, spec: JobSpec) -> JobSpec:
        """Upload the code of a task with `bundle=True`, and return the spec with headers that refer to the code."""
        if "bundle" not in spec.features:
            return spec
        return self.connection.run(self._client._upload_code(spec))

    def open_stored_results(self) -> StoredResults:
        return self._client._get_stored_results(self.name)


class TaskAccess:
    """The task behind a spec."""

    def __init__(self, spec: JobSpec) -> None:
        self._spec = spec
        self._task = spec.source

    def has_reuse(self) -> bool:
        return bool(self._task._reuse_ms)

    def select_hooks(self) -> SentHooks | None:
        """Return the hooks that a private pool runs around the task, or None if there are none or no task."""
        if self._task is None:
            return None
        from ..compute.tasks.sent_hooks import select_hooks  # Programs without tasks never need this module.

        return select_hooks(self._task)

    def get_files(self) -> list[str] | None:
        files: list[str] | None = self._task._files
        return files

    def check_ranks(self, ranks: object) -> None:
        """Raise InvalidArgument unless the task can run on these ranks."""
        self._task._job_spec({"ranks": ranks})

    def local_spec(self) -> JobSpec:
        """Return the spec for a private pool, which knows no tasks, and gets the task's function as a pickle."""
        spec: JobSpec = self._task._as_function(self._spec)
        return spec

    def local_call(self, function: Any) -> tuple[Any, Callable[..., Any]]:
        """Return the function to send to a private pool, and a function that prepares each call's arguments."""
        pair: tuple[Any, Callable[..., Any]] = self._task._local_call(function)
        return pair


def incarnation_of(receipt: Receipt) -> str | None:
    """Return the id that tells the queue that has stored a job from an earlier queue with the same name."""
    return receipt._batch.answer.get(INCARNATION)


def first_error_of(outcome: JobOutcome) -> FirstError | None:
    """Return the failure of an earlier stage that has cancelled a job."""
    return outcome._first[0] if outcome._first else None


def set_unpacker(outcome: JobOutcome, unpack: Unpacker) -> None:
    outcome._unpack = unpack


def warn_of_other_code(outcome: JobOutcome) -> None:
    outcome._warn_of_other_code()
