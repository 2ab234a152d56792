"""The `penstock job submit` command, plus the options and argument checks it shares with `job run` and `job call`.

If the --tasks module has a task for the queue, the arguments are checked against the task's signature before anything
is sent.
"""

import json
import re
import shlex
import sys
from array import array as Numbers  # Renamed because `array` is also the name of an option.
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from ...client.jobs.packed_jobs import PackedJobs
from ...client.jobs.spec import JobSpec
from ...common.errors import InvalidArgument
from ...common.text.decoding import text_lines
from ...protocol.digits import format_digits
from ...protocol.headers import TYPED
from ...protocol.job_needs import NEED_OPTIONS
from ...protocol.values import unpack
from ..common import output
from ..common.exit_codes import OK
from ..common.flags import Decorated, Decorator, apply_decorators, make_flag, select_given_options
from ..common.json_text import EXAMPLE, parse_arguments
from ..common.message_flags import message_flags
from ..common.once import once_option
from ..common.options import DEMO_TASKS, Command, Options, complete_names, duration
from .from_table import DRY_RUN_JOBS_MAX, Source, print_dry_run, table_flags
from .notify import check_notify, notify_option, watch_submitted
from .results import print_results, show_code_warnings
from .submitted import (
    LINE,
    NUMBER,
    ids_in,
    limit_dead,
    note_retention,
    print_ids,
    report_partial_submission,
    submit_jobs,
)

if TYPE_CHECKING:
    from ...compute.tasks.task import Task

# The queue of the demo tasks. It is repeated here because importing them takes longer than submitting a job.
FORECAST_QUEUE: Final = "forecast"
INDEX: Final = "{index}"
RANGE_PATTERN: Final = re.compile(r"(\d{1,18})(?:-(\d{1,18})(?::(\d{1,18}))?)?")
ARRAY_MAX: Final = 10_000_000
JSON_LINES_HINT: Final = (
    "each line must be one JSON value: use `jq -c .` to reformat a file, or `jq -c '.[]'` to split a list"
)
NEEDS_HELP: Final = {
    "ranks": "Number of MPI ranks for the job. Only for tasks defined with `ranks`.",
    "cores": "Cores that the job needs per rank.",
    "gpus": "GPUs that the job needs per rank.",
    "memory": "Memory that the job needs per rank, such as 4GiB.",
}


def parse_indices(text: str) -> Sequence[int]:
    """Parse the numbers of --array, such as 1-500, 0-100:10 (every tenth) or 1,5,7-9. Duplicates are removed."""
    all_numbers: list[int] = []
    parts = text.split(",")
    for part in parts:
        # The groups are the first number, the last number and the step. Only the first is required.
        match = RANGE_PATTERN.fullmatch(part.strip())
        if match is None or int(match[2] or match[1]) < int(match[1]) or match[3] == "0":
            raise click.BadParameter(f"{text!r} is not a range (give for example 1-500, 0-100:10 or 1,5,7-9)")

        numbers = range(int(match[1]), int(match[2] or match[1]) + 1, int(match[3] or 1))
        if len(all_numbers) + len(numbers) > ARRAY_MAX:
            raise click.BadParameter(f"{text!r} is more than {ARRAY_MAX} jobs")
        if len(parts) == 1:
            return numbers  # A single range has no duplicates, and needs no memory.
        all_numbers += numbers

    return list(dict.fromkeys(all_numbers))


def task_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options --tasks and --task, which select the task that a job runs."""
    function = click.option("--task", help="Name of the task. Required if the queue has several tasks.")(function)
    return click.option(
        "--tasks",
        metavar="MODULE",
        help="Check the arguments against the tasks in this module or package before submitting. May be repeated.",
    )(function)


def pool_flags(function: Decorated) -> Decorated:
    """Add the options for a job's time limit and resource needs to a command."""
    limit = click.option(
        "--time-limit", type=duration, help="Stop the job after this time.  [default: the task's time limit]"
    )
    return apply_decorators(
        function, [limit, *(make_flag(name, kind, NEEDS_HELP[name]) for name, kind in NEED_OPTIONS.items())]
    )


