"""The `penstock audit` commands, which list and verify the audit log."""

from collections.abc import Iterable, Iterator
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ...common.errors import InvalidArgument
from ..common import output
from ..common.exit_codes import FAILED, OK
from ..common.options import CommandGroup, Options
from ..common.positions import moment

if TYPE_CHECKING:
    from ...client.types.audit import AuditRecord
    from ...protocol.users.audit import Report

COLUMNS: Final = ("number", "time", "user", "key", "address", "op", "args", "outcome", "count", "fingerprint")


@click.group(cls=CommandGroup)
def audit() -> None:
    """Read and verify the audit log.

    Only admins can use these commands. If the broker has users, the audit log records:

    \b
    - changes to users, roles, keys, nodes, queues, topics, groups and schedules
    - actions on other users' jobs, and kicked clients
    - refused requests and logins
    - the first connection of each key from each address

    It does not record messages. Records are kept for 90 days, up to a total of 1 GiB.
    """


@audit.command(name="list")
@click.option("--of", "name", metavar="USER", help="Only actions by this user.")
@click.option("--key", metavar="KEY", help="Only actions made with this token name or key fingerprint.")
@click.option("--op", "ops", multiple=True, help="Only this operation, such as delete. May be repeated.")
@click.option(
    "--since", type=moment, metavar="TIME", help="Only records since this time, such as 7d or 2030-01-31T10:00."
)
@click.option("--limit", type=click.IntRange(min=0), help="Only this many of the newest records.  [default: all]")
@click.pass_obj
def list_records(
    options: Options,
    name: str | None,
    key: str | None,
    ops: tuple[str, ...],
    since: float | datetime | None,
    limit: int | None,
) -> None:
    """List audit records, oldest first.

    Columns: number, time, user (- for a node's key), key (login, node, or the token's name), address, op, args,
    outcome, count (refusals of the same operation within a minute share one record), fingerprint (distinguishes keys
    with the same name; `penstock token list` shows it too).

    With --json, each line is printed exactly as the broker stores it, including the SHA-256 of the previous line. To
    verify the log elsewhere, export it without filters and run `penstock audit verify --file`.

    \b
    Examples:
      penstock audit list --of ana --since 7d
      penstock audit list --key pool
    """
    with options.connect() as client:
        records = client.audit(user=name, ops=ops or None, since=since, limit=limit, key=key)
        if name is not None or key is not None:
            records = _warn_if_empty(records)
        if options.json:
            for record in records:
                output.print_line(record.line)
        else:
            output.print_rows(map(_make_row, records), COLUMNS, as_json=False)


def _warn_if_empty(records: Iterable[AuditRecord]) -> Iterator[AuditRecord]:
    """Yield the records, and warn if there are none, so that a mistyped name is not mistaken for an unused key."""
    is_empty = True
    for record in records:
        is_empty = False
        yield record
    if is_empty:
        output.print_note("no record matches: check the name with `penstock user list` or `penstock token list`")


def _make_row(record: AuditRecord) -> dict[str, Any]:
    row: dict[str, Any] = output.jsonable(record)
    args = " ".join(f"{name}={output.format_cell(value)}" for name, value in record.args.items())
    row |= {"time": output.time_of(record.time_ms), "key": record.key or record.kind, "args": args or None}
    return row | {"fingerprint": record.fingerprint or None}


@audit.command()
@click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Check a file exported with `penstock audit list --json`.",
)
@click.option(
    "--data", type=click.Path(exists=True, path_type=Path), help="Check the data directory of a stopped broker."
)
@click.option(
    "--hash",
    "hashes",
    multiple=True,
    help="Require a record with this SHA-256, taken from the broker's log. May be repeated.",
)
@click.pass_obj
def verify(options: Options, file: Path | None, data: Path | None, hashes: tuple[str, ...]) -> int:
    """Check that no record was changed, removed or reordered.

    Without --file or --data, checks the records of the running broker. Prints each invalid record with the reason, then
    the range of records, the SHA-256 of the newest record, and what the check proves. The exit code is 1 if a record is
    invalid.

    Each record contains the SHA-256 of the previous one, so a change is detected at the next record. In an exported
    file, the check cannot detect a change to the last record, or records missing at either end. An attacker who
    controls the machines of all nodes can also rewrite the whole log.

    To cover these cases, each broker writes the hash of the newest record to its log every hour. Keep those hashes
    elsewhere and pass one with --hash. A matching hash proves all records up to that record.

    \b
    Example:
      penstock audit list --json > audit.jsonl
      penstock audit verify --file audit.jsonl --hash HASH
    """
    if file is not None and data is not None:
        raise click.UsageError("--file and --data cannot be used together")
    # The report's `faults` are the invalid records.
    report = _verify_log(options, file, data, hashes)
    if not report.records and not report.faults:
        raise InvalidArgument(
            f"there are no records in {file or data or 'the audit log'}", "export them: penstock audit list --json"
        )

    if options.json:
        output.print_json(report._asdict() | {"faults": [fault._asdict() for fault in report.faults]})
    else:
        output.print_section("fault", (fault._asdict() for fault in report.faults), ("number", "why"))
        newest = f"SHA-256 {report.newest}" if report.newest else None
        record_range = f"{report.records}, from {report.first} to {report.last}"
        output.print_item(
            {"records": record_range, "newest": newest, "proven": _describe_proof(report, file is not None)},
            as_json=False,
        )
    return FAILED if report.faults else OK


def _describe_proof(report: Report, is_file: bool) -> str:
    """Return a sentence that tells the user what `audit verify` has proven about the audit records.

    `report.proven` is the number of the last record that matches a hash given with --hash, or 0 if none does. Without
    such a record, the check only shows that each record contains the hash of the previous one.
    """
    if report.faults:
        return "nothing, since there are faults"
    if report.proven:
        unproven_note = (
            f"; {report.proven + 1} to {report.last} only fit to them" if report.proven < report.last else ""
        )
        return f"{report.first} to {report.proven} are as they were when the broker logged that hash{unproven_note}"
    if is_file:
        missing_before = f"before {report.first} and " if report.first > 1 else ""
        return (
            f"only that they fit together: {report.last} may have been changed, and others may be missing "
            f"{missing_before}after {report.last}. Give a hash from the log of a broker as --hash"
        )
    return (
        "only that they fit together, up to the newest that the broker knows: who can write to its disk can write them "
        "again. Give a hash from its log as --hash"
    )


def _verify_log(options: Options, file: Path | None, data: Path | None, hashes: tuple[str, ...]) -> Report:
    """Verify the audit log in the exported `file`, in the directory `data`, or else in the running broker.

    Each of `hashes` must be the SHA-256 of one of the records.
    """
    if file is not None:
        from ...protocol.users.audit import Verifier

        verifier = Verifier()
        with file.open(encoding="utf-8", errors="replace") as lines:
            for line in lines:
                verifier.add(line.rstrip("\r\n"))
        return verifier.end(expected=hashes)

    if data is not None:
        from ...broker.offline.audit import verify_directory  # Imported late, so that --help does not load lmdb.

        stored = verify_directory(data, hashes)
        if stored.unwritten:
            output.print_note(f"{stored.unwritten} changes have no record yet: the next start of the broker adds them")
        return stored.report

    with options.connect() as client:
        return client.verify_audit(hashes)
