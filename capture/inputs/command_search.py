"""Finds the paths that a command of `job run --resume` and its scripts name, including those that do not exist yet."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, lru_cache
from typing import Final

from ...sources.modules import own_path
from .command_directories import NamedPattern
from .commands import CommandSearch, is_shell_script
from .computed_names import UNKNOWN_PART, find_computed_names, guess_names
from .record import IN_LIBRARY_PATH, IN_PATH
from .shell_words import Word, list_words

_SHELL: Final = re.compile(r"(.*/)?(ba|da|k|z)?sh")
_INTERPRETER: Final = re.compile(rf"{_SHELL.pattern}|(.*/)?(python[\d.]*|Rscript|julia|perl|ruby|node)")
_QUOTED_PATH: Final = re.compile(r"""["']([\w.*/-]*(?:\.[A-Za-z]\w*|\w/[\w.*/-]*))["']""")

_list_own_path = cache(own_path)  # This has the projects that are installed as editable.


class NamedPaths:
    """The absolute paths that a command names. `program` is its executable, and `variables` are its environment."""

    def __init__(self, argv: list[str], program: str, directory: str, variables: Mapping[str, str]) -> None:
        self.paths: dict[str, None] = {program: None}  # an ordered set
        self.redirections: dict[str, str] = {}  # the `>` or `>>` with which a shell writes to a path
        self.patterns: dict[NamedPattern, list[str]] = {}  # the glob patterns, with the paths of their matches
        self.code = {program}  # the paths that are run, and that therefore cannot be outputs
        self._globs: set[str] = set()
        self._computed_names: set[str] = set()
        self._directory = directory
        self._variables = variables

        python_path = map(self._resolve, filter(None, variables.get("PYTHONPATH", "").split(os.pathsep)))
        search = CommandSearch(argv, directory, [*python_path, *_list_own_path()])
        inline_scripts = [*_find_inline_scripts(argv)]
        search.add_command_line([script for script, _ in inline_scripts])
        if program not in map(self._resolve, search.paths):  # The command may have a PATH of its own.
            search.paths.append(program)
        search.read_scripts()
        search.add_variables()
        search.scan_programs(variables)
        # The places of programs and libraries in the search paths have the form of variables.
        self.places = [name for name in search.variables if name.startswith((IN_PATH, IN_LIBRARY_PATH))]

        self._add(map(Word, [*search.paths, *search.tested_paths]))
        # Some programs expand patterns themselves. A bare asterisk more often multiplies.
        self._add(Word(word, is_glob=True) for word in argv if "*" in word and _QUOTED_PATH.fullmatch(f"'{word}'"))
        for script, arguments in inline_scripts:
            self._add(list_words(script, arguments, variables))
        for path, text in search.scripts.items():
            self._add_script(path, text, argv)

        for pattern in (NamedPattern(text, directory) for text in sorted(self._globs)):
            self.patterns[pattern] = [*map(self._resolve, pattern.matches)]
            self.paths |= dict.fromkeys(self.patterns[pattern])

        # The items of a list are usually the last arguments, so these are tried first.
        values = [variables.get("PENSTOCK_JOB_INDEX", ""), *reversed(argv[1:])]
        self.guesses = {*map(self._resolve, guess_names(self._computed_names, values))}  # These may be outputs.

        self.code.update(map(self._resolve, search.modules.paths))
        if _INTERPRETER.fullmatch(argv[0]) and argv[1:]:
            self.code.add(self._resolve(argv[1]))

    def _add_script(self, path: str, text: str, argv: list[str]) -> None:
        if not is_shell_script(path, text):
            self._add(_find_quoted_paths(text))
            self._computed_names.update(find_computed_names(text))
            return

        # The script's arguments are known if it is itself one of the words.
        paths = [*map(self._resolve, argv)]
        path = self._resolve(path)
        arguments = argv[paths.index(path) :] if path in paths else []
        self._add(list_words(text, arguments, self._variables))

    def _add(self, words: Iterable[Word]) -> None:
        for word in words:
            if UNKNOWN_PART in word.text:
                self._computed_names.add(word.text)
                continue

            path = self._resolve(word.text)
            self.paths[path] = None
            if word.redirection and self.redirections.get(path) != ">":
                self.redirections[path] = word.redirection
            if word.is_glob:
                self._globs.add(word.text)

    def _resolve(self, name: str) -> str:
        """Return the absolute path for a name. Parts with ".." stay, because of symbolic links."""
        path = os.path.join(self._directory, name)
        return path if ".." in path else os.path.normpath(path)


def _find_inline_scripts(argv: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield the script of `sh -c SCRIPT`, with its arguments. Another program, such as `env`, may start the shell."""
    has_shell = False
    for index, word in enumerate(argv[:-1]):
        if has_shell and re.fullmatch(r"-[a-z]*c", word):
            yield argv[index + 1], argv[index + 2 :]
            return
        has_shell = has_shell or _SHELL.fullmatch(word) is not None


@lru_cache(maxsize=100)
def _find_quoted_paths(text: str) -> list[Word]:
    return [Word(name, is_glob="*" in name) for name in dict.fromkeys(_QUOTED_PATH.findall(text))]
