"""`manage.py penstock_pool`: runs a pool with the project's tasks, and submits the jobs left in the outbox."""

import os
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Final

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections

from .....cli.local.first_process import leave_process_one
from .....cli.main import main
from .....client import Client, set_default_client
from .....client.process_client import defaults
from .....common import own_main
from .....common.errors import PenstockError
from .....compute.loading.task_module import imported_with
from .....compute.tasks.task import Task
from ...discovery import project_handlers
from ...relay import Sweeper, databases, has_outbox

TASKS: Final = "penstock.adapters.django.worker"


class Command(BaseCommand):
    help = (
        "Run the tasks of this project, and submit the jobs that are left in the outbox. Takes the options of "
        "`penstock pool start`, such as --ranks, --queue, --reload and --log-level."
    )

    def create_parser(self, prog_name: str, subcommand: str, **options: Any) -> ArgumentParser:
        parser: Any = super().create_parser(prog_name, subcommand, allow_abbrev=False, **options)
        parser.parse_args = partial(_parse, parser)
        parser.add_argument("--endpoint", action="append", help="Address of the broker, or of one of its nodes.")
        return parser  # type: ignore[no-any-return]

    def run_from_argv(self, argv: list[str]) -> None:
        own_main.is_pool_command = True  # With `call_command`, a restart would run the caller's program again.
        super().run_from_argv(argv)

    def handle(self, *arguments: str, **options: Any) -> None:
        """Check the project, and run a pool in the foreground, with a thread that submits the jobs left in the outbox.

        `arguments` are the options that Django does not know, which go to `penstock pool start`.
        """
        for word in arguments:
            if (name := word.partition("=")[0]) in ("--tasks", "--detach"):
                raise CommandError(
                    f"penstock_pool has no option {name}: it runs the project's tasks in the foreground."
                )

        leave_process_one()  # As PID 1 of a container, continue in a child, so that the parent can reap orphans.
        _check_outbox()
        _load_tasks()
        endpoints = _share_connection(options["endpoint"])
        connections.close_all()
        if own_main.is_trial:  # A running pool only wants to know whether the new code can be loaded.
            return

        sweeper = Sweeper()
        try:
            main(["pool", "start", "--tasks", TASKS, *endpoints, *arguments])
        finally:
            sweeper.stop()


def _parse(parser: ArgumentParser, args: Sequence[str] | None = None, namespace: None = None) -> Namespace:
    """Parse the command line, and keep the options that Django does not know so that they can go to the pool."""
    options, pool_arguments = parser.parse_known_args(args, namespace)
    options.args = pool_arguments
    return options


def _check_outbox() -> None:
    with suppress(OperationalError):  # The database may start later than the pool.
        if DEFAULT_DB_ALIAS in databases() and not has_outbox(DEFAULT_DB_ALIAS):
            raise CommandError("The database has no table for Penstock's outbox: run `python manage.py migrate`.")


def _load_tasks() -> None:
    """Import the project's tasks, and pass the settings module on to the worker processes.

    Raise CommandError if that fails, or if the project has neither tasks nor handlers.
    """
    if not settings.SETTINGS_MODULE:
        raise CommandError("Worker processes need DJANGO_SETTINGS_MODULE to set Django up.")
    os.environ["DJANGO_SETTINGS_MODULE"] = settings.SETTINGS_MODULE
    try:
        worker = import_module(TASKS)
    except PenstockError as error:
        raise CommandError(str(error)) from error
    has_tasks = any(isinstance(value, Task) for value in vars(worker).values())
    if not has_tasks and not project_handlers():
        raise CommandError("No application has a task: define one in APP/tasks.py, and add APP to INSTALLED_APPS.")
    # Count the modules that `manage.py` has already imported as part of the pool's code.
    imported_with[TASKS] = frozenset(sys.modules)


def _share_connection(endpoints: list[str] | None) -> list[str]:
    """Make the pool and the default client use the same broker. Return the `pool start` options that select it.

    `endpoints` come from the command line, and override the default client's. A token is passed to the pool in the
    environment.
    """
    # `defaults.settings` is what the project has given to `set_default_client`: a client, or options for one.
    client_options = {} if isinstance(defaults.settings, Client) else dict(defaults.settings)
    if endpoints:
        client_options["endpoint"] = endpoints
        set_default_client(**client_options)
    if client_options.get("token"):
        os.environ["PENSTOCK_TOKEN"] = client_options["token"]
    endpoint = client_options.get("endpoint") or ()
    argv = [f"--endpoint={address}" for address in ([endpoint] if isinstance(endpoint, str) else endpoint)]
    return argv + ([f"--user={client_options['user']}"] if client_options.get("user") else [])
