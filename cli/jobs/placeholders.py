"""Fills file names and cells of tables into commands, with the placeholders of GNU parallel.

A value never becomes more than one word, and a placeholder is refused where a shell or another interpreter would run it
as code.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import groupby, product
from typing import BinaryIO, Final

from ...peers.errors import InvalidArgument, shown
from ...peers.texts.decoding import PART_BYTES, text_lines

LIST: Final = ":::"
NAME_BYTES: Final = 1 << 17  # The most bytes that Linux allows in one word of a command.
OF_FILES: Final = re.compile(r"(?<!\$)\{([1-9]?)(|\.|/|//|/\.|#)\}")
OF_COLUMNS: Final = re.compile(r"\{\{(\w+)\}\}|(?<!\$)\{([^{}]+)\}")
CHANGES: Final[Mapping[str, Callable[[str], str]]] = {
    "": lambda path: path,
    ".": lambda path: posixpath.splitext(path)[0],
    "/": posixpath.basename,
    "//": lambda path: posixpath.dirname(path) or ".",
    "/.": lambda path: posixpath.splitext(posixpath.basename(path))[0],
}
PARALLEL: Final = ("parallel", "env_parallel", "sem", "parset")  # These programs read `:::` themselves.
SHELL: Final = re.compile(r"(ba|da|z|k|mk|a|c|tc|fi)?sh|su|runuser|flock|script|(python|pypy)[\d.]*")
EVALUATING: Final = re.compile(r"perl|ruby|node|Rscript|R|julia|lua|octave")
ALL_CODE: Final = ("ssh", "eval", "watch")  # These programs hand all their arguments to a shell.
WITH_BRACES: Final = re.compile(r"\b([gmn]?awk|jq|sed|perl)\b")
POSITIONAL: Final = """pass it as an argument after the script: sh -c 'gzip < "$1" > "$2"' sh {} {.}.gz"""


def split_lists(command: Sequence[str]) -> tuple[list[str], list[list[str]]]:
    """Split `COMMAND ::: A B ::: C D` into the command and its lists.

    There are no lists if the command has no placeholder or calls GNU parallel, because `:::` is then meant for the
    command. Raises InvalidArgument.
    """
    if LIST not in command:
        return [*command], []
    words, rest = command[: command.index(LIST)], command[command.index(LIST) :]
    if not any(map(OF_FILES.search, words)) or any(posixpath.basename(word) in PARALLEL for word in words):
        return [*command], []
    if other := next((word for word in rest if word in ("::::", ":::+", "::::+")), None):
        raise InvalidArgument(
            f"{other} is not supported", "use --each-line FILE for a list, or --from FILE for a table"
        )
    lists = [[*items] for is_mark, items in groupby(rest, LIST.__eq__) if not is_mark]
    if len(lists) != rest.count(LIST):
        raise InvalidArgument(f"nothing follows {LIST}", "list the files: penstock job run -- gzip {} ::: *.txt")
    return [*words], lists


def listed_in(file: BinaryIO, name: str, has_nulls: bool) -> Iterator[str]:
    """Yield the lines of a file that are not empty, or with `has_nulls` the strings between its null bytes."""
    if not has_nulls:
        try:
            yield from filter(None, text_lines(file, name))
        except InvalidArgument as error:
            if "null bytes" in error.message:
                error.hint = "if they separate the names, as `find -print0` writes them, add -0"
            raise
        return
    rest = b""
    while part := file.read(PART_BYTES):
        *items, rest = (rest + part).split(b"\0")
        if len(rest) > NAME_BYTES:
            raise InvalidArgument(
                f"{name} has a name of over {NAME_BYTES:,} bytes", "with -0, null bytes end the names"
            )
        yield from (item.decode(errors="surrogateescape") for item in items if item)
    if rest:
        yield rest.decode(errors="surrogateescape")


def commands_for_lists(words: Sequence[str], lists: Sequence[Sequence[str]]) -> Iterator[list[str]]:
    """Yield the command for each combination of items. Without a placeholder, the item is appended."""

    def applies(found: re.Match[str]) -> bool:  # With one list, {1} and {2} are more likely a regular expression.
        return not found[1] or (len(lists) > 1 and found[2] != "#")

    def fill(found: re.Match[str]) -> str:
        if not applies(found):
            return found[0]
        return str(number) if found[2] == "#" else CHANGES[found[2]](items[int(found[1] or 1) - 1])

    used = [[found for found in OF_FILES.finditer(word) if applies(found) and found[2] != "#"] for word in words]
    if len(lists) > 1 and not all(0 < int(found[1] or 0) <= len(lists) for each in used for found in each):
        raise InvalidArgument(f"there are {len(lists)} lists", f"use only the placeholders {{1}} to {{{len(lists)}}}")
    if not any(used):
        if len(lists) > 1:
            raise InvalidArgument("the command does not use the lists", "write {1}, {2} and so on")
        words, used = [*words, "{}"], [*used, [*OF_FILES.finditer("{}")]]
    _refuse_code(words, {at: each[0][0] for at, each in enumerate(used) if each})
    for number, items in enumerate(product(*lists), 1):  # noqa: B007  # `fill` reads both variables.
        yield [OF_FILES.sub(fill, word) for word in words]


def check_columns(words: Sequence[str], names: Collection[str]) -> None:
    """Raise InvalidArgument if the command uses no column, misspells a column, or would run a cell as code."""
    used, has_script = {}, any(map(WITH_BRACES.search, words))
    for at, word in enumerate(words):
        for name in (found[2] for found in OF_COLUMNS.finditer(word) if found[2]):
            if name in names:
                used[at] = f"{{{name}}}"
            elif name.isidentifier() and (not has_script or get_close_matches(name, names, 1, 0.8)):
                raise InvalidArgument(
                    f"the command has {{{name}}}, but the columns are {', '.join(names)}",
                    f"correct the name, or write {{{{{name}}}}} to pass the braces to the command",
                )
    if not used:
        raise InvalidArgument("the command uses no column", f"write {{{next(iter(names))}}} where the value belongs")
    _refuse_code(words, used)


def command_for_row(words: Sequence[str], row: Mapping[str, str]) -> list[str]:
    """Replace each {column} with its cell, and each {{name}} with {name}."""
    return [
        OF_COLUMNS.sub(lambda found: f"{{{found[1]}}}" if found[1] else row.get(found[2], found[0]), word)
        for word in words
    ]


def _refuse_code(words: Sequence[str], used: Mapping[int, str]) -> None:
    """Raise InvalidArgument if a word with a placeholder is code. `used` maps word indexes to their placeholders."""
    for at, word in enumerate(words):
        program = posixpath.basename(word)
        code = range(at + 1, len(words)) if program in ALL_CODE else _scripts(program, words, at)
        if found := next((place for place in code if place in used), None):
            raise InvalidArgument(
                f"{program} would run {used[found]} in {shown(words[found])} as code, whatever characters it has",
                POSITIONAL,
            )


def _scripts(program: str, words: Sequence[str], at: int) -> list[int]:
    """Return the indexes of the words that the interpreter at index `at` takes as a script on its command line."""
    letters = "c" if SHELL.fullmatch(program) else "eE" if EVALUATING.fullmatch(program) else ""
    has_flag, takes_operand = False, program in ("su", "runuser", "flock")
    for place in range(at + 1, len(words) if letters else 0):
        word = words[place]
        if word.startswith(("-", "+")):
            if re.match(rf"-[a-zA-Z]*[{letters}][a-zA-Z]*\W|--(command|eval)=", word):
                return [place]
            has_flag |= re.fullmatch(rf"-[a-zA-Z]*[{letters}][a-zA-Z]*|--(command|eval)", word) is not None
        elif re.fullmatch(r"[-+][a-zA-Z]*[oOXW]", words[place - 1]):
            continue  # This word is the value of an option, as in `-o pipefail`.
        elif has_flag:
            return [place]
        elif not takes_operand:
            break
    return []
