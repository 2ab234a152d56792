"""Plays the laws of annotations on a stage."""

import json
from collections.abc import Iterator

from ...stage import Stage
from ..plan import Plan


def check_annotations(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    script = f"from {__package__}.laws import play\nplay({plan.seed}, {plan.numbers}, 'annotations.json')\n"
    (stage.directory / "annotations.py").write_text(script)
    stage.run_script("annotations", "annotations.py")
    yield from json.loads((stage.directory / "annotations.json").read_text())
