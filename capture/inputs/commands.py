"""Finds the files and environment variables that a subprocess may use. No hook sees into the subprocess itself."""

import glob
import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final, NamedTuple

from .command_imports import ModuleSearch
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
_SHELL_WORD: Final = re.compile(r"""'[^']*'|"[^"]*"|[^\s=<>|;&()'"]+""")
_VARIABLE: Final = re.compile(r"""\$\{?([A-Z]\w+)|(?:environ|environ\.get|getenv|ENV)\s*[(\[{]\s*["'](\w+)""")
_ORIGIN: Final = re.compile(r"\$\{?ORIGIN\}?")
# A program has the names of its source files for debuggers, of its logs, and of files that describe the machine.
_NOT_READ: Final = re.compile(r"\.([ch](c|h|pp|xx)?|f(or|\d\d)?|cu|rs|go|o|log)$|^/var/", re.IGNORECASE)


class _ElfReferences(NamedTuple):
    """What a compiled program or library seems to refer to."""

    libraries: list[str]
    directories: list[str]  # These include its search path for libraries.
    strings: dict[str, list[str]]  # the strings that may be paths, by their first component


def find_command_inputs(event: str, event_args: tuple[Any, ...]) -> tuple[list[str], list[str], list[str]]:
    """Return what the command of an audit event, its scripts and its programs may use.

    The result has three lists: the paths that they name, the paths at which a new library would take effect, and
    their environment variables.
    """
    directory = ""
    if event == "os.system":  # The only argument is the command.
        argv = [os.fsdecode(event_args[0])]
        shell_commands = argv
    else:  # The arguments start with the program and its argv, and end with the environment.
        argv = [*map(os.fsdecode, event_args[1])]
        shell_commands = _words_after("-c", argv)
        if event == "subprocess.Popen":
            directory = os.fsdecode(event_args[2] or "")
    environment = event_args[-1] if isinstance(event_args[-1], Mapping) else os.environ

    search = CommandSearch(argv, directory)
    search.add_command_line(shell_commands)
    search.paths += [match for pattern in search.paths if "*" in pattern for match in glob.glob(pattern)]
    search.read_scripts()
    search.add_variables()
    search.scan_programs(environment)

    if directory:
        search.paths.append(directory)
    return search.paths, search.tested_paths, sorted(search.variables)


class CommandSearch:
    """Collects what one command may use. `directory` is its working directory, or "" for that of this process.

    `module_path` has further directories from which its Python code may import.
    """

    def __init__(self, argv: list[str], directory: str, module_path: Sequence[str] = ()) -> None:
        self.paths: list[str] = []  # the paths that the command, its scripts and its programs name
        self.tested_paths: list[str] = []  # the paths at which a new library would take effect
        self.variables: set[str] = set()
        self.scripts: dict[str, str] = {}  # the texts of the user's scripts, by path
        self.modules = ModuleSearch(module_path)
        self._argv = argv
        self._directory = directory
        self._directories = [directory]  # all directories at which a relative path may start
        self._programs: dict[str, str] = {}  # the paths of the programs that are found through PATH, by name

    def add_command_line(self, shell_commands: list[str]) -> None:
        """Add the paths and the programs that the command line names. `shell_commands` are those that a shell runs."""
        # Split the arguments further, as a shell would, because an argument may be a whole shell command.
        words = [word.strip("'\"") for argument in self._argv for word in _SHELL_WORD.findall(argument[:4096])]

        # Any word may be a path: in the working directory or after a `cd`, or as a module after `-m`.
        names = dict.fromkeys([*self._argv, *words])
        self.paths += [os.path.join(self._directory, name) for name in names if 0 < len(name) < 4096]
        for target in _words_after("cd", words)[:SCRIPTS_MAX]:
            directory = os.path.join(self._directories[-1], target)
            self._directories.append(directory)
            self.paths += filter(os.path.isfile, (os.path.join(directory, word) for word in words))
        imports = [f"import {module}.__main__" for module in _words_after("-m", words)]
        for code in [*imports, *_words_after("-c", self._argv), *_words_after("-c", words)]:
            self.paths += self.modules.follow(os.fsencode(code), "", self._directories)

        self._programs = _find_programs("\n".join([" ".join(words), *shell_commands]))
        self.paths += self._programs.values()

    def read_scripts(self) -> None:
        """Read the user's scripts among the paths, and add the files and programs that they name."""
        seen = {*self.paths}
        for script_path in self.paths:  # The list grows while the scripts are read.
            if len(self.scripts) >= SCRIPTS_MAX:
                return
            text = _read_script(script_path)
            if not text:
                continue

            script_directory = os.path.dirname(script_path)
            self.scripts[script_path] = text
            self._directories.append(script_directory)
            if is_shell_script(script_path, text):
                self._programs |= _find_programs(text)

            referenced = [*_find_files(text, [self._directory, script_directory]), *self._programs.values()]
            if script_path not in self.modules.paths:
                referenced += self.modules.follow(os.fsencode(text), script_path, self._directories)
            new_paths = [path for path in referenced if path not in seen]
            self.paths += new_paths
            seen.update(new_paths)

    def add_variables(self) -> None:
        """Add the variables that the arguments and scripts mention. The place of a program in PATH counts as one."""
        for text in [*self._argv, *self.scripts.values()]:
            self.variables.update("".join(groups) for groups in _VARIABLE.findall(text))
        self.variables.update(IN_PATH + name for name in self._programs)

        all_text = "\n".join([" ".join(self._argv), *self.scripts.values()])
        if _UNSIZED_LAUNCHER.search(all_text.replace("\\\n", " ")):
            self.variables.add(JOB_SIZE)

    def scan_programs(self, environment: Mapping[Any, Any]) -> None:
        """Scan the user's compiled programs among the paths, and add the files and shared libraries that they need.

        Only the user's own libraries count. `is_data` is false for system libraries and installed packages.
        `environment` is that of the command.
        """
        search_path = _library_directories(environment, [*self._argv, *self.scripts.values()], self._directories)
        seen = {*self.paths}
        for path in self.paths:  # The list grows, since libraries need further libraries.
            program = _scan_program(path)
            # Any string in the program that names an existing file may be an input.
            referenced = [*filter(os.path.isfile, _candidate_paths(program.strings, self._directories))]

            for library in program.libraries:
                # Take every copy that the loader might choose, in LD_LIBRARY_PATH or in the program's own search path.
                copies = (find_library_file(library, directory) for directory in [*search_path, *program.directories])
                if user_copies := [copy for copy in copies if copy and is_data(copy, os.getcwd())]:
                    # Another copy could take effect later. So the library's place in LD_LIBRARY_PATH counts as a
                    # variable, and its possible paths in the program's own search path are recorded too.
                    self.variables.add(IN_LIBRARY_PATH + library)
                    self.tested_paths += [os.path.join(directory, library) for directory in program.directories]
                    referenced += user_copies

            self.paths += {*referenced} - seen
            seen.update(referenced)


