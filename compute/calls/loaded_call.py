"""The call that a loader has made from one job, or from the jobs of a batch."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..tasks.sent_hooks import SentHooks
    from .results import Encoder


class FinalError(Exception):
    """A wrapper exception that makes the job dead without a retry. The real error is its `__cause__`."""


@dataclass(slots=True)
class LoadedCall:
    """A user's function with its arguments. The other fields tell `CallScope` how to treat the call."""

    function: Callable[..., Any]
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    encoder: Encoder
    is_task: bool = False  # A task gets `comm` on MPI ranks, and its result is awaited if that is possible.
    package: str = ""  # The package of a pool's task counts as the user's code, even if it is installed.
    is_batch: bool = False  # Whether the only argument is a list of jobs, and the value is a list of their results.
    is_one: bool = False  # Whether that list has a single call of an executor, whose result is the call's value.
    finals: Sequence[bool] = ()  # For each call of an executor, whether its exception rules out a retry.
    named_package: str = ""  # The package of a function that the job names. Other pools may have other versions.
    files: Sequence[str] = ()  # The patterns of the input files that a pool's task declares.
    hooks: SentHooks | None = None  # The hooks of a task that a private executor has sent.

    @property
    def inputs(self) -> list[Any]:
        """The values that the submitter has passed."""
        if self.is_batch or self.is_one:
            return [value for job in self.args[0] for value in job.values()]
        return [*self.args, *self.kwargs.values()]

    @property
    def functions(self) -> list[Callable[..., Any]]:
        """The function, and the hooks that were sent with it."""
        return [self.function] if self.hooks is None else [self.function, *self.hooks.functions]

    @property
    def name(self) -> str:
        return str(getattr(self.function, "__name__", "a call"))

    def is_final(self, index: int = 0) -> bool:
        return bool(self.finals) and self.finals[index]
