"""Reads the `setup` of `Executor.cluster` without running it, since it may work only on the nodes.

On a login node, a command such as `rm -r $SLURM_TMPDIR/*` could even do harm. The nodes add the files that `setup` has
really loaded to the records of calls. Links and variables are compared here, because they may differ between machines.
"""

import ast
import glob
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from string import Template
from typing import Final

from ...capture.code.script import script_texts, top_level
from ...capture.code.variables import digest_of_text
from ...common.warnings import warn_once
from ...sources.ambient import VOLATILE

# This matches a file that is read with `source`, or the name and the value of an assignment.
_STEP: Final = re.compile(r"(?:^|[\s;&])(?:(?:source|\.)\s+([^\s;&]+)|(\w+)=([^\s;&]*))")
_INSERTED: Final = re.compile(r"[$<]\((?:cat\s+|<\s*)(?!/(?:proc|sys|etc)/)([^\s|)]+)")  # as in $(cat version)
# This matches the pattern in `for each in env.d/*.sh; do source $each; done`.
_LOOP: Final = re.compile(
    r"""\bfor (\w+) in (?!/etc/)([^\s;]+)(?:(?!\bdone\b).)*?\s(?:source|\.) \S*\$\{?\1\b""", re.DOTALL
)
_EXTENDED: Final = re.compile(r"\b(\w*PATH)=\S*?\$\{?\1\b")  # as in PATH=/opt/bin:$PATH
_READS: Final = re.compile(r"(?:os\.)?(?:environ\[|environ\.get\(|getenv\()'(\w+)'")


def digest_of_setup(setup: str) -> str:
    """Return the digest of some shell commands, of the files that they `source`, and of the variables that they use."""
    full_text = "\n".join(_expand_sourced(setup, dict(os.environ), set()))
    # Take the variables that `setup` itself uses, but from the sourced files only those in their `export` lines.
    # Files such as a virtual environment's `activate` also test many variables that do not matter.
    used_names = re.findall(r"\$\{?(\w+)", "\n".join([setup, *re.findall(r"(?m)^export \w+=.*", full_text)]))
    # Leave out variables that differ in every session, and search paths that `setup` only extends.
    values = [
        os.environ.get(name)
        for name in used_names
        if not VOLATILE.match(name) and name not in _EXTENDED.findall(full_text)
    ]
    return digest_of_text(repr([full_text, values])).hex()


def warn_of_early_reads(setup: str) -> None:
    """Warn about each variable that `setup` may set, but that the script reads or sets itself."""
    full_text = "\n".join(_expand_sourced(setup, dict(os.environ), set()))
    for text in script_texts():
        with suppress(SyntaxError, ValueError):  # A notebook's cell may have a mistake.
            tree = ast.parse(text)
            for name in _find_assigned_variables(tree):
                # A search path that `setup` only extends is no conflict.
                if name not in _EXTENDED.findall(full_text) and re.search(rf"\b{name}=", full_text):
                    warn_once(
                        f"both the script and `setup` set {name}: calls get the script's value only once it changes"
                    )

            for name in _find_read_variables(tree):
                # `module load` may set any variable that is missing here, except those that differ in every session.
                may_be_loaded = "module " in full_text and name not in os.environ and not VOLATILE.match(name)
                if may_be_loaded or re.search(rf"\b{name}=", full_text):
                    warn_once(f"the script reads {name} without `setup`, which applies only inside the calls")


def _find_assigned_variables(tree: ast.Module) -> Iterator[str]:
    """Yield the name in each assignment to `os.environ[NAME]`, anywhere in a script."""
    for node in ast.walk(tree):
        if isinstance(getattr(node, "ctx", None), ast.Store) and (match := _READS.match(ast.unparse(node))):
            yield match[1]


def _find_read_variables(tree: ast.Module) -> Iterator[str]:
    """Yield the name of each environment variable that a script reads outside its functions and classes."""
    for node in top_level(tree):
        is_read = isinstance(node, ast.Call) or (isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load))
        if is_read and (match := _READS.match(ast.unparse(node))):
            yield match[1]


def _expand_sourced(text: str, variables: dict[str, str], seen: set[str]) -> Iterator[str]:
    """Yield some shell commands, the contents of the files that they read, and the targets of links that they assign.

    Files are followed recursively. The commands' assignments are added to `variables`, and the visited files to `seen`.
    """
    yield text
    # Expand the search paths that the text extends as if they were empty, because they differ between shells.
    blank_search_paths = dict.fromkeys(_EXTENDED.findall(text), "")
    # Besides `source`, the text may read files with `$(cat FILE)` or in a loop over a pattern.
    files = [*_INSERTED.findall(text), *(pattern for _, pattern in _LOOP.findall(text))]
    # Each step has either a file to read, or the name and the value of an assignment.
    for file, name, value in [*_STEP.findall(text), *((pattern, "", "") for pattern in files)]:
        expanded = _expand_word(file or value, variables | blank_search_paths)
        if name:
            variables[name] = expanded[:4096]
            yield from _list_link_targets(expanded)
        if file:
            for path in sorted(glob.glob(expanded)) or [expanded]:
                if path not in seen and os.path.isfile(path) and os.access(path, os.R_OK):
                    seen.add(path)
                    yield from _expand_sourced(os.fsdecode(Path(path).read_bytes()), variables, seen)


def _list_link_targets(value: str) -> Iterator[str]:
    """Yield a comment with the real path for each path in a variable's value that goes through a symbolic link."""
    for path in value.split(os.pathsep):
        is_path = "/" in path and "\0" not in path
        if is_path and (target := os.path.realpath(path)) != os.path.abspath(path):
            yield f"# {target}"


def _expand_word(word: str, variables: dict[str, str]) -> str:
    """Remove the quotation marks from a word of the shell, and expand its variables and its `~`."""
    return os.path.expanduser(Template(re.sub("[\"']", "", word)).safe_substitute(variables))
