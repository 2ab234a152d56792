"""The rows of a job array's table, and their columns."""

import pytest

from penstock.client.jobs.job_table import FIRST_COLUMNS, columns_of


@pytest.mark.parametrize(
    ("row", "columns"),
    [
        ({"labels": {"a": 1, "b": 1}, "arguments": {"a": 2}, "result": {"a": 3}}, ["labels.a", "b", "a", "result.a"]),
        ({"labels": {"arguments": 1}, "arguments": 2}, ["labels.arguments", "arguments"]),
        (
            {"arguments": {"id": 1, "job.x": 2, "result.x": 3}},
            ["arguments.id", "arguments.job.x", "arguments.result.x"],
        ),
    ],
)
def test_a_name_that_could_clash_gets_a_prefix(row, columns):
    assert [name for name, _ in columns_of(row)] == [*FIRST_COLUMNS, *columns]


def test_a_job_without_a_result_is_counted_in_a_warning(timed):
    table = timed.submit_many("q", range(2))._table()
    assert [row["status"] for row in timed._connection.run(table.more())] == ["queued", "queued"]
    assert len(table.warnings) == 1
