"""Lists the words of a shell script that may name files, with the variables filled in whose values are evident."""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from .computed_names import UNKNOWN_PART

# In comments, in arithmetic and in the patterns of `case`, an asterisk is no glob.
_COMMENT_OR_ARITHMETIC: Final = re.compile(r"(?m)(?:^|(?<=\s))#.*|\$?\(\(.*?\)\)")
_CASE: Final = re.compile(r"(?s)\bcase\b.*?\besac\b")
_CASE_PATTERN: Final = re.compile(r"(\bin\s|;;)[^)]*\)")
_SUBSTITUTION: Final = re.compile(r"\$\([^()]*\)")
_QUOTED_SUBSTITUTION: Final = re.compile(f'"({_SUBSTITUTION.pattern})"')
_WORD: Final = re.compile(r"""(?:(>>?)\s*)?((?:'[^']*'|"[^"]*"|\$\{[^}]*\}|[^\s<>|;&()`'"])+)""")
_PART: Final = re.compile(r"""'([^']*)'|\$(\d|[A-Za-z_]\w*)|\$\{(\w+)\}|(")|(\$(?:\{[^}]*\}|[@*])?)""")
_ASSIGNMENT: Final = re.compile(r"([A-Za-z_]\w*)=")


class Word(NamedTuple):
    """A word without its quotes. `redirection` is the `>` or `>>` before it, or ""."""

    text: str
    redirection: str = ""
    is_glob: bool = False


def list_words(script: str, arguments: Sequence[str], environment: Mapping[str, str]) -> Iterator[Word]:
    """Yield the words of a script, as far as they are known without running it. `arguments` start with its `$0`."""
    variables = {**environment, **{str(number): argument for number, argument in enumerate(arguments)}}
    for redirection, word in _split(script):
        assignment = _ASSIGNMENT.match(word)
        text = _expand(word[assignment.end() :] if assignment else word, variables)
        if assignment:
            variables.pop(assignment[1], None)
        if assignment and text:
            variables[assignment[1]] = text
        if text:
            has_wildcard = any(character in text for character in "*?")
            yield Word(text, redirection, is_glob=has_wildcard and not word.endswith(("'", '"')))


@lru_cache(maxsize=100)
def _split(script: str) -> list[tuple[str, str]]:
    """Return each word of a script with the redirection before it."""
    script = _COMMENT_OR_ARITHMETIC.sub("$ ", script)
    script = _CASE.sub(lambda case: _CASE_PATTERN.sub(" ", case[0]), script)
    words = _WORD.findall(_QUOTED_SUBSTITUTION.sub(r"\1", script))

    # These words have been split at each `$(...)`. Add the whole ones.
    whole_words = _WORD.findall(_SUBSTITUTION.sub("${}", script))
    return words + [(redirection, word) for redirection, word in whole_words if "${}" in word]


def _expand(word: str, variables: Mapping[str, str]) -> str:
    """Return a word as the shell would pass it, with UNKNOWN_PART for all that is more than a known variable."""

    def replace(part: re.Match[str]) -> str:
        quoted, name, braced_name, double_quote, _ = part.groups()
        if quoted is not None or double_quote:
            return quoted or ""
        return variables.get(name or braced_name, UNKNOWN_PART)

    return _PART.sub(replace, re.sub(r"^~/", "$HOME/", word))
