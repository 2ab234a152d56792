"""Installs a revision of this repository so that it can run alongside another revision."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import venv
from pathlib import Path
from typing import Any

from .cases import CannotMeasure, Case

STOP_S = 30.0  # Seconds that a benchmark gets after SIGTERM to stop its broker and its clients.
RUN_S = 300.0
LINK = "penstock.pth"


class Revision:
    """The code of a revision, and an environment in which `import penstock` imports it."""

    def __init__(self, name: str, code: Path, folder: Path) -> None:
        """Create the environment inside `folder`, so that the caller can easily delete it. `name` labels the output."""
        self.name = name
        self._folder = folder
        # The root of the repository is the package, so a symlink named `penstock` is enough to install it. Both
        # revisions use the libraries of the current environment. Python ignores .pth files in directories that were
        # added by a .pth file, so the Penstock that is installed in the current environment is not imported.
        links = folder / "links"
        links.mkdir(parents=True)
        (links / "penstock").symlink_to(code.absolute(), target_is_directory=True)
        venv.EnvBuilder(symlinks=True).create(folder / "venv")
        packages = [place for place in sys.path if Path(place).name in ("site-packages", "dist-packages")]
        (own,) = (folder / "venv" / "lib").glob("python*/site-packages")
        (own / LINK).write_text("".join(f"{place}\n" for place in [str(links), *packages]), encoding="utf-8")
        # MPI from PyPI is outside site-packages, and is looked up beside the interpreter.
        for file in (*Path(sys.prefix).glob("bin/mpiexec"), *Path(sys.prefix).glob("bin/hydra_*")):
            (folder / "venv" / "bin" / file.name).symlink_to(file)
        self._python = str(folder / "venv" / "bin" / "python")
        self._check()

    def _check(self) -> None:
        code = "import penstock.cli.main; print(penstock.__file__)"
        tried = subprocess.run(
            [self._python, "-c", code], cwd=self._folder, capture_output=True, text=True, check=False
        )
        if tried.returncode:
            why = tried.stderr.strip().splitlines()[-1:] or ["it printed no error"]
            raise CannotMeasure(
                f"{self.name} cannot be run: {why[0]}; install what it needs into this environment, too"
            )
        if not Path(tried.stdout.strip()).is_relative_to(self._folder / "links"):
            raise CannotMeasure(f"{self.name} would run the code in {tried.stdout.strip()}: unset PYTHONPATH")

    def bench(self, name: str, case: Case) -> dict[str, Any]:
        """Run a case on this revision and return the row that it prints. Raises CannotMeasure if the run fails."""
        measured = case.bench_case or name
        command = [self._python, "-m", "penstock.cli", "--json", "bench", "--cases", measured, *case.arguments]
        if case.program:
            command = [self._python, "-P", str(Path(__file__).with_name(case.program)), *case.arguments]
        quiet = {name: value for name, value in os.environ.items() if not name.startswith(("PENSTOCK_", "PYTHONPATH"))}
        quiet.pop("PYTHONDONTWRITEBYTECODE", None)  # Otherwise, only the working tree would have compiled modules.
        for library in Path(sys.prefix).glob("lib/libmpi.*[0-9]*"):
            quiet.setdefault("MPI4PY_LIBMPI", str(library))
        with subprocess.Popen(
            command, cwd=self._folder, env=quiet, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                out, errors = process.communicate(timeout=RUN_S)
            except BaseException:
                _end(process)
                raise
        if process.returncode or not out.strip():
            raise CannotMeasure(f"{self.name} could not measure {name!r}: {errors.strip() or 'it printed nothing'}")
        row: dict[str, Any] = json.loads(out.splitlines()[-1])
        return row


def _end(process: subprocess.Popen[str]) -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.communicate(timeout=STOP_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()


def checked_out(repository: Path, revision: str, folder: Path) -> tuple[str, Path]:
    """Copy the files of `revision` into `folder`, and return the commit's title and the path of the files.

    Raises CannotMeasure if the revision does not exist or the repository has no Git history.
    """
    if shutil.which("git") is None:
        raise CannotMeasure("git is not installed: without it there is no other revision to compare with")
    if _git(repository, "rev-parse", "--git-dir") is None:
        raise CannotMeasure(f"{repository} is no git repository: clone it, a copy of the files has no history")
    commit = _git(repository, "rev-parse", "--verify", "--quiet", "--end-of-options", f"{revision}^{{commit}}")
    if commit is None:
        shallow = _git(repository, "rev-parse", "--is-shallow-repository") == "true"
        hint = "git fetch --unshallow" if shallow else "git fetch --all --tags, or look at git log --oneline"
        raise CannotMeasure(f"this clone has no revision {revision!r}; try: {hint}")
    code = folder / "code"
    code.mkdir(parents=True)
    packed = folder / "code.tar"
    with packed.open("wb") as file:
        subprocess.run(["git", "archive", "--format=tar", commit], cwd=repository, stdout=file, check=True)
    with tarfile.open(packed) as archive:
        archive.extractall(code)
    packed.unlink()
    title = _git(repository, "log", "-1", "--format=%h %s", commit)
    return f"{title}", code


def _git(repository: Path, *arguments: str) -> str | None:
    """Run git and return its output, or None if it fails."""
    done = subprocess.run(["git", *arguments], cwd=repository, capture_output=True, text=True, check=False)
    return None if done.returncode else done.stdout.strip()