def job_flags(function: Decorated, **defaults: str) -> Decorated:
    """Add all job options to a command. `options_for` converts their values to arguments for the client.

    `defaults` is as for `message_flags`.
    """
    flags: list[Decorator] = [
        click.option(
            "--array",
            type=parse_indices,
            metavar="1-500",
            help="Submit one job for each number in a range, such as 1-500, 0-100:10 (every tenth) or 1,5,7-9.",
        ),
        click.option(
            "--after-each",
            metavar="ID",
            help="Make each new job wait for the job at the same position in this range of jobs.",
        ),
        click.option(
            "--max-dead",
            type=click.IntRange(1),
            metavar="N",
            help="Cancel the unfinished jobs of this submission once N of its jobs are dead.",
        ),
        lambda command: message_flags(command, **defaults),
        pool_flags,
        once_option,
        click.option(
            "--if-exists",
            type=click.Choice(["error", "return", "join", "replace"]),
            help="What to do if a job with the same --id exists: fail (error), return that job (return), return it "
            "only if it is unfinished (join), or replace it (replace).  [default: error]",
        ),
    ]
    return apply_decorators(function, flags)


@click.command(cls=Command)
@click.argument("queue", shell_complete=complete_names("queue"))
@click.argument("arguments", required=False)
@table_flags
@click.option(
    "--label", "labels", multiple=True, metavar="COLUMN",
    help="With --from, show this column in the results instead of passing it to the task. May be repeated.",
)  # fmt: skip
@job_flags
@task_options
@notify_option
@click.option("--wait", is_flag=True, help="Wait for the jobs and print their results.")
@click.pass_obj
def submit(
    options: Options,
    /,
    queue: str,
    arguments: str | None,
    array: Sequence[int] | None,
    tasks: str | None,
    task: str | None,
    labels: tuple[str, ...],
    dry_run: bool,
    wait: bool,
    notify: str | None,
    max_dead: int | None,
    **values: Any,
) -> int:
    """Submit jobs and print their ids.

    ARGUMENTS is a JSON value. Pass `-` to submit one job for each line of stdin. With --array, one job is submitted for
    each number. The number replaces "{index}" in ARGUMENTS, or else is added under the key `index`. The printed id,
    such as work/0-499, refers to the whole array. The task's annotations convert the arguments, for example to a
    dataclass, a date or a `Decimal`.

    With --from, one job is submitted for each row of a spreadsheet, with an argument for each column. ARGUMENTS may add
    arguments that all jobs share. An empty cell leaves its argument out. With --tasks, the task's annotations decide
    the types of the columns. If a cell is ambiguous, nothing is submitted. The objects of a JSON file become jobs as
    they are, so options such as --type and --skip-totals are refused for JSON.

    With --tasks, a column that has no parameter's exact name may differ from it in case, and have spaces or hyphens for
    underscores. Spaces outside quotation marks are removed. A merged cell applies to each of its rows, and a named
    index is a column. An unnamed index of integers is skipped. Other row names, as R writes them, become the label
    `row`.

    A JSON file has one object on each line, or one array of objects, whose items count as lines in errors. A line may
    have 64 MiB, and a file 256 MiB after unpacking. JSON Lines files may have any size.

    If the queue fills up partway, the command prints the ids of the jobs that were accepted, and an error.

    With --wait, the command prints the results instead of the ids, in submission order. The exit code is then 1 if a
    job failed.

    \b
    Examples:
      penstock job submit forecast '{"assets": [0, 1, 2]}' --wait
      penstock job submit work '{"seed": "{index}"}' --array 1-500
      penstock job submit study --from params.csv --tasks study
    """
    sources = Source.take(values, options.json)
    if not sources and labels:
        raise InvalidArgument("--label is given without --from", "name a spreadsheet, such as --from params.csv")
    if sources and (array is not None or arguments == "-"):
        raise InvalidArgument("--from is given with --array or -", "give one of them")

    # The task is known only with --tasks or for the demo. Its signature is used to check the arguments.
    task_object = task_of(options, queue, tasks, task)
    line_numbers = Numbers("Q")  # The input line of each job, as a compact array of integers.
    digits: list[str] = []  # The header DIGITS of each job.
    with PackedJobs() as packed, PackedJobs() as packed_labels:
        # Read and check all jobs before any is submitted.
        if sources:
            for source in sources:
                rows = _read_row_arguments(source, arguments, task_object, labels, line_numbers, packed_labels)
                with source.name_in_errors(len(sources) > 1):
                    # The task is None here, because `_read_row_arguments` checks the arguments itself.
                    digits += _pack_jobs(rows, None, packed, line_numbers)
        elif array is not None:
            template = parse_arguments("{}" if arguments is None else arguments, "ARGUMENTS")
            digits = _pack_jobs(_expand_array(template, array), task_object, packed)
        elif arguments == "-":
            with output.show_count(text_lines(sys.stdin.buffer), "lines") as texts:
                digits = _pack_jobs(_parse_json_lines(texts, line_numbers), task_object, packed, line_numbers)
        elif arguments is not None:
            value = parse_arguments(arguments, "ARGUMENTS", _suggest_usage(queue, arguments) or EXAMPLE)
            digits = _pack_jobs([value], task_object, packed)
        else:
            hint = _suggest_usage("QUEUE", queue) or "give a JSON value, - for the lines of stdin, or --from FILE"
            raise InvalidArgument("ARGUMENTS is missing", hint)

        job_options = options_for(len(packed), **values) | packed_labels.as_labels()
        spec = spec_of(queue, task, task_object, job_options).as_text(digits)
        # TYPED tells the worker to rebuild the arguments from plain values, using the task's type annotations.
        if sources and task_object is not None and task_object._signature and task_object._signature.converts:
            spec = spec.with_headers({TYPED: True})

        if dry_run:
            previews = [{"arguments": unpack(body)} for body in islice(packed, DRY_RUN_JOBS_MAX)]
            for preview, label_body in zip(previews, packed_labels, strict=False):
                preview["labels"] = unpack(label_body)
            print_dry_run(previews, len(packed), options.json)
            return OK

        with options.connect() as client:
            # Submit the jobs, and then register --max-dead and --notify for them.
            check_notify(client, notify)
            # If submitting fails halfway, the error names the jobs by their lines of input, or by their numbers.
            numbers, unit = _number_jobs(array, line_numbers, len(sources))
            with report_partial_submission(options, values["once"], numbers, unit):
                jobs = submit_jobs(client, spec, packed, options)
            limit_dead(client, jobs, max_dead)
            watch_submitted(client, jobs.id, notify)
            note_retention(client, jobs, options)
            if wait:
                return print_results(client, jobs, options)

    # An array or a table gets one id for all its jobs. Otherwise each job's id is printed.
    print_ids([jobs.id] if array is not None or sources else ids_in(jobs.id), options)
    return OK


