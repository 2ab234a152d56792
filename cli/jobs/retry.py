"""`penstock job retry`, which submits finished jobs again."""

from typing import TYPE_CHECKING, Any, Final

import click

from ...common.errors import InvalidArgument
from ..common import output
from ..common.exit_codes import OK
from ..common.options import Command, Options, duration
from .each import for_each
from .search import choose_search_queue, explain_empty_search, ids_or_queue, times_of

if TYPE_CHECKING:
    from ...client import Client, JobArray

CHOICES: Final = "--fresh", "--keep-steps"


@click.command(cls=Command)
@ids_or_queue
@click.option(
    "--status",
    metavar="STATUS",
    help="Retry jobs that are dead, done or cancelled, such as done,cancelled.  [default: dead]",
)
@click.option("--limit", type=click.IntRange(min=1), help="With --all, retry at most this many jobs, oldest first.")
@click.option(
    "--fresh", is_flag=True, help="Start from scratch, discarding the steps and state that the dead jobs saved."
)
@click.option(
    "--keep-steps", is_flag=True, help="Keep the saved steps and state, even if a parent's result has changed."
)
@click.option("--cores", type=click.IntRange(min=1), help="Cores that the new jobs need per rank.")
@click.option("--memory", metavar="SIZE", help="Memory that the new jobs need per rank, such as 4GiB.")
@click.option("--time-limit", type=duration, help="Time limit of the new jobs.")
@click.pass_obj
def retry(
    options: Options,
    /,
    ids: tuple[str, ...],
    is_all: bool,
    status: str | None,
    limit: int | None,
    fresh: bool,
    keep_steps: bool,
    **wanted: Any,
) -> int:
    """Submit dead or other finished jobs again, as new jobs.

    Pass job ids, or a queue together with filters, --status or --all. If one id is refused, the remaining ids are still
    retried. For a job that was retried before, its latest retry counts, so you can repeat the command with the original
    ids. `job result --latest` prints the results of the retries.

    For a job that was cancelled because an earlier stage has failed, this repairs the pipeline: the dead jobs that it
    needs run again, followed by the jobs that were cancelled because of them.

    A dead job keeps its saved steps and state, and takes the latest retries of its parents. If it has saved any, and a
    parent in its arguments may now have another result, the retry is refused until you give --fresh or --keep-steps.

    A job that is done or cancelled can run again if its arguments are within the queue's --max-kept-arguments. It
    starts without saved steps, and waits for the latest retries of its parents. A job that brought its own code, such
    as an executor's call, runs that same code again.

    \b
    Examples:
      penstock job retry forecast/17
      penstock job retry forecast --all
      penstock job retry forecast --text "no disk" --since 1h
      penstock job retry forecast/0-99 --memory 16GiB
      penstock job retry forecast --status done,cancelled --task backtest
    """
    from ...client.jobs.reruns import pack_changes, parse_statuses  # Imported late to keep startup fast.
    from ...client.jobs.saved_steps import spell_choices

    # `needs` are the new resource needs, and what remains in `wanted` are the search filters.
    needs = {name: wanted.pop(name) for name in ("cores", "memory", "time_limit")}
    statuses = parse_statuses("dead" if status is None else status)
    # The default is to retry dead jobs without changing their needs.
    is_default_retry = statuses == {"dead"} and not pack_changes(**needs)
    has_filter = any(value is not None for value in wanted.values())
    # A queue with only --status implies --all. Job ids contain "/", and queue names do not.
    is_all |= status is not None and not has_filter and not any("/" in id for id in ids)
    queue = choose_search_queue(ids, is_all, wanted)
    if limit is not None and not is_all:
        raise InvalidArgument("limit is given without --all", "retry the jobs of a smaller range or time")

    with options.connect() as client:
        # `queue` is None if the user gave job ids.
        if queue is not None:
            with spell_choices(*CHOICES):
                if is_all and is_default_retry:
                    retried = client.retry_dead(queue, limit=limit, fresh=fresh, keep_steps=keep_steps)
                else:
                    retried = _find_jobs(client, queue, statuses, limit, wanted).retry(
                        fresh=fresh, keep_steps=keep_steps, status=statuses, **needs
                    )
            row = {"queue": queue, "retried": len(retried), "retried_as": retried.id or None}
            output.print_item(row | times_of(wanted), options.json)
            if not retried:
                explain_empty_search(client, queue, options.json)
            return OK

        @spell_choices(*CHOICES)
        def retry_one(id: str) -> dict[str, Any]:
            """Retry the job or the array `id`, and return its output row.

            If no job has a matching status, raise InvalidArgument for a single job, and print a note for an array.
            """
            jobs = client.job_array(id)
            if len(jobs) == 1 and is_default_retry:
                return {"id": id, "retried_as": jobs.latest()[0].retry(fresh=fresh, keep_steps=keep_steps).id}
            retried = jobs.retry(fresh=fresh, keep_steps=keep_steps, status=statuses, **needs)
            if not retried and len(jobs) == 1:
                job = jobs.latest()[0]
                hint = "give its status with --status, once it is dead, done or cancelled"
                raise InvalidArgument(f"job {job.id} is {job.status()}, not {' or '.join(sorted(statuses))}", hint)
            if not retried:
                output.print_note(
                    f"{id}: nothing was retried, since none of these jobs is {' or '.join(sorted(statuses))}"
                )
            return {"id": id, "retried_as": retried.id or None}

        return for_each(options, ids, retry_one)


def _find_jobs(client: Client, queue: str, statuses: set[str], limit: int | None, filters: dict[str, Any]) -> JobArray:
    """Return the oldest `limit` jobs of a queue that have one of the statuses and match the filters."""
    from ...client.types.job_ids import spans_of

    arrays = [client.jobs(queue, status=status, **filters) for status in statuses]
    offsets = sorted(offset for array in arrays for offset in array._all_offsets())
    return client._array(queue, spans_of(offsets[:limit]))
