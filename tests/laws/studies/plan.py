"""Draws how a study is written, and what its user changes between the runs."""

from dataclasses import asdict, dataclass, replace
from random import Random

POINTS = range(1, 13)

# A choice that is listed several times is drawn more often.
CHOICES = {
    "kind": ("submit", "submit", "map", "buffered_map", "pipeline", "pipeline", "commands"),
    "runs": (3, 3, 4),
    "workers": (1, 1, 2),
    "reader": ("pandas", "pandas", "pandas", "pandas", "json", "csv"),
    "kill": ("none", "none", "script", "everything"),
    "kill_when": ("held", "listed"),
    "passing": ("positional", "keywords", "partial", "defaults"),
    "result": ("number", "dictionary", "tuple", "dataclass", "named_tuple"),
    "order": ("stages", "interleaved", "waiting"),
    "ending": ("with", "with", "shutdown", "dropped"),
    "inputs": ("shared", "per_point", "per_point"),
    "failure": ("code", "input"),
    "grid_in": ("script", "arguments"),
    "factor_in": ("function", "global"),
    "lists": ("one", "two", "array", "lines"),
}
COMMON_PARTS = ("kind", "runs", "workers", "reader", "kill", "kill_when")

GRID_CHANGES = ("grow", "shrink", "reorder", "repeat")
# The script of the commands computes the names of its input files, so `job run --resume` does not notice their changes.
COMMAND_CHANGES = (*GRID_CHANGES, "function", "nothing", "helper")
SCRIPT_CHANGES = (
    *GRID_CHANGES, "function", "nothing", "function", "helper", "helper", "input", "input", "scale", "field", "stage",
    "fail",
)  # fmt: skip
EDITS = ("function", "helper", "input", "scale", "field")  # After one of these changes, some calls have to run again.


@dataclass(frozen=True)
class Version:
    """Everything that the user may change between two runs."""

    grid: tuple[int, ...]
    failing_point: int | None
    has_last_stage: bool  # The last stage gathers a pipeline's futures. In other scripts, it calls a second function.
    factor: int = 2  # a number in the function, or a word of the command
    offset: int = 1  # a number in the helper module
    scale: int = 10  # an argument of every call
    gains: tuple[int, ...] = tuple(POINTS)  # the number in the input file of each point
    has_extra_field: bool = False


@dataclass(frozen=True)
class Run:
    changes: tuple[str, ...]
    version: Version
    free_calls: int | None = None  # If this is set, a worker holds its next call after so many, and the run is killed.

    def __str__(self) -> str:
        name = "+".join(self.changes)
        return name if self.free_calls is None else f"{name}+kill"


@dataclass(frozen=True)
class Plan:
    seed: int
    kind: str
    runs: int
    workers: int
    reader: str
    kill: str  # which processes get SIGKILL in one of the runs
    kill_when: str  # as soon as a call is held, or once the table of the running study lists an unfinished call
    passing: str  # how the calls get their arguments
    result: str
    order: str  # Later functions are called in loops of their own, in the first loop, or after waiting for that loop.
    ending: str  # how the script ends its executor
    inputs: str
    failure: str  # what makes a call fail
    grid_in: str
    factor_in: str
    lists: str  # how `job run` gets its items

    def __str__(self) -> str:
        parts = asdict(self)
        del parts["seed"]
        if self.kind == "commands":
            parts = {part: parts[part] for part in (*COMMON_PARTS, "lists")}
        else:
            del parts["lists"]
        choices = " ".join(f"{part}={choice}" for part, choice in parts.items())
        return f"{choices} ({', '.join(map(str, self.draw_history()))})"

    def draw_history(self) -> list[Run]:
        random = Random(f"{self.seed} history")
        grid = tuple(random.sample(POINTS, random.randint(4, 6)))
        failing_point = random.choice(grid) if random.random() < 0.4 else None
        history = [Run(("first",), Version(grid, failing_point, has_last_stage=random.random() < 0.6))]
        while len(history) < self.runs:
            history.append(self._draw_next_run(history, random))

        if self.kill != "none":
            # A run that reuses everything has no call to hold.
            edited = [number for number, run in enumerate(history) if set(run.changes) & set(EDITS)]
            number = random.choice(edited or [0])
            history[number] = replace(history[number], free_calls=random.randrange(3))
        return history

    def _draw_next_run(self, history: list[Run], random: Random) -> Run:
        previous = history[-1]
        version = previous.version
        changes = []
        if set(previous.changes) & set(EDITS) and random.random() < 0.6:
            changes.append("undo")
            version = _undo_edits(version, history[-2].version)
        if version.failing_point is not None and random.random() < 0.6:
            changes.append("repair")
            version = replace(version, failing_point=None)

        count = random.randint(0, 1) if changes else random.randint(1, 2)
        for change in random.sample(COMMAND_CHANGES if self.kind == "commands" else SCRIPT_CHANGES, count):
            changes.append(change)
            version = _apply_change(change, version, random)
        return Run(tuple(changes), version)


def _undo_edits(version: Version, earlier: Version) -> Version:
    """Restore the code, the scale and the inputs of an earlier version."""
    return replace(
        earlier, grid=version.grid, failing_point=version.failing_point, has_last_stage=version.has_last_stage
    )


def _apply_change(change: str, version: Version, random: Random) -> Version:
    match change:
        case "function":
            return replace(version, factor=version.factor + 1)
        case "helper":
            return replace(version, offset=version.offset + 1)
        case "scale":
            return replace(version, scale=version.scale + 10)
        case "input":
            gains = [*version.gains]
            gains[POINTS.index(random.choice(version.grid))] += 1
            return replace(version, gains=tuple(gains))
        case "field":
            return replace(version, has_extra_field=not version.has_extra_field)
        case "stage":
            return replace(version, has_last_stage=not version.has_last_stage)
        case "fail":
            return replace(version, failing_point=random.choice(version.grid))
        case "nothing":
            return version
    return replace(version, grid=_change_grid(change, version.grid, random))


def _change_grid(change: str, grid: tuple[int, ...], random: Random) -> tuple[int, ...]:
    points = [*grid]
    match change:
        case "grow":
            unused = [point for point in POINTS if point not in grid]
            for point in random.sample(unused, min(2, len(unused))):
                points.insert(random.randint(0, len(points)), point)
        case "shrink":
            for _ in range(min(2, len(points) - 2)):
                points.remove(random.choice(points))
        case "reorder":
            random.shuffle(points)
        case "repeat":
            points.insert(random.randint(0, len(points)), random.choice(grid))
    return tuple(points)


def draw(seed: int, **changes: object) -> Plan:
    for part, choice in changes.items():
        if part not in CHOICES:
            raise ValueError(f"a study has no part {part}; the parts are {', '.join(CHOICES)}")
        if isinstance(CHOICES[part][0], str) and choice not in CHOICES[part]:
            raise ValueError(f"{part} cannot be {choice}; the choices are {', '.join(dict.fromkeys(CHOICES[part]))}")
    parts = {part: Random(f"{seed} {part}").choice(choices) for part, choices in CHOICES.items()}
    return Plan(seed, **parts | changes)
