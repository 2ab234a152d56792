"""Job records, and outcomes that are forgotten one by one, against a dict with one item for each job."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.queues import job_records
from penstock.broker.queues.job_records import JobRecords
from penstock.broker.queues.message_ranges import Failure, JobRecord, Outcome
from penstock.broker.queues.outcomes import Outcomes
from penstock.broker.rows.row_store import RowStore
from penstock.embedded.memory_disk import MemoryDisk
from penstock.protocol.limits import LINES_BYTES_MAX

END = 12
offsets = st.integers(0, END - 1)
steps = st.lists(
    st.tuples(st.sampled_from(["fail", "fail", "progress", "log", "drop", "save"]), offsets, st.integers(1, 6)),
    max_size=40,
)


def failure(at_ms: int) -> Failure:
    return Failure(at_ms, at_ms - 5, 1, job_records.NACKED, "ana", f"it was {at_ms}")


def save(store: RowStore, disk: MemoryDisk) -> None:
    made = checkpoint.take(StateMachine(disk), checkpoint.Consensus(0, 0, []))
    disk.save(made._replace(rows=store.take()))


@pytest.mark.slow
@given(steps)
def test_records_in_memory_and_on_disk_belong_to_the_right_jobs(script: list[tuple[str, int, int]]) -> None:
    disk = MemoryDisk()
    store, plain = RowStore(disk), {offset: _nothing() for offset in range(END)}
    kept = JobRecords(7, store)
    for number, (verb, first, count) in enumerate(script):
        end = min(END, first + count)
        if verb == "fail":
            kept.change(first, end, job_records.with_failure(failure(number), b"e%d" % number))
            for offset in range(first, end):
                plain[offset]["failures"] = [*plain[offset]["failures"], failure(number)][-job_records.FAILURES_MAX :]
                plain[offset]["error"] = b"e%d" % number
        elif verb == "progress":
            kept.change(first, first + 1, job_records.with_progress((0.5, "half", number)))
            plain[first]["progress"] = (0.5, "half", number)
        elif verb == "log":
            kept.change(first, first + 1, job_records.with_lines([str(number)] * count))
            plain[first]["lines"] += [str(number)] * count
        elif verb == "drop":
            kept.drop(first, end)
            assert not kept.sweep()
            plain |= {offset: _nothing() for offset in range(first, end)}
        elif verb == "save":
            save(store, disk)
            again = JobRecords(7, store)
            again.restore(kept.pack())
            kept = again
        for offset in range(END):
            assert _shown(kept, offset) == plain[offset], (verb, offset)
    assert kept.rows == len({record.first for offset in range(END) if (record := kept.at(offset)) is not None})
    save(store, disk)
    assert len(disk.tables["job_records"]) == kept.rows, "nothing is left over on disk"


def _nothing() -> dict[str, Any]:
    return {"failures": [], "error": b"", "progress": None, "lines": []}


def _shown(kept: JobRecords, offset: int) -> dict[str, Any]:
    record = kept.at(offset)
    if record is None:
        return _nothing()
    return {
        "failures": list(record.failures),
        "error": record.error,
        "progress": record.progress,
        "lines": list(record.lines),
    }


@pytest.mark.slow
def test_a_log_keeps_its_last_lines_and_counts_the_others() -> None:
    kept = JobRecords(1, RowStore(MemoryDisk()))
    for number in range(1_200):
        kept.change(0, 1, job_records.with_lines([f"line {number}"]))
    record = kept.at(0)
    assert record is not None
    assert (len(record.lines), record.lines[0], record.dropped) == (1_000, "line 200", 200)
    kept.change(0, 1, job_records.with_lines(["x" * 60_000]))
    record = kept.at(0)
    assert record is not None
    assert record.dropped + len(record.lines) == 1_201
    assert sum(map(len, record.lines)) <= LINES_BYTES_MAX


def test_a_thousand_common_failures_are_one_row_and_many_rows_are_dropped_in_steps() -> None:
    kept = JobRecords(1, RowStore(MemoryDisk()))
    kept.change(0, 1_000, job_records.with_failure(failure(1), b""))
    assert kept.rows == 1
    for offset in range(0, 1_000, 2):
        kept.change(offset, offset + 1, job_records.with_progress((0.1, "", 1)))
    assert kept.rows == 1_000
    kept.drop(0, 1_000)
    rounds = 1
    while kept.sweep():
        rounds += 1
        assert rounds < 10
    assert (kept.rows, rounds) == (0, 4)


def test_a_queue_without_records_reads_nothing_from_disk() -> None:
    kept = JobRecords(1, RowStore(None))  # type: ignore[arg-type]  # there is none to look at
    kept.drop(0, 10**9)
    assert not kept.sweep()
    assert kept.at(5) is None


@pytest.mark.slow
@given(
    st.lists(st.lists(st.integers(1, 3), min_size=1, max_size=3), min_size=1, max_size=5),
    st.lists(st.tuples(st.integers(0, 40), st.integers(1, 4), st.booleans()), max_size=30),
)
def test_outcomes_can_be_forgotten_one_by_one_or_some_at_a_time(
    sizes: list[list[int]], forgotten: list[tuple[int, int, bool]]
) -> None:
    disk = MemoryDisk()
    store, plain = RowStore(disk), {}
    kept = Outcomes(3, store)
    offset = 0
    for entry_index, counts in enumerate(sizes, 1):
        start = 0
        for count in counts:
            kept.add(Outcome(offset, count, entry_index, start, True, "done", "", 1, 0, entry_index, -1))
            plain |= {offset + at: (entry_index, start + at) for at in range(count)}
            start += count
            offset += count
    for place, some, saved in forgotten:
        if saved:
            save(store, disk)
        at = place % offset
        found = list(kept.between(at, at + some))
        offsets = [each.first + by for each in found for by in range(each.count)]
        assert offsets == [number for number in range(at, at + some) if number in plain]
        kept.forget(found)
        for number in offsets:
            del plain[number]
        assert _seen(kept) == plain
        assert kept.counts.totals.get("done", 0) == len(plain)
        restored = [each.first + by for each in kept.between(0) for by in range(each.count)]
        assert restored == sorted(plain)
        for number in range(offset):
            outcome = kept.at(number)
            assert (outcome and (outcome.entry_index, outcome.start + number - outcome.first)) == plain.get(number)
    kept.forget(list(kept.between(0)))
    save(store, disk)
    assert not disk.tables["steps"] | disk.tables["outcomes"], "nothing is left over on disk"


def _seen(kept: Outcomes) -> dict[int, tuple[int, int]]:
    return {
        it.first + by: (entry_index, it.start + by)
        for entry_index, step in kept.after(0)
        for it in step
        for by in range(it.count)
    }


def test_a_record_of_an_older_version_has_no_interruptions() -> None:
    older = [*JobRecord(3, 5)][:-1]
    assert job_records.job_record_of(older) == JobRecord(3, 5, interruptions=0)
