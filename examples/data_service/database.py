"""A worker's database: an in-memory SQLite copy of the rows in a Penstock table.

The table is the source of truth. Its keys have the form NAME/ROWID, and its values map column names to values. A worker
copies the table when it starts and then follows the changes, so there is no dump file and nothing to save on exit.
"""

import math
import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, count
from pathlib import Path
from typing import Any

import penstock

SCHEMA = Path(__file__).with_name("schema.sql")
STATEMENT_S = 2.0  # The time limit for one statement, in seconds.
ANSWER_MAX = 1000  # The maximum number of rows that a statement may return.
VALUE_BYTES = 100_000
APOSTROPHE = "'"

READ = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}
WRITE = READ | {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE}
REASONS = {
    "interrupted": f"the statement takes longer than {STATEMENT_S:g} s",
    "not authorized": "a read may only SELECT, and a write may also INSERT, UPDATE and DELETE",
}

Row = dict[str, Any]


class Refused(Exception):
    """Raised when a statement cannot be executed. `code` is the HTTP status code for the error."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


def new_database() -> sqlite3.Connection:
    """Create an empty database from the schema. Raises sqlite3.Error if the schema is invalid."""
    db = sqlite3.connect(":memory:", isolation_level=None)
    db.row_factory = sqlite3.Row
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES)
    db.executescript(SCHEMA.read_text())
    # Triggers record which rows a statement changes.
    db.execute("PRAGMA recursive_triggers = ON")  # Otherwise, rows deleted by REPLACE would not be recorded.
    db.execute("CREATE TEMP TABLE changed (name, id)")
    for (name,) in db.execute("SELECT name FROM main.sqlite_schema WHERE type = 'table'").fetchall():
        for event, rows in {"INSERT": ["NEW"], "UPDATE": ["OLD", "NEW"], "DELETE": ["OLD"]}.items():
            notes = "".join(f"INSERT INTO changed VALUES ({quoted(name, APOSTROPHE)}, {row}.rowid); " for row in rows)
            trigger = quoted(f"{name}_{event}")
            db.execute(f"CREATE TEMP TRIGGER {trigger} AFTER {event} ON main.{quoted(name)} BEGIN {notes}END")
    return db


class Database:
    """An SQLite copy of a Penstock table. `watch` reports the changes to that table."""

    def __init__(self, watch: penstock.RowWatch) -> None:
        self._watch = watch
        self._db = new_database()

    def close(self) -> None:
        """Free the copy."""
        self._db.close()

    def follow(self) -> None:
        """Apply all changes that the broker has confirmed so far."""
        changes, db = self._watch.catch_up(), self._db
        db.execute("BEGIN")
        for change in changes:
            name, _, id = change.key.rpartition("/")
            if change.kind == "put":
                row = {"rowid": int(id), **change.value}
                columns, places = ", ".join(map(quoted, row)), ", ".join("?" * len(row))
                db.execute(f"REPLACE INTO {quoted(name)} ({columns}) VALUES ({places})", [*row.values()])
            elif change.kind == "delete":
                db.execute(f"DELETE FROM {quoted(name)} WHERE rowid = ?", [int(id)])
        db.execute("DELETE FROM changed")
        db.execute("COMMIT")

    def read(self, sql: str, values: Sequence[Any] = ()) -> list[Row]:
        """Run a SELECT statement and return its rows. Raises Refused if the statement fails."""
        with self._only(READ):
            return self._execute(sql, values)

    def write(self, sql: str, values: Sequence[Any] = ()) -> tuple[list[Row], dict[str, Row | None]]:
        """Run a statement, roll it back, and return its result rows and the changes that it would make.

        The changes map each row's key to its new value, or to None if the row would be deleted. The database itself
        changes only when `follow` receives the changes from the table. Raises Refused if the statement fails.
        """
        # Foreign keys are off in `follow`, where REPLACE would delete the rows that refer to the replaced row.
        self._db.execute("PRAGMA foreign_keys = ON")
        self._db.execute("BEGIN")
        try:
            with self._only(WRITE):
                found = self._execute(sql, values)
                changed = self._db.execute("SELECT DISTINCT name, id FROM changed").fetchall()
                return found, {f"{name}/{id}": self._row(name, id) for name, id in changed}
        finally:
            self._db.rollback()
            self._db.execute("PRAGMA foreign_keys = OFF")

    def _row(self, name: str, id: int) -> Row | None:
        row = self._db.execute(f"SELECT * FROM {quoted(name)} WHERE rowid = ?", [id]).fetchone()
        return None if row is None else dict(row)

    def _execute(self, sql: str, values: Sequence[Any]) -> list[Row]:
        found = self._db.execute(sql, values)
        rows = found.fetchmany(ANSWER_MAX + 1)
        if len(rows) > ANSWER_MAX:
            raise Refused(413, f"the answer has more than {ANSWER_MAX} rows: add a LIMIT")
        names = _distinct(column[0] for column in found.description or ())
        return [dict(zip(names, map(_for_json, row), strict=True)) for row in rows]

    @contextmanager
    def _only(self, actions: set[int]) -> Iterator[None]:
        """Restrict the untrusted statement in the block to `actions`, and limit its running time."""

        def judge(action: int, _: str | None, __: str | None, schema: str | None, trigger: str | None) -> int:
            is_fine = action in actions and (schema != "temp" or action in READ or trigger is not None)
            return sqlite3.SQLITE_OK if is_fine else sqlite3.SQLITE_DENY

        end_s = time.monotonic() + STATEMENT_S
        self._db.set_authorizer(judge)
        self._db.set_progress_handler(lambda: time.monotonic() > end_s, 10_000)
        try:
            yield
        except sqlite3.IntegrityError as error:
            raise Refused(409, str(error)) from error
        except (sqlite3.Error, OverflowError, UnicodeError) as error:
            raise Refused(400, REASONS.get(str(error), str(error))) from error
        finally:
            self._db.set_authorizer(None)
            self._db.set_progress_handler(None, 0)


def quoted(name: str, mark: str = '"') -> str:
    """Quote a name for SQL, so that names such as `my table` and `order` work."""
    return mark + name.replace(mark, mark * 2) + mark


def _distinct(names: Iterable[str]) -> list[str]:
    """Make column names unique, because a JSON object cannot have duplicate keys.

    If a join returns two columns named `id`, the second becomes `id:1`, as it does in SQLite.
    """
    found: list[str] = []
    for name in names:
        choices = chain([name], (f"{name}:{number}" for number in count(1)))
        found.append(next(each for each in choices if each not in found))
    return found


def _for_json(value: Any) -> Any:
    """Convert bytes and infinity to strings, because JSON cannot represent them."""
    if isinstance(value, bytes):
        return value.hex()
    return str(value) if isinstance(value, float) and math.isinf(value) else value
