"""Fills the numbers of an array and the cells of a table into the options --env and --cwd of `job run`.

These options often hold JSON or the templates of other programs. So only known names are replaced, and all other text
stays as it was typed, including double braces. Text that was probably meant as a placeholder is refused.
"""

import json
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

from ...common.errors import InvalidArgument
from .literals import hide_literals, make_unfilled_error, reveal_literals
from .placeholders import (
    FILE_PLACEHOLDER,
    ONLY_NUMBER_FORMATS,
    fill_field,
    find_formats,
    find_list_placeholders,
    find_name,
    has_placeholder,
)

# The first alternative only skips double braces.
PLACEHOLDER: Final = re.compile(r"\{\{[^{}]*\}\}|(?<!\$)\{([^{}]*)\}")
FILE_NAME: Final = re.compile(r"[\w./~+-]*")


class Variable(NamedTuple):
    """A value of --env. `is_typed` is false if the value comes from the user's environment."""

    name: str
    value: str
    is_typed: bool


class OptionTemplates:
    """The values of --cwd and --env, which may have placeholders."""

    def __init__(self, cwd: str | None, variables: Sequence[Variable], literals: Sequence[str]) -> None:
        self._cwd = cwd
        # If a variable is given several times, the last value counts.
        self._variables = {variable.name: variable for variable in variables}.values()
        self._literals = literals
        self._used_names: set[str] | None = None  # The placeholders that get filled in. `check_names` sets this.

        # The (option, text) pairs that may have placeholders. Values from the user's environment are never filled in.
        self._templates = [("--cwd", hide_literals(cwd, literals))] if cwd else []
        for name, value, is_typed in self._variables:
            self._templates += [(f"--env {name}", text) for text in self._hide(name, value) if is_typed]

    def list_texts(self) -> list[str]:
        """Return the values of --cwd and --env as they were typed."""
        return [self._cwd or "", *(f"{name}={value}" for name, value, is_typed in self._variables if is_typed)]

    def check_names(self, names: Collection[str], line: int = 0) -> bool:
        """Record which of the placeholder `names` the options use, and return whether they use any.

        Raise InvalidArgument for text that looks like another placeholder, or if the row in `line` would fill in other
        placeholders than the rows before it.
        """
        fields = {field for _, template in self._templates for field in _find_names(template)}
        used_names = {name for field in fields if (name := find_name(field, names)) is not None}
        if self._used_names is not None and (differing_names := used_names ^ self._used_names):
            raise InvalidArgument(
                f"line {line}: only some rows have the column {min(differing_names)!r}, which --env or --cwd uses",
                "give every row a value for it; to keep the braces, export the variable and use --env NAME",
            )
        self._used_names = used_names

        # Refuse unknown names in braces that were probably meant as placeholders.
        choices = ", ".join(f"{{{name}}}" for name in [*names][:30])
        for option, template in self._templates:
            for name in (name for name in _find_names(template) if find_name(name, names) is None):
                if find_formats([f"{{{name}}}"], names):
                    raise make_unfilled_error(f"{{{name}}}", ONLY_NUMBER_FORMATS, option)
                if _is_placeholder_in_path(name, option, template) or _is_mistake(name, template, names):
                    raise make_unfilled_error(f"{{{name}}}", f"you can use {choices}", option)
        return bool(used_names)

    def refuse_list_placeholders(self) -> None:
        """Raise InvalidArgument for a placeholder in --env or --cwd, because a list fills in only the command."""
        for option, template in self._templates:
            # The braces of a JSON value are not placeholders.
            if template != "{}" and _is_json(template):
                continue
            for name in _find_names(template):
                text = f"{{{name}}}"
                # FILE_PLACEHOLDER matches the placeholders of a list, such as {} or {.}. A plain number such as {2} may
                # be part of a regular expression, so it counts only if `has_placeholder` agrees.
                is_of_list = FILE_PLACEHOLDER.fullmatch(text) and (not name.isdecimal() or has_placeholder([template]))
                is_index = name == "index" or find_formats([text], ["index"])
                if is_of_list or is_index or _is_placeholder_in_path(name, option, template):
                    example = "env NAME={} COMMAND" if option != "--cwd" else """sh -c 'cd "$1" && COMMAND' sh {}"""
                    advice = f"a list fills in only the command, so write: {example}"
                    # The placeholder alone would make the same one in the command literal too.
                    literal = template if option == "--cwd" else f"{option.removeprefix('--env ')}={template}"
                    raise make_unfilled_error(text, advice, option, literal)

    def fill(self, values: Mapping[str, str], line: int = 0) -> tuple[str | None, dict[str, str]]:
        """Return the directory and the variables of one job, with their placeholders replaced by `values`.

        Raise InvalidArgument if --cwd starts with a placeholder whose value is empty. `line` is the row, for that
        error.
        """
        if not self._used_names:
            return self._cwd, {name: value for name, value, _ in self._variables}

        # Without its first part, the path would mean the current directory or start at the root.
        if (start := PLACEHOLDER.match(hide_literals(self._cwd or "", self._literals))) and values.get(start[1]) == "":
            raise InvalidArgument(
                f"line {line}: --cwd starts with {start[0]}, which is empty", "write . for the current directory"
            )

        def fill(template: str) -> str:
            return reveal_literals(_fill(template, values, line))

        variables = {}
        for name, value, is_typed in self._variables:
            if is_typed:
                name_template, value_template = self._hide(name, value)
                variables[fill(name_template)] = fill(value_template)
            else:
                variables[name] = value
        return self._cwd and fill(hide_literals(self._cwd, self._literals)), variables

    def describe(self, argv: list[str], cwd: str | None, variables: Mapping[str, str], as_json: bool) -> Any:
        """Return a job as --dry-run prints it: the command, and the options in which something was filled in.

        The result is a dictionary if `as_json` is true, and otherwise a line for a shell.
        """
        from ...client.types.job_details import INDEX_VARIABLE  # Imported late to keep startup fast.

        # Keep the variables whose values differ from those that were typed.
        typed_values = {name: value for name, value, _ in self._variables}
        filled_values = {name: value for name, value in variables.items() if typed_values.get(name) != value}
        filled_values.pop(INDEX_VARIABLE, None)  # Every job of an array has this variable.
        directory = cwd if cwd != self._cwd else None
        if as_json:
            return {
                name: value for name, value in [("command", argv), ("cwd", directory), ("env", filled_values)] if value
            }

        prefix = [f"cd {shlex.quote(directory)} &&"] if directory else []
        prefix += [f"{name}={shlex.quote(value)}" for name, value in filled_values.items()]
        return " ".join([*prefix, shlex.join(argv)])

    def _hide(self, name: str, value: str) -> tuple[str, str]:
        """Hide the literals in a variable. One may span both parts, as in `NAME={}`."""
        hidden_name, _, hidden_value = hide_literals(f"{name}={value}", self._literals).partition("=")
        return hidden_name, hidden_value


