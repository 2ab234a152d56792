"""Records the files of a command of `job run --resume`."""

from collections.abc import Callable, Mapping
from functools import lru_cache

from ...capture.inputs.command_files import CommandFiles, RunSettings

_load_settings = lru_cache(maxsize=1)(RunSettings.load)


def watch_command(
    settings_path: str, argv: list[str], program: str, directory: str, variables: Mapping[str, str]
) -> Callable[[], bytes]:
    """Examine the files of a command that is about to start. The result returns its record once it has ended."""
    return CommandFiles(_load_settings(settings_path), argv, program, directory, variables).make_record
