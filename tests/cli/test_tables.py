"""penstock table: as one types it."""

import json

import pytest

import penstock

from .conftest import Here

pytestmark = pytest.mark.slow


REFUSED, NOT_FOUND, WRONG = 7, 3, 2


def test_rows_are_written_read_and_deleted(here: Here, name: str) -> None:
    here.ok("table", "create", name, "--max-rows", "2", "--ttl", "7d")
    (made,) = here.json("table", "put", name, "ana", '{"city": "Berlin"}', "--version", "0")
    assert here("table", "put", name, "ana", "x", "--version", "0").returncode == REFUSED
    assert here.json("table", "add", name, "sold", "5", "--high", "5") == [{"key": "sold", "value": 5}]
    assert here.ok("table", "add", name, "sold", "-2") == "key\tsold\nvalue\t3\n"
    assert here("table", "add", name, "sold", "-4", "--low", "0").returncode == REFUSED
    assert here("table", "put", name, "more", "text").returncode == REFUSED  # the table is full
    assert json.loads(here.ok("table", "get", name, "ana")) == {"city": "Berlin"}
    assert here.json("table", "get", name, "ana", "--local")[0]["version"] == made["version"]
    assert here.ok("table", "scan", name, "a") == f'ana\t{{"city": "Berlin"}}\t{made["version"]}\n'
    assert here.ok("table", "list").startswith(f"{name}\t2\t")
    here.ok("table", "delete", name, "ana")
    assert here("table", "get", name, "ana").returncode == NOT_FOUND
    here.ok("table", "configure", name, "--max-rows", "none")
    assert here.json("table", "show", name)[0]["options"]["max_rows"] is None
    assert here.json("table", "clear", name, "--yes")[0]["purged"] == 1
    here.ok("table", "delete", name, "--yes")


def test_a_watch_prints_the_rows_and_that_they_are_all(here: Here, patient: Here, name: str) -> None:
    here.ok("table", "create", name)
    here.ok("table", "put", name, "a", "1")
    for where in ([], ["--local"]):
        changes = here.json("table", "watch", name, "-n", "2", *where)
        assert [(row["kind"], row["key"], row["value"]) for row in changes] == [("put", "a", 1), ("current", "", None)]
    assert patient("table", "watch", name, "-n", "3", "--timeout", "50ms").returncode == 6


def test_a_table_is_exported_and_imported(here: Here, name: str) -> None:
    """With values that JSON does not have. To import twice changes nothing."""
    copy = f"{name}-copy"
    with penstock.connect(here.endpoint) as client:
        table, other = client.create_table(name), client.create_table(copy)
        table.put("bytes", (b"\xff", {1: 2}))
        table.put("text", "ä")
        table.put("soon", 1, ttl="1h")
        other.put("other", 1)
        rows = here.ok("table", "export", name)
        assert '{"key": "text", "value": "ä"}' in rows.splitlines()
        for deleted in (1, 0):
            (counts,) = here.json("table", "import", copy, "--replace", stdin=rows)
            assert (counts["written"], counts["deleted"]) == (3, deleted)
        for cut in ("", "".join(rows.splitlines(keepends=True)[:-1]), rows.replace('{"end": 3}', '{"end": 4}')):
            assert "nothing was changed" in here("table", "import", copy, "--replace", stdin=cut).stderr
        assert [row[:2] for row in other.scan()] == [row[:2] for row in table.scan()]
        assert [row.key for row in other.scan() if row.expires is not None] == ["soon"]
        done = here("table", "import", copy, stdin='{"key": "new", "value": 1}\n{"key": 5}\n')
        assert (done.returncode, "line 2 is not a valid row" in done.stderr) == (WRONG, True)
        assert other.get("new") is None