def is_shell_script(path: str, text: str) -> bool:
    return path.endswith("sh") or re.match(r"#!.*sh\b", text) is not None


def _words_after(marker: str, words: Sequence[str]) -> list[str]:
    return [following for word, following in pairwise(words) if word == marker]


def _library_directories(environment: Mapping[Any, Any], texts: Sequence[str], directories: Sequence[str]) -> list[str]:
    """Return the directories that a command or its scripts may have in LD_LIBRARY_PATH.

    `texts` are the command's arguments and the texts of its scripts. A relative path, or one with an unknown start as
    in `$HERE/lib`, may begin in any of `directories`.
    """
    inherited = next((environment[key] for key in environment if os.fsdecode(key) == "LD_LIBRARY_PATH"), "")
    entries = [*filter(None, os.fsdecode(inherited).split(":"))]

    for value in re.findall(r"\bLD_LIBRARY_PATH=(.*)", "\n".join(texts)):
        entries += _guess_path_entries(value)

    # Resolve each entry in each directory, and keep the distinct results that exist.
    candidates = dict.fromkeys(os.path.join(directory, entry) for entry in entries for directory in directories)
    return [*filter(os.path.isdir, candidates)]


def _guess_path_entries(value: str) -> Iterator[str]:
    """Yield the paths that the value in a shell's assignment may stand for, without running the shell."""
    # A script may set a variable itself, so read the value both with our values of its variables and without them.
    expanded = os.path.expandvars(value)
    without_variables = re.sub(r"\$\w+", " ", value)
    paths = re.findall(r"[\w.~/+-]+", f"{expanded} {without_variables}")

    for path in [".", *paths]:  # "." stands for an entry that is wholly unknown, such as `$HERE`.
        yield os.path.expanduser(path)
        yield f"./{path}"  # `$HERE/lib` has become `/lib`, which has to be tried as a relative path too.


def _scan_program(name: str) -> _ElfReferences:
    """Return the libraries, directories and strings in one of the user's ELF files, or nothing for any other path."""
    if not os.path.isfile(name) or not is_data(path := os.path.realpath(name), os.getcwd()):
        return _ElfReferences([], [], {})
    return _scan_elf(path, stamp_in(os.stat(path)))


@lru_cache(maxsize=100)
def _scan_elf(path: str, stamp: Stamp) -> _ElfReferences:
    """Return the shared libraries, the search directories and the possible paths that an ELF file names.

    The file is not parsed, but searched for strings between null bytes. Any other kind of file gives empty results.
    `stamp` only makes the cache expire when the file changes.
    """
    text = ""
    with suppress(OSError), open(path, "rb") as file:
        if file.read(4) == b"\x7fELF":
            text = file.read(ELF_BYTES).decode("latin-1")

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
    return _ElfReferences(libraries, directories, strings)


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
    names = set[str]()
    for argv in commands:
        if _LAUNCHERS.fullmatch(argv[0]):  # The program that it starts is among the following words.
            names.update(argv[:20])
        else:
            names.add(argv[0])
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
    """Return the existing files that a script names."""
    text = re.sub(r"(?m)^[ \t]*#+ .*", "", text)  # A comment may name a file as an example.
    candidates = dict.fromkeys(re.findall(r"[\w./-]*[./][A-Za-z][\w./-]*", text))
    paths = dict.fromkeys(os.path.join(directory, candidate) for candidate in candidates for directory in directories)
    return [*filter(os.path.isfile, paths)]
