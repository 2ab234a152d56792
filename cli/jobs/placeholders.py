"""Fills file names and cells of tables into commands, with the placeholders of GNU parallel.

A value never becomes more than one word, and a placeholder is refused where a shell or another interpreter would run it
as code.
"""

import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from itertools import pairwise, product
from typing import BinaryIO, Final

from ...common.errors import InvalidArgument, shown
from ...common.text.decoding import PART_BYTES, text_lines

INLINE_LIST_MARK: Final = ":::"
LIST_MARKS: Final = (INLINE_LIST_MARK, "::::")
NAME_BYTES: Final = 1 << 17  # The most bytes that Linux allows in one word of a command.
# Matches a placeholder for an item of a list, such as {}, {2} or {1/.}. Group 1 is the number of the list, or "". Group
# 2 is a key of PATH_TRANSFORMS, or "#" for the job's number.
FILE_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{([1-9]?)(|\.|/|//|/\.|#)\}")
# Matches {{name}} (group 1), which escapes the braces, and {column} (group 2).
COLUMN_PLACEHOLDER: Final = re.compile(r"\{\{(\w+)\}\}|(?<!\$)\{([^{}]+)\}")
# Only GNU parallel has these placeholders.
UNSUPPORTED_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{(%|-\d[./]*|\d?=.*=)\}")
# A name with a format, such as {seed:03d}. With a space after the colon, it is more likely an object of jq or YAML.
FORMATTED_PLACEHOLDER: Final = re.compile(r"(?<![${])\{([^{}:!]+)(?:!|:(?! +[^\d ]))[^{}]*\}")
NO_FORMATS: Final = "a placeholder cannot have a format"
HIDDEN_FILE: Final = re.compile(r"(^|/)\.+[^/.]+\Z")
PATH_TRANSFORMS: Final[Mapping[str, Callable[[str], str]]] = {
    "": lambda path: path,
    ".": lambda path: posixpath.splitext(path)[0],
    "/": posixpath.basename,
    "//": lambda path: posixpath.dirname(path.rstrip("/") or path[:1]) or ".",
    "/.": lambda path: posixpath.splitext(posixpath.basename(path))[0],
}
PARALLEL_PROGRAMS: Final = ("parallel", "env_parallel", "sem", "parset")  # These programs read `:::` themselves.
SHELL: Final = re.compile(r"(ba|da|z|k|mk|a|c|tc|fi)?sh|su|runuser|flock|script|(python|pypy)[\d.]*")
INTERPRETER: Final = re.compile(r"perl|ruby|node|Rscript|R|julia|lua|octave")
# These programs start the command that follows their own arguments.
WRAPPER: Final = re.compile(
    r"env|time(out)?|(io)?nice|nohup|sudo|doas|stdbuf|setsid|xargs|flock|taskset|numactl|chrt|sshpass|srun|mpi(run|exec)"
)
PROGRAM_WITH_BRACES: Final = re.compile(r"\b([gmn]?awk|jq|sed|perl)\b")
POSITIONAL_HINT: Final = """pass it as an argument after the script: sh -c 'gzip < "$1" > "$2"' sh {} {.}.gz"""

Warn = Callable[[str], None]


def has_placeholder(argv: Sequence[str]) -> bool:
    """Return whether a command has a placeholder for a file, other than what could be a regular expression."""
    matches = (match for word in argv for match in FILE_PLACEHOLDER.finditer(word))
    return any(not match[1] or match[2] or _stands_alone(match) for match in matches)


def _stands_alone(match: re.Match[str]) -> bool:
    """Return whether a placeholder such as {1} starts a word, a value or a file name, where it repeats nothing."""
    return not match.start() or match.string[match.start() - 1] in "=/"


def split_lists(
    command: Sequence[str], read: Callable[[str], list[str]], appends: bool = False
) -> tuple[list[str], list[list[str]]]:
    """Split `COMMAND ::: A B :::: FILE` into the command and its lists. `read` returns the list in a file.

    There are no lists if the command calls GNU parallel, because `:::` is then meant for the command. Unless `appends`
    is true, that also holds for a command without a placeholder. Raises InvalidArgument.
    """
    # The command ends at the first mark.
    split_index = next((split_index for split_index, word in enumerate(command) if word in LIST_MARKS), len(command))
    argv = command[:split_index]
    lists = list[list[str]]()
    marks = list[str]()

    # `split_index` is 0 if there is no command to which items could be appended.
    handles_lists = (appends and split_index) or any(map(FILE_PLACEHOLDER.search, argv))
    if not handles_lists or any(posixpath.basename(word) in PARALLEL_PROGRAMS for word in argv):
        return [*command], []

    # The mark that is added at the end reveals a last mark without items.
    for word, following in pairwise([*command[split_index:], INLINE_LIST_MARK]):
        if word in (":::+", "::::+"):
            raise InvalidArgument(f"{word} is not supported", "put the pairs into a spreadsheet, and use --from FILE")
        if word in LIST_MARKS and following in LIST_MARKS:
            raise InvalidArgument(f"nothing follows {word}", "list the files: penstock job run -- gzip {} ::: *.txt")
        if word in LIST_MARKS:
            marks.append(word)
            # `:::` starts a list of the following words. After `::::`, each word is a file with a list of its own.
            lists += [[]] * (word == INLINE_LIST_MARK)
        elif marks[-1] == INLINE_LIST_MARK:
            lists[-1].append(word)
        else:
            lists.append(read(word))
    return [*argv], lists


def read_list_items(file: BinaryIO, name: str, has_nulls: bool) -> Iterator[str]:
    """Yield the lines of a file that are not empty, or with `has_nulls` the strings between its null bytes.

    `name` labels the file in errors. Raise InvalidArgument if the file is not text, or if an item is too long.
    """
    if not has_nulls:
        try:
            yield from filter(None, text_lines(file, name))
        except InvalidArgument as error:
            if "null bytes" in error.message:
                error.hint = "if they separate the names, as `find -print0` writes them, add -0"
            raise
        return

    remainder = b""
    while part := file.read(PART_BYTES):
        # The last piece may be incomplete, so keep it for the next read.
        *items, remainder = (remainder + part).split(b"\0")
        if len(remainder) > NAME_BYTES:
            raise InvalidArgument(
                f"{name} has a name of over {NAME_BYTES:,} bytes", "with -0, null bytes end the names"
            )
        yield from (item.decode(errors="surrogateescape") for item in items if item)
    if remainder:
        yield remainder.decode(errors="surrogateescape")


def expand_lists(argv: Sequence[str], lists: Sequence[Sequence[str]], warn: Warn) -> Iterator[list[str]]:
    """Yield the command for each combination of items. Without a placeholder, the item is appended.

    Raise InvalidArgument if the placeholders do not fit the lists, or if an item would run as code. In a match of a
    placeholder, group 1 is the list's number or "", and group 2 is a path transform such as "/.", or "#".
    """
    placeholders = [match for word in argv for match in FILE_PLACEHOLDER.finditer(word)]
    # With one list, a{1} and a{2} could be regular expressions, and "{0} {1}" a format string. So a plain {1} counts
    # only if no unnumbered placeholder stands for the item, and some {1} has a transform or stands alone.
    first_list_matches = [match for match in placeholders if match[1] == "1" and match[2] != "#"]
    has_unnumbered = any(not match[1] and match[2] != "#" for match in placeholders)
    uses_numbers = not has_unnumbered and any(match[2] or _stands_alone(match) for match in first_list_matches)

    def applies(match: re.Match[str]) -> bool:
        """Return whether this placeholder is filled in, rather than passed to the command as it is."""
        # {} and {#} always apply, and {1#} never does. Other numbers apply if there are several lists. With one list,
        # only {1} can.
        if not match[1] or match[2] == "#":
            return not match[1]
        return len(lists) > 1 or (match[1] == "1" and (uses_numbers or bool(match[2])))

    def fill(match: re.Match[str]) -> str:
        """Return the text that replaces a placeholder, for the current `number` and `items` of the loop below."""
        if not applies(match):
            return match[0]
        return str(number) if match[2] == "#" else PATH_TRANSFORMS[match[2]](items[int(match[1] or 1) - 1])

    # Find the placeholders that stand for items, word by word, and check their numbers.
    matches_by_word = [
        [match for match in FILE_PLACEHOLDER.finditer(word) if applies(match) and match[2] != "#"] for word in argv
    ]
    if len(lists) > 1 and not all(
        0 < int(match[1] or 0) <= len(lists) for word_matches in matches_by_word for match in word_matches
    ):
        raise InvalidArgument(f"there are {len(lists)} lists", f"use only the placeholders {{1}} to {{{len(lists)}}}")
    _warn_of_differences(argv, [match for match in placeholders if not applies(match)], lists, warn)

    # If no placeholder stands for an item, append one.
    if not any(matches_by_word):
        if len(lists) > 1:
            raise InvalidArgument("the command does not use the lists", "write {1}, {2} and so on")
        if any(map(applies, placeholders)):
            warn("each item is appended to the command, because {#} is its only placeholder")
        argv = [*argv, "{}"]
        matches_by_word = [*matches_by_word, [*FILE_PLACEHOLDER.finditer("{}")]]

    # `word_matches[0][0]` is the text of a word's first placeholder.
    _refuse_code(
        argv, {index: word_matches[0][0] for index, word_matches in enumerate(matches_by_word) if word_matches}
    )
    for number, items in enumerate(product(*lists), 1):  # noqa: B007  # `fill` reads both variables.
        yield [FILE_PLACEHOLDER.sub(fill, word) for word in argv]


def _warn_of_differences(
    argv: Sequence[str], unfilled: Sequence[re.Match[str]], lists: Sequence[Sequence[str]], warn: Warn
) -> None:
    """Warn where GNU parallel would make another command. `unfilled` has the placeholders that stay as they are."""
    # Warn about numbered placeholders that were probably meant to be filled in.
    for word in dict.fromkeys(
        match.string for match in unfilled if match[1] == "1" or match[2] or _stands_alone(match)
    ):
        warn(f"{shown(word)} is passed as it is: there is one list, and {{}} stands for its item")
    for text in dict.fromkeys(match[0] for word in argv for match in UNSUPPORTED_PLACEHOLDER.finditer(word)):
        hint = ": to give each command a GPU of its own, use --gpus 1" if text == "{%}" else ""
        warn(f"{text} is passed as it is, unlike in GNU parallel{hint}")
    # {.} and {/.} remove an extension, and a hidden file such as .bashrc has none.
    if any(match[2].endswith(".") for word in argv for match in FILE_PLACEHOLDER.finditer(word)) and (
        hidden_file := next((item for items in lists for item in items if HIDDEN_FILE.search(item)), None)
    ):
        warn(f"{shown(hidden_file)} has no extension to remove, whereas GNU parallel would remove its whole name")


def find_list_placeholders(argv: Sequence[str]) -> list[str]:
    """Return the placeholders that a command has for a list, without those that are likely to mean something else."""
    pattern = r"(?<!\$)\{(?:[#%]|1?[./]+)\}" + r"|^\{1?\}" * {"find", "xargs", *PARALLEL_PROGRAMS}.isdisjoint(argv)
    return [*dict.fromkeys(text for word in argv for text in re.findall(pattern, word))]


def find_formats(argv: Sequence[str], names: Collection[str]) -> list[str]:
    """Return the placeholders that add a format to one of these names, such as {seed:03d}."""
    return [
        *dict.fromkeys(match[0] for word in argv for match in FORMATTED_PLACEHOLDER.finditer(word) if match[1] in names)
    ]


def check_columns(argv: Sequence[str], names: Collection[str], warn: Warn, needs_column: bool = True) -> None:
    """Raise InvalidArgument if the command misspells a column, would run a cell as code, or lacks a needed column.

    `names` are the columns. With `needs_column`, the command must use at least one. Other text in braces that looks
    like a placeholder gets a warning.
    """
    placeholder_by_index = {}
    # Programs such as awk have braces in their own scripts, so an unknown name is then an error only if it looks like a
    # typo.
    has_script = any(map(PROGRAM_WITH_BRACES.search, argv))
    names_by_normalized_name = {re.sub(r"\W", "_", name.lower()): name for name in names}

    for text in find_list_placeholders(argv):
        if text[1:-1] not in names:
            warn(f"{text} is passed as it is: with --from, only the names of columns are placeholders")

    # Note the words that use a column. Refuse an unknown name, and warn of a format, a path transform or a near miss.
    for index, word in enumerate(argv):
        for name in (match[2] for match in COLUMN_PLACEHOLDER.finditer(word) if match[2]):
            if name in names:
                placeholder_by_index[index] = f"{{{name}}}"
            elif name.isidentifier() and (not has_script or get_close_matches(name, names, 1, 0.8)):
                raise InvalidArgument(
                    f"the command has {{{name}}}, but the columns are {', '.join(names)}",
                    f"correct the name, or write {{{{{name}}}}} to pass the braces to the command",
                )
            elif f"{{{name}}}" in find_formats([word], names):
                warn(f"{{{name}}} is passed as it is: {NO_FORMATS}")
            elif name.rstrip("./") in names:
                warn(f"{{{name}}} is passed as it is: a cell is always used whole, as in {{{name.rstrip('./')}}}")
            elif similar := get_close_matches(
                re.sub(r"\W", "_", name.strip().lower()), [*names_by_normalized_name], 1, 0.8
            ):
                warn(f"{{{name}}} is passed as it is; for the column, write {{{names_by_normalized_name[similar[0]]}}}")

    if needs_column and not placeholder_by_index:
        raise InvalidArgument("the command uses no column", f"write {{{next(iter(names))}}} where the value belongs")
    _refuse_code(argv, placeholder_by_index)


def fill_columns(argv: Sequence[str], row: Mapping[str, str]) -> list[str]:
    """Replace each {column} with its cell, and each {{name}} with {name}."""
    return [
        COLUMN_PLACEHOLDER.sub(lambda match: f"{{{match[1]}}}" if match[1] else row.get(match[2], match[0]), word)
        for word in argv
    ]


def _refuse_code(argv: Sequence[str], placeholder_by_index: Mapping[int, str]) -> None:
    """Raise InvalidArgument if a word with a placeholder is code.

    `placeholder_by_index` maps the indexes of words to their placeholders.
    """
    for index, word in enumerate(argv):
        program = posixpath.basename(word)
        # A program such as ssh runs all its arguments as code, whereas `sh -c` or `perl -e` runs only one of them.
        code_indexes = (
            range(index + 1, len(argv)) if _calls_shell(argv, index) else _find_script_indexes(program, argv, index)
        )
        # Code always follows its program, so its index is never 0.
        if unsafe_index := next(
            (code_index for code_index in code_indexes if code_index in placeholder_by_index), None
        ):
            raise InvalidArgument(
                f"{program} would run {placeholder_by_index[unsafe_index]} in {shown(argv[unsafe_index])} as code, "
                "whatever characters it has",
                POSITIONAL_HINT,
            )


def _calls_shell(argv: Sequence[str], index: int) -> bool:
    """Return whether the word at index `index` is a program that hands all its arguments to a shell."""
    program = posixpath.basename(argv[index])
    if not index or program not in ("ssh", "watch"):
        return program in ("ssh", "watch", "eval") and not index
    if any(WRAPPER.fullmatch(posixpath.basename(word)) for word in argv[:index]):
        return True
    return program == "ssh" and (argv[index - 1] == "--" or not argv[index - 1].startswith("-"))


def _find_script_indexes(program: str, argv: Sequence[str], program_index: int) -> list[int]:
    """Return the index of the word that the interpreter at `program_index` runs as an inline script, in a list.

    The list is empty if `program` is not an interpreter, or if it has no option such as -c or -e.
    """
    # Find the letters of the option that introduces a script. Without any, the loop below does not run.
    if SHELL.fullmatch(program):
        flag_letters = "c"
    elif INTERPRETER.fullmatch(program):
        flag_letters = "eE"
    else:
        flag_letters = ""

    has_script_flag = False
    # These programs take a user or a file before their -c option. For the others, an operand ends the options.
    takes_operand = program in ("su", "runuser", "flock")
    for index in range(program_index + 1, len(argv) if flag_letters else 0):
        word = argv[index]
        if word.startswith(("-", "+")):
            # The script is in the same word as its option, as in `--eval=CODE`.
            if re.match(rf"-[a-zA-Z]*[{flag_letters}][a-zA-Z]*\W|--(command|eval)=", word):
                return [index]
            has_script_flag |= re.fullmatch(rf"-[a-zA-Z]*[{flag_letters}][a-zA-Z]*|--(command|eval)", word) is not None
        elif re.fullmatch(r"[-+][a-zA-Z]*[oOXW]", argv[index - 1]):
            continue  # This word is the value of an option, as in `-o pipefail`.
        elif has_script_flag:
            return [index]
        elif not takes_operand:
            break
    return []
