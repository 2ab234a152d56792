"""`schedule add` has the options of `schedules.add`, and defines them as `job submit` does."""

import inspect

import pytest
from kit.desk import Desk, desk, shared_daemon  # noqa: F401

from penstock.cli.commands.schedules import add
from penstock.cli.jobs.submit import submit
from penstock.client.jobs.schedules import ScheduleOptions, Schedules

TASKS = """
    from penstock import task

    @task(queue=QUEUE, priority=3, cores=2, time_limit="1m", max_failures=2)
    def report(days: int): ...
"""


def test_the_command_has_every_option_of_python() -> None:
    own, of_submit = ({each.name: each for each in command.params} for command in (add, submit))
    renamed = {"args": "arguments", "overlap": "no_overlap"}
    arguments = inspect.signature(Schedules.add).parameters.keys() - {"self", "options"}
    assert {renamed.get(name, name) for name in arguments} <= own.keys()
    for name in (*ScheduleOptions.__annotations__, "task", "tasks"):
        assert own[name].to_info_dict() | {"type": None} == of_submit[name].to_info_dict() | {"type": None}


@pytest.mark.slow
def test_the_command_adds_the_same_schedule_as_python(desk: Desk) -> None:  # noqa: F811
    desk.write("chores.py", TASKS)
    words = f"schedule add {desk.queue} --queue {desk.queue} --every 1d --tasks chores --gpus 1 --header a=b".split()
    assert "days" in desk.penstock(*words, code=2).stderr
    desk.penstock(*words, "--args", '{"days": 1}')
    desk.python("""
        import chores, penstock

        with penstock.connect() as client:
            client.schedules.add(QUEUE + "2", chores.report, {"days": 1}, every="1d", gpus=1, headers={"a": "b"})
    """)
    own, control = (desk.client.schedules.get(desk.queue + end) for end in ("", "2"))
    assert (own.body, own.properties) == (control.body, control.properties)
    assert own.headers == control.headers | {"penstock.from": "text"}
    assert own.properties["priority"] == 3
