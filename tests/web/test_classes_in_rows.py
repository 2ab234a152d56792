"""Rows keep the classes of their values, and no command or page loses a class that it has not loaded."""

import json
from collections import Counter
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import msgpack
import numpy
import pytest

from penstock.cli.files.rows import export_rows, import_rows
from penstock.protocol import values

pytestmark = pytest.mark.slow

UNKNOWN_MEMBER = msgpack.ExtType(values.WITH_CLASS, msgpack.packb(["enum", ["shop", "Speed"], "FAST", True, "fast"]))
VALUE = {"at": datetime(2030, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin")), "words": Counter("aab"), "price": Decimal(1)}


def test_a_row_arrives_as_itself(client):
    table = client.create_table("itself")
    table.put("a", VALUE)
    assert repr(table.get("a").value) == repr(next(table.scan()).value) == repr(VALUE)


def test_a_counter_may_be_a_numpy_integer(client):
    table = client.create_table("stock")
    table.put("a", numpy.int32(3))
    table.add("a", numpy.int64(4))
    assert repr(table.get("a").value) == "7"


def test_an_export_and_its_import_keep_the_bytes_of_each_row(client, capsys):
    rows = {
        "known": VALUE,
        "unknown": [UNKNOWN_MEMBER],
        "count": Counter("a"),
        "number": numpy.float64(1),
        "plain": [1],
    }
    source = client.create_table("exported")
    for key, value in rows.items():
        source.put(key, value)
    export_rows(source)
    lines = capsys.readouterr().out.splitlines()
    assert [row["key"] for row in map(json.loads, lines) if "value" in row] == ["plain"]

    import_rows(client, client.create_table("imported").name, lines, replace=False)
    with client.table("imported").watch() as changes:
        imported = {change.key: change.packed.data for _, change in zip(rows, changes, strict=False)}
    assert imported == {key: values.pack(value) for key, value in rows.items()}


@pytest.mark.parametrize(
    ("value", "is_editable"), [({"a": "fast"}, True), (Counter(fast=1), False), ({"a": UNKNOWN_MEMBER}, False)]
)
def test_the_console_offers_json_for_editing_only_if_that_loses_no_class(client, web, value, is_editable):
    client.create_table("edited", exist_ok=True).put("a", value)
    client.create_queue("copied", exist_ok=True)
    row_page = web.get("/tables/edited/row?id=a").text
    job_page = web.get(f"/jobs/{client.submit('copied', value).id}").text
    for page in row_page, job_page:
        assert "fast" in page
        assert "ExtType" not in page
        assert ("<textarea" in page) == is_editable


def test_a_search_finds_a_number_that_carries_its_class(client):
    client.create_queue("searched")
    job, _ = (client.submit("searched", {"rate": rate}) for rate in (numpy.float64(0.25), numpy.float64(64)))
    assert [row.id for row in client.jobs("searched", text="0.25")] == [job.id]


def test_a_consumer_gives_plain_results_to_a_client_in_another_language(client, web):
    client.create_queue("completed")
    own = client.submit("completed", {})
    client.producer("completed").send(msgpack.packb({})).wait()
    with client.consumer("completed") as consumer:
        for _ in range(2):
            consumer.receive(30).complete(Counter("a")).wait()

    foreign = client.job("completed/1")
    assert (repr(own.result(30)), repr(foreign.result(30))) == ("Counter({'a': 1})", "{'a': 1}")
    assert msgpack.unpackb(foreign.outcome.data) == {"a": 1}
    response = web.get(f"/v1/jobs/{own.id}/result", headers={"Accept": "application/msgpack"})
    assert msgpack.unpackb(response.content) == {"a": 1}
