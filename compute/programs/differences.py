"""Finds out whether this worker would compute something else than the program that has submitted the running call.

Another version of one of the user's modules fails the call, and so do another value of a global and a relative path
that leads to another file. Another version of a library causes only a warning. A *bundle* is a copy of the program's
code, or a list of its digests. A worker that has not *entered* the bundle runs the pool's own files.
"""

import os
import socket
import sys
from functools import cached_property
from typing import TYPE_CHECKING, Final

from ...common.errors import InvalidArgument, PermissionDenied
from ...protocol.bundles import reference_in
from ...protocol.headers import BUNDLE, FUNCTION, STATE
from ...protocol.log_lines import NOTE
from ..tasks.current_job import Running, running_call
from ..tasks.retry_later import mark_refusal
from .bundles import shares_directory
from .programs import PROGRAMS_MAX, fetch_bundle_of, programs

if TYPE_CHECKING:
    from ...capture.code.bundle import Bundle
    from .own_code import CodeComparison
    from .relative_paths import RelativePaths

SHOWN_MAX: Final = 5
CODE_REMEDY: Final = "restart the pool with the same files, or with --allow '*', so that it runs the program's code"


class Differences:
    """Compares this process with the program of the running call. Call `start` first, for each call."""

    def __init__(self) -> None:
        # The program's working directory, if this host has it but the call runs in the pool's. Otherwise this is "".
        self.other_directory = ""
        self._code: CodeComparison | None = None  # This is None unless the call runs the pool's own files.
        # The values of these two attributes, by a job's bundle header and its called module.
        self._prepared: dict[tuple[str, str], tuple[str, CodeComparison | None]] = {}
        self._compared: object = None  # the bundle, the state and the called module of the running call
        self._agreed_count = 0  # the size of `sys.modules` when the worker last agreed with these, or 0
        self._libraries: dict[str, str] = {}  # the program's versions that have yet to be compared with the pool's
        self._module_count = 0  # the size of `sys.modules` when libraries were last compared

    @cached_property
    def relative_paths(self) -> RelativePaths:
        from .relative_paths import RelativePaths  # Only calls with an `other_directory` need this module.

        return RelativePaths()

    def start(self, module: str = "") -> None:
        """Turn to the program of the running call. `module` is the module of a function that is called by name."""
        running = running_call()
        headers = running.headers if running is not None and running.origin.pool_directory else {}
        compared = headers.get(BUNDLE), headers.get(STATE), module
        if compared == self._compared:
            return

        self._compared = None
        self._agreed_count = 0
        if running is None or type(headers.get(BUNDLE)) is not str:
            self.other_directory = ""
            self._code = None
        else:
            key = headers[BUNDLE], module
            if key not in self._prepared:
                if len(self._prepared) >= PROGRAMS_MAX:
                    self._prepared.clear()
                self._prepared[key] = self._prepare(running, module)
            self.other_directory, self._code = self._prepared[key]
        self._compared = compared

    def _prepare(self, running: Running, module: str) -> tuple[str, CodeComparison | None]:
        """Return the values of `other_directory` and `_code` for the first call of a program to this module."""
        if programs.entered is not None:
            bundle = programs.entered.bundle
            self._libraries = dict(bundle.libraries)
            self._module_count = 0  # This makes the next `compare_libraries` run.
            return _find_other_directory(bundle), None

        reference = reference_in(running.headers)
        if reference is None:
            return "", None
        try:
            bundle = fetch_bundle_of(running, reference)
        except (InvalidArgument, PermissionDenied) as error:
            warning = f"{_describe_pool()} runs its own files, and cannot compare them with the program's: {error}"
            running.log([NOTE + warning])
            return "", None

        from .own_code import CodeComparison  # A worker that has entered a bundle never needs this module.

        programs.protect_output_files(bundle)
        return _find_other_directory(bundle), CodeComparison(bundle, module, has_sources=bool(reference.version))

    def find_error(self, package: str = "") -> InvalidArgument | None:
        """Return the error for a call whose modules or globals differ from the program's, as far as they are imported.

        Pass the `package` of a function that is called by name and has not run. A pool with another version of that
        package then gets the job.
        """
        module_count = len(sys.modules)
        if module_count == self._agreed_count:  # Only an import can add something to compare.
            return None

        if self._code is not None and (error := _find_code_error(self._code)) is not None:
            if package:
                mark_refusal(error, FUNCTION, [package])
            return error

        agrees, error = programs.compare_state()
        self._agreed_count = module_count if agrees else 0
        return error

    def compare_libraries(self) -> None:
        """Write a warning to the job's log for each imported library whose version differs from the program's."""
        if not self._libraries or self._module_count == len(sys.modules) or (running := running_call()) is None:
            return
        from ...capture.code.surroundings import library_versions

        self._module_count = len(sys.modules)
        pool_versions = library_versions()
        for name in sorted(self._libraries.keys() & pool_versions.keys()):
            program_version = self._libraries.pop(name)  # Each library is reported only once.
            if program_version != pool_versions[name]:
                pool_text = f"{_describe_pool()} has {name} {pool_versions[name]}"
                running.log([f"{NOTE}the program has {name} {program_version}, but {pool_text}"])


differences: Final = Differences()


def _find_other_directory(bundle: Bundle) -> str:
    """Return the program's working directory if this host has it, and calls run in the pool's. Otherwise return ""."""
    if bundle.is_isolated or not shares_directory(bundle) or os.path.samefile(bundle.directory, os.curdir):
        return ""
    return bundle.directory


def _find_code_error(code: CodeComparison) -> InvalidArgument | None:
    """Compare the newly imported modules. Warn of those that may differ, and return an error if any certainly does."""
    code.advance()
    if code.doubtful and (running := running_call()) is not None:
        running.log([f"{NOTE}{_describe_versions(code.doubtful)}: {CODE_REMEDY}"])
        code.doubtful.clear()
    if code.differing:
        return InvalidArgument(_describe_versions(code.differing), CODE_REMEDY)
    return None


def _describe_versions(names: list[str]) -> str:
    names_text = ", ".join(names[:SHOWN_MAX]) + (" and others" if len(names) > SHOWN_MAX else "")
    return f"{_describe_pool()} runs another version of {names_text} than this program has"


def _describe_pool() -> str:
    return f"the pool on {socket.gethostname()}"