def options_for(count: int, after_each: str | None, **values: Any) -> dict[str, Any]:
    """Return the options for `Client.submit_many`. Raise InvalidArgument if they do not fit `count` jobs.

    --id becomes the list `ids`, and --after-each becomes `afters`, which names the parent of each job.
    """
    job_options = select_given_options(values)
    if (id := job_options.pop("id", None)) is not None:
        if count != 1:
            raise InvalidArgument(f"--id is given for {count} jobs", "each job needs an id of its own")
        job_options["ids"] = [id]
    if after_each is not None:
        job_options["afters"] = _expand_parent_ids(after_each, count)
    return job_options


def _expand_parent_ids(id: str, count: int) -> list[str]:
    """Expand a job array id such as work/0-9 into job ids. Raise InvalidArgument unless there are `count` of them."""
    from ...client.types.job_ids import parse_array_id

    # Each span is (first offset, length).
    _, spans = parse_array_id(id)
    parent_count = sum(length for _, length in spans)
    if parent_count != count:
        raise InvalidArgument(
            f"--after-each {id} stands for {parent_count} jobs, but {count} are submitted",
            "give a range with one job for each new job",
        )
    return [*ids_in(id)]


def _number_jobs(
    array: Sequence[int] | None, line_numbers: Sequence[int], file_count: int
) -> tuple[Sequence[int], str]:
    """Return the number by which an error names each job, and the unit of these numbers."""
    if file_count > 1:  # A line number would not say which file it belongs to.
        return range(1, len(line_numbers) + 1), NUMBER
    return array or line_numbers, LINE if line_numbers else NUMBER


