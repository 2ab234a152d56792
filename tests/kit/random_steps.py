"""Random steps against a machine: the same for the same seed, and shrunk to the few that matter when one fails.

A subclass of `StepMachine` marks its steps with `@step`, which names a draw for each argument, and what must hold after
every step with `@always`. The draws come from `random.Random`, so that no library can choose other steps.
"""

import os
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

Draw = Callable[[Random], Any]
Step = tuple[str, dict[str, Any]]
SEARCH = bool(os.environ.get("RANDOM_EXAMPLES"))  # `make drill-properties` looks for new failures


def integers(low: int, high: int) -> Draw:
    return lambda random: random.randint(low, high)


def one_of(*values: Any) -> Draw:
    return lambda random: random.choice(values)


def lists(draw: Draw, low: int, high: int) -> Draw:
    return lambda random: [draw(random) for _ in range(random.randint(low, high))]


def tuples(*draws: Draw) -> Draw:
    return lambda random: tuple(draw(random) for draw in draws)


def some_of(**draws: Draw) -> Draw:
    """A dict with about a third of these keys."""
    return lambda random: {name: draw(random) for name, draw in draws.items() if random.random() < 0.35}


def step(when: Callable[[Any], object] = lambda machine: True, **draws: Draw) -> Callable[[Any], Any]:
    """Mark a method as a step that can be taken `when` this is true."""

    def mark(method: Any) -> Any:
        method.when, method.draws = when, draws
        return method

    return mark


def always(method: Any) -> Any:
    """Mark a method as a check that has to pass after every step."""
    method.is_check = True
    return method


class StepMachine:
    """What is tested, from its first step to its last."""

    def begin(self) -> None:
        """Before the first step."""

    def end(self) -> None:
        """After the last one."""

    @classmethod
    def marked(cls, mark: str) -> list[str]:
        return [name for name in sorted(dir(cls)) if hasattr(getattr(cls, name), mark)]


def play(machine: type[StepMachine], seed: int, count: int) -> None:
    """Take `count` random steps. A failure says which few of them are enough to repeat it."""
    random, taken = Random(seed), list[Step]()
    names = machine.marked("draws")
    some = [name for name in names if random.random() < 0.5]  # in each run others, so that rare combinations come up

    def draw(now: StepMachine) -> Step | None:
        if len(taken) == count:
            return None
        possible = [name for name in some if getattr(now, name).when(now)]
        name = random.choice(possible or [name for name in names if getattr(now, name).when(now)])
        taken.append((name, {key: draw(random) for key, draw in getattr(now, name).draws.items()}))
        return taken[-1]

    error = _run(machine, draw)
    if error is not None:
        steps = shrink(machine, taken, error)
        text = "\n".join(f"    {step!r}," for step in steps)
        raise AssertionError(
            f"seed {seed}: {error!r}\nrepeat it with replay({machine.__name__}, [\n{text}\n])"
        ) from error


def replay(machine: type[StepMachine], steps: Sequence[Step]) -> None:
    """Take these steps, but for those that are impossible without others that were left out."""
    error = _replayed(machine, steps)
    if error is not None:
        raise error


def shrink(machine: type[StepMachine], steps: list[Step], error: Exception) -> list[Step]:
    """Leave out steps as long as the rest fails in the same way."""
    size = len(steps)
    while size := size // 2:
        at = 0
        while at < len(steps):
            fewer = steps[:at] + steps[at + size :]
            if type(_replayed(machine, fewer)) is type(error):
                steps = fewer
            else:
                at += size
    return steps


def _replayed(machine: type[StepMachine], steps: Sequence[Step]) -> Exception | None:
    left = iter(steps)
    return _run(machine, lambda now: next((step for step in left if getattr(now, step[0]).when(now)), None))


def _run(machine: type[StepMachine], next_step: Callable[[StepMachine], Step | None]) -> Exception | None:
    now = machine()
    checks = [getattr(now, name) for name in machine.marked("is_check")]
    try:
        now.begin()
        while (step := next_step(now)) is not None:
            getattr(now, step[0])(**step[1])
            for check in checks:
                check()
        now.end()
    except Exception as error:
        return error
    return None
