"""Draws a study, and the one thing that its user changes before the last run."""

from collections import Counter, defaultdict
from dataclasses import asdict, dataclass, replace
from random import Random

from .ingredients import AGE, FILES, USES, WRITES, Ingredient

BATCH_SEEDS = 10
KEEPING_SEEDS = 2  # Only so many seeds of a batch keep objects in their workers, because new workers are costly.
POINTS = (1, 2, 3, 4)
NEW_POINT = 5

# A choice that is listed several times is drawn more often. All seeds of a batch have the same choices of this table.
BATCH_CHOICES = {
    "workers": (1, 2),
    "executor_files": ("none", "none", "none", "none", "empty", "listed"),
    "executor_reuse": ("none", "none", "none", "none", "30d"),
    "initializer": ("none", "none", "reads"),
    "interrupted_run": (0, 0, 0, 0, 0, 1, 2),
    "interruption": ("kill", "exception", "ctrl_c"),
}
DECLARATIONS = ("none", "none", "none", "none", "task", "task_files", "task_age", "task_both", "stage_age")
CHOICES = {
    "place": ("script", "module"),
    "calling": ("map", "submit"),
    "second": ("none", "none", "independent", "chained", "waiting"),
    "first_declares": DECLARATIONS,
    "second_declares": DECLARATIONS,
}
WRITING_PARTS = ("first_writes", "second_writes")
# These changes make all calls of an executor run again, which would hide the faults of the batch's other seeds.
BATCH_CHANGES = ("zone", "initializer", "listed_files")
INPUT_CHANGES = tuple(name for name in USES if name not in ("date", "first_output"))
CHANGES = (*INPUT_CHANGES, "listed_files", "delete", "truncate", "point")


@dataclass(frozen=True)
class Function:
    name: str
    uses: list[str]
    writes: str
    declares: str

    @property
    def ingredients(self) -> list[Ingredient]:
        return [*(USES[name] for name in self.uses), WRITES[self.writes]]

    @property
    def needs(self) -> set[str]:
        """The declarations without which this function is unchecked."""
        return {ingredient.needs for ingredient in self.ingredients if ingredient.needs}

    @property
    def keeps_objects(self) -> bool:
        return any(ingredient.is_kept for ingredient in self.ingredients)

    @property
    def lists_files(self) -> bool:
        return self.declares in ("task_files", "task_both")


@dataclass(frozen=True)
class Plan:
    seed: int
    workers: int
    executor_files: str
    executor_reuse: str
    initializer: str
    interrupted_run: int  # This run stops after half of the points. 0 stands for none.
    interruption: str
    place: str  # where the functions are defined
    calling: str
    second: str  # The second function gets only the point, or also the first one's future, or also its result.
    first_writes: str
    second_writes: str
    first_declares: str
    second_declares: str
    first_uses: str = ""  # names from USES, joined by "+"
    second_uses: str = ""
    change: str = ""

    def __str__(self) -> str:
        parts = asdict(self)
        del parts["seed"]
        if not self.interrupted_run:
            del parts["interrupted_run"], parts["interruption"]
        if self.second == "none":
            del parts["second_uses"], parts["second_writes"], parts["second_declares"]
        return " ".join(f"{part}={choice}" for part, choice in parts.items() if choice != "none")

    @property
    def functions(self) -> list[Function]:
        first = Function("first", self.first_uses.split("+"), self.first_writes, self.first_declares)
        second = Function("second", self.second_uses.split("+"), self.second_writes, self.second_declares)
        return [first] if self.second == "none" else [first, second]

    @property
    def spoils_workers(self) -> bool:
        """Whether later calls of this seed's workers may inherit its inputs."""
        return any(function.keeps_objects for function in self.functions)

    def list_declarations(self, function: Function) -> set[str]:
        declarations = set()
        if self.executor_files != "none" or function.lists_files:
            declarations.add(FILES)
        if self.executor_reuse != "none" or function.declares in ("task_age", "task_both", "stage_age"):
            declarations.add(AGE)
        return declarations