def _pack_jobs(
    job_arguments: Iterable[Any], task: Task[..., Any] | None, packed: PackedJobs, line_numbers: Sequence[int] = ()
) -> list[str]:
    """Validate each job's arguments, add them to `packed`, and return each job's header DIGITS. Raises InvalidArgument.

    `line_numbers` holds the line number of each job read so far, for error messages.
    """
    digits = []
    for args in job_arguments:
        try:
            if task is not None:
                check_arguments(task, args)
            packed.add(args)
            digits.append(sys.intern(format_digits(args)))
        except InvalidArgument as error:
            if not line_numbers:
                raise
            raise InvalidArgument(f"line {line_numbers[-1]}: {error.message}", error.hint) from error
    return digits


def spec_of(queue: str, name: str | None, task: Task[..., Any] | None, options: dict[str, Any]) -> JobSpec:
    """Describe a command's jobs. Commands print plain values, so results are not converted to the return type."""
    return JobSpec(queue, name, options) if task is None else task._job_spec(options)._replace(unpack=None)


def check_arguments(task: Task[..., Any], value: Any) -> None:
    """Raise InvalidArgument unless a pool would accept this parsed JSON as the arguments of the task."""
    if not isinstance(value, dict):
        raise InvalidArgument(f"the arguments of the task {task.name} are {value!r}", "give a JSON object")
    task._check_text(value)


def task_of(options: Options, queue: str, module: str | None, name: str | None) -> Task[..., Any] | None:
    """Return the task whose signature a job's arguments are checked against, or None if no tasks module is known.

    Raises InvalidArgument if the module has no task for the queue, or if `name` is needed to choose among several.
    """
    if module is None:
        # Without --tasks, only the demo's queue has a known module.
        if queue != FORECAST_QUEUE or not _is_served_by_demo(options):
            return None
        module = DEMO_TASKS
    from ...compute.loading.task_module import default_task, load_tasks

    show_code_warnings(options)
    module_tasks = load_tasks(module, [queue]).values()
    tasks = {task.name: task for task in module_tasks if task.queue == queue}
    if not tasks:
        queues = ", ".join(sorted({repr(task.queue) for task in module_tasks}))
        raise InvalidArgument(
            f"{module} has no task for the queue {queue!r}", f"it has tasks for {queues}; is it the right module?"
        )

    task_listing = f"the queue {queue} has the tasks {', '.join(tasks)}"
    name = name or default_task(tasks)
    if name is None:
        raise InvalidArgument(task_listing, "choose one with --task")
    if name not in tasks:
        raise InvalidArgument(f"{module} has no task {name!r} for the queue {queue!r}", task_listing)
    return tasks[name]


def _is_served_by_demo(options: Options) -> bool:
    """Return whether every pool of the `forecast` queue runs the demo tasks. A user's queue may have the same name."""
    with options.connect() as client:
        pools = [pool for pool in client.pools() if FORECAST_QUEUE in pool.queues]
    return bool(pools) and all(DEMO_TASKS in pool.tasks.split() for pool in pools)


