"""Runs a script with Penstock and with a control that does not use Penstock, and compares the answers.

A script writes `Pool(...)` where it creates its executor, and each run replaces that with a real executor. The executor
has one worker unless the script passes `max_workers`. A script that never mentions `Pool(` gets `ENDING` appended.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

LIMIT_S = 120
SCRIPT = "script.py"
ENDING = """
if __name__ == "__main__":
    with Pool() as pool:
        print(list(pool.map(work, range(3))))
"""
LOOP = """
import concurrent.futures

class Loop(concurrent.futures.Executor):
    def __init__(self, initializer=None, initargs=(), **ignored):
        if initializer:
            initializer(*initargs)

    def submit(self, function, /, *args, **kwargs):
        future = concurrent.futures.Future()
        future.set_result(function(*args, **kwargs))
        return future
"""
STANDARD = "import concurrent.futures, multiprocessing"
EXECUTORS = {  # The lines that precede the script, and the replacement for `Pool(`.
    "fork": (STANDARD, "concurrent.futures.ProcessPoolExecutor(mp_context=multiprocessing.get_context('fork'), "),
    "spawn": (STANDARD, "concurrent.futures.ProcessPoolExecutor(mp_context=multiprocessing.get_context('spawn'), "),
    "loop": (LOOP, "Loop("),
    "local": ("import penstock", "penstock.Executor.local("),
    "study": ("import penstock", "penstock.Executor.local('study', "),
}
COUNTING_LINE = re.compile(r"^penstock: \S+: [\d,]+ reused, ([\d,]+) (?:to )?run\b.*\n?", re.MULTILINE)


@dataclass(frozen=True)
class Output:
    """What a script or a notebook cell has printed."""

    stdout: str
    stderr: str

    @property
    def computed(self) -> int:
        """The number of calls that were not reused, according to the counting lines."""
        counts: dict[str, int] = {}
        for line in COUNTING_LINE.finditer(self.stderr):
            numbers = re.findall(r", ([\d,]+) (?:to run|run|failed|not finished)", line[0])
            before = 0 if " in total" in line[0] else counts.get(line[0].split()[1], 0)
            counts[line[0].split()[1]] = before + sum(int(number.replace(",", "")) for number in numbers)
        assert counts, f"no line counts the reused calls:\n{self.stderr}"
        return sum(counts.values())

    @property
    def warnings(self) -> str:
        """Everything on stderr except the counting lines."""
        return COUNTING_LINE.sub("", self.stderr)


def write_files(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(textwrap.dedent(text))


def files_containing(secret: bytes, directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and secret in path.read_bytes()]


def source_for(executor: str, script: str, options: str = "") -> str:
    """Return the source of a script that uses one of `EXECUTORS`, with further `options` such as "files=[]"."""
    header, call = EXECUTORS[executor]
    script = textwrap.dedent(script) + ("" if "Pool(" in script else ENDING)
    workers = "" if "max_workers" in script else "max_workers=1, "
    options += ", " * bool(options)
    before, future, script = script.rpartition("from __future__ import annotations\n")  # This line has to be first.
    return before + future + header + "\n" + re.sub(r"\bPool\(", call + workers + options, script)


def run_python(
    words: Sequence[str], directory: Path, environment: Mapping[str, str], python: str | Path = sys.executable
) -> Output:
    """Run Python in a directory and return its output. Fail if it fails or hangs."""
    # Without bytecode files, each run would compile Penstock and the libraries again.
    environment = {name: value for name, value in environment.items() if name != "PYTHONDONTWRITEBYTECODE"}
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([python, *words], cwd=directory, env=environment, start_new_session=True, **pipes) as process:
        try:
            stdout, stderr = process.communicate(timeout=LIMIT_S)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)  # The workers of the standard executor would outlive the script.
            raise
    assert process.returncode == 0, f"the run in {directory} failed:\n{stdout}{stderr}"
    return Output(stdout, stderr)


class Comparison:
    """A comparison of `Executor.local()` with `ProcessPoolExecutor`. Each run has a directory of its own."""

    def __init__(
        self, directory: Path, python: str | Path = sys.executable, environment: Mapping[str, str] = os.environ
    ) -> None:
        self.directory, self.python, self.environment = directory, python, environment

    def __call__(self, script: str, files: Mapping[str, str] = {}, arguments: Sequence[str] = ()) -> None:
        """Check that fork, spawn and Penstock print the same, and that Penstock does not warn."""
        fork, spawn = (self.run(control, script, files, arguments).stdout for control in ("fork", "spawn"))
        assert fork.strip(), "the script prints nothing"
        assert fork == spawn, f"the controls disagree:\nfork:  {fork}spawn: {spawn}"
        ours = self.run("local", script, files, arguments)
        assert ours.stdout == fork, f"the answers differ:\ncontrol:  {fork}Penstock: {ours.stdout}{ours.stderr}"
        assert not ours.stderr, f"the answer is right, but Penstock warns:\n{ours.stderr}"

    def run(self, executor: str, script: str, files: Mapping[str, str] = {}, arguments: Sequence[str] = ()) -> Output:
        write_files(self.directory / executor, {**files, SCRIPT: source_for(executor, script)})
        return run_python([SCRIPT, *arguments], self.directory / executor, self.environment, self.python)


class Study:
    """Two copies of a project that get the same changes. One uses a study directory, and the other a plain loop."""

    def __init__(self, directory: Path) -> None:
        self.ours, self.control = directory / "with-penstock", directory / "with-a-loop"
        self.libraries = directory / "site-packages"
        self.arguments: list[str] = []
        self.options = ""  # further options of the executors in the script that `create` writes
        self.environment = dict(os.environ)
        self.ours.mkdir()
        self.control.mkdir()

    def create(self, script: str, files: Mapping[str, str] = {}) -> None:
        write_files(self.ours, {**files, SCRIPT: source_for("study", script, self.options)})
        write_files(self.control, {**files, SCRIPT: source_for("loop", script, self.options)})

    def start(self, script: str, files: Mapping[str, str] = {}, calls: int = 3) -> None:
        """Create the project and run it twice. The second run must compute nothing."""
        self.create(script, files)
        self.check(computed=calls)
        self.check(computed=0)

    def check(self, computed: int) -> Output:
        """Run both copies. Check the answers, the number of calls that ran, and that Penstock does not warn."""
        ours = self.compare()
        assert ours.computed == computed, f"{computed} calls should have run:\n{ours.stderr}"
        assert not ours.warnings, f"the answer is right, but Penstock warns:\n{ours.warnings}"
        return ours

    def compare(self) -> Output:
        """Run both copies, and check that they print the same and leave the same files."""
        control, ours = self.run(self.control), self.run(self.ours)
        assert control.stdout.strip(), "the script prints nothing"
        assert ours.stdout == control.stdout, (
            f"the answers differ:\ncontrol:  {control.stdout}Penstock: {ours.stdout}{ours.stderr}"
        )
        differing = {name for name, _ in _contents(self.ours) ^ _contents(self.control)}
        assert not differing, f"these files differ from the control's files: {sorted(differing)}\n{ours.stderr}"
        return ours

    def run(self, copy: Path) -> Output:
        # Python would use the old bytecode of a module that was edited within a second and has kept its size.
        for cache in [*copy.rglob("__pycache__"), *self.libraries.rglob("__pycache__")]:
            shutil.rmtree(cache)
        return run_python([SCRIPT, *self.arguments], copy, self.environment)

    def change(self, action: Callable[[Path], object]) -> None:
        """Call a function with the directory of each copy."""
        action(self.ours)
        action(self.control)

    def write(self, name: str, text: str) -> None:
        self.change(lambda copy: write_files(copy, {name: text}))

    def remove(self, name: str) -> None:
        self.change(lambda copy: (copy / name).unlink())

    def edit(self, old: str, new: str, name: str = SCRIPT) -> None:
        assert old in (self.ours / name).read_text()
        self.change(lambda copy: (copy / name).write_text((copy / name).read_text().replace(old, new)))

    def prepare(self, code: str) -> None:
        """Run code that creates data files, and give both copies the same bytes."""
        scratch = self.ours.with_name("prepared")
        scratch.mkdir()
        run_python(["-c", textwrap.dedent(code)], scratch, self.environment)
        self.change(lambda copy: shutil.copytree(scratch, copy, dirs_exist_ok=True))
        shutil.rmtree(scratch)

    def install(self, name: str, version: str, source: str, requires: Iterable[str] = ()) -> None:
        """Install or upgrade a library of one module, with the metadata that pip would leave."""
        for old in self.libraries.glob(f"{name}-*.dist-info"):
            shutil.rmtree(old)
        info = f"{name}-{version}.dist-info"
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        files = {
            f"{name}/__init__.py": source,
            f"{info}/METADATA": metadata + "".join(f"Requires-Dist: {each}\n" for each in requires),
            f"{info}/INSTALLER": "pip\n",
        }
        files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in [*files, f"{info}/RECORD"])
        write_files(self.libraries, files)
        paths = [str(self.libraries), os.environ.get("PYTHONPATH")]
        self.environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))


def _contents(copy: Path) -> set[tuple[str, bytes]]:
    """Return the names and contents of a project's files. Logs are left out, because a reused call adds nothing."""
    names = [path.relative_to(copy) for path in copy.rglob("*") if path.is_file() and path.suffix != ".log"]
    return {
        (str(name), (copy / name).read_bytes())
        for name in names
        if not {"study", "__pycache__", SCRIPT} & {*name.parts}
    }
