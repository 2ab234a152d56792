"""Generates the script, the modules and the input files of a batch, before or after its changes."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from textwrap import indent

from .ingredients import USES, WRITES, Ingredient
from .plan import NEW_POINT, POINTS, Function, Plan

SETTINGS_MODULE = """\
import pathlib

loaded = {}

def load():
    loaded["value"] = pathlib.Path("settings.txt").read_text()
"""
FUNCTION = """
{decorator}def NAME_SEED(x, earlier=None):
    harness.count(SEED, "NAME", x)
    result = [x, earlier, {expressions}]
    row = f"{{x}} {{result}}\\n"
{statements}
    return result
"""
DECORATORS = {
    "task": "@penstock.task\n",
    "task_files": '@penstock.task(files=["seedSEED/hidden/*"])\n',
    "task_age": '@penstock.task(reuse="30d")\n',
    "task_both": '@penstock.task(files=["seedSEED/hidden/*"], reuse="30d")\n',
}
EXECUTOR_FILES = {"none": "", "empty": ", files=[]", "listed": ', files=["seed*/hidden/*"]'}


@dataclass(frozen=True)
class Sources:
    """One version of a batch. The control has `ProcessPoolExecutor` in place of Penstock, and no declarations."""

    plans: list[Plan]
    port: int
    is_changed: bool = False
    is_control: bool = False

    def get_value(self, plan: Plan, use_name: str) -> int:
        """Return the number that an input has in this version."""
        is_listed = plan.change == "listed_files" and use_name in ("sql", "shell")
        return 2 if self.is_changed and (plan.change == use_name or is_listed) else 1

    def list_points(self, plan: Plan) -> list[int]:
        points = [*POINTS]
        if self.get_value(plan, "point") == 2:
            points.insert(plan.seed % len(points), NEW_POINT)
        return points

    def make_variables(self) -> dict[str, str]:
        variables = {f"GAIN_{plan.seed}": str(self.get_value(plan, "variable")) for plan in self.plans}
        return variables | {"TZ": f"LAW-{self.get_value(self.plans[0], 'zone')}"}

    def render_files(self) -> dict[str, bytes]:
        """Return the contents of all files by their paths."""
        texts = {
            "study.py": self._render_script(),
            "settings.py": SETTINGS_MODULE,
            "settings.txt": str(self.get_value(self.plans[0], "initializer")),
        }
        for plan in self.plans:
            texts |= self._render_inputs(plan)
        return {path: _make_database(text) if path.endswith(".db") else text.encode() for path, text in texts.items()}

    def _render_inputs(self, plan: Plan) -> dict[str, str]:
        # A declared pattern has to match a file, and the change of `pathlib` concerns only the odd points.
        texts = {"seedSEED/hidden/notes.txt": "", "seedSEED/part0.txt": "0"}
        uses = {name for function in plan.functions for name in function.uses}
        for name in uses:
            value = str(self.get_value(plan, name))
            if USES[name].file:
                texts[USES[name].file.replace("VALUE", value)] = value

        if "helper" in uses:
            texts["helperSEED.py"] = f"def shift(x):\n    return x + {self.get_value(plan, 'helper')}\n"
        if self.get_value(plan, "optional") == 2:
            texts["seedSEED/optional.txt"] = "2"
        if plan.place == "module":
            texts["modelSEED.py"] = self._render_functions(plan)
        return {path.replace("SEED", str(plan.seed)): text for path, text in texts.items()}

    def _render_script(self) -> str:
        parts = ["import concurrent.futures, multiprocessing" if self.is_control else "import penstock"]
        parts.append("import harness, random, settings")
        for plan in self.plans:
            parts.append(self._render_functions(plan) if plan.place == "script" else f"import model{plan.seed}")
            parts.append(self._render_driver(plan))

        # New workers are costly, so the seeds that spoil theirs come last.
        plans = sorted(self.plans, key=lambda plan: plan.spoils_workers)
        drivers = ", ".join(f"{plan.seed}: drive_{plan.seed}" for plan in plans)
        renewing_seeds = [plan.seed for plan in plans[:-1] if plan.spoils_workers and not self.is_control]
        parts.append(f"with {self._render_executor()} as executor:")
        parts.append(f"    harness.play(executor, {{{drivers}}}, {renewing_seeds})\n")
        return "\n".join(parts)

    def _render_executor(self) -> str:
        plan = self.plans[0]
        options = f"max_workers={plan.workers}"
        if plan.initializer != "none":
            options += ", initializer=settings.load"
        if self.is_control:
            return f'concurrent.futures.ProcessPoolExecutor({options}, mp_context=multiprocessing.get_context("fork"))'

        options += EXECUTOR_FILES[plan.executor_files]
        if plan.executor_reuse != "none":
            options += f', reuse="{plan.executor_reuse}"'
        return f'penstock.Executor.local("study", {options})'

    def _render_functions(self, plan: Plan) -> str:
        imports = {"harness"}
        definitions = []
        for function in plan.functions:
            if self._render_decorator(function):
                imports.add("penstock")
            imports.update(*(ingredient.imports.split() for ingredient in function.ingredients))
            definitions += [self._insert_value(plan, name, USES[name].definitions) for name in function.uses]
            definitions.append(self._render_function(plan, function, WRITES[function.writes]))

        source = f"import {', '.join(sorted(imports))}\n{''.join(dict.fromkeys(definitions))}"
        return source.replace("SEED", str(plan.seed)).replace("PORT", str(self.port))

    def _render_function(self, plan: Plan, function: Function, writing: Ingredient) -> str:
        source = FUNCTION.format(
            decorator=self._render_decorator(function),
            expressions=", ".join(self._insert_value(plan, name, USES[name].code) for name in function.uses),
            statements=indent(writing.code.strip(), "    "),
        )
        return (writing.definitions + source).replace("NAME", function.name)

    def _render_decorator(self, function: Function) -> str:
        return "" if self.is_control else DECORATORS.get(function.declares, "")

    def _insert_value(self, plan: Plan, use_name: str, code: str) -> str:
        return code.replace("VALUE", str(self.get_value(plan, use_name)))

    def _render_driver(self, plan: Plan) -> str:
        """Return the function that submits the calls of a seed, and returns a list of results for each function."""
        first = plan.functions[0]
        lines = []
        if any("generator" in function.uses for function in plan.functions):
            lines.append(f"random.seed({self.get_value(plan, 'generator')})")

        if plan.second == "chained":
            lines.append(f"futures = {self._render_submits(plan, first, 'x', 'x in points')}")
            parent = "future.result()" if self.is_control else "future"
            children = self._render_submits(
                plan, plan.functions[1], f"x, {parent}", "x, future in zip(points, futures)"
            )
            lines.append(f"children = {children}")
            lines.append("return [[future.result() for future in stage] for stage in (futures, children)]")
        else:
            lines.append(f"results = [{self._render_calls(plan, first, 'points')}]")
            if plan.second != "none":
                iterables = "points, results[0]" if plan.second == "waiting" else "points"
                lines.append(f"results.append({self._render_calls(plan, plan.functions[1], iterables)})")
            lines.append("return results")
        return f"def drive_{plan.seed}(executor, points):\n{indent('\n'.join(lines), '    ')}\n"

    def _render_calls(self, plan: Plan, function: Function, iterables: str) -> str:
        if plan.calling == "map":
            return f"list({self._render_stage(function)}.map({_qualify(plan, function)}, {iterables}))"
        futures = self._render_submits(plan, function, "*arguments", f"arguments in zip({iterables})")
        return f"[future.result() for future in {futures}]"

    def _render_submits(self, plan: Plan, function: Function, arguments: str, loop: str) -> str:
        return f"[{self._render_stage(function)}.submit({_qualify(plan, function)}, {arguments}) for {loop}]"

    def _render_stage(self, function: Function) -> str:
        has_options = function.declares == "stage_age" and not self.is_control
        return 'executor.options(reuse="30d")' if has_options else "executor"


def _qualify(plan: Plan, function: Function) -> str:
    """Return the name by which the script refers to a function."""
    name = f"{function.name}_{plan.seed}"
    return name if plan.place == "script" else f"model{plan.seed}.{name}"


def _make_database(value: str) -> bytes:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute(f"CREATE TABLE settings AS SELECT {value} AS value")
        return connection.serialize()
