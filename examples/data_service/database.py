"""The database of a worker: SQLite in memory, with the rows of a table of Penstock.

The table is the truth. Its keys are NAME/ROWID, its values map columns to values. A worker copies it when it starts,
and follows it. So there is no dump file, and nothing to save when a worker ends.
"""

from __future__ import annotations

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
STATEMENT_S = 2.0  # how long one may take
ANSWER_MAX = 1000  # rows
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
    """A statement that cannot be carried out. `code`: the status that HTTP has for it."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


def new_database() -> sqlite3.Connection:
    """Without rows. Raises sqlite3.Error if the schema is wrong."""
    db = sqlite3.connect(":memory:", isolation_level=None)
    db.row_factory = sqlite3.Row
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, VALUE_BYTES)
    db.executescript(SCHEMA.read_text())
    # Triggers write down which rows a statement changes.
    db.execute("PRAGMA recursive_triggers = ON")  # else a REPLACE would not tell which rows it deletes
    db.execute("CREATE TEMP TABLE changed (name, id)")
    for (name,) in db.execute("SELECT name FROM main.sqlite_schema WHERE type = 'table'").fetchall():
        for event, rows in {"INSERT": ["NEW"], "UPDATE": ["OLD", "NEW"], "DELETE": ["OLD"]}.items():
            notes = "".join(f"INSERT INTO changed VALUES ({quoted(name, APOSTROPHE)}, {row}.rowid); " for row in rows)
            trigger = quoted(f"{name}_{event}")
            db.execute(f"CREATE TEMP TRIGGER {trigger} AFTER {event} ON main.{quoted(name)} BEGIN {notes}END")
    return db


class Database:
    """`watch`: of the table with the rows."""

    def __init__(self, watch: penstock.RowWatch) -> None:
        self._watch = watch
        self._db = new_database()

    def follow(self) -> None:
        """Make all changes that were confirmed until now."""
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
        """The rows that a SELECT finds. Raises Refused."""
        with self._only(READ):
            return self._execute(sql, values)

    def write(self, sql: str, values: Sequence[Any] = ()) -> tuple[list[Row], dict[str, Row | None]]:
        """What a statement returns, and the rows that it would change, by their keys; None: it would delete the row.
        The database itself stays as it is, until it follows the table. Raises Refused."""
        self._db.execute("PRAGMA foreign_keys = ON")  # not while following: REPLACE would delete what refers to a row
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
        """Run a statement of a stranger, which may do nothing else, and not for long."""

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
    """A name as SQL has it, also `my table` and `order`."""
    return mark + name.replace(mark, mark * 2) + mark


def _distinct(names: Iterable[str]) -> list[str]:
    """A join may find two columns `id`, and JSON keeps only one: the other becomes `id:1`, as in SQLite."""
    found: list[str] = []
    for name in names:
        choices = chain([name], (f"{name}:{number}" for number in count(1)))
        found.append(next(each for each in choices if each not in found))
    return found


def _for_json(value: Any) -> Any:
    """JSON has no bytes and no infinity."""
    if isinstance(value, bytes):
        return value.hex()
    return str(value) if isinstance(value, float) and math.isinf(value) else value
