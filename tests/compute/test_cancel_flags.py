"""The shared file in which the supervisor marks cancelled jobs."""

from pathlib import Path

from penstock.compute.protocol.cancel_flags import CancelFlags


def test_a_reader_finds_cancelled_jobs_by_batch_and_place(tmp_path: Path) -> None:
    cancel_flags = CancelFlags.create(tmp_path / "cancels")
    reader = CancelFlags(tmp_path / "cancels")
    assert reader.empty
    for batch, place in [(1, 2), (2, 0), (0, 3)]:
        cancel_flags.add(batch, place)
    assert [reader.holds(*job) for job in [(1, 2), (2, 0), (0, 3), (2, 2), (0, 0), (3, 1)]] == [True] * 3 + [False] * 3
    cancel_flags.clear()
    assert reader.empty
    assert not reader.holds(1, 2)


def test_another_host_has_a_copy(tmp_path: Path) -> None:
    cancel_flags, copy = CancelFlags.create(tmp_path / "cancels"), CancelFlags.create(tmp_path / "copy")
    cancel_flags.add(1, 2)
    copy.copy(cancel_flags.content)
    assert (copy.holds(1, 2), copy.holds(2, 1)) == (True, False)
    cancel_flags.clear()
    copy.copy(cancel_flags.content)
    assert copy.empty