def draw(seed: int, **changes: object) -> Plan:
    _check_changes(changes)
    batch = seed // BATCH_SEEDS
    parts = {part: Random(f"{batch} {part}").choice(choices) for part, choices in BATCH_CHOICES.items()}
    parts |= {part: Random(f"{seed} {part}").choice(choices) for part, choices in CHOICES.items()}
    parts |= {part: _draw_writes(seed, part) for part in WRITING_PARTS}
    plan = Plan(seed, **parts | changes)

    change = plan.change or _draw_batch_change(plan, Random(f"{batch} change"))
    plan = replace(
        plan,
        first_uses=plan.first_uses or _draw_uses(plan, "first", change),
        second_uses=plan.second_uses or _draw_uses(plan, "second", change),
    )
    return replace(plan, change=change or Random(f"{seed} change").choice(_list_changes(plan)))


def split_into_batches(plans: list[Plan]) -> list[list[Plan]]:
    """Group the plans that can share a study. A seed that is played twice needs a second study."""
    batches = defaultdict(list)
    repeats = Counter()
    for plan in plans:
        batches[plan.seed // BATCH_SEEDS, repeats[plan.seed]].append(plan)
        repeats[plan.seed] += 1
    return [*batches.values()]


def _check_changes(changes: dict[str, object]) -> None:
    all_choices = BATCH_CHOICES | CHOICES | dict.fromkeys(WRITING_PARTS, WRITES)
    all_choices |= {"first_uses": USES, "second_uses": USES, "change": CHANGES}
    for part, choice in changes.items():
        if part not in all_choices:
            raise ValueError(f"a study has no part {part}; the parts are {', '.join(all_choices)}")
        names = str(choice).split("+") if part.endswith("_uses") else [choice]
        if not all(name in all_choices[part] for name in names):
            listed_choices = ", ".join(map(str, dict.fromkeys(all_choices[part])))
            raise ValueError(f"{part} cannot be {choice}; the choices are {listed_choices}")


def _draw_batch_change(plan: Plan, random: Random) -> str:
    """Return a change for all seeds of the batch, or "" if each seed draws its own."""
    if plan.executor_files == "listed" and random.random() < 0.3:
        return "listed_files"
    if plan.initializer != "none" and random.random() < 0.15:
        return "initializer"
    return "zone" if random.random() < 0.05 else ""


def _may_keep_objects(seed: int) -> bool:
    return seed % BATCH_SEEDS < KEEPING_SEEDS


def _draw_writes(seed: int, part: str) -> str:
    random = Random(f"{seed} {part}")
    is_kept = _may_keep_objects(seed) and random.random() < 0.4
    return random.choice([name for name, writing in WRITES.items() if writing.is_kept == is_kept])


def _draw_uses(plan: Plan, function_name: str, change: str) -> str:
    random = Random(f"{plan.seed} {function_name} uses")
    names = [name for name in USES if name not in ("numpy", "initializer", "first_output")]
    uses = random.sample([name for name in names if not USES[name].is_kept], random.randint(1, 3))
    if _may_keep_objects(plan.seed) and random.random() < 0.7:
        uses[0] = random.choice([name for name in names if USES[name].is_kept])

    if random.random() < 0.01:  # Importing NumPy costs more than a whole seed.
        uses.append("numpy")
    if plan.initializer != "none" and random.random() < 0.5:
        uses.append("initializer")
    has_first_output = plan.second in ("chained", "waiting") and plan.first_writes in ("replace", "rename")
    if function_name == "second" and has_first_output:
        uses.append("first_output")

    changed_use = random.choice(("sql", "shell")) if change == "listed_files" else change
    if function_name == "first" and changed_use in USES:
        uses.append(changed_use)
    return "+".join(dict.fromkeys(uses))


def _list_changes(plan: Plan) -> list[str]:
    """Return the changes that concern only this seed, and after which Penstock promises new results."""
    changes = ["point"]
    if any(function.writes != "nothing" for function in plan.functions):
        changes += ["delete", "truncate"]

    for name in INPUT_CHANGES:
        users = [function for function in plan.functions if name in function.uses]
        if users and name not in BATCH_CHANGES and all(_must_see_change(plan, user, USES[name]) for user in users):
            is_hard_to_notice = USES[name].is_hidden or USES[name].is_kept
            changes += [name] * (8 if is_hard_to_notice else 2)
    return changes


def _must_see_change(plan: Plan, function: Function, use: Ingredient) -> bool:
    if not use.is_hidden:
        return True
    if use.needs == FILES and plan.executor_files == "listed":  # This would be the batch's change "listed_files".
        return False
    if use.needs == FILES and function.lists_files:
        return True
    # A declaration accepts old results, and so does a run that continues an interrupted one.
    return use.needs not in plan.list_declarations(function) and plan.interrupted_run != 2