def _suggest_usage(queue: str, argument: str) -> str:
    """Return a hint for a file name or for JSON that was typed in the wrong place, or "".

    `queue` is the placeholder "QUEUE" if the user typed `argument` in place of the queue's name.
    """
    quoted = shlex.quote(argument)
    if argument.lower().removesuffix(".gz").endswith((".csv", ".tsv", ".xlsx", ".jsonl")):
        return f"to submit a job for each row, type `penstock job submit {queue} --from {quoted}`"
    if argument.endswith(".py"):
        return f"submit to the queue of a task, or run the script with `penstock job run -- python {quoted}`"
    return (
        f"name the queue first: `penstock job submit QUEUE {quoted}`" if (queue, argument[:1]) == ("QUEUE", "{") else ""
    )


def _read_row_arguments(
    source: Source,
    shared_json: str | None,
    task: Task[..., Any] | None,
    labels: Sequence[str],
    line_numbers: Numbers[int],
    packed_labels: PackedJobs,
) -> Iterator[dict[str, Any]]:
    """Yield the arguments for each row of a table, combined with `shared_json` and checked against `task`, if any.

    The row's line number is appended to `line_numbers`, and any labels to `packed_labels`.
    """
    shared_arguments = parse_arguments("{}" if shared_json is None else shared_json, "ARGUMENTS")
    if not isinstance(shared_arguments, dict):
        raise InvalidArgument(
            f"ARGUMENTS is {json.dumps(shared_arguments)}", 'with --from, give an object such as {"seed": 1}'
        )

    for row in source.iter_arguments(None if task is None else task._signature, labels):
        if labels or row.labels or len(packed_labels):
            # Row names are labels too, and the files before this one may have had none.
            for _ in range(len(line_numbers) - len(packed_labels)):
                packed_labels.add({})
            packed_labels.add(row.labels)
        line_numbers.append(row.line)
        if duplicates := shared_arguments.keys() & row.values.keys():
            raise InvalidArgument(
                f"{min(duplicates)!r} is both in ARGUMENTS and in the spreadsheet", "remove one of them"
            )

        arguments = shared_arguments | row.values
        if task is not None and task._signature is not None:
            try:
                arguments = task._signature.from_table(arguments)
                arguments = dict(task._convert_arguments(arguments).body)
            except InvalidArgument as error:
                raise InvalidArgument(f"line {row.line}: {error.message}", error.hint) from error
        yield arguments


def _parse_json_lines(texts: Iterable[str], line_numbers: Numbers[int]) -> Iterator[Any]:
    """Yield the JSON value of each non-empty line, and append the line's number to `line_numbers`."""
    for number, text in enumerate(texts, 1):
        if text.strip():
            line_numbers.append(number)
            yield parse_arguments(text, f"line {number}", JSON_LINES_HINT)


def _expand_array(template: Any, numbers: Iterable[int]) -> Iterator[Any]:
    """Return the arguments for each job of an array, with the job's number filled into `template`.

    The number replaces {index}. If `template` has no {index}, it must be a dictionary, and gets the key "index".
    """
    if INDEX in json.dumps(template, ensure_ascii=False):
        return (_fill_index(template, number) for number in numbers)
    if not isinstance(template, dict):
        raise InvalidArgument(
            f"ARGUMENTS is {json.dumps(template)}, which has no place for the index",
            'write "{index}" where it belongs, or give a JSON object, which gets it as "index"',
        )
    return ({**template, "index": number} for number in numbers)


def _fill_index(value: Any, number: int) -> Any:
    """Replace {index} throughout `value`. The exact string "{index}" becomes an integer."""
    if isinstance(value, str):
        return number if value == INDEX else value.replace(INDEX, str(number))
    if isinstance(value, list):
        return [_fill_index(item, number) for item in value]
    if isinstance(value, dict):
        return {key.replace(INDEX, str(number)): _fill_index(item, number) for key, item in value.items()}
    return value
