"""Finds the files and environment variables that a subprocess may use. No hook sees into the subprocess itself."""

import glob
import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

from .origins import is_data
from .record import IN_LIBRARY_PATH, IN_PATH, JOB_SIZE, Stamp, find_library_file, stamp_in

SCRIPT_BYTES: Final = 256 << 10
SCRIPTS_MAX: Final = 50
ELF_BYTES: Final = 16 << 20  # Linkers put the names of the needed libraries near the start of a file.
# The files with these endings are scripts or settings, whose text may name further files.
_SCRIPTS: Final = re.compile(r"\.((ba)?sh|py|[rR]|jl|m|pl|awk|gp|tex|inp?|nml|cfg|conf|ini|toml|ya?ml)$")
# After these words, any word of a shell command may name a program.
_LAUNCHERS: Final = re.compile(r"(.*/)?(mpiexec|mpirun|srun|env|nice|time|timeout|exec|taskset|do|then|else|if)|\w+=.*")
# This matches a launcher that is not told how many ranks to start.
_UNSIZED_LAUNCHER: Final = re.compile(
    r"(?m)^[^#\n]*?\b(?:mpiexec|mpirun|srun)(?:\.\w+)?\s"
    r"(?![^;&|\n]*(?<!\S)(?:-np?[\s\d]|--(?:np?|ntasks)[\s=]|--version))"
)
_IMPORT: Final = re.compile(r"^\s*(?:from|import)\s+([\w.]+)", re.MULTILINE)
_VARIABLE: Final = re.compile(r"""\$\{?([A-Z]\w+)|(?:environ|environ\.get|getenv|ENV)\s*[(\[{]\s*["'](\w+)""")
_ORIGIN: Final = re.compile(r"\$\{?ORIGIN\}?")
# A program has the names of its source files for debuggers, of its logs, and of files that describe the machine.
_NOT_READ: Final = re.compile(r"\.([ch](c|h|pp|xx)?|f(or|\d\d)?|cu|rs|go|o|log)$|^/var/", re.IGNORECASE)

# The libraries of a program, the directories that include its search path, and its strings by their first component.
_ElfReferences = tuple[list[str], list[str], dict[str, list[str]]]


def find_command_inputs(event: str, event_args: tuple[Any, ...]) -> tuple[list[str], list[str], list[str]]:
    """Return what the command of an audit event, its scripts and its programs may use.

    The result has three lists: the paths that they name, the paths at which a new library would take effect, and
    their environment variables.
    """
    # The event's arguments are (command,) for `os.system`, and otherwise start with the program and its argv. Split the
    # words further, as a shell would, because a word may be a whole shell command.
    argv = [*map(os.fsdecode, event_args[:1] if event == "os.system" else event_args[1])]
    directory = os.fsdecode(event_args[2] or "") if event == "subprocess.Popen" else ""
    parts = [
        part.strip("'\"") for word in argv for part in re.findall(r"""'[^']*'|"[^"]*"|[^\s=<>|;&()'"]+""", word[:4096])
    ]

    # Any word may be a path: in the working directory or after a `cd`, as a glob, or as a module after `-m`.
    paths = [os.path.join(directory, word) for word in dict.fromkeys([*argv, *parts]) if 0 < len(word) < 4096]
    directories = [directory]
    for cd_target in [after for word, after in pairwise(parts) if word == "cd"][:SCRIPTS_MAX]:
        directories.append(os.path.join(directories[-1], cd_target))
        paths += filter(os.path.isfile, (os.path.join(directories[-1], part) for part in parts))
    paths += [match for pattern in paths if "*" in pattern for match in glob.glob(pattern)]
    modules = [after.replace(".", "/") for word, after in pairwise(parts) if word == "-m"]
    paths += [os.path.join(directory, module + ending) for module in modules for ending in (".py", "/__main__.py")]

    # Add the programs that are found through PATH.
    shell_commands = argv if event == "os.system" else [after for word, after in pairwise(argv) if word == "-c"]
    programs = _find_programs("\n".join([" ".join(parts), *shell_commands]))
    paths += programs.values()

    # Read the user's scripts among these paths, and add the files and programs that they name.
    texts = [*argv]
    seen = {*paths}
    for name in paths:  # The list grows while the scripts are read.
        if len(texts) - len(argv) < SCRIPTS_MAX and (text := _read_script(name)):
            texts.append(text)
            directories.append(os.path.dirname(name))
            programs |= _find_programs(text) if name.endswith("sh") or re.match(r"#!.*sh\b", text) else {}
            referenced = [*_find_files(text, [directory, os.path.dirname(name)]), *programs.values()]
            paths += (new_names := [path for path in referenced if path not in seen])
            seen.update(new_names)

    # Collect the variables that the arguments and scripts mention. The place of each program in PATH counts as a
    # variable too.
    variables = {"".join(groups) for text in texts for groups in _VARIABLE.findall(text)}
    variables.update(IN_PATH + name for name in programs)
    if _UNSIZED_LAUNCHER.search("\n".join([" ".join(argv), *texts[len(argv) :]]).replace("\\\n", " ")):
        variables.add(JOB_SIZE)

    # Scan the user's compiled programs for the files and shared libraries that they need.
    search_path = _library_directories(
        event_args[-1] if isinstance(event_args[-1], Mapping) else os.environ, texts, directories
    )
    tested_paths = []
    for name in paths:  # The list grows again, since libraries need further libraries.
        libraries, embedded_path, strings = _scan_program(name)
        referenced = [*filter(os.path.isfile, _candidate_paths(strings, directories))]
        for library in libraries:
            copies = (find_library_file(library, library_dir) for library_dir in [*search_path, *embedded_path])
            if user_copies := [copy for copy in copies if copy and is_data(copy, os.getcwd())]:
                variables.add(IN_LIBRARY_PATH + library)
                tested_paths += [os.path.join(library_dir, library) for library_dir in embedded_path]
                referenced += user_copies
        paths += {*referenced} - seen
        seen.update(referenced)

    return [*paths, *filter(None, [directory])], tested_paths, sorted(variables)


