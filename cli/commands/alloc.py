"""The `penstock alloc` commands manage allocators, which request nodes from Slurm or PBS when jobs are waiting."""

import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ...common.errors import InvalidArgument, NotFound
from ...common.text.decoding import read_text
from ...common.text.settings_files import expand_home, parse_toml
from ...protocol.access import ALLOCATORS, Grant
from ..common import output
from ..common.exit_codes import OK, SIGNALLED, stop_by_signal
from ..common.options import TASKS_HELP, Command, CommandGroup, Options, complete_names, confirm, duration, memory

if TYPE_CHECKING:
    from ...alloc.learned import AllocatorRecords

LIST_COLUMNS = ("name", "state", "queues", "working", "waiting", "max_nodes", "jobs")
ALLOCATION_COLUMNS = ("tag", "state", "reason", "job", "nodes", "made_ms", "since_ms", "note")

name_argument = click.argument("name")
table_option = click.option(
    "--table",
    default=ALLOCATORS,
    show_default=True,
    shell_complete=complete_names("table"),
    help="Table that stores the allocators. Use a separate table for each Slurm or PBS cluster and each account on it.",
)


def _read_file(ctx: click.Context, param: click.Parameter, path: Path | None) -> None:
    """Read the TOML file given with --from and use its keys as the defaults of the options."""
    if path is None:
        return
    text = read_text(path)
    try:
        settings = parse_toml(text)
    except ValueError as error:
        raise InvalidArgument(f"{path} is not valid TOML: {error}") from error

    params_by_name = {command_param.name: command_param for command_param in ctx.command.params}
    if unknown := [key for key in settings if key.replace("-", "_") not in params_by_name]:
        raise InvalidArgument(
            f"{path} has the unknown key {unknown[0]}", "use the option names of `penstock alloc add` as keys"
        )

    values = {key.replace("-", "_"): value for key, value in settings.items()}
    ctx.default_map = {key: _to_option_value(path, params_by_name[key], value) for key, value in values.items()}


def _to_option_value(path: Path, option: click.Parameter, value: Any) -> Any:
    """Convert a value from the TOML file to its command-line form. A repeatable option accepts a list or one value.

    Raise InvalidArgument if the value has the wrong type for the option.
    """
    # `nargs == -1` is an argument with any number of values. --tasks takes several modules, separated by commas.
    takes_several = option.nargs == -1 or getattr(option, "multiple", False) or option.name == "tasks"
    values = value if takes_several and isinstance(value, list) else [value]
    if invalid_items := [item for item in values if not isinstance(item, (str, int, float))]:
        example = '["one", "two"]' if takes_several else '"one"'
        raise InvalidArgument(
            f"{path} has {invalid_items[0]!r} for the key {option.name}", f"write {option.name} = {example}"
        )

    if isinstance(option.type, click.types.IntParamType):
        if isinstance(value, bool) or (isinstance(value, float) and not value.is_integer()):
            raise InvalidArgument(
                f"{path} has {value!r} for the key {option.name}", f"write a whole number, such as {option.name} = 2"
            )
    elif isinstance(option.type, click.Path) and not isinstance(value, str):
        raise InvalidArgument(f"{path} has {value!r} for the key {option.name}", f'write {option.name} = "{value}"')

    if option.name == "tasks":
        return ",".join(map(str, values))
    return [str(item) for item in values] if takes_several else value


