"""The commands that work directly on a data directory: check, backup, compact and look."""

import os
from pathlib import Path

import click

from ...broker.config import Config
from ...common.errors import InvalidArgument
from ..common import output
from ..common.exit_codes import FAILED, OK, SIGNALLED
from ..common.options import Command, Options, confirm
from ..local.processes import PENSTOCK
from .daemon import config_option, data_option, load_existing_config

CHECK_COLUMNS = ("table", "entry", "holds", "queue", "first", "count", "why")


@click.command(cls=Command)
@config_option
@data_option
@click.option("--set-aside", is_flag=True, help="Remove damaged data so that the broker can start. LOSES DATA.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def check(options: Options, config: str | None, data: str | None, set_aside: bool, yes: bool) -> int:
    """Check a stopped broker's data directory for damage.

    Reads all data and verifies the checksums. Columns: table, entry (index in the log), holds (messages or results),
    queue, first (offset), count, why. The exit code is 1 if anything is damaged.

    A node of a replicated broker fetches damaged entries from the other nodes when it next starts. A single node has no
    other copy, so restore a backup or use --set-aside.

    --set-aside moves the damaged bytes to a file in the data directory and lists what is lost. The affected jobs are
    cancelled, and the affected results and schedules are deleted. In a topic, each lost message is replaced by an empty
    message with the header penstock-lost. If a damaged entry is newer than the last checkpoint, all later log entries
    are lost too.
    """
    from ...broker.offline.check import check_directory  # Imported late, so that --help does not load lmdb.
    from ...broker.storage.data_folder import give_up_damage_hint

    _, settings = load_existing_config(config, data)
    if set_aside:
        confirm(f"Remove the damaged data from {settings.node.data}? It is lost.", yes)
        return _set_aside(options, settings)

    report = check_directory(Path(settings.node.data), bool(settings.cluster.peers))
    output.print_rows([item._asdict() for item in report.damaged], CHECK_COLUMNS, options.json)
    output.print_note(
        f"checked {report.entries} log entries and {report.rows} rows ({report.bytes} bytes): "
        f"{f'{len(report.damaged)} are damaged' if report.damaged else 'no damage'}"
    )
    if report.damaged:
        output.print_note(
            "the next start fetches the damaged entries from the other nodes"
            if settings.cluster.peers
            else give_up_damage_hint(Path(settings.node.data))
        )
    return FAILED if report.damaged else OK


def _set_aside(options: Options, settings: Config) -> int:
    """Move the damaged data out of the broker's database into a file, print what is lost, and return OK."""
    from ...broker.offline.salvage import salvage

    salvaged = salvage(settings)
    if salvaged is None:
        output.print_note("no damage: nothing was changed")
        return OK
    output.print_rows([item._asdict() for item in salvaged.given_up], CHECK_COLUMNS, options.json)
    messages = sum(item.count or 0 for item in salvaged.given_up if item.holds == "messages")
    results = sum(item.count or 0 for item in salvaged.given_up if item.holds == "results")
    output.print_note(f"lost: {messages} messages and {results} results; the damaged bytes are in {salvaged.file}")
    # `cut` is the index of the entry at which the log was truncated. `behind` counts the intact entries after it.
    if salvaged.cut is not None:
        output.print_note(
            f"the log was cut at entry {salvaged.cut}: {salvaged.behind} undamaged entries after it are lost, too, "
            "and are in the same file; messages that these entries acked will be delivered again"
        )
    return OK


@click.command(cls=Command)
@click.argument("folder", type=click.Path(path_type=Path))
@click.option("--with-key", is_flag=True, help="Include the node's secret key, which gives full access to the broker.")
@config_option
@data_option
@click.pass_obj
def backup(options: Options, folder: Path, with_key: bool, config: str | None, data: str | None) -> int:
    """Back up the data of a node on this machine.

    Copies the data to FOLDER, which must be a new directory. The copy is consistent even if the broker is running. The
    command verifies the copy's checksums and exits with 1 if anything is damaged.

    To restore, stop the broker and start it with the copy as --data. A replicated broker does not accept a node with
    restored data, so add a new node instead. If all nodes are lost, run `penstock cluster force-new` on the most
    up-to-date copy, start that node, and add new nodes.

    \b
    Example:
      penstock backup --data /var/lib/penstock /backup/2030-01-31
    """
    from ...broker.config import key_path
    from ...broker.daemon.node_keys import is_key_of
    from ...broker.offline.backup import back_up  # Imported late, so that --help does not load lmdb.
    from ...common.sockets.curve import read_keys
    from ...protocol.users.addresses import ADDRESS_FILE

    source, settings = load_existing_config(config, data)
    directory = Path(settings.node.data)
    key = key_path(settings, source).absolute()
    has_users = (directory / ADDRESS_FILE).exists()
    # If the node has users, the key must also be the one that belongs to the node's address.
    is_key_found = os.access(key, os.R_OK) and (not has_users or is_key_of(directory / ADDRESS_FILE, read_keys(key)))
    if with_key and has_users and not is_key_found:
        raise InvalidArgument(
            f"the node's key cannot be read from {key}", "name the broker's daemon.toml with --config"
        )

    report = back_up(directory, folder, with_files=True, key=key if with_key and is_key_found else None)
    if has_users and not with_key:
        file = key if is_key_found else "the file in the setting security.key_file"
        text = f"after a restore, logins and tokens need the node's key: save {file} too, or give --with-key"
        output.warn(text, options.json)

    row = {"folder": str(folder), "bytes": report.bytes, "entries": report.entries, "rows": report.rows}
    output.print_item({**row, "damaged": len(report.damaged)}, options.json)
    for item in report.damaged:
        output.print_note(f"damaged: {item.why}")
    return FAILED if report.damaged else OK


@click.command(cls=Command)
@config_option
@data_option
@click.pass_obj
def compact(options: Options, config: str | None, data: str | None) -> None:
    """Shrink the data file of a stopped node.

    A broker reuses the free space in its data file, but never gives it back to the disk. This command replaces the file
    by a copy without the free space, so the disk needs room for the live data (used_bytes in `penstock status`). It is
    safe to interrupt. In a replicated broker, stop and compact one node at a time.

    \b
    Example:
      penstock compact --data /var/lib/penstock
    """
    from ...broker.offline.compact import compact as compact_file  # Imported late, so that --help does not load lmdb.

    _, settings = load_existing_config(config, data)
    bytes_before, bytes_after = compact_file(Path(settings.node.data))
    output.print_item(
        {"data": settings.node.data, "file_bytes": bytes_after, "freed_bytes": max(0, bytes_before - bytes_after)},
        options.json,
    )


@click.command(cls=Command, context_settings={"allow_interspersed_args": False})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.pass_obj
def look(options: Options, folder: Path, command: tuple[str, ...]) -> int:
    """Inspect a backup or a study without changing it.

    COMMAND is a read-only `penstock` command, such as `job list`. It shows what the broker would have shown when the
    backup in FOLDER was taken. Without COMMAND, opens a shell in which every `penstock` command and every call of
    `penstock.connect()` sees the backup, until you type `exit`.

    FOLDER is never modified, and requests that would change data are refused. The backup is fully isolated from the
    live broker and its clients. FOLDER can also be a node's data directory. If that node is running, the data is copied
    first.

    FOLDER can also be the study directory of an executor. If its script is running, commands show what it is doing now,
    and cannot disturb it. The calls are in the queue `functions`.

    \b
    Examples:
      penstock look study job list functions
      penstock look /backup/today -- job list mail --status dead
      penstock look /backup/today
    """
    from ...broker.storage import data_folder
    from ...embedded.read_only_broker import shown  # Imported late, so that --help does not load lmdb.
    from ...executor.study import DATA
    from ...sources.own_files import OWN
    from ..local.look import follow_study, run_in

    if not (is_study := (folder / OWN / DATA).is_dir()):
        hint = "give a backup, a data directory, or the directory that a script has passed to its executor"
        data_folder.check_data(folder, hint)

    # Get a read-only broker for the directory. Its `moment`, if any, is the time of the state that it shows.
    with follow_study(folder.absolute() / OWN) if is_study else shown(folder) as broker:
        # Drop a leading "--". Without a command, a shell is started instead.
        if argv := [argument for index, argument in enumerate(command) if index or argument != "--"]:
            # PENSTOCK is the command line that starts Penstock. The user may leave out the word "penstock".
            argv = [*PENSTOCK, *(argv[1:] if argv[0] == "penstock" else argv)]
            # The subcommands `web` and `top` look like live views, so say that they will not change.
            if broker.moment is not None and argv[len(PENSTOCK) :][:1] in (["web"], ["top"]):
                output.print_note(f"this shows {folder} as of {broker.moment:%Y-%m-%d %H:%M:%S}, and no later changes")
        else:
            as_of = "" if broker.moment is None else f" as of {broker.moment:%Y-%m-%d %H:%M:%S}"
            output.print_note(f"`penstock` shows {folder}{as_of} now, until `exit`")
            argv = [os.environ.get("SHELL") or "/bin/sh"]
        exit_code = run_in(broker, argv, folder)
    # A negative exit code is the negated number of the signal that killed the command.
    return exit_code if exit_code >= 0 else SIGNALLED - exit_code
