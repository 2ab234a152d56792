"""The interactive shell. It sends requests to the services with the permissions of the signed-in user."""

import re
import shlex
from cmd import Cmd
from contextlib import suppress
from inspect import signature
from typing import Any, get_args

import click
from shared import requests
from shared.errors import Refused, in_words, told
from shared.shells import patience

import penstock
from penstock.protocol.users.passwords import LENGTH_MIN, check_password

from . import people
from .masterdata import Status
from .names import ADMINISTRATION, DIRECTORY, JOBS, MASTERDATA, QUEUEING, RESULTS
from .waiting import wait_for_forecast

STATUSES: tuple[str, ...] = get_args(Status)
OTHER_NAMES = {"?": "help", "quit": "exit"}


def sign_in(address: str, user: str, password: str) -> penstock.Client:
    return penstock.connect(address, user=user, password=password, name="shell")


def ask(client: penstock.Client, service: str, request: str, **arguments: Any) -> Any:
    with patience("The office does not answer yet. I wait up to a minute; Ctrl-C gives up."):
        return requests.ask(client, service, request, **arguments)


class Shell(Cmd):
    """The shell of one user. Each command is a `do_...` method, whose docstring is printed as its help text."""

    def __init__(self, address: str, client: penstock.Client) -> None:
        super().__init__()
        self.address, self.client = address, client
        self.jobs, self.results = client.table(JOBS), client.table(RESULTS)
        self.user = client.whoami().user or ""
        self.prompt = f"{self.user}> "

    def cmdloop(self, intro: str | None = None) -> None:
        """Read and run commands until the user types `exit`. Ctrl-C only starts a new line."""
        while True:
            try:
                return super().cmdloop(intro)
            except KeyboardInterrupt:
                intro = "\n`exit` signs you out."

    def onecmd(self, line: str) -> bool:
        """Run a command, and return whether the shell should exit."""
        try:
            if line == "EOF":  # The user pressed Ctrl-D.
                click.echo()
                return self.do_exit()
            name, *words = split(line) or ["nothing"]
            command = getattr(self, f"do_{OTHER_NAMES.get(name, name).lower()}", None)
            if command is None:
                raise Refused(f"there is no command {name}", "help lists them")
            if command == self.do_add_job:  # Accept spaces around the commas, as in `3, 4`.
                words = re.sub(r"\s*,\s*", ",", " ".join(words)).split()
            try:
                signature(command).bind(*words)
            except TypeError:
                raise Refused(f"the command is {command.__doc__.partition(': ')[0]}") from None
            return bool(command(*words))
        except penstock.PenstockError as error:
            click.secho(f"Sorry: {told(error)}", fg="yellow")
        except Refused as refusal:
            click.secho(f"Sorry: {refusal}", fg="yellow")
        except KeyboardInterrupt, click.Abort:  # Ctrl-C cancels the command but does not exit the shell.
            click.echo()
        return False

    def do_help(self, *_: str) -> None:
        """help: what you read now"""
        for name in self.get_names():
            if name.startswith("do_") and name != "do_nothing":
                command, _, text = getattr(self, name).__doc__.partition(": ")
                click.echo(f"  {command:<46}{text}")

    def do_nothing(self) -> None:
        """An empty line: nothing happens"""

    def do_exit(self) -> bool:
        """exit: sign out; so does quit"""
        text = "The office does not answer, so it cannot end your login, which lasts for some hours. Ctrl-C leaves now."
        with patience(text), suppress(penstock.PenstockError, KeyboardInterrupt):
            if self.client.whoami().kind == "login":
                self.client.logout()  # This revokes the key that the shell signed in with.
        return True

    # -- colleagues ------------------------------------------------------------------------------------------------

    def do_add_user(self, name: str, role: str, *password: str) -> None:
        """add_user NAME admin|manager|other [PASSWORD]: for administrators"""
        people.check_new(self.client, name, role)
        people.add(self.client, name, role, " ".join(password) or new_password())
        click.echo(f"{name} can sign in.")

    def do_get_users(self) -> None:
        """get_users: administrators see all, and others themselves"""
        for name, role in people.colleagues(self.client).items():
            click.echo(f"  {name:<11} {role}")

    def do_get_user(self, name: str) -> None:
        """get_user NAME: look up the role of a colleague"""
        click.echo(f"  {name:<11} {ask(self.client, DIRECTORY, 'get_user', name=name)['role']}")

    def do_set_role(self, name: str, role: str) -> None:
        """set_role NAME admin|manager|other: for administrators"""
        people.set_role(self.client, name, role)
        click.echo(f"{name} is {role.lower()} now.")

    def do_delete_user(self, name: str) -> None:
        """delete_user NAME: for administrators; the jobs of the user stay"""
        people.remove(self.client, name)
        click.echo(f"{name} cannot sign in any more.")

    def do_reset_password(self, name: str, *password: str) -> None:
        """reset_password NAME [PASSWORD]: of somebody who has forgotten it"""
        people.check_known(self.client, name)
        people.set_password(self.client, name, " ".join(password) or new_password())
        click.echo(f"{name} has a new password, and has to sign in again.")

    def do_change_password(self) -> bool:
        """change_password: your own"""
        present = click.prompt("Present password", hide_input=True)
        with in_words(Unauthenticated="this is not your present password"):
            penstock.change_password(self.address, self.user, present, new_password())
        click.echo("Sign in again.")
        return True

    # -- jobs ------------------------------------------------------------------------------------------------------

    def do_add_job(self, assets: str = "", queue: str = "", first_day: str = "", last_day: str = "") -> None:
        """add_job [ASSETS [QUEUE [FIRST [LAST]]]]: such as add_job 3,17,42 1 2025-03-01 2025-03-10"""
        if first_day.isdecimal():
            raise Refused("the assets need commas between them", "such as add_job 3,17,42 1")
        assets = assets or click.prompt("Assets from 0 to 100, such as 3, 17")
        queue = queue or click.prompt("Queue", default="1")
        days = {name: day for name, day in (("first_day", first_day), ("last_day", last_day)) if day}
        id = ask(self.client, QUEUEING, "add_job", queue=queue, assets=re.split(r"[,\s]+", assets.strip()), **days)
        click.echo(f"Job {id} waits in queue {queue}.")

    def do_pull_job(self, queue: str = "1") -> None:
        """pull_job [QUEUE]: forecast the oldest job of a queue"""
        job = ask(self.client, QUEUEING, "pull_job", queue=queue)
        click.echo(self.forecast(job) if job else f"Queue {queue} is empty.")

    def do_pull_jobs(self, queue: str = "1") -> None:
        """pull_jobs [QUEUE]: forecast jobs until the queue is empty"""
        pulled = []
        while (job := ask(self.client, QUEUEING, "pull_job", queue=queue)) is not None:
            pulled.append(job)
        click.echo("\n".join(map(self.forecast, pulled)) or f"Queue {queue} is empty.")

    def forecast(self, job: dict[str, Any]) -> str:
        """Wait until the MPI ranks have finished a job."""
        id = job["id"]
        slow = f"Job {id} takes a while. Ctrl-C stops waiting; `get_results {id}` shows it later."
        with patience(slow):
            forecasts = wait_for_forecast(self.client, id)

        row = self.jobs.get(id)
        if row is None:
            return f"Job {id} was deleted."
        if forecasts is None:
            return f"Job {id} was cancelled."
        return f"{job_text(id, row.value)}\n{result_text(forecasts)}"

    def do_get_jobs(self, queue: str = "") -> None:
        """get_jobs [QUEUE]: all jobs, the oldest first"""
        prefix = queue if "/" in queue or not queue else f"{queue}/"
        rows = sorted(self.jobs.scan(prefix), key=lambda row: row.created)
        click.echo("\n".join(job_text(row.key, row.value) for row in rows) or "There are no jobs.")

    def do_get_results(self, job: str) -> None:
        """get_results JOB: one forecast for each asset"""
        row = self.results.get(job)
        if row is None and self.jobs.get(job) is None:
            raise Refused(f"there is no job {job}")
        click.echo(f"Job {job} has no results." if row is None else result_text(row.value))

    def do_set_status(self, job: str, *words: str) -> None:
        """set_status JOB [STATUS]: refused if somebody else changes the job meanwhile"""
        row = self.jobs.get(job)
        if row is None:
            raise Refused(f"there is no job {job}")
        status = " ".join(words).lower() or click.prompt(
            f"Job {job} is {row.value['status']}. New status", type=click.Choice(STATUSES, case_sensitive=False)
        )
        ask(self.client, MASTERDATA, "set_status", job=job, status=status, version=row.version)
        click.echo(f"Job {job} is {status}.")

    def do_delete_job(self, job: str) -> None:
        """delete_job JOB: with its results"""
        ask(self.client, MASTERDATA, "delete_job", job=job)
        click.echo(f"Job {job} is deleted.")

    # -- queues ----------------------------------------------------------------------------------------------------

    def do_get_queues(self) -> None:
        """get_queues: the jobs that wait, in their order"""
        queues = ask(self.client, QUEUEING, "get_queues")
        if not queues:
            click.echo("There are no queues. An administrator creates one: create_queue")
        for queue, jobs in queues.items():
            click.echo(f"Queue {queue}" if jobs else f"Queue {queue} is empty.")
            for job in jobs:
                click.echo(job_text(job["id"], job))

    def do_create_queue(self) -> None:
        """create_queue: for administrators"""
        click.echo(f"Created queue {ask(self.client, ADMINISTRATION, 'create_queue')}.")

    def do_delete_queue(self, queue: str) -> None:
        """delete_queue QUEUE: with all of its jobs"""
        people.only_administrators(self.client)  # Check this before asking for confirmation.
        if jobs := sum(1 for _ in self.jobs.scan(f"{queue}/")):
            click.confirm(f"Delete queue {queue} with its {jobs} jobs and their results?", abort=True)
        ask(self.client, ADMINISTRATION, "delete_queue", queue=queue)
        click.echo(f"Queue {queue} is deleted with its jobs.")


def split(line: str) -> list[str]:
    """Split a command into words. Quotes group several words into one argument, such as a password."""
    try:
        return shlex.split(line)
    except ValueError as error:
        raise Refused("a quotation mark has no partner", "write 'four random words'") from error


def new_password() -> str:
    """Prompt for a new password until it is acceptable, and only then ask the user to repeat it."""

    def checked(password: str) -> str:
        try:
            check_password(password)
        except penstock.InvalidArgument as error:
            raise click.UsageError(str(error)) from error  # This makes Click prompt again.
        return password

    text = f"New password, of at least {LENGTH_MIN} characters"
    return str(click.prompt(text, hide_input=True, value_proc=checked, confirmation_prompt="The same again"))


def job_text(id: str, job: dict[str, Any]) -> str:
    assets = ", ".join(map(str, job["assets"]))
    return f"  {id:<7} {job['user']:<11} {job['first_day']} to {job['last_day']}  {job['status']:<13}assets {assets}"


def result_text(result: dict[int, float]) -> str:
    return "\n".join(f"{'asset':>15} {asset:>3}: {value:.4f}" for asset, value in result.items())
