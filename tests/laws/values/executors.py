"""The law for executors: a call ends as with `ProcessPoolExecutor`, at first, when it is reused, and after an edit."""

import json
from collections.abc import Iterator

from ..stage import Stage
from .plan import Plan, define

# Each call also returns the time, which shows whether it was reused.
CALLS = {
    "argument": "def call_{0}(v): return probe.observe(v, use_{0}), time.time()",
    "global": "VALUE_{0} = make_{0}()\ndef call_{0}(): return probe.observe(VALUE_{0}, use_{0}), time.time()",
    "local": "def call_{0}(): return probe.observe(make_{0}(), use_{0}), time.time()",
    "result": "def call_{0}(): return make_{0}(), time.time()",
    "echo": "def call_{0}(v): return v, time.time()",
    "error": "def call_{0}(): raise LookupError(make_{0}())",
}


def check_executors(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    _write(plan, stage, is_edited=False)
    right, first, second = (_run(stage, name) for name in ("control", "first", "second"))
    _write(plan, stage, is_edited=True)
    right_after_edit, edited = (_run(stage, name) for name in ("control-edited", "edited"))
    for number in plan.numbers:
        what = f"the {plan.choose(number, *CALLS)} {number} ({plan.kind_of(number)})"
        for law, found, wanted in (
            ("first", first, right),
            ("reused", second, right),
            ("edited", edited, right_after_edit),
        ):
            if found[number][0] != wanted[number][0]:
                yield law, f"{what} is {found[number][0]}, and not {wanted[number][0]}"
        if first[number][1] != second[number][1]:
            yield "reused", f"{what} was computed again"


def _write(plan: Plan, stage: Stage, is_edited: bool) -> None:
    script, rows = "", []
    for number in plan.numbers:
        code, role = define(number, plan.draw_value(number, is_edited)), plan.choose(number, *CALLS)
        if plan.choose(number, "script", "script", "module") == "module":
            (stage.directory / f"part_{number}.py").write_text(plan.add_imports(code))
            code = f"from part_{number} import make_{number}, use_{number}\n"
        script += f"{code}{CALLS[role].format(number)}\n"
        rows.append(f"({number}, {role!r}, call_{number}, make_{number}, use_{number})")
    script += f"if __name__ == '__main__':\n    import driver\n    driver.run_calls([{', '.join(rows)}])\n"
    (stage.directory / "script.py").write_text(plan.add_imports(script))


def _run(stage: Stage, name: str) -> dict[int, list]:
    stage.run_script(name, "script.py")
    return dict(json.loads((stage.directory / f"{name}.json").read_text()))
