"""Fills file names and cells of tables into commands, with the placeholders of GNU parallel.

A value never becomes more than one word, and a placeholder is refused where a shell or another interpreter would run it
as code.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import pairwise, product
from typing import BinaryIO, Final

from ...common.errors import InvalidArgument, shown
from ...common.text.decoding import PART_BYTES, text_lines

LIST: Final = ":::"
LISTS: Final = (LIST, "::::")
NAME_BYTES: Final = 1 << 17  # The most bytes that Linux allows in one word of a command.
OF_FILES: Final = re.compile(r"(?<!\$)\{([1-9]?)(|\.|/|//|/\.|#)\}")
OF_COLUMNS: Final = re.compile(r"\{\{(\w+)\}\}|(?<!\$)\{([^{}]+)\}")
UNKNOWN: Final = re.compile(r"(?<!\$)\{(%|-\d[./]*|\d?=.*=)\}")  # Only GNU parallel has these placeholders.
# A name with a format, such as {seed:03d}. With a space after the colon, it is more likely an object of jq or YAML.
FORMATTED: Final = re.compile(r"(?<![${])\{([^{}:!]+)(?:!|:(?! +[^\d ]))[^{}]*\}")
NO_FORMATS: Final = "a placeholder cannot have a format"
HIDDEN: Final = re.compile(r"(^|/)\.+[^/.]+\Z")
CHANGES: Final[Mapping[str, Callable[[str], str]]] = {
    "": lambda path: path,
    ".": lambda path: posixpath.splitext(path)[0],
    "/": posixpath.basename,
    "//": lambda path: posixpath.dirname(path.rstrip("/") or path[:1]) or ".",
    "/.": lambda path: posixpath.splitext(posixpath.basename(path))[0],
}
PARALLEL: Final = ("parallel", "env_parallel", "sem", "parset")  # These programs read `:::` themselves.
SHELL: Final = re.compile(r"(ba|da|z|k|mk|a|c|tc|fi)?sh|su|runuser|flock|script|(python|pypy)[\d.]*")
EVALUATING: Final = re.compile(r"perl|ruby|node|Rscript|R|julia|lua|octave")
# These programs start the command that follows their own arguments.
WRAPPER: Final = re.compile(
    r"env|time(out)?|(io)?nice|nohup|sudo|doas|stdbuf|setsid|xargs|flock|taskset|numactl|chrt|sshpass|srun|mpi(run|exec)"
)
WITH_BRACES: Final = re.compile(r"\b([gmn]?awk|jq|sed|perl)\b")
POSITIONAL: Final = """pass it as an argument after the script: sh -c 'gzip < "$1" > "$2"' sh {} {.}.gz"""

Warn = Callable[[str], None]


def has_placeholder(words: Sequence[str]) -> bool:
    """Return whether a command has a placeholder for a file, other than what could be a regular expression."""
    found = (each for word in words for each in OF_FILES.finditer(word))
    return any(not each[1] or each[2] or _stands_alone(each) for each in found)


def _stands_alone(found: re.Match[str]) -> bool:
    """Return whether a placeholder such as {1} starts a word, a value or a file name, where it repeats nothing."""
    return not found.start() or found.string[found.start() - 1] in "=/"


def split_lists(
    command: Sequence[str], read: Callable[[str], list[str]], appends: bool = False
) -> tuple[list[str], list[list[str]]]:
    """Split `COMMAND ::: A B :::: FILE` into the command and its lists. `read` returns the list in a file.

    There are no lists if the command calls GNU parallel, because `:::` is then meant for the command. Unless `appends`
    is true, that also holds for a command without a placeholder. Raises InvalidArgument.
    """
    at = next((at for at, word in enumerate(command) if word in LISTS), len(command))
    words = command[:at]
    lists = list[list[str]]()
    marks = list[str]()
    is_ours = (appends and at) or any(map(OF_FILES.search, words))
    if not is_ours or any(posixpath.basename(word) in PARALLEL for word in words):
        return [*command], []
    for word, following in pairwise([*command[at:], LIST]):
        if word in (":::+", "::::+"):
            raise InvalidArgument(f"{word} is not supported", "put the pairs into a spreadsheet, and use --from FILE")
        if word in LISTS and following in LISTS:
            raise InvalidArgument(f"nothing follows {word}", "list the files: penstock job run -- gzip {} ::: *.txt")
        if word in LISTS:
            marks.append(word)
            lists += [[]] * (word == LIST)
        elif marks[-1] == LIST:
            lists[-1].append(word)
        else:
            lists.append(read(word))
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


def commands_for_lists(words: Sequence[str], lists: Sequence[Sequence[str]], warn: Warn) -> Iterator[list[str]]:
    """Yield the command for each combination of items. Without a placeholder, the item is appended."""
    every = [found for word in words for found in OF_FILES.finditer(word)]
    # With one list, a{1} and a{2} could be regular expressions, and "{0} {1}" a format string.
    first = [found for found in every if found[1] == "1" and found[2] != "#"]
    has_plain = any(not found[1] and found[2] != "#" for found in every)
    counts = not has_plain and any(found[2] or _stands_alone(found) for found in first)

    def applies(found: re.Match[str]) -> bool:
        if not found[1] or found[2] == "#":
            return not found[1]
        return len(lists) > 1 or (found[1] == "1" and (counts or bool(found[2])))

    def fill(found: re.Match[str]) -> str:
        if not applies(found):
            return found[0]
        return str(number) if found[2] == "#" else CHANGES[found[2]](items[int(found[1] or 1) - 1])

    used = [[found for found in OF_FILES.finditer(word) if applies(found) and found[2] != "#"] for word in words]
    if len(lists) > 1 and not all(0 < int(found[1] or 0) <= len(lists) for each in used for found in each):
        raise InvalidArgument(f"there are {len(lists)} lists", f"use only the placeholders {{1}} to {{{len(lists)}}}")
    _warn_of_differences(words, [found for found in every if not applies(found)], lists, warn)
    if not any(used):
        if len(lists) > 1:
            raise InvalidArgument("the command does not use the lists", "write {1}, {2} and so on")
        if any(map(applies, every)):
            warn("each item is appended to the command, because {#} is its only placeholder")
        words = [*words, "{}"]
        used = [*used, [*OF_FILES.finditer("{}")]]
    _refuse_code(words, {at: each[0][0] for at, each in enumerate(used) if each})
    for number, items in enumerate(product(*lists), 1):  # noqa: B007  # `fill` reads both variables.
        yield [OF_FILES.sub(fill, word) for word in words]


def _warn_of_differences(
    words: Sequence[str], kept: Sequence[re.Match[str]], lists: Sequence[Sequence[str]], warn: Warn
) -> None:
    """Warn where GNU parallel would make another command. `kept` has the placeholders that stay as they are."""
    for word in dict.fromkeys(found.string for found in kept if found[1] == "1" or found[2] or _stands_alone(found)):
        warn(f"{shown(word)} is passed as it is: there is one list, and {{}} stands for its item")
    for text in dict.fromkeys(found[0] for word in words for found in UNKNOWN.finditer(word)):
        hint = ": to give each command a GPU of its own, use --gpus 1" if text == "{%}" else ""
        warn(f"{text} is passed as it is, unlike in GNU parallel{hint}")
    if any(found[2].endswith(".") for word in words for found in OF_FILES.finditer(word)) and (
        hidden := next((item for items in lists for item in items if HIDDEN.search(item)), None)
    ):
        warn(f"{shown(hidden)} has no extension to remove, whereas GNU parallel would remove its whole name")


def placeholders_of_lists(words: Sequence[str]) -> list[str]:
    """Return the placeholders that a command has for a list, without those that are likely to mean something else."""
    pattern = r"(?<!\$)\{(?:[#%]|1?[./]+)\}" + r"|^\{1?\}" * {"find", "xargs", *PARALLEL}.isdisjoint(words)
    return [*dict.fromkeys(text for word in words for text in re.findall(pattern, word))]


def find_formats(words: Sequence[str], names: Collection[str]) -> list[str]:
    """Return the placeholders that add a format to one of these names, such as {seed:03d}."""
    return [*dict.fromkeys(found[0] for word in words for found in FORMATTED.finditer(word) if found[1] in names)]


def check_columns(words: Sequence[str], names: Collection[str], warn: Warn, needs_column: bool = True) -> None:
    """Raise InvalidArgument if the command misspells a column, would run a cell as code, or lacks a needed column."""
    used = {}
    has_script = any(map(WITH_BRACES.search, words))
    spelled = {re.sub(r"\W", "_", name.lower()): name for name in names}
    for text in placeholders_of_lists(words):
        if text[1:-1] not in names:
            warn(f"{text} is passed as it is: with --from, only the names of columns are placeholders")
    for at, word in enumerate(words):
        for name in (found[2] for found in OF_COLUMNS.finditer(word) if found[2]):
            if name in names:
                used[at] = f"{{{name}}}"
            elif name.isidentifier() and (not has_script or get_close_matches(name, names, 1, 0.8)):
                raise InvalidArgument(
                    f"the command has {{{name}}}, but the columns are {', '.join(names)}",
                    f"correct the name, or write {{{{{name}}}}} to pass the braces to the command",
                )
            elif f"{{{name}}}" in find_formats([word], names):
                warn(f"{{{name}}} is passed as it is: {NO_FORMATS}")
            elif name.rstrip("./") in names:
                warn(f"{{{name}}} is passed as it is: a cell is always used whole, as in {{{name.rstrip('./')}}}")
            elif similar := get_close_matches(re.sub(r"\W", "_", name.strip().lower()), [*spelled], 1, 0.8):
                warn(f"{{{name}}} is passed as it is; for the column, write {{{spelled[similar[0]]}}}")
    if needs_column and not used:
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
        code = range(at + 1, len(words)) if _calls_shell(words, at) else _scripts(program, words, at)
        if found := next((place for place in code if place in used), None):
            raise InvalidArgument(
                f"{program} would run {used[found]} in {shown(words[found])} as code, whatever characters it has",
                POSITIONAL,
            )


def _calls_shell(words: Sequence[str], at: int) -> bool:
    """Return whether the word at index `at` is a program that hands all its arguments to a shell."""
    program = posixpath.basename(words[at])
    if not at or program not in ("ssh", "watch"):
        return program in ("ssh", "watch", "eval") and not at
    if any(WRAPPER.fullmatch(posixpath.basename(word)) for word in words[:at]):
        return True
    return program == "ssh" and (words[at - 1] == "--" or not words[at - 1].startswith("-"))


def _scripts(program: str, words: Sequence[str], at: int) -> list[int]:
    """Return the indexes of the words that the interpreter at index `at` takes as a script on its command line."""
    if SHELL.fullmatch(program):
        letters = "c"
    elif EVALUATING.fullmatch(program):
        letters = "eE"
    else:
        letters = ""
    has_flag = False
    takes_operand = program in ("su", "runuser", "flock")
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
