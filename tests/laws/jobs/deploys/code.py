"""Writes the releases of the tasks module, and puts them where the pools find them."""

from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from penstock.compute.tasks.task import Task

from .plan import NEW, OLD, PARAMETERS, DeployPlan
from .work import Work

MODULE = QUEUE = "deployed"
MISSING_MODULE = "missing_library"  # A broken release imports this module.
TEMPLATE = """\
import penstock
from laws.jobs.deploys.work import Work

WORK = {work!r}


@penstock.task(queue={queue!r}, name="work", **{options!r})
{function}
"""
PLAIN = "def work({parameters}):\n    return WORK.run([n])[0]"
FUNCTIONS = {
    "plain": PLAIN,
    "threads": PLAIN,
    "async": "async def work({parameters}):\n    return await WORK.run_async(n)",
    "collective": "def work(comm, {parameters}):\n    return WORK.run([n], comm)[0]",
    "batch": "def work(jobs):\n    return WORK.run([job['n'] for job in jobs])",
    "mpi_batch": "def work(comm, jobs):\n    return WORK.run([job['n'] for job in jobs])",
}


def format_module(plan: DeployPlan, release: str) -> str:
    """Return the source of a release."""
    default = "" if plan.required else "=1"
    parameters = ", ".join(["n", *(name + default for name in PARAMETERS[plan.deploy][release])])
    work = Work(release, plan.work_s, plan.has_retries)
    options = plan.options | {"max_failures": plan.attempts, "time_limit": None}
    function = FUNCTIONS[plan.kind].format(parameters=parameters)
    source = TEMPLATE.format(work=work, queue=QUEUE, options=options, function=function)
    if plan.is_broken and release == NEW:
        source += f"\n\nimport {MISSING_MODULE}\n"
    return source


class Installation:
    """The code on the pools' disk. The pools work in the directory `current`, which starts with the old release."""

    def __init__(self, plan: DeployPlan, directory: Path) -> None:
        self._plan = plan
        self._directory = directory
        self.current = directory / "current"
        if plan.layout == "link":
            self.current.symlink_to(self._write(OLD, OLD))
        else:
            self._write(OLD, self.current.name)

    def install_new_release(self) -> None:
        if self._plan.layout == "edited":
            self._write(NEW, self.current.name)
        elif self._plan.layout == "link":
            link = self._directory / "next"
            link.symlink_to(self._write(NEW, NEW))
            link.replace(self.current)
        else:
            new_directory = self._write(NEW, NEW)
            self.current.rename(self._directory / OLD)
            new_directory.rename(self.current)

    def import_task(self, release: str) -> Task:
        """Return the task of a release, from a submitter's own copy of the module."""
        path = self._write(release, f"submitter-{release}") / f"{MODULE}.py"
        spec = spec_from_file_location(MODULE, path)
        module = module_from_spec(spec)
        spec.loader.exec_module(module)
        return module.work

    def _write(self, release: str, name: str) -> Path:
        directory = self._directory / name
        directory.mkdir(exist_ok=True)
        (directory / f"{MODULE}.py").write_text(format_module(self._plan, release))
        return directory