def _library_directories(environment: Mapping[Any, Any], texts: Sequence[str], directories: Sequence[str]) -> list[str]:
    """Return the directories that a command or its scripts may have in LD_LIBRARY_PATH.

    An unknown start of a path, as in `$HERE/lib`, may stand for any of the directories in `directories`.
    """
    inherited = next((environment[key] for key in environment if os.fsdecode(key) == "LD_LIBRARY_PATH"), "")
    entries = [*filter(None, os.fsdecode(inherited).split(":"))]

    # Also take the words of each assignment in `texts`, both with their variables expanded and without them.
    for value in re.findall(r"\bLD_LIBRARY_PATH=(.*)", "\n".join(texts)):
        without_variables = re.sub(r"\$\w+", " ", value)
        for word in [".", *re.findall(r"[\w.~/+-]+", f"{os.path.expandvars(value)} {without_variables}")]:
            entries += os.path.expanduser(word), f"./{word}"

    # Resolve each entry in each directory, and keep the distinct results that exist.
    return [
        *filter(
            os.path.isdir,
            dict.fromkeys(os.path.join(directory, entry) for entry in entries for directory in directories),
        )
    ]


def _scan_program(name: str) -> _ElfReferences:
    """Return the libraries, directories and strings in one of the user's ELF files, or nothing for any other path."""
    if not os.path.isfile(name) or not is_data(path := os.path.realpath(name), os.getcwd()):
        return [], [], {}
    return _scan_elf(path, stamp_in(os.stat(path)))


@lru_cache(maxsize=100)
def _scan_elf(path: str, stamp: Stamp) -> _ElfReferences:
    """Return the shared libraries, the search directories and the possible paths that an ELF file names.

    The file is not parsed, but searched for strings between null bytes. Any other kind of file gives empty results.
    `stamp` only makes the cache expire when the file changes.
    """
    text = ""
    with suppress(OSError), open(path, "rb") as file:
        text = file.read(ELF_BYTES).decode("latin-1") if file.read(4) == b"\x7fELF" else ""

    # Find the directories of search paths, in which $ORIGIN stands for the file's own directory.
    entries = ":".join(re.findall(r"\0((?:[/.]|\$\{?ORIGIN)[ -~]*)(?=\0)", text)).split(":")
    directories = [
        _ORIGIN.sub(lambda _: os.path.dirname(path), entry) for entry in dict.fromkeys(entries)
        if _ORIGIN.match(entry) or os.path.isdir(entry)
    ]  # fmt: skip

    # Group the strings that may be paths by their first component.
    strings: dict[str, list[str]] = {}
    for string in {*re.findall(r"\0(?:\./)?([A-Za-z0-9./][\w./+-]{3,200})(?=\0)", text, re.ASCII)}:
        if not _NOT_READ.search(string):
            strings.setdefault(string.partition("/")[0], []).append(string)
    libraries = re.findall(r"\0(lib[\w.+-]+\.so[.\d]*)(?=\0)", text)
    return libraries, directories, strings


def _candidate_paths(strings: Mapping[str, list[str]], directories: Sequence[str]) -> Iterator[str]:
    """Yield the strings that may be paths. A program has too many strings to ask the file system about each."""
    if strings:
        for directory in {*directories}:
            with suppress(OSError):
                for start in ["", "..", *os.listdir(directory or ".")]:
                    yield from (os.path.join(directory, string) for string in strings.get(start, ()))


def _find_programs(text: str) -> dict[str, str]:
    """Return the programs that some shell commands find through PATH, with their paths."""
    commands = filter(None, map(str.split, re.split(r"[;&|()`\n]", text[:SCRIPT_BYTES])))
    names = {name for argv in commands for name in argv[: 20 if _LAUNCHERS.fullmatch(argv[0]) else 1]}
    return {name: path for name in sorted(names) if re.fullmatch(r"\w[\w.+-]*", name) and (path := shutil.which(name))}


def _read_script(name: str) -> str:
    """Return the text of one of the user's scripts, or "" for any other path."""
    with suppress(OSError, ValueError):
        is_small = os.path.isfile(name) and os.path.getsize(name) <= SCRIPT_BYTES
        if is_small and is_data(os.path.abspath(name), os.getcwd()):
            with open(name, "rb") as file:
                if (start := file.read(2)) == b"#!" or _SCRIPTS.search(name):
                    return os.fsdecode(start + file.read())
    return ""


def _find_files(text: str, directories: Sequence[str]) -> list[str]:
    """Return the existing files that a script names or imports."""
    modules = (name.replace(".", "/") + ending for name in _IMPORT.findall(text) for ending in (".py", "/__init__.py"))
    candidates = dict.fromkeys([*re.findall(r"[\w./-]*[./][A-Za-z][\w./-]*", text), *modules])
    paths = dict.fromkeys(os.path.join(directory, candidate) for candidate in candidates for directory in directories)
    return [*filter(os.path.isfile, paths)]