COUNT = click.IntRange(min=1)
SETTINGS = (
    click.option(
        "--manager",
        type=click.Choice(["slurm", "pbs"]),
        help="Batch system to submit to.  [default: the one installed on this machine]",
    ),
    click.option(
        "--queue",
        multiple=True,
        required=True,
        metavar="NAME[=WEIGHT]",
        help="Queue whose jobs the pools run, with an optional weight. May be repeated.",
    ),
    click.option("--tasks", default="", metavar="MODULE", help=TASKS_HELP),
    click.option("--time", required=True, type=duration, help="How long an allocation lasts, such as 1h."),
    click.option(
        "--nodes",
        default=1,
        show_default=True,
        type=COUNT,
        help="Number of nodes per allocation. Single-node allocations start sooner.",
    ),
    click.option(
        "--layout",
        default="nodes",
        show_default=True,
        type=click.Choice(["nodes", "world"]),
        help="'nodes' runs one pool on each node. 'world' runs one pool across all nodes of an allocation, for MPI "
        "tasks that need more than one node.",
    ),
    click.option("--cpus", type=COUNT, help="CPUs to request per node.  [default: whole nodes]"),
    click.option("--ranks", type=COUNT, help="Number of jobs that run at once on each node.  [default: one per CPU]"),
    click.option("--gpus", default=0, type=click.IntRange(min=0), help="GPUs to request per node."),
    click.option(
        "--memory",
        type=memory,
        metavar="SIZE",
        help="Memory to request per node, such as 64GiB.  [default: the batch system's default]",
    ),
    click.option(
        "--min-nodes",
        default=0,
        show_default=True,
        type=click.IntRange(min=0),
        help="Keep this many nodes even when there is no work.",
    ),
    click.option(
        "--max-nodes",
        default=10,
        show_default=True,
        type=COUNT,
        help="Maximum number of nodes, including pending ones.",
    ),
    click.option("--waiting", default=10, show_default=True, type=COUNT, help="Maximum number of pending allocations."),
    click.option(
        "--idle",
        default="5m",
        show_default=True,
        type=duration,
        help="Stop a pool after it has had no jobs for this long.",
    ),
    click.option(
        "--save",
        default="60s",
        show_default=True,
        type=duration,
        help="Time that running jobs get to save their state before the allocation ends.",
    ),
    click.option(
        "--scope",
        multiple=True,
        metavar="GRANT",
        help="Extra permission for the tasks, such as push:other. May be repeated.",
    ),
    click.option(
        "--setup",
        default="",
        metavar="LINES",
        help="Shell commands to run before the pool starts, such as 'module load python'.",
    ),
    click.option(
        "--pool", default="", metavar="OPTIONS", help="Extra options for `penstock pool start`, as one string."
    ),
    click.option(
        "--folder",
        default=".",
        type=click.Path(file_okay=False, path_type=Path),
        help="Directory that contains the tasks module.  [default: the current directory]",
    ),
    click.argument("options", nargs=-1),
)


def settings_options[F: Callable[..., Any]](function: F) -> F:
    for add_option in reversed(SETTINGS):
        function = add_option(function)
    return function


@click.group(cls=CommandGroup)
def alloc() -> None:
    """Request nodes from Slurm or PBS when jobs are waiting.

    An allocator describes how to request nodes for some queues. The agent (`penstock alloc agent`) submits batch jobs,
    called allocations, that run pools on those nodes. The nodes are released when there is no more work.
    """


