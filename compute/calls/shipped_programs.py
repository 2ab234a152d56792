"""The only way from a worker to `compute/programs/`, which a worker of plain tasks never imports."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ..programs.support import ProgramSupport


class ShippedPrograms:
    """Holds the process's `ProgramSupport`, which is None until a job needs it."""

    def __init__(self) -> None:
        self.support: ProgramSupport | None = None

    def load_support(self) -> ProgramSupport:
        if self.support is None:
            from ..programs.support import ProgramSupport

            self.support = ProgramSupport()
        return self.support

    def watch_command(
        self, settings_path: str, argv: list[str], program: str, directory: str, variables: Mapping[str, str]
    ) -> Callable[[], bytes]:
        """Examine the files of a command that is about to start. The result returns its record once it has ended."""
        from ..programs.command_watch import watch_command

        return watch_command(settings_path, argv, program, directory, variables)

    def is_recording(self) -> bool:
        return self.support is not None and self.support.is_recording()

    def holds_old_inputs(self) -> bool:
        """Return whether this process must be replaced, because a file whose contents it may have kept has changed."""
        return self.support is not None and self.support.holds_old_inputs()


shipped_programs: Final = ShippedPrograms()
