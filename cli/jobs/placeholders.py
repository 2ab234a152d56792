"""Fills file names and cells of tables into commands, with the placeholders of GNU parallel.

A value never becomes more than one word, and a placeholder is refused where a shell or another interpreter would run it
as code. Text that was probably meant as a placeholder, but that nothing fills in, is refused too.
"""

import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from decimal import Decimal
from difflib import get_close_matches
from itertools import pairwise, product, takewhile
from typing import BinaryIO, Final

from ...common.errors import InvalidArgument, shown
from ...common.text.decoding import PART_BYTES, text_lines
from .literals import make_unfilled_error, reveal_literals

INLINE_LIST_MARK: Final = ":::"
LIST_MARKS: Final = (INLINE_LIST_MARK, "::::")
NAME_BYTES: Final = 1 << 17  # The most bytes that Linux allows in one word of a command.
# Matches a placeholder for an item of a list, such as {}, {2} or {1/.}. Group 1 is the number of the list, or "". Group
# 2 is a key of PATH_TRANSFORMS, or "#" for the job's number.
FILE_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{([1-9]?)(|\.|/|//|/\.|#)\}")
# Matches {{name}} (group 1), which escapes the braces, and {column} (group 2). A format in double braces, such as
# {{seed:03d}}, belongs to the template of another program.
COLUMN_PLACEHOLDER: Final = re.compile(r"\{\{(\w+)\}\}|(?<!\$)(?!(?<=\{)\{\w+:[^{}]*\}\})\{([^{}]+)\}")
# Only GNU parallel has these placeholders.
UNSUPPORTED_PLACEHOLDER: Final = re.compile(r"(?<!\$)\{(%|-\d[./]*|\d?=.*=)\}")
# A name with a format, such as {seed:03d}. With a space or a path after the colon, it is an object of jq or YAML.
FORMATTED_PLACEHOLDER: Final = re.compile(r"(?<![${])\{([^{}:!]+)(?:!|:(?! +[^\d ]|\.[^\W\d]))[^{}]*\}")
# The formats that are filled in. Those of text are left out, because a cell does not say whether it is text.
NUMBER_FORMAT: Final = re.compile(r"0\d{1,2}|\+?\d{0,3}(d|(\.\d{1,2})?[efg])")
ONLY_NUMBER_FORMATS: Final = "a placeholder can only have the format of a number, such as :03d or :.2f"
INDEX_PLACEHOLDER: Final = re.compile(r"\{index\}|(?<![${])\{(index:[^{}]+)\}")
HIDDEN_FILE: Final = re.compile(r"(^|/)\.+[^/.]+\Z")
PATH_TRANSFORMS: Final[Mapping[str, Callable[[str], str]]] = {
    "": lambda path: path,
    ".": lambda path: posixpath.splitext(path)[0],
    "/": posixpath.basename,
    "//": lambda path: posixpath.dirname(path.rstrip("/") or path[:1]) or ".",
    "/.": lambda path: posixpath.splitext(posixpath.basename(path))[0],
}
PARALLEL_PROGRAMS: Final = ("parallel", "env_parallel", "sem", "parset")  # These programs read `:::` themselves.
# After one of these words, {} is the placeholder of find, xargs or GNU parallel.
OTHER_TEMPLATE_STARTS: Final = ("-exec", "-execdir", "-ok", "-okdir", "xargs", *PARALLEL_PROGRAMS)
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


def refuse_without_list(argv: Sequence[str], is_piped: bool) -> None:
    """Raise InvalidArgument if a command that has no list has a placeholder for one.

    The braces of an inline script are left to that script, unless stdin `is_piped` and a shell has no use for them.
    """
    scripts = _find_scripts(argv)
    for index, word in enumerate(_list_words_before(OTHER_TEMPLATE_STARTS, argv)):
        is_left = index in scripts and (not is_piped or _has_own_braces(scripts[index], word))
        if not is_left and has_placeholder([word]):
            advice = "list the items after :::, or add --each-line - for a job per line of stdin"
            raise make_unfilled_error(next(FILE_PLACEHOLDER.finditer(word))[0], advice)


def _find_scripts(argv: Sequence[str]) -> dict[int, str]:
    """Map the index of each inline script to the name of its interpreter."""
    programs = enumerate(map(posixpath.basename, argv))
    return {index: name for position, name in programs for index in _find_script_indexes(name, argv, position)}


def _has_own_braces(interpreter: str, script: str) -> bool:
    """Return whether braces may belong to an inline script. A shell passes them only to programs such as find."""
    return _is_language(interpreter) or not {*script.split()}.isdisjoint(OTHER_TEMPLATE_STARTS)


def _is_language(interpreter: str) -> bool:
    return interpreter.startswith(("python", "pypy")) or INTERPRETER.fullmatch(interpreter) is not None


def refuse_list_marks(argv: Sequence[str]) -> None:
    """Raise InvalidArgument if `:::` or `::::` would be passed to another program than GNU parallel."""
    for word in _list_words_before(PARALLEL_PROGRAMS, argv):
        if word in LIST_MARKS:
            advice = "a list follows a command, as in gzip {} ::: *.txt, without --array, --from or --each-line"
            raise make_unfilled_error(word, advice)


def _list_words_before(names: Collection[str], argv: Sequence[str]) -> list[str]:
    """Return the words of a command up to the first program or option that has one of these names."""
    return [*takewhile(lambda word: posixpath.basename(word) not in names, argv)]


def split_lists(command: Sequence[str], read: Callable[[str], list[str]]) -> tuple[list[str], list[list[str]]]:
    """Split `COMMAND ::: A B :::: FILE` into the command and its lists. `read` returns the list in a file.

    There are no lists if the command calls GNU parallel, because `:::` is then meant for the command. Raises
    InvalidArgument.
    """
    # The command ends at the first mark.
    split_index = next((split_index for split_index, word in enumerate(command) if word in LIST_MARKS), len(command))
    argv = command[:split_index]
    lists = list[list[str]]()
    marks = list[str]()

    if not argv or any(posixpath.basename(word) in PARALLEL_PROGRAMS for word in argv):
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
    _refuse_unfilled(argv, [match for match in placeholders if not applies(match)])
    _warn_of_hidden_file(argv, lists, warn)

    # If no placeholder stands for an item, append one.
    if not any(matches_by_word):
        if len(lists) > 1:
            raise InvalidArgument("the command does not use the lists", "write {1}, {2} and so on")
        if any(map(applies, placeholders)):
            # GNU parallel would drop the items here, and appending them could hand files to a command such as rm.
            raise InvalidArgument(
                "the command has {#}, but does not use the items",
                "write {} where the item belongs, or number the jobs with --array and {index}",
            )
        argv = [*argv, "{}"]
        matches_by_word = [*matches_by_word, [*FILE_PLACEHOLDER.finditer("{}")]]

    # `word_matches[0][0]` is the text of a word's first placeholder.
    _refuse_code(
        argv, {index: word_matches[0][0] for index, word_matches in enumerate(matches_by_word) if word_matches}
    )
    for number, items in enumerate(product(*lists), 1):  # noqa: B007  # `fill` reads both variables.
        yield [FILE_PLACEHOLDER.sub(fill, word) for word in argv]


def _refuse_unfilled(argv: Sequence[str], unfilled: Sequence[re.Match[str]]) -> None:
    """Raise InvalidArgument if GNU parallel would fill in more. `unfilled` has the placeholders that do not apply."""
    for match in unfilled:
        # Another number after text, as in a{2}, is more likely part of a regular expression. So is [0-9]{1}.
        is_first_list = match[1] == "1" and not match.string.endswith(("]", ")", "\\d", "\\w"), 0, match.start())
        if is_first_list or match[2] or _stands_alone(match):
            raise make_unfilled_error(match[0], "{} stands for the item of a single list, and {#} for the job's number")
    for word in argv:
        if unsupported := UNSUPPORTED_PLACEHOLDER.search(word):
            hint = ": to give each command a GPU of its own, use --gpus 1" if unsupported[0] == "{%}" else ""
            raise make_unfilled_error(unsupported[0], f"only GNU parallel has this placeholder{hint}")


def _warn_of_hidden_file(argv: Sequence[str], lists: Sequence[Sequence[str]], warn: Warn) -> None:
    """Warn if GNU parallel would remove the whole name of a hidden file."""
    # {.} and {/.} remove an extension, and a hidden file such as .bashrc has none.
    if any(match[2].endswith(".") for word in argv for match in FILE_PLACEHOLDER.finditer(word)) and (
        hidden_file := next((item for items in lists for item in items if HIDDEN_FILE.search(item)), None)
    ):
        warn(f"{shown(hidden_file)} has no extension to remove, whereas GNU parallel would remove its whole name")


def find_list_placeholders(argv: Sequence[str]) -> list[str]:
    """Return the placeholders that a command has for a list, without those that are likely to mean something else."""
    programs = map(posixpath.basename, argv)
    pattern = r"(?<![${])\{(?:[#%]|1?[./]+)\}" + r"|^\{1?\}" * {"find", "xargs"}.isdisjoint(programs)
    return [text for word in _list_words_before(PARALLEL_PROGRAMS, argv) for text in re.findall(pattern, word)]


def find_formats(argv: Sequence[str], names: Collection[str]) -> list[str]:
    """Return the placeholders that add a format to one of these names, such as {seed:03d}."""
    return [match[0] for word in argv for match in FORMATTED_PLACEHOLDER.finditer(word) if match[1] in names]


def find_name(field: str, names: Collection[str]) -> str | None:
    """Return which of the `names` fills in the text between two braces, such as `seed` for `seed:03d`, or None."""
    if field in names:
        return field
    name, _, number_format = field.rpartition(":")
    return name if name in names and NUMBER_FORMAT.fullmatch(number_format) else None


def fill_field(field: str, values: Mapping[str, str], line: int = 0) -> str:
    """Return what replaces `{field}`: one of the `values`, in the field's format if it has one, or else the same text.

    Raise InvalidArgument if the value does not fit the format. `line` is the row, for that error.
    """
    name = find_name(field, values)
    if name is None:
        return f"{{{field}}}"
    if name == field:
        return values[name]

    number_format = field.rpartition(":")[2]
    needs_integer = number_format[-1] not in "efg"
    try:
        if number_format[-1] == "f" and values[name].lstrip("-").isdecimal():  # A float would lose digits.
            return format(Decimal(values[name]), number_format)
        return format(int(values[name]) if needs_integer else float(values[name]), number_format)
    except ValueError as error:
        kind = "a whole number" if needs_integer else "a number"
        raise InvalidArgument(
            f"line {line}: {{{field}}} needs {kind}, but the cell is {shown(values[name])}",
            f"correct the cell, or write {{{name}}} to pass it as it is",
        ) from error


def check_index(argv: Sequence[str]) -> None:
    """Raise InvalidArgument if a command for --array has a placeholder that the number does not fill in."""
    if placeholders := find_list_placeholders(argv):
        raise make_unfilled_error(placeholders[0], "with --array, {index} stands for the number")
    for text in find_formats(argv, ["index"]):
        if find_name(text[1:-1], ["index"]) is None:
            raise make_unfilled_error(text, ONLY_NUMBER_FORMATS)
    for index, interpreter in _find_scripts(argv).items():
        if _is_language(interpreter) and (formats := find_formats([argv[index]], ["index"])):
            raise InvalidArgument(
                f"{formats[0]} could belong to the script of {interpreter}, or stand for the job's number",
                f"if it belongs to the script, add --literal {shlex.quote(formats[0])}. Otherwise move it out of the "
                "script, into an argument after it",
            )


def fill_index(argv: Sequence[str], number: str) -> list[str]:
    """Replace each {index}, which may have a format, with the number."""
    values = {"index": number}
    return [INDEX_PLACEHOLDER.sub(lambda match: fill_field(match[1] or "index", values), word) for word in argv]


def check_columns(argv: Sequence[str], names: Collection[str], needs_column: bool = True) -> None:
    """Raise InvalidArgument if the command misspells a column, would run a cell as code, or lacks a needed column.

    `names` are the columns. With `needs_column`, the command must use at least one. Other text in braces that looks
    like a placeholder is refused too.
    """
    placeholder_by_index = {}
    # Programs such as awk have braces in their own scripts, so an unknown name is then an error only if it looks like a
    # typo.
    has_script = any(map(PROGRAM_WITH_BRACES.search, argv))

    for text in find_list_placeholders(argv):
        if text[1:-1] not in names:
            raise make_unfilled_error(text, "with --from, only the names of columns are placeholders")

    # Note the words that use a column. Refuse an unknown name.
    for index, word in enumerate(argv):
        for name in (match[2] for match in COLUMN_PLACEHOLDER.finditer(word) if match[2]):
            if find_name(name, names) is not None:
                placeholder_by_index[index] = f"{{{name}}}"
            elif name.isidentifier() and (not has_script or get_close_matches(name, names, 1, 0.8)):
                raise InvalidArgument(
                    f"the command has {{{name}}}, but the columns are {', '.join(names)}",
                    f"correct the name, or write {{{{{name}}}}} to pass the braces to the command",
                )
            elif advice := _advise_on_near_miss(name, word, names):
                raise make_unfilled_error(f"{{{name}}}", advice)

    if needs_column and not placeholder_by_index:
        raise InvalidArgument("the command uses no column", f"write {{{next(iter(names))}}} where the value belongs")
    _refuse_code(argv, placeholder_by_index)


def _advise_on_near_miss(field: str, word: str, names: Collection[str]) -> str:
    """Return advice if `{field}` in `word` is a column with a wrong format, a transform or a typo, and "" otherwise."""
    if f"{{{field}}}" in find_formats([word], names):
        return ONLY_NUMBER_FORMATS
    if field.rstrip("./") in names:
        return f"a cell is always used whole, as in {{{field.rstrip('./')}}}"

    names_by_normalized_name = {re.sub(r"\W", "_", name.lower()): name for name in names}
    similar = get_close_matches(re.sub(r"\W", "_", field.strip().lower()), [*names_by_normalized_name], 1, 0.8)
    return f"for the column, write {{{names_by_normalized_name[similar[0]]}}}" if similar else ""


def fill_columns(argv: Sequence[str], row: Mapping[str, str], line: int = 0) -> list[str]:
    """Replace each {column} with its cell in the row in `line`, and each {{name}} with {name}."""

    return [
        COLUMN_PLACEHOLDER.sub(lambda match: f"{{{match[1]}}}" if match[1] else fill_field(match[2], row, line), word)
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
                f"{program} would run {placeholder_by_index[unsafe_index]} in "
                f"{shown(reveal_literals(argv[unsafe_index]))} as code, whatever characters it has",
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
