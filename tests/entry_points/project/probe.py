"""Tries each option of a task at the entry point that the command line names, and writes the cells to a file."""

import asyncio
import contextlib
import functools
import io
import json
import os
import sys
from concurrent.futures import CancelledError
from pathlib import Path

import lab
import travelling

import penstock
from penstock.cli.main import run as command

client, stack = penstock.default_client(), contextlib.ExitStack()


def cli(*words):
    if command(words) == 2:
        raise penstock.InvalidArgument(sys.stderr.getvalue())


def known(task):
    return "--tasks", task.__module__, "--task", task.name


@functools.cache
def executor(is_local):
    return stack.enter_context(penstock.Executor.local(max_workers=1) if is_local else penstock.Executor())


def bind_all_but_tag(task, args):
    return functools.partial(task, **{name: value for name, value in args.items() if name != "tag"})


def transact(task, args):
    with client.transaction() as transaction:
        transaction.send(task, args)


def schedule(task, args):
    client.schedules.add("probe", task, args, every="1d", replace=True)
    client.schedules.run("probe")


def schedule_by_command(task, args):
    cli(
        "schedule",
        "add",
        "probe",
        "--queue",
        task.queue,
        "--args",
        json.dumps(args),
        "--every=1d",
        "--replace",
        *known(task),
    )
    client.schedules.run("probe")


def outbox(task, args):
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import transaction

    if not settings.configured:
        databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
        settings.configure(INSTALLED_APPS=["penstock.adapters.django"], DATABASES=databases)
        django.setup()
        call_command("migrate", verbosity=0)
    with transaction.atomic():
        assert task.enqueue(**args).status() == "waiting"


@functools.cache
def web():
    from starlette.testclient import TestClient

    from penstock.web.app import new_app
    from penstock.web.settings import Settings

    settings = Settings((os.environ["PENSTOCK_ENDPOINT"],), key="key", hosts=frozenset({"testserver"}))
    return stack.enter_context(TestClient(new_app(settings), headers={"Authorization": "Bearer key"}))


def post(task, args):
    web().post(f"/v1/queues/{task.queue}/jobs", params={"task": task.name}, json=args).raise_for_status()


ENTRIES = {
    "task.enqueue": lambda task, args: task.enqueue(**args),
    "task.aenqueue": lambda task, args: asyncio.run(task.aenqueue(**args)),
    "client.submit": client.submit,
    "task.submit_many": lambda task, args: task.submit_many(client, [args]),
    "client.map": lambda task, args: [*client.map(task, *zip(args.values()))],
    "client.map partial": lambda task, args: [*client.map(bind_all_but_tag(task, args), iter([args["tag"]]))],
    "job submit": lambda task, args: cli("job", "submit", task.queue, json.dumps(args), *known(task)),
    "client.call": client.call,
    "job call": lambda task, args: cli("job", "call", task.queue, json.dumps(args), *known(task)),
    "executor.submit": lambda task, args: executor(False).submit(task, **args).result(),
    "executor partial": lambda task, args: executor(False).submit(functools.partial(task, **args)).result(),
    "local.submit": lambda task, args: executor(True).submit(task, **args).result(),
    "local partial": lambda task, args: executor(True).submit(functools.partial(task, **args)).result(),
    "local.map": lambda task, args: [*executor(True).map(task, *zip(args.values()))],
    "transaction.send": transact,
    "schedules.add": schedule,
    "schedule add": schedule_by_command,
    "django": outbox,
    "http": post,
}


@functools.cache
def outcome(task, *calls):
    """Run a task once for each value of `x`. Return what it has recorded, what the user was told, and any refusal."""
    tag, refusal = Path(f"{sys.argv[1]}-{task.name}").absolute(), ""
    tag.touch()
    before = {job.id for job in client.jobs(task.queue)}
    for x in calls or [None]:
        lab.NOISE += task is lab.versioned
        try:
            ENTRIES[sys.argv[1]](task, {"tag": str(tag)} | ({} if x is None else {"x": x}))
        except penstock.InvalidArgument as error:
            refusal = str(error)
        except penstock.PenstockError, CancelledError:
            if task not in (lab.stuck, lab.failing, lab.choosy, lab.jittered):
                raise
        client.jobs(task.queue, status="unfinished").wait(60)
    jobs = [job.describe() for job in client.jobs(task.queue) if job.id not in before]
    told = sys.stderr.getvalue() + str([job.lines for job in jobs])
    return [*map(json.loads, tag.read_text().splitlines())], told, refusal


def cell(option, task, works, *calls):
    seen, told, refusal = outcome(task, *calls)
    if f"has no {option}" in refusal and not seen:
        return "refused"
    if works(seen):
        return "yes"
    if seen == ["the copy of the pool"]:
        return seen[0]
    is_silent = option not in told
    if option in ("reuse", "concurrency") and len(seen) == len(calls or [None]) and is_silent:
        return "no effect"
    return f"dropped: {seen} {refusal}"


def declared(key, value):
    return cell(key, lab.declared, lambda seen: [each.get(key) for each in seen] == [value])


with contextlib.redirect_stderr(io.StringIO()), stack:
    cells = {
        "queue": declared("queue", "lab"),
        "name": declared("name", "renamed"),
        "priority": declared("priority", 7),
        "retry_delay": cell("retry_delay", lab.delayed, lambda seen: seen[1] - seen[0] > 0.19, 1),
        "retry_backoff": cell("retry_backoff", lab.doubled, lambda seen: seen[2] - seen[1] > 0.19, 2),
        "retry_delay_max": cell("retry_delay_max", lab.capped, lambda seen: len(seen) == 21, 20),  # 17 min without it
        "retry_jitter": cell("retry_jitter", lab.jittered, lambda seen: 500 <= seen[0] < 1000),
        "cores": declared("cores", 1),
        "gpus": declared("gpus", 1),
        "memory": declared("memory_bytes", 4096),
        "rate": cell("rate", lab.limited, lambda seen: seen[2] - seen[0] > 0.5, None, None, None),
        "max_failures": cell("max_failures", lab.failing, lambda seen: len(seen) == 3),
        "retry_on": cell("retry_on", lab.choosy, lambda seen: len(seen) == 1),
        "validate": cell("validate", lab.validated, [1].__eq__, -1, 1),
        "typed": cell("typed", lab.converted, ["Decimal('9.50')"].__eq__, "9.50"),
        "batch": cell("batch", lab.batched, [5].__eq__, 5),
        "positional": cell("positional", lab.wrapped, [[1, 0]].__eq__),
        "async": cell("async", lab.awaited, ["awaited"].__eq__),
        "ranks": cell("ranks", lab.collective, [1].__eq__),
        "concurrency": cell("concurrency", lab.threaded, [True].__eq__),
        "reuse": cell("reuse", lab.reused, lambda seen: len(seen) == 1, None, None),
        "version": cell("reuse", lab.versioned, lambda seen: len(seen) == 1, None, None),
        "files": cell("reuse", lab.with_subprocess, lambda seen: len(seen) == 1, None, None),
        "bundle": cell("bundle", travelling.bundled, ["the copy of the submitter"].__eq__),
        "time_limit": cell("time_limit", lab.stuck, lambda seen: not seen and not outcome(lab.stuck)[2]),
    }
Path(f"{sys.argv[1]}.json").write_text(json.dumps(cells))
