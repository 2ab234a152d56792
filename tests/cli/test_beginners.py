"""Sixty mistakes of beginners, each with the advice that its error gives. `None` marks an error without good advice."""

import shlex

import pytest

import penstock
from penstock.cli.main import run as command_line
from penstock.compute.calls.commands import _find_executable

pytestmark = pytest.mark.slow

COMMANDS = {
    "job submit study params.xlsx": "study --from params.xlsx",
    "job submit study params.csv": "study --from params.csv",
    "job submit study x=3": "write for example '{",
    "job submit study \"{'x': 3}\"": 'did you mean {"x": 3}',
    "job submit study {x:3}": 'did you mean {"x":3}',
    "job submit study --x 3": "as JSON, such as '{\"x\": 3}'",
    "job submit stduy '{\"x\": 3}'": "did you mean 'study'",
    "job submit '{\"x\": 3}'": "name the queue first",
    "job submit tasks.py": "job run -- python tasks.py",
    "job submit study --from missing.csv": "name a file",
    "job submit study '{\"x\": 3}' --array 1..10": "for example 1-500",
    "job submit study '{\"x\": 3}' --priority high": "an integer from 0 to 9",
    "job submit study '{\"x\": 3}' --delay tomorrow": "for example 500ms",
    'job run -- "zcat {} | wc -l"': "sh -c",
    "job retry study": "--all",
    "job run": "type `penstock job run [--] COMMAND",
    "job run --memory lots -- true": "64MiB",
    "job show 0": "an id looks like",
    "job show study": "penstock job list study",
    "job result study/999": "look at the list of jobs",
    "job list study --state failed": "use --status instead",
    "job wait study/0 --timeout never": "for example 500ms",
    "job cancel": "type `penstock job cancel ID",
    "submit study": "give a JSON value",
    "worker": "pool start --tasks MODULE",
    'queue create "my queue"': "give a name of 1 to 200 letters",
    "queue create study": "choose another name",
    "queue purge": "type `penstock queue purge NAME`",
    "push nowhere hello": "penstock queue create nowhere",
    "push study": "give BODY",
    "pull news": None,
    "status --endpoint 127.0.0.1": "tcp://HOST:PORT",
    "table get nothing key": "penstock table create nothing",
    "pool start --ranks all": "number or 'auto'",
}
PYTHON = {
    "square.options(countdown=5).submit(client, 3)": "use delay instead",
    "penstock.task(name='embed', batch_size=32)(lambda jobs: jobs)": "use batch instead",
    "square.map([1, 2, 3])": "write square.submit_many(",
    "square.delay(3)": "write square.enqueue(",
    "square.submit(client, y=3)": "it is square(x: float)",
    "square.submit(client)": "needs the argument 'x'",
    "square.submit(client, x=object())": "give float",
    "square.submit_many(client, 5)": "give a list of dictionaries",
    "client.submit(square, 3)": "give a dictionary",
    'run(client.submit("study", 3))': "submit a dictionary of arguments",
    "square.submit_many(client, [1, 2])": "give a dictionary",
    'client.publish("study", 3)': None,
    'client.producer("study").send({"x": 3})': "give bytes",
    'client.create_queue("study")': "choose another name",
    'client.create_queue("other", retries=3)': "use max_failures instead",
    "client.job(0)": "a job id looks like",
    "job.get()": None,
    'job.result(timeout="soon")': "for example 500ms",
    'penstock.task("study")': 'write @task(queue="study")',
    'penstock.task(queue="study", max_retries=3)(plain)': "use max_failures instead",
    "penstock.connect(7470)": "tcp://127.0.0.1:7470",
    'penstock.connect("redis://127.0.0.1:1")': "tcp://HOST:PORT",
    "penstock.Pool(4)": None,
    "penstock.Executor(4)": "Executor.local(max_workers=4)",
    "penstock.Executor(max_workers=4)": "Executor.local(max_workers=N)",
    "executor.submit(plain(3))": "give a function, followed by its arguments",
    'client.consumer("nowhere").receive(timeout=0)': "create it first",
}


def plain(x: float) -> float:
    return x * x


@penstock.task(queue="study")
def square(x: float) -> float:
    return x * x


def test_errors_tell_beginners_what_to_do(broker, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PENSTOCK_ENDPOINT", broker.endpoints[0])
    client, said = broker.connect(), {}
    client.create_topic("news")

    def run(job):
        broker.run_tasks("study", square)
        job.result(timeout=60)

    with penstock.Executor(client) as executor:
        names = globals() | {"client": client, "job": square.submit(client, 1), "run": run, "executor": executor}
        for code in PYTHON:
            with pytest.raises((penstock.PenstockError, AttributeError)) as error:
                eval(code, names)
            said[code] = str(error.value)
    for line in COMMANDS:
        words = shlex.split(line)
        if "zcat" in line:  # Only the pool can tell that there is no such program.
            with pytest.raises(penstock.InvalidArgument) as error:
                _find_executable(words[-1], ".", {})
            said[line] = str(error.value)
        else:
            assert command_line(words) != 0, line
            said[line] = capsys.readouterr().err
    advice = {mistake: text for mistake, text in (COMMANDS | PYTHON).items() if text}
    assert {mistake: said[mistake] for mistake, text in advice.items() if text not in said[mistake]} == {}
    assert len(said) == 61
    assert len(advice) >= 54
