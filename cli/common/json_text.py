"""Parses JSON typed by people, which may be invalid, almost valid, or nested too deeply."""

import json
import re
from collections.abc import Callable
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...protocol.digits import parse_exactly

EXAMPLE: Final = """write for example '{"assets": [0, 1]}'"""
# The deepest nesting allowed. msgpack supports 1,024 levels, and the protocol adds a few around a value.
LEVELS_MAX: Final = 1_000
SUGGESTION_MAX: Final = 200  # The longest "did you mean" suggestion, in characters.
# The typographic quotes that word processors, phones and shells substitute for JSON's quotation marks.
_DOUBLE_QUOTES: Final = re.compile("[\u201c\u201d\u201e\u201f\u2033\uff02\u00ab\u00bb]")
_SINGLE_QUOTES: Final = re.compile("[\u2018\u2019\u201a\u201b\u2032`\u00b4]")
_TOKEN: Final = re.compile(
    r"""(?P<text>"(?:[^"\\]|\\.)*")"""
    r"""|(?P<single>'(?:[^'\\]|\\.)*')"""
    r"""|(?P<comma>,\s*(?=[\]}]))"""
    r"""|(?P<word>[^\s"'\[\]{}:,][^"'\[\]{}:,]*)""",
    re.DOTALL,
)
# Matches input that starts like a JSON object or list. Such input is reported as broken JSON even if it cannot be
# repaired.
_JSON_START: Final = re.compile(r"""[\[{\s]*[\[{]\s*["']|\{\s*[\w.-]+\s*:.*\}\Z""", re.DOTALL)
_PYTHON_LITERALS: Final = {"True": "true", "False": "false", "None": "null"}


def parse_arguments(text: str, name: str, hint: str = EXAMPLE) -> Any:
    """Parse the arguments of a job like `parse_json`, but keep the digits of their numbers for a `Decimal`."""
    return parse_json(text, name, hint, loads=parse_exactly)


def parse_json(
    text: str, name: str, hint: str = EXAMPLE, levels: int = LEVELS_MAX, loads: Callable[[str], Any] = json.loads
) -> Any:
    """Parse JSON that is nested at most `levels` deep, or raise InvalidArgument. `name` labels the input in errors."""
    try:
        # Skip a byte order mark.
        value = loads(text.removeprefix("\ufeff"))
    except RecursionError as error:
        raise _make_depth_error(name, levels) from error
    except ValueError as error:
        suggestion = repair_json(text)
        raise InvalidArgument(
            f"{name} is not JSON: {error}",
            hint if suggestion is None else f"did you mean {suggestion[:SUGGESTION_MAX]}",
        ) from error

    # Counting the brackets is a cheap upper bound, which usually saves walking through the value.
    if text.count("[") + text.count("{") > levels and _count_levels(value) > levels:
        raise _make_depth_error(name, levels)
    return value


def parse_value(text: str, name: str, hint: str) -> Any:
    """Parse a value that the user typed as JSON, or return it as a string if it is not JSON.

    Raise InvalidArgument if it looks like broken JSON. `hint` tells the user how to pass it as a string.
    """
    try:
        return parse_json(text, name)
    except InvalidArgument as error:
        # Re-raise the errors about too deep nesting, which have a RecursionError or nothing as their cause. Only the
        # other errors mean that the text is not JSON.
        if isinstance(error.__cause__, RecursionError) or error.__cause__ is None:
            raise
        suggestion = repair_json(text)
        if suggestion is None and not _JSON_START.match(_straighten_quotes(text)):
            return text
        question = "" if suggestion is None else f"did you mean {suggestion[:SUGGESTION_MAX]}? "
        raise InvalidArgument(error.message, question + hint) from error


def repair_json(text: str) -> str | None:
    """Return the JSON that the user probably meant, with corrected quotes and without trailing commas.

    Return None if `text` is something else, such as `10.0.0.1` or `[draft] call back`.
    """
    text = _straighten_quotes(text)
    # Only an object, a list or a quoted string can be repaired, so look at the first and last characters.
    if text[:1] + text[-1:] not in ("{}", "[]", '""', "''"):
        return None
    if text[0] == "[" and "," not in text and not set(text) & {'"', "'", "{"}:
        # A single word in brackets, such as [draft], is more likely text than a list whose quotes the shell removed.
        return None

    candidate = _TOKEN.sub(_repair_token, text)
    try:
        json.loads(candidate)
    except ValueError, RecursionError:
        return None
    return candidate


def _straighten_quotes(text: str) -> str:
    return _SINGLE_QUOTES.sub("'", _DOUBLE_QUOTES.sub('"', text.strip()))


def _count_levels(value: Any) -> int:
    """Return how deeply the lists and dictionaries in `value` are nested."""
    count = 0
    level = [value]
    while level := [item for item in level if isinstance(item, (list, dict))]:
        count += 1
        level = [
            item for container in level for item in (container.values() if isinstance(container, dict) else container)
        ]
    return count


def _make_depth_error(name: str, levels: int) -> InvalidArgument:
    return InvalidArgument(
        f"{name} is nested more than {levels} levels deep",
        "reduce the nesting of lists and dictionaries",
    )


def _repair_token(match: re.Match[str]) -> str:
    """Convert one token of almost valid JSON, matched by `_TOKEN`, to valid JSON.

    A single-quoted string gets double quotes, and a trailing comma is dropped. A bare word is kept if it is valid JSON,
    translated if it is True, False or None, and quoted otherwise. A double-quoted string is kept.
    """
    kind = match.lastgroup
    token = match[0]
    if kind == "single":
        # Strip the quotes and undo the backslash escapes.
        return json.dumps(re.sub(r"\\(.)", r"\1", token[1:-1]), ensure_ascii=False)
    if kind == "comma":
        return ""
    if kind == "word":
        word = token.rstrip()
        try:
            json.loads(word)
            return token
        except ValueError:
            return _PYTHON_LITERALS.get(word) or json.dumps(word, ensure_ascii=False)
    return token
