"""Generates the reference from the code: the Python API, the commands, and the page of options.

`hooks.py` adds the first two to the site. The page of options is also kept in the repository, for readers who do not
build the site. `make docs-options` writes it again.
"""

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click

import penstock
import penstock.testing
from penstock.cli.main import COMMANDS, cli
from penstock.client.types.message_options import ArrayOptions, JobOptions
from penstock.client.types.queues import QueueOptions, TableOptions, TopicOptions

OPTIONS_PAGE: Final = Path(__file__).parents[1] / "reference" / "options.md"
RETRY_DELAYS: Final = "retry_delay", "retry_backoff", "retry_delay_max", "retry_jitter"
OF_TASKS: Final = "priority", "time_limit", "max_failures", *RETRY_DELAYS, "cores", "gpus", "memory"
OF_QUEUES: Final = "max_message", "max_failures", *RETRY_DELAYS
# For these options, the page has only this many sentences of the docstring. Keep every warning about a loss.
SENTENCES: Final = {
    "Tasks": {
        "queue": 2, "time_limit": 1, "ranks": 2, "concurrency": 1, "validate": 1, "bundle": 1, "typed": 1,
        "rate": 1, "positional": 2, "retry_on": 2, "max_failures": 2, "cores": 1,
    },
    "Jobs": {"due": 1, "tenant": 1, "after": 1, "if_exists": 5, "create": 1},
    "Job arrays": {"needs": 1, "once": 2},
    "Queues": {
        "retry_backoff": 1, "rate": 1, "unique": 2, "max_kept_arguments": 3, "fair_by": 1,
    },
    "Tables": {"max_rows": 1, "max_bytes": 1},
}  # fmt: skip
# The options of these functions apply nowhere else, so the page only names them.
OF_ONE_FUNCTION: Final = {
    "Client.producer": penstock.Client.producer,
    "Client.consumer": penstock.Client.consumer,
    "connect": penstock.connect,
}
HELP_WIDTH: Final = 88
FIRST: Final = ("task", "Task", "connect", "Client", "Job", "JobArray", "Table", "Broker")  # these open their pages

# Users get objects of these classes, or pass their keys as options, but do not import them.
UNEXPORTED: Final = (
    "compute.tasks.task:Task",
    "compute.tasks.task:TaskSubmitter",
    "client.jobs.schedules:Schedules",
    "client.jobs.schedules:ScheduleOptions",
    "client.jobs.completed:Completed",
    "client.jobs.async_jobs:AsyncCompleted",
    "client.jobs.async_jobs:AsyncSchedules",
    "client.users:Users",
    "client.users:AsyncUsers",
    "client.messages.shared_leases:LeasedMessage",
    "client.types.message_options:JobOptions",
    "client.types.message_options:ArrayOptions",
    "client.types.message_options:SendOptions",
    "client.types.message_options:BatchOptions",
    "client.types.queues:QueueOptions",
    "client.types.queues:TopicOptions",
    "client.types.queues:TableOptions",
)
# A name goes to the first page that has a prefix of its module. Options and asyncio have pages of their own.
ASYNC, OPTIONS = "asyncio", "Options"
PAGES: Final = {
    "Tasks": ("compute",),
    "Client": ("client.factory", "client.process_client", "client.client"),
    "Jobs": ("client.jobs", "executor", "client.types.job_"),
    OPTIONS: ("protocol.job_needs",),
    "Messages": ("client.messages",),
    "Tables": ("client.tables",),
    "Users": ("client.users", "client.login", "client.types.users", "client.types.audit"),
    "Descriptions": ("client",),
    ASYNC: (),
    "Exceptions": ("common.errors",),
    "Testing": ("testing",),
}


def public_objects() -> list[Any]:
    """Return all classes and functions of the Python API."""
    exported = [getattr(module, name) for module in (penstock, penstock.testing) for name in module.__all__]
    return [*filter(callable, exported), *(pkgutil.resolve_name(f"penstock.{name}") for name in UNEXPORTED)]


def python_pages() -> dict[str, str]:
    """Return the pages of the Python API by title. mkdocstrings fills in the docstrings."""
    pages = {title: f"# Python API: {title}\n" for title in PAGES}
    for each in sorted(public_objects(), key=lambda each: (each.__name__ not in FIRST, inspect.isclass(each))):
        path = sys.modules[each.__module__].__name__  # The `__module__` of a class that has moved is its old path.
        module = path.removeprefix("penstock.")
        title = next(title for title, prefixes in PAGES.items() if module.startswith(prefixes))
        title = OPTIONS if each.__name__.endswith("Options") else title
        pages[ASYNC if "async" in each.__name__.lower() else title] += f"\n::: {path}.{each.__name__}\n"
    return pages