class Add(Command):
    """The `alloc add` command. It answers an unknown option with the hint that sbatch options go after `--`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            hint = "options for sbatch or qsub come last, after --, such as: -- --partition=main"
            raise InvalidArgument(error.format_message(), hint) from error


@alloc.command(cls=Add)
@name_argument
@settings_options
@click.option(
    "--replace",
    is_flag=True,
    help="Replace the allocator NAME if it exists. Running allocations continue. Pending allocations that requested "
    "different nodes are cancelled.",
)
@click.option(
    "--from",
    "from_file",
    is_eager=True,
    expose_value=False,
    callback=_read_file,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Read the options from a TOML file whose keys are the option names.",
)
@table_option
@click.pass_obj
def add(options: Options, /, name: str, table: str, replace: bool, **values: Any) -> None:
    """Add an allocator.

    Everything after -- is passed to sbatch or qsub. The allocator takes effect only while an agent runs: start one with
    `penstock alloc agent`.

    The generated batch script gets the agent's environment, except the variables of Slurm and PBS. SBATCH_ACCOUNT,
    SBATCH_PARTITION, SBATCH_QOS, SBATCH_CONSTRAINT and SBATCH_RESERVATION still apply, unless the allocator has the
    same option. Set SLURM_CLUSTERS to submit to another Slurm cluster. Allocations write their output into the
    directory of the tasks module.

    In a file for --from, put the arguments of sbatch or qsub into the list `options`.

    \b
    Example:
      penstock alloc add sim --queue sim --tasks my_tasks --time 1h -- --partition=main
    """
    from ...alloc.allocator import Allocator
    from ...alloc.managers import MANAGERS, check_options, detect_manager
    from ...alloc.records import Records

    # Convert the options to the field names and units of `Allocator`.
    for key in ("time", "idle", "save"):
        values[f"{key}_ms"] = round(values.pop(key) * 1000)
    values |= {"queues": values.pop("queue"), "memory_bytes": values.pop("memory")}
    directory = Path(expand_home(str(values["folder"]), "folder", Path()))
    values |= {"manager": values["manager"] or detect_manager(), "folder": str(directory.absolute())}

    settings = Allocator(**values, resumed_ms=_now_ms())
    # Reject invalid sbatch or qsub options and invalid grants before anything is stored.
    check_options(MANAGERS[settings.manager], settings.options)
    for grant in settings.scope:
        Grant.parse(grant)

    with options.connect() as client:
        for queue in settings.queue_names:
            client.create_queue(queue, exist_ok=True)
        records = Records(client, table)
        records.add(name, settings, replace)
        output.print_item(_make_row(records.get(name)), options.json)


@alloc.command(name="list")
@table_option
@click.pass_obj
def list_(options: Options, table: str) -> None:
    """List all allocators.

    Columns: name, state, queues, working (nodes that are running), waiting (nodes requested but not started),
    max_nodes, jobs (jobs that are waiting).
    """
    from ...alloc.records import Records

    with options.connect() as client:
        records = Records(client, table)
        allocators = [records.get(name) for name in records.names()]
        # The demand has one entry for each kind of job, and `ready` counts the jobs that could start now.
        job_counts = [sum(kind.ready for kind in records.demand(allocator.settings)) for allocator in allocators]
        rows = [
            _make_row(allocator) | {"jobs": job_count}
            for allocator, job_count in zip(allocators, job_counts, strict=True)
        ]
    output.print_rows(rows, LIST_COLUMNS, options.json)


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def show(options: Options, name: str, table: str) -> None:
    """Show an allocator's settings and allocations.

    The most recently finished allocations are included.
    """
    from ...alloc.records import Records

    with options.connect() as client:
        records = Records(client, table).get(name)

    # `state` is already in the row, and `resumed_ms` is not a setting that the user chooses.
    settings = {key: value for key, value in records.settings.to_row().items() if key not in ("state", "resumed_ms")}
    row = _make_row(records) | {"settings": settings}
    allocations = [
        allocation.to_row() for allocation in sorted(records.allocations, key=lambda allocation: allocation.made_ms)
    ]
    # JSON output includes the allocations in the item. Plain output lists them in a table below it.
    output.print_item(row | ({"allocations": allocations} if options.json else {}), options.json)
    if not options.json:
        output.print_section("allocations", allocations, ALLOCATION_COLUMNS)


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def explain(options: Options, name: str, table: str) -> None:
    """Explain why an allocator does not have more nodes.

    Prints one reason per line. Act on the first one. Columns: code, text.

    \b
    The codes are about:
      the agent             no_agent, agent_failed
      the allocator         paused, removed, at_max, enough
      the jobs              no_work, no_fit, no_taker
      a current allocation  waiting, not_listed, not_reached
      a failed allocation   refused, cancelled, node_lost, time,
                            failed_start, failed
    """
    from ...alloc.reasons import list_reasons
    from ...alloc.records import Records

    with options.connect() as client:
        records = Records(client, table)
        allocator = records.get(name)
        agent, has_agent = records.agent(_now_ms())
        explanations = list_reasons(allocator, records.observe(allocator, _now_ms()), agent, has_agent)
    output.print_rows((reason._asdict() for reason in explanations), ("code", "text"), options.json)


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def script(options: Options, name: str, table: str) -> None:
    """Print an allocator's batch script.

    The token is omitted, and nothing is submitted.
    """
    from ...alloc.allocation import Allocation
    from ...alloc.managers import MANAGERS
    from ...alloc.records import Records
    from ...alloc.script import output_of, script_of

    with options.connect() as client:
        settings = Records(client, table).get(name).settings
    # Make up an allocation, with placeholders for its tag and its token.
    allocation = Allocation("TAG", settings.nodes, settings.time_ms, 0, output=output_of(settings, "TAG"))
    output.print_text(script_of(name, settings, allocation, MANAGERS[settings.manager], {"PENSTOCK_TOKEN": "..."}))


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def check(options: Options, name: str, table: str) -> None:
    """Test an allocator with one short allocation.

    Submits a 2-minute allocation, reports whether it starts and whether its pool becomes ready, and then cancels it.
    Run this command on the machine where you submit batch jobs.
    """
    from ...alloc.check import check_allocator as steps
    from ...alloc.records import Records

    with options.connect() as client:
        for step in steps(client, options.endpoints, Records(client, table).get(name)):
            output.print_rows([step._asdict()], ("code", "text"), options.json)


@alloc.command()
@click.argument("allocation", metavar="NAME/TAG")
@table_option
@click.pass_obj
def log(options: Options, allocation: str, table: str) -> None:
    """Print the output of an allocation.

    NAME is the allocator, and `penstock alloc show NAME` lists the tags. The broker keeps the last 64 KiB of a finished
    allocation's output. For a running allocation, run this command on a machine that can read its output file.
    """
    from ...alloc.records import Records

    name, _, tag = allocation.partition("/")
    if not tag:
        raise InvalidArgument(
            f"{allocation} is not the name of an allocation",
            f"give NAME/TAG: `penstock alloc show {name}` lists the tags",
        )

    with options.connect() as client:
        records = Records(client, table)
        text = records.output(name, tag)
        record = next((candidate for candidate in records.get(name).allocations if candidate.tag == tag), None)

    if record is None:
        raise NotFound(f"there is no allocation {allocation}", f"`penstock alloc show {name}` lists them")
    if text is None:
        # The broker has no copy of the output, so read the allocation's output file.
        try:
            text = Path(record.output).read_text(errors="replace")
        except OSError as error:
            raise NotFound(f"{allocation} has no output that can be read from this machine: {error}") from error
    output.print_text(text)


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def pause(options: Options, name: str, table: str) -> None:
    """Stop submitting new allocations.

    Running allocations continue.
    """
    _update_settings(options, name, table, state="paused")


@alloc.command()
@name_argument
@table_option
@click.pass_obj
def resume(options: Options, name: str, table: str) -> None:
    """Resume submitting allocations and forget past failures."""
    _update_settings(options, name, table, state="active", resumed_ms=_now_ms())


@alloc.command()
@name_argument
@click.option("--now", is_flag=True, help="Also cancel running allocations.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@table_option
@click.pass_obj
def delete(options: Options, name: str, now: bool, yes: bool, table: str) -> None:
    """Delete an allocator.

    Pending allocations are cancelled, and running ones exit when they run out of work. The agent carries this out and
    then removes the allocator.
    """
    confirm(f"Delete the allocator {name}?", yes)
    _update_settings(options, name, table, state="ending" if now else "removed")


@alloc.command()
@click.option("--once", is_flag=True, help="Check once, submit or cancel allocations as needed, and exit.")
@click.option("--every", default="10s", show_default=True, type=duration, help="Time between checks.")
@table_option
@click.pass_obj
def agent(options: Options, once: bool, every: float, table: str) -> int:
    """Run the agent, which submits and cancels allocations.

    Run it on the machine where you submit batch jobs. It runs until Ctrl-C, and stopping it does not cancel any
    allocation.

    The agent keeps its state in the broker, so if it dies, just start another one. If several agents run, one is active
    and the rest stand by. The agent waits for an unreachable broker unless you pass --timeout or --once.
    """
    from ...alloc.agent import connect_when_available, run_agent
    from ...common.stderr_log import log_to_stderr

    log_to_stderr("info", "agent")
    stopping = threading.Event()
    signals = stop_by_signal(stopping.set)
    waits_for_broker = not once and options.timeout is None
    client = connect_when_available(options.connect, stopping) if waits_for_broker else options.connect()
    # `client` is None if a signal arrived while the agent was waiting for the broker.
    if client is not None:
        with client:
            run_agent(client, options.endpoints, table, every, once, stopping)
    if signals:
        return SIGNALLED + signals[0]
    return OK


def _update_settings(options: Options, name: str, table: str, **changes: Any) -> None:
    """Change fields of an allocator's settings, and print the allocator."""
    from dataclasses import replace

    from ...alloc.records import Records

    with options.connect() as client:
        records = Records(client, table)
        records.add(name, replace(records.get(name).settings, **changes), replace=True)
        output.print_item(_make_row(records.get(name)), options.json)


def _make_row(records: AllocatorRecords) -> dict[str, Any]:
    """Return the summary row of an allocator. `working` and `waiting` count its running and its pending nodes."""
    live_allocations = [allocation for allocation in records.allocations if allocation.is_alive]
    # `started_ms` is 0 until the allocation gets its nodes.
    working_nodes = sum(allocation.nodes for allocation in live_allocations if allocation.started_ms)
    return {
        "name": records.name,
        "state": records.settings.state,
        "queues": records.settings.queues,
        "working": working_nodes,
        "waiting": sum(allocation.nodes for allocation in live_allocations) - working_nodes,
        "max_nodes": records.settings.max_nodes,
    }


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
