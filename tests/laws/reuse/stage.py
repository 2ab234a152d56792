"""Writes the files of a batch, runs its script, and collects what each seed has done."""

import json
import shutil
import sys
from pathlib import Path

from ..stage import Setup
from ..studies.stage import StudyStage
from . import harness
from .laws import Outcome
from .sources import Sources


class ReuseStage(StudyStage):
    """A stage with the user's project in one directory, and each control in another."""

    def __init__(self, directory: Path, setup: Setup) -> None:
        super().__init__(directory, setup)
        self._library = self.add_library()
        self._files: dict[Path, dict[str, bytes]] = {}  # the latest files of each project
        shutil.copy(harness.__file__, self._library)

    def run_study(self, name: str, project: Path, sources: Sources, interruption: str = "") -> dict[int, Outcome]:
        """Bring a project up to date, run its script, and return the outcome of each seed."""
        self._write_files(project, sources)
        points = {plan.seed: sources.list_points(plan)[: 2 if interruption else None] for plan in sources.plans}
        earlier_outputs = {seed: _read_outputs(project, seed) for seed in points}
        calls_path = self._library / harness.CALLS.name
        calls_path.write_text("")
        results_path = self._library / harness.RESULTS.name
        results_path.unlink(missing_ok=True)

        variables = {"LAWS_POINTS": json.dumps(points), "LAWS_INTERRUPTION": interruption}
        if sources.is_control:
            variables["LAWS_BUG"] = ""
        self._run_script(name, project, sources.make_variables() | variables)
        assert results_path.exists(), self.read_run_output()
        assert (self.poll_run() != 0) == bool(interruption), self.read_run_output()

        results = json.loads(results_path.read_text())
        calls = {seed: set() for seed in points}
        for seed, function_name, point in map(json.loads, calls_path.read_text().splitlines()):
            calls[seed].add((function_name, point))
        return {
            seed: Outcome(
                points[seed], bool(interruption), results[str(seed)], calls[seed], earlier_outputs[seed],
                _read_outputs(project, seed),
            )
            for seed in points
        }  # fmt: skip

    def _run_script(self, name: str, project: Path, variables: dict[str, str]) -> None:
        # Python would miss an edit of a module that keeps its size and falls into the same second.
        variables = variables | {"PYTHONDONTWRITEBYTECODE": "1", "PENSTOCK_EXPLAIN_REUSE": "1"}
        self._run_name = name
        self._start(name, [sys.executable, "study.py"], variables, project)
        self.wait_until(lambda: self.poll_run() is not None, "the script")
        self.wait_until(lambda: not self.living(), "the script's processes to exit", interval_s=0.2)

    def _write_files(self, project: Path, sources: Sources) -> None:
        """Write the files that differ from the project's previous version, and delete those that are gone."""
        files = sources.render_files()
        previous_files = self._files.get(project, {})
        self._files[project] = files

        for name in previous_files.keys() - files.keys():
            (project / name).unlink()
        for name, contents in files.items():
            path = project / name.replace("~", self._home.name)
            is_current = path.exists() and path.read_bytes() == contents
            if not is_current:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(contents)
        for plan in sources.plans:
            locate_outputs(project, plan.seed).mkdir(exist_ok=True)


def locate_outputs(project: Path, seed: int) -> Path:
    return project / f"seed{seed}" / "out"


def _read_outputs(project: Path, seed: int) -> dict[str, str]:
    return {path.name: path.read_text() for path in locate_outputs(project, seed).iterdir()}
