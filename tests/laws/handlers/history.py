"""All that the laws for handlers can see."""

from dataclasses import dataclass, field
from typing import NamedTuple

from .plan import Plan


class Result(NamedTuple):
    """An output of the last handler. Results sort in the order of their inputs."""

    number: int
    path: tuple[int, ...]
    key: str | None


@dataclass
class History:
    """The inputs that the broker has confirmed, and the results in the order of their queue."""

    plan: Plan
    input_count: int = 0  # The inputs are numbered from 0.
    disturbed_inputs: range = range(0)  # All other inputs passed the whole chain before or after the event.
    results: list[Result] = field(default_factory=list)