def _find_names(template: str) -> Iterator[str]:
    return (match[1] for match in PLACEHOLDER.finditer(template) if match[1] is not None)


def _fill(template: str, values: Mapping[str, str], line: int) -> str:
    return PLACEHOLDER.sub(lambda match: match[0] if match[1] is None else fill_field(match[1], values, line), template)


def _is_placeholder_in_path(name: str, option: str, template: str) -> bool:
    """Return whether `{name}` in the value `template` of `option` looks like a placeholder in a path.

    That means that `name` is a word or is empty, as in run_{i}.txt or run_{}.txt. The templates of other programs have
    spaces or punctuation that file names rarely have.
    """
    # Drop a format or a conversion, as in {i:03d} or {i!r}.
    word = re.split("[:!]", name)[0]
    # The value of --cwd is always a path, whereas a value of --env has to look like one.
    if option == "--cwd":
        return bool(re.fullmatch(r"[\w -]*", word))
    is_path = FILE_NAME.fullmatch(PLACEHOLDER.sub("", template)) and not _is_json(template)
    return bool(is_path) and ": " not in name and (not word or word.isidentifier())


def _is_mistake(name: str, template: str, names: Collection[str]) -> bool:
    """Return whether an unknown name in braces was probably meant as a placeholder."""
    text = f"{{{name}}}"
    if not name or _is_json(text):
        return False
    is_whole_part = name.isidentifier() and text in template.split("/")
    is_misspelled = get_close_matches(name.lower(), [known_name.lower() for known_name in names], 1, 0.8)
    return bool(name == "index" or is_whole_part or is_misspelled or find_list_placeholders([text]))


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True
