"""The interface through which a worker serves shipped programs.

A *bundle* is a copy of the submitting program's code. A call's *record* lists the inputs that it has read, so that a
later run can tell whether its result may be reused. Pickling and recording are slow to import, so the methods that need
them import them.
"""

from collections.abc import Callable
from typing import IO, TYPE_CHECKING, Any

from ..tasks.task import Task
from . import recorded_calls
from .bundles import import_bundled_task
from .call_watch import CallWatch
from .differences import differences
from .programs import programs

if TYPE_CHECKING:
    from ...capture.code.bundle import Bundle


class ProgramSupport:
    """Loads a program and its calls, surrounds each call, and says whether the process is stale."""

    # Loading a program and its calls.
    enter_bundle = staticmethod(programs.enter)
    load_call = staticmethod(programs.load)
    preparing_worker = staticmethod(programs.preparing_worker)

    # Comparing this process with the program.
    start_comparing = staticmethod(differences.start)
    find_difference = staticmethod(differences.find_error)

    # Surrounding a call, and recording its inputs.
    watch_call = staticmethod(CallWatch)
    start_recorder = staticmethod(recorded_calls.start_recorder)
    is_recording = staticmethod(recorded_calls.is_recording)

    # Whether this process must be replaced.
    holds_old_inputs = staticmethod(recorded_calls.holds_old_inputs)
    is_stale_for = staticmethod(programs.is_stale_for)

    @property
    def bundle(self) -> Bundle | None:
        """The bundle to which this process has switched, or None while it runs the pool's own code."""
        return None if programs.entered is None else programs.entered.bundle

    def import_task(self, target: str) -> Task[..., Any]:
        """Import the task "module:name" from the bundle. Raises InvalidArgument."""
        differences.start()
        try:
            return import_bundled_task(target)
        finally:
            differences.compare_libraries()  # The import may have loaded further libraries.

    def unpickle(self, data: bytes | IO[bytes]) -> Any:
        """Load a pickle that needs none of the program's globals, such as the result of a parent."""
        from ...capture.objects import bytecode

        return bytecode.loads(data) if isinstance(data, bytes) else bytecode.Unpickler(data).load()

    def load_result_pickler(self) -> Callable[[object], list[Any]]:
        """Return the function that turns a result into the pieces of its pickle."""
        from ...capture.objects.pickling import dump_result

        return dump_result

    def make_trailer(self, record: bytes) -> bytes:
        """Return the bytes that carry a record behind a pickled result."""
        from ...capture.inputs.record import with_trailer

        return with_trailer(b"", record)

    def mark_other_code(self, function: Task[..., Any] | Callable[..., Any]) -> None:
        """Prevent the reuse of each running job whose submitter has other code for this task or function."""
        from .reuse_check import mark_other_code

        mark_other_code(function)
