"""The law for tasks: a value arrives equal and of the same class, or it is refused. Nothing causes a warning."""

import json
import re
from collections.abc import Iterator

from ..stage import Stage
from .plan import Plan, define

SINGLE = (
    "@penstock.task(queue='single', max_failures=1{options})\n{prefix}def job_{0}({takes}) -> {gives}: return {body}"
)
BATCH = """def check_{0}({takes}): pass
@penstock.task(queue='batch', max_failures=1, batch=True, validate=check_{0}{options})
def job_{0}({prefix}jobs) -> list[{gives}]: return [{body} for v in [job.get('v') for job in jobs]]"""
STYLES = {
    "plain": (SINGLE, "", ""),
    "typed": (SINGLE, ", typed=True", ""),
    "async": (SINGLE, ", concurrency=2", "async "),
    "batch": (BATCH, "", ""),
    "mpi": (BATCH, ", ranks=2", "comm, "),
}
ROLES = ("argument", "result")


def check_tasks(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    _write(plan, stage)
    stage.start_broker()
    stage.start("pool", stage.setup.pool_python, ["pool", "start", "--tasks", "jobs", "--ranks", "2"])
    stage.wait_for("pool", "ready for")
    stage.run_script("submit", "submit.py")
    if warnings := (stage.directory / "submit.log").read_text().strip():
        yield "warning", f"the submitter has printed {warnings}"
    for number, found, wanted in json.loads((stage.directory / "submit.json").read_text()):
        value, style = plan.draw_value(number), plan.choose(number, *STYLES)
        what = f"the {plan.choose(number, *ROLES)} {number} ({plan.kind_of(number)}, {style})"
        is_returned_error = plan.kind_of(number) == "exception" and style in ("batch", "mpi")
        if re.match("InvalidArgument: |JobFailed: " + ("" if is_returned_error else ".*ResultError"), found):
            if value.is_promised:
                yield "refused", f"{what} has the error {found}"
        elif found != wanted:
            yield "task", f"{what} is {found}, and not {wanted}"


def _write(plan: Plan, stage: Stage) -> None:
    module, rows = "", []
    for number in plan.numbers:
        value, role = plan.draw_value(number), plan.choose(number, *ROLES)
        form, options, prefix = STYLES[plan.choose(number, *STYLES)]
        if role == "argument":
            parts = {"takes": f"v: {value.hint}", "gives": "str", "body": "probe.describe(v)"}
        else:
            parts = {"takes": "", "gives": value.hint, "body": f"make_{number}()"}
        module += f"{define(number, value)}{form.format(number, options=options, prefix=prefix, **parts)}\n"
        rows.append(f"({number}, {role!r}, jobs.job_{number}, jobs.make_{number}, jobs.expect_{number})")
    (stage.directory / "jobs.py").write_text(plan.add_imports(module))
    (stage.directory / "submit.py").write_text(f"import driver, jobs\ndriver.run_jobs([{', '.join(rows)}])\n")
