"""Copies of tables that an application keeps, with `RowWatch.catch_up`."""

import pytest

import penstock
from penstock import Client
from penstock.broker.tables import changes

pytestmark = pytest.mark.slow


ROWS = 2_500  # more than an answer has


def follow(copy: dict[str, int], watch: penstock.RowWatch) -> dict[str, int]:
    for change in watch.catch_up():
        if change.kind == "put":
            copy[change.key] = change.value
        elif change.kind == "delete":
            del copy[change.key]
    return copy


def write(client: Client, value: int) -> dict[str, int]:
    """Write all rows with this value. Returns them."""
    rows = {f"{number:04}": value for number in range(ROWS)}
    for first in range(0, ROWS, 1000):
        with client.transaction() as t:
            for key in [*rows][first : first + 1000]:
                t.put("table", key, value)
    return rows


def test_a_copy_is_as_the_table_is(timed: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    table, copy = timed.create_table("table"), dict[str, int]()
    with table.watch() as watch:
        assert follow(copy, watch) == {}
        rows = write(timed, 1)
        assert follow(copy, watch) == rows
        assert watch.catch_up() == []
        rows = write(timed, 2)
        first = watch.receive()
        assert first is not None
        copy[first.key] = first.value
        table.delete("0007")  # the watch has its row already, but the application has not received it
        del rows["0007"]
        assert follow(copy, watch) == rows
        monkeypatch.setattr(changes, "CHANGES_KEPT", 10)  # the broker forgets what has changed
        rows = write(timed, 3)
        table.delete("0008")
        del rows["0008"]
        assert follow(copy, watch) == rows
        timed.purge("table")
        assert follow(copy, watch) == {}
    with table.watch() as watch:
        rows = write(timed, 4)
        assert follow({}, watch) == rows
