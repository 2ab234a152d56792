"""The log entry on disk: it comes back as it was written, or is found corrupt by a single bit."""

from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.peers import commands as cmd
from penstock.peers.entry import CorruptEntry, Entry, decode, encode
from penstock.protocol.users.audit import Act

numbers = st.integers(0, 2**53)
ranges = st.lists(st.tuples(numbers, numbers), min_size=1, max_size=3).map(tuple)
text = st.text(max_size=8)
texts = st.lists(text, max_size=3).map(tuple)
options = st.dictionaries(text, st.none() | numbers, max_size=2)
runs = st.lists(st.tuples(numbers, numbers, st.none() | numbers, text), max_size=2).map(tuple)
EXAMPLES: dict[type[Any], st.SearchStrategy[Any]] = {
    cmd.Noop: st.builds(cmd.Noop, numbers),
    cmd.SetClock: st.builds(cmd.SetClock, st.integers(-(2**53), 2**53), st.tuples(st.tuples(text, numbers))),
    cmd.SetMembers: st.builds(
        cmd.SetMembers,
        st.tuples(numbers),
        st.tuples(numbers),
        st.tuples(st.tuples(numbers, text, text, text, text)),
        st.tuples(st.tuples(numbers, numbers)),
    ),
    cmd.OpenSession: st.builds(cmd.OpenSession, text, text, numbers),
    cmd.EndSession: st.builds(cmd.EndSession, numbers, st.booleans()),
    cmd.RecordRefusal: st.builds(cmd.RecordRefusal, text, text, text),
    cmd.UseSequence: st.builds(cmd.UseSequence),
    cmd.Create: st.builds(cmd.Create, text, text, options),
    cmd.CreateBound: st.builds(cmd.CreateBound, text, options, numbers),
    cmd.Configure: st.builds(cmd.Configure, text, options),
    cmd.Delete: st.builds(cmd.Delete, text),
    cmd.Purge: st.builds(cmd.Purge, text),
    cmd.Pause: st.builds(cmd.Pause, text, st.booleans()),
    cmd.CreateGroup: st.builds(cmd.CreateGroup, text, text, text, numbers),
    cmd.SeekGroup: st.builds(cmd.SeekGroup, text, text, text, numbers),
    cmd.RetryGroup: st.builds(cmd.RetryGroup, text, text, numbers, st.just(()) | ranges),
    cmd.DeleteGroup: st.builds(cmd.DeleteGroup, text, text),
    cmd.AppendMessages: st.builds(
        cmd.AppendMessages,
        text,
        numbers,
        numbers,
        st.booleans(),
        st.none() | options,
        st.none() | st.tuples(st.none() | text),
    ),
    cmd.Pull: st.builds(
        cmd.Pull, text, text, st.integers(-(2**53), 2**53), numbers, numbers, numbers, only=st.just(()) | ranges
    ),
    cmd.Ack: st.builds(cmd.Ack, numbers, ranges),
    cmd.Complete: partial(st.builds, runs=runs)(
        cmd.Complete, numbers, ranges, st.tuples(st.tuples(text, numbers, numbers)), numbers, numbers, st.booleans()
    ),
    cmd.Nack: partial(st.builds, runs=runs)(cmd.Nack, numbers, ranges, st.none() | numbers, st.booleans(), text),
    cmd.Reject: partial(st.builds, runs=runs)(cmd.Reject, numbers, ranges, text, st.booleans()),
    cmd.Release: partial(st.builds, runs=runs)(cmd.Release, numbers, st.none() | ranges, numbers, text),
    cmd.Extend: st.builds(cmd.Extend, st.lists(numbers, max_size=3).map(tuple), numbers),
    cmd.ExpireLease: st.builds(cmd.ExpireLease, numbers, numbers),
    cmd.EndLeases: st.builds(cmd.EndLeases, numbers),
    cmd.Cancel: st.builds(cmd.Cancel, text, numbers, numbers),
    cmd.Retry: st.builds(cmd.Retry, text, numbers, numbers, st.booleans()),
    cmd.SaveValue: st.builds(cmd.SaveValue, text, numbers, numbers, text),
    cmd.Restore: st.builds(
        cmd.Restore,
        text,
        numbers,
        numbers,
        st.tuples(st.tuples(numbers, numbers, text, st.none() | text, options)),
        *[st.tuples(st.tuples(numbers, text))] * 5,
        numbers,
        st.booleans(),
        st.sampled_from([(), ((), (), (), ((0, 1),))]),
    ),
    cmd.RestoreFinishedTimes: st.builds(
        cmd.RestoreFinishedTimes, text, numbers, numbers, st.tuples(st.tuples(numbers, numbers, numbers))
    ),
    cmd.RestorePool: st.builds(cmd.RestorePool, st.tuples(numbers, text)),
    cmd.RestoreAnswers: st.builds(cmd.RestoreAnswers, st.tuples(st.tuples(st.none() | text, text, numbers))),
    cmd.TrimTopic: st.builds(cmd.TrimTopic, text, numbers),
    cmd.ForgetOutcomes: st.builds(cmd.ForgetOutcomes, text, numbers),
    cmd.Sweep: st.builds(cmd.Sweep, numbers),
    cmd.Measure: st.builds(cmd.Measure, numbers, st.tuples(numbers), st.tuples(st.tuples(numbers, numbers))),
    cmd.ResolveDependencies: st.builds(cmd.ResolveDependencies),
    cmd.ExpireMessages: st.builds(cmd.ExpireMessages, numbers),
    cmd.RetryDead: st.builds(cmd.RetryDead, text, numbers, st.booleans()),
    cmd.Move: st.builds(cmd.Move, text, text, numbers),
    cmd.Progress: partial(st.builds, runs=runs)(cmd.Progress, numbers, numbers, st.floats(0, 1), text),
    cmd.LogLines: st.builds(cmd.LogLines, numbers, numbers),
    cmd.Call: st.builds(cmd.Call, st.tuples(text, numbers, numbers, st.booleans(), st.none() | options, st.none())),
    cmd.ForgetJobs: st.builds(cmd.ForgetJobs, text, numbers, numbers),
    cmd.EndOrphans: st.builds(cmd.EndOrphans, text, numbers, ranges, text),
    cmd.ForgetIds: st.builds(cmd.ForgetIds, numbers, st.tuples(text, text)),
    cmd.AddSchedule: st.builds(
        cmd.AddSchedule,
        text,
        text,
        st.none() | text,
        text,
        numbers,
        numbers,
        text,
        st.booleans(),
        st.booleans(),
        numbers,
        st.booleans(),
        st.none() | options,
    ),
    cmd.RemoveSchedule: st.builds(cmd.RemoveSchedule, text),
    cmd.PauseSchedule: st.builds(cmd.PauseSchedule, text, st.booleans(), text),
    cmd.FireSchedule: st.builds(cmd.FireSchedule, text, numbers, st.none() | numbers, numbers),
    cmd.RunSchedule: st.builds(cmd.RunSchedule, text),
    cmd.Replace: st.builds(cmd.Replace, st.tuples(text, numbers, numbers, st.booleans(), options)),
    cmd.Rerun: st.builds(cmd.Rerun, st.tuples(text, numbers, numbers, st.booleans(), options), numbers, st.booleans()),
    cmd.DeclareTasks: st.builds(cmd.DeclareTasks, text, st.tuples(st.tuples(text, options))),
    cmd.NotePool: st.builds(
        cmd.NotePool, numbers, text, text, numbers, texts, numbers, st.sampled_from([(), ((1, "a"), (2, None))])
    ),
    cmd.DrainPools: st.builds(cmd.DrainPools, st.just((("q", "n1", ""),)), st.booleans()),
    cmd.LosePool: st.builds(cmd.LosePool, numbers, numbers),
    cmd.Reclaim: st.builds(cmd.Reclaim, text, st.just(7), st.just(((0, 2, 1, 0),)), st.just(1_000)),
    cmd.SetWatch: st.builds(cmd.SetWatch, text, st.booleans()),
    cmd.StartJobs: st.builds(cmd.StartJobs, numbers, runs),
    cmd.KeepArray: st.builds(cmd.KeepArray, text, ranges, numbers, st.none() | numbers, numbers),
    cmd.DropResults: st.builds(cmd.DropResults, numbers, numbers, text),
    cmd.ForgetArrays: st.builds(cmd.ForgetArrays, numbers, st.lists(numbers, max_size=3).map(tuple)),
    cmd.PutValue: st.builds(
        cmd.PutValue, text, numbers, numbers, numbers, text, st.booleans(), st.none() | st.just((1, 2, 3))
    ),
    cmd.ReleaseValues: st.builds(cmd.ReleaseValues, st.lists(text, max_size=3).map(tuple)),
    cmd.FreeValue: st.builds(cmd.FreeValue, text),
    cmd.GiveSchedule: st.builds(cmd.GiveSchedule, text, text),
    cmd.DiscardEntries: st.builds(cmd.DiscardEntries, st.lists(numbers, max_size=3).map(tuple)),
    cmd.SkipEntries: st.builds(cmd.SkipEntries, st.lists(numbers, max_size=3).map(tuple)),
    cmd.SetProtocol: st.builds(cmd.SetProtocol, numbers),
    cmd.Secure: st.builds(cmd.Secure, text, text, st.binary(max_size=32)),
    cmd.SetUser: st.builds(cmd.SetUser, text, st.none() | texts, st.none() | st.booleans(), st.booleans()),
    cmd.RemoveUser: st.builds(cmd.RemoveUser, text),
    cmd.SetRole: st.builds(cmd.SetRole, text, texts),
    cmd.RemoveRole: st.builds(cmd.RemoveRole, text),
    cmd.AddKey: st.builds(
        cmd.AddKey,
        st.binary(max_size=32),
        text,
        st.none() | text,
        text,
        st.none() | texts,
        st.none() | numbers,
        st.none() | st.binary(max_size=32),
    ),
    cmd.Transact: st.builds(
        cmd.Transact,
        st.tuples(st.builds(cmd.Expect, text, text, numbers)),
        st.tuples(st.builds(cmd.Put, text, text, st.none() | numbers, st.none() | numbers, st.none() | numbers)),
        st.tuples(st.builds(cmd.Remove, text, text, st.none() | numbers)),
        st.tuples(st.builds(cmd.Add, text, text, st.integers(-(2**53), 2**53), st.none() | numbers)),
        st.tuples(st.tuples(numbers, ranges)),
        st.tuples(st.tuples(numbers, ranges, numbers)),
        st.tuples(st.builds(cmd.AppendMessages, text, numbers, numbers, st.booleans(), st.none() | options)),
        st.booleans(),
    ),
    cmd.ExpireRows: st.builds(cmd.ExpireRows, numbers, texts),
    cmd.Hold: st.builds(cmd.Hold, numbers),
    cmd.RemoveKey: st.builds(
        cmd.RemoveKey, st.none() | st.binary(max_size=32), st.none() | text, st.none() | text, st.booleans()
    ),
    cmd.AllowPasswords: st.builds(cmd.AllowPasswords, st.booleans()),
    cmd.AddRecord: st.builds(cmd.AddRecord),
}
acts = st.builds(
    Act, st.none() | text, st.none() | text, text, st.none() | text, text, st.dictionaries(text, numbers, max_size=2),
    text, numbers,
)  # fmt: skip


