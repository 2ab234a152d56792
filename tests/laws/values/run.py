"""Plays a plan, and returns the violations by law."""

import shutil
from pathlib import Path

from ..stage import Stage
from .annotations.run import check_annotations
from .events import check_events
from .executors import check_executors
from .plan import Plan
from .tasks import check_tasks

CHECKS = {"executors": check_executors, "tasks": check_tasks, "events": check_events, "annotations": check_annotations}


def play(plan: Plan, stage: Stage) -> dict[str, list[str]]:
    library = stage.add_library()
    for name in ("probe.py", "driver.py"):
        shutil.copy(Path(__file__).with_name(name), library)
    broken: dict[str, list[str]] = {}
    for check in [CHECKS[plan.law]] if plan.law else CHECKS.values():
        for law, violation in check(plan, stage):
            broken.setdefault(law, []).append(violation)
    return broken