def command_pages() -> dict[str, str]:
    """Return the pages of the commands by title: one for each group, and one for the single commands of a section."""
    context = click.Context(cli)
    pages = {"penstock": f"# penstock\n\n{_help(cli, 'penstock')}"}
    groups = {}
    for section, names in COMMANDS.items():
        for name in names:
            command = cli.get_command(context, name)
            assert command is not None
            text = "".join(_sections(command, f"penstock {name}"))
            if isinstance(command, click.Group):
                groups[f"penstock {name}"] = text.removeprefix("#")
            else:
                pages[section] = pages.get(section, f"# Commands: {section}\n\n") + text
    return pages | dict(sorted(groups.items()))


def _sections(command: click.Command, name: str) -> Iterator[str]:
    yield f"## {name}\n\n{_help(command, name)}"
    if isinstance(command, click.Group):
        for each in command.list_commands(click.Context(command)):
            if not command.commands[each].hidden:
                yield from _sections(command.commands[each], f"{name} {each}")


def _help(command: click.Command, name: str) -> str:
    text = command.get_help(click.Context(command, info_name=name, terminal_width=HELP_WIDTH))
    return f"```text\n{text.partition('Common options:')[0].rstrip()}\n```\n\n"


def read_options(documented: object) -> dict[str, str]:
    """Return the arguments or attributes that a docstring describes."""
    entries = re.split(r"^(?:Args|Attributes):\n", inspect.getdoc(documented) or "", flags=re.M)[1]
    found = re.findall(r"^    (\w+): (.*(?:\n {8}.*)*)", entries.partition("\n\n")[0], re.M)
    return {name: " ".join(text.split()) for name, text in found if name != "function"}


def _shorten(text: str, count: int | None) -> str:
    """Return the first `count` sentences of a string, or all of them if `count` is None."""
    return " ".join(re.split(r"(?<=\.) ", text)[:count])


def _option_sections() -> Iterator[tuple[str, str, dict[str, str]]]:
    """Yield the title, the introduction and the options of each section. Shared options are explained once."""
    tasks = read_options(penstock.task) | dict.fromkeys(
        RETRY_DELAYS, "As for [a queue](#queues), whose value is the default."
    )
    tasks["batch"] = (
        "`True`, or the most jobs in one call. The function takes a list with the arguments of many jobs, and returns "
        "a list with a result or an exception for each job."
    )
    tasks |= dict.fromkeys(
        ("reuse", "files", "version"), "Whether and when [results are reused](../executors/reuse.md)."
    )
    yield "Tasks", "Pass these to `@penstock.task(...)`.", tasks

    jobs = read_options(JobOptions) | dict.fromkeys(OF_TASKS, "As for [a task](#tasks).")
    yield "Jobs", "Pass these to `task.options(...)` or `client.submit(...)`.", jobs
    yield "Job arrays", "`submit_many` takes the options of jobs except `id`, and these.", read_options(ArrayOptions)

    queues = read_options(QueueOptions) | dict.fromkeys(
        ("result_ttl", "keep_results"), "[How long results stay](limits.md#how-long-results-stay)."
    )
    yield "Queues", "Pass these to `client.create_queue(...)` or `client.configure(...)`.", queues

    topics = read_options(TopicOptions) | dict.fromkeys((*OF_QUEUES, "ordered_by"), "As for [a queue](#queues).")
    yield "Topics", "Pass these to `client.create_topic(...)`. Retention does not wait for slow groups.", topics
    yield "Tables", "Pass these to `client.create_table(...)`.", read_options(TableOptions)


def options_page() -> str:
    """Return the page of options, whose tables come from the docstrings."""
    page = "# Options\n\n`make docs-options` generates this page from the docstrings. `help()` shows further details.\n"
    for title, introduction, options in _option_sections():
        page += f"\n## {title}\n\n{introduction}\n\n| option | meaning |\n|---|---|\n"
        for text in dict.fromkeys(options.values()):
            names = [name for name in options if options[name] == text]
            meaning = _shorten(text, SENTENCES.get(title, {}).get(names[0]))
            page += f"| `{'`, `'.join(names)}` | {meaning} |\n"

    page += "\n## Other functions\n\n| explained by | options |\n|---|---|\n"
    for function, documented in OF_ONE_FUNCTION.items():
        page += f"| `help(penstock.{function})` | `{'`, `'.join(read_options(documented))}` |\n"
    return page


if __name__ == "__main__":
    OPTIONS_PAGE.write_text(options_page())