def fits(value):
    """Return whether all integers have 64 bits. Hypothesis draws larger ones for the fields that have no strategy."""
    if isinstance(value, (tuple, list, dict)):
        return all(map(fits, value.items() if isinstance(value, dict) else value))
    return not isinstance(value, int) or -(2**63) <= value < 2**64


commands = st.one_of(*EXAMPLES.values()).filter(fits)
entries = st.builds(
    Entry, st.integers(1, 2**60), numbers, numbers, numbers, st.integers(-(2**63), 2**63 - 1),
    commands, st.binary(max_size=40), st.integers(0, 2**32 - 1), st.none() | acts, text,
)  # fmt: skip


def test_every_command_has_a_code_and_is_tried_here() -> None:
    assert set(EXAMPLES) == set(cmd.CODES)


@pytest.mark.slow
@given(entries)
def test_an_entry_comes_back_as_it_was_written(entry: Entry) -> None:
    found = decode(entry.index, encode(entry))
    assert found == entry
    assert type(found.command) is type(entry.command)


@pytest.mark.slow
@given(entries, st.integers(0), st.integers(0, 7))
def test_a_single_flipped_bit_is_found_and_the_entry_named(entry: Entry, place: int, bit: int) -> None:
    raw = bytearray(encode(entry))
    raw[place % len(raw)] ^= 1 << bit
    with pytest.raises(CorruptEntry, match=f"log entry {entry.index} is corrupt"):
        decode(entry.index, bytes(raw))


@pytest.mark.slow
@given(entries, st.integers(0))
def test_an_entry_cut_short_is_found(entry: Entry, length: int) -> None:
    raw = encode(entry)
    with pytest.raises(CorruptEntry):
        decode(entry.index, raw[: length % len(raw)])


@pytest.mark.slow
@given(entries, st.integers(1, 2**60))
def test_an_entry_in_another_entry_s_place_is_found(entry: Entry, index: int) -> None:
    if index != entry.index:
        with pytest.raises(CorruptEntry):
            decode(index, encode(entry))
