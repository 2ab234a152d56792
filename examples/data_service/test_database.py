"""Copies of the database agree, whatever is written, and whenever they follow."""

from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import pytest

import penstock
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

from .database import Database, Refused

STATEMENTS = (
    "INSERT INTO riders (name) VALUES ('{a}')",
    "INSERT OR REPLACE INTO riders (id, name) VALUES ({n}, '{a}')",
    "UPDATE riders SET name = '{a}', trips = trips + 1 WHERE name = '{b}'",
    "UPDATE riders SET id = id + 10 WHERE id = {n}",
    "DELETE FROM riders WHERE name = '{a}'",
    "INSERT INTO rides (rider, start, goal) SELECT id, '{a}', random() FROM riders WHERE id < {n}",
    "DELETE FROM rides WHERE id > {n}",
)


@pytest.fixture
def open_database():
    with ExitStack() as stack:
        yield lambda watch: stack.enter_context(closing(Database(watch)))


def everything(database: Database) -> list[object]:
    return [database.read(f"SELECT rowid, * FROM {table} ORDER BY rowid") for table in ("riders", "rides")]


def write(client: penstock.Client, database: Database, sql: str) -> None:
    database.follow()
    _, changed = database.write(sql)
    with client.transaction() as t:
        for key, row in changed.items():
            t.delete("rows", key) if row is None else t.put("rows", key, row)


@pytest.mark.long_except("0")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_copies_agree(broker: Broker, open_database, seed: int) -> None:
    random, client = Random(seed), broker.connect()
    table = client.create_table("rows")
    master, copy, refusals = open_database(table.watch()), open_database(table.watch()), list[str]()
    for _ in range(300):
        a, b = random.sample("abcdefgh", 2)
        try:
            write(client, master, random.choice(STATEMENTS).format(a=a, b=b, n=random.randrange(20)))
        except Refused as error:
            refusals.append(str(error))
        if random.random() < 0.1:
            master.follow()
            copy.follow()
            assert everything(copy) == everything(master)
    assert 0 < len(refusals) < 200
    assert all("constraint failed" in each for each in refusals)
    master.follow()
    newest = open_database(table.watch())
    newest.follow()
    assert everything(newest) == everything(master) != [[], []]


def test_names_of_all_kinds(broker: Broker, open_database, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    schema = tmp_path / "schema.sql"
    schema.write_text('CREATE TABLE "ana\'s order/s" (id INTEGER PRIMARY KEY, "Größe" TEXT); CREATE TABLE "order" (id)')
    monkeypatch.setattr("data_service.database.SCHEMA", schema)
    client = broker.connect()
    database = open_database(client.create_table("rows").watch())
    write(client, database, """INSERT INTO "ana's order/s" ("Größe") VALUES ('XL')""")
    write(client, database, 'INSERT INTO "order" VALUES (5)')
    database.follow()
    joined = database.read("""SELECT a.*, b.*, 7 AS id FROM "ana's order/s" a, "order" b""")
    assert joined == [{"id": 1, "Größe": "XL", "id:1": 5, "id:2": 7}]


@pytest.mark.parametrize(
    ("sql", "says"),
    [
        ("DELETE FROM riders", "may only SELECT"),
        ("ATTACH 'file' AS other", "may only SELECT"),
        ("PRAGMA query_only", "may only SELECT"),
        ("SELECT 1; SELECT 2", "one statement"),
        ("SELECT ?", "bindings"),
        ("SELECT zeroblob(1e9)", "too big"),
        ("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n", "add a LIMIT"),
        ("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT sum(i) FROM n", "takes longer"),
    ],
)
def test_strangers_can_only_read(
    broker: Broker, open_database, monkeypatch: pytest.MonkeyPatch, sql: str, says: str
) -> None:
    monkeypatch.setattr("data_service.database.STATEMENT_S", 0.05 if says == "takes longer" else 60)
    database = open_database(broker.connect().create_table("rows").watch())
    with pytest.raises(Refused, match=says):
        database.read(sql)
    with pytest.raises(Refused, match="may only"):
        database.write("INSERT INTO changed VALUES ('riders', 1)")
    assert database.read("SELECT 9e999 AS a, x'ff' AS b") == [{"a": "inf", "b": "ff"}]
