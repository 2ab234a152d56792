"""Compares the modules of a pool that runs its own files with those of the program that has submitted a call."""

import sys

from ...capture.code.bundle import Bundle, digest_of
from ...capture.code.syntax import digest_syntax
from ...sources import modules


class CodeComparison:
    """Compares the modules that one called module may import, each as soon as this process has imported it.

    `differing` collects the modules with another syntax. `doubtful` collects those with another text, if the bundle
    does not tell their syntax, as with a program of 0.10.0.
    """

    def __init__(self, bundle: Bundle, called_module: str, has_sources: bool) -> None:
        """Prepare the comparison. Unless the bundle `has_sources`, it has a digest in place of each module's text."""
        self.differing: list[str] = []
        self.doubtful: list[str] = []
        self._bundle = bundle
        self._has_sources = has_sources
        self._module_count = 0  # the size of `sys.modules` at the last comparison

        # The called package is the user's code even if the pool has installed it, provided that the program has not.
        package = called_module.partition(".")[0]
        reachable = modules.collect_reachable({}, [called_module], also=package if package in bundle.modules else "")
        self._pending = reachable.keys() & bundle.modules.keys()

    def advance(self) -> None:
        """Compare the modules that have been imported since the last comparison."""
        if not self._pending or self._module_count == len(sys.modules):
            return

        self._module_count = len(sys.modules)
        imported = {name: sys.modules[name] for name in sorted(self._pending & sys.modules.keys())}
        self._pending -= imported.keys()
        # A module may have put another object in its place.
        with_files = {name: module for name, module in imported.items() if "__file__" in modules.attributes_of(module)}
        for name, source in modules.sources_of(with_files).items():
            self._compare_module(name, source.text)

    def _compare_module(self, name: str, pool_text: bytes) -> None:
        text_or_digest = self._bundle.modules[name].text
        if text_or_digest in (pool_text, digest_of(pool_text).encode()):
            return

        if self._has_sources:
            program_syntax: str | None = digest_syntax(text_or_digest)
        else:
            program_syntax = dict(self._bundle.syntax).get(name)

        if program_syntax is None:
            self.doubtful.append(name)
        elif program_syntax != digest_syntax(pool_text):
            self.differing.append(name)
