"""RaftLog, compared with a plain list."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.peers.commands import Noop, SetMembers
from penstock.peers.entry import Entry
from penstock.peers.raft.log import LOGGED_BYTES, RaftLog, SafetyViolation


def entry(index: int, term: int, payload: bytes = b"") -> Entry:
    return Entry(index, term, 0, 0, 0, Noop(), payload)


class Model:
    """A RaftLog, its disk, and the list that both together must equal."""

    def __init__(self, cache_bytes: int) -> None:
        self.disk: dict[int, Entry] = {}
        self.list: list[Entry] = []
        self.floor = 0
        self.log = RaftLog(0, 0, self.read, cache_bytes)

    def read(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        return [self.disk[index] for index in range(first, last + 1)]

    def write(self) -> None:
        truncate_from, entries = self.log.take_unwritten()
        if truncate_from is not None:
            self.disk = {index: held for index, held in self.disk.items() if index < truncate_from}
        for new in entries:
            assert new.index not in self.disk
            self.disk[new.index] = new
        self.log.stable = self.log.last


moves = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(1, 5), st.integers(0, 2)),
        st.tuples(st.just("truncate"), st.integers(0, 10), st.just(0)),
        st.tuples(st.just("commit"), st.integers(0, 10), st.just(0)),
        st.tuples(st.just("write"), st.just(0), st.just(0)),
        st.tuples(st.just("floor"), st.integers(0, 10), st.just(0)),
        st.tuples(st.just("restart"), st.integers(0, 3), st.just(0)),
    ),
    max_size=40,
)


@pytest.mark.slow
@given(moves, st.sampled_from((0, 1500, 1 << 20)))
def test_the_log_equals_a_list_with_a_floor_whatever_is_cached(
    moves: list[tuple[str, int, int]], cache_bytes: int
) -> None:
    model = Model(cache_bytes)
    log, term = model.log, 1
    for move, count, rise in moves:
        held = log.last
        match move:
            case "append":
                term += rise
                new = [entry(held + 1 + at, term, b"%d" % at) for at in range(count)]
                log.append(new)
                model.list += new
            case "truncate" if held - count > log.commit:
                log.truncate(held - count)
                del model.list[held - count - 1 :]
            case "commit":
                log.commit = log.applied = max(log.commit, held - count)
            case "write":
                model.write()
                log.shrink_cache()
            case "floor" if log.commit - count > log.floor and log.commit - count <= log.stable:
                log.raise_floor(log.commit - count)
            case "restart" if count == 3:
                model.write()
                log.restart(held + 5, term)
                model.list += [entry(held + 1 + at, term) for at in range(5)]
                model.disk = {}
        assert_equal(log, model.list)
    model.write()
    assert [model.disk[index] for index in range(log.floor + 1, log.last + 1)] == model.list[log.floor :]


def assert_equal(log: RaftLog, plain: list[Entry]) -> None:
    assert log.last == len(plain)
    for index in range(log.floor, log.last + 1):
        assert log.term_at(index) == (plain[index - 1].term if index else 0)
    assert log.term_at(log.floor - 1) is None
    assert log.term_at(log.last + 1) is None
    for first in range(log.floor + 1, log.last + 1):
        found = log.entries(first, 900)
        assert found
        assert found == plain[first - 1 : first - 1 + len(found)]


def test_rule_3_an_entry_at_or_below_commit_is_never_truncated() -> None:
    log = RaftLog(0, 0, lambda first, last, bytes_max: [])
    log.append([entry(1, 1), entry(2, 1)])
    log.commit = 1
    log.truncate(2)
    with pytest.raises(SafetyViolation, match="entry 1 is committed"):
        log.truncate(1)


def test_entries_truncated_before_their_write_need_no_truncation_on_disk() -> None:
    log = RaftLog(0, 0, lambda first, last, bytes_max: [])
    log.append([entry(1, 1), entry(2, 1)])
    log.truncate(2)
    assert log.take_unwritten() == (None, [entry(1, 1)])


def test_rule_3_a_truncation_reaches_the_entries_whose_flush_is_still_running() -> None:
    log = RaftLog(0, 0, lambda first, last, bytes_max: [])
    log.append([entry(1, 1), entry(2, 1)])
    log.take_unwritten()
    log.append([entry(3, 1)])
    log.put_back(log.take_unwritten()[1])
    assert (log.stable, log.written, log.last) == (0, 2, 3)

    log.truncate(2)
    log.append([entry(2, 2)])
    assert log.take_unwritten() == (2, [entry(2, 2)])
    assert log.stable == 0


def test_membership_changes_are_collected_when_the_log_is_loaded() -> None:
    change = entry(2, 1)._replace(command=SetMembers((1, 2), ()))
    log = RaftLog(0, 0, lambda first, last, bytes_max: [])
    log.load([entry(1, 1), change])
    assert log.changes == [change]
    assert log.stable == 2


def test_the_bytes_behind_an_index_follow_appends_truncations_and_the_floor() -> None:
    log = RaftLog(0, 0, lambda first, last, bytes_max: [])
    assert log.bytes_after(0) == 0
    log.append(entry(index, 1, b"x" * 100 * index) for index in range(1, 6))
    each = [LOGGED_BYTES + 100 * index for index in range(1, 6)]
    assert [log.bytes_after(index) for index in range(7)] == [*(sum(each[at:]) for at in range(6)), 0]
    log.truncate(4)
    assert log.bytes_after(1) == sum(each[1:3])
    log.append([entry(4, 2, b"")])
    log.commit = log.applied = 2
    log.raise_floor(2)
    assert log.bytes_after(2) == log.bytes_after(0) == each[2] + LOGGED_BYTES
    assert log.bytes_after(3) == LOGGED_BYTES
    log.restart(9, 3)
    assert log.bytes_after(3) == 0
