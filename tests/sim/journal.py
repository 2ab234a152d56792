"""The real journal on a file in memory, which loses or tears what was not synced.

The disk of the simulation has all its entries in one place. At each start it asks here whether the journal would have
given back exactly those that were confirmed since the last commit of the data file.
"""

from random import Random

from penstock.broker.node.checkpoint import Writes, has_only_entries
from penstock.broker.storage import journal
from penstock.broker.storage.journal import BLOCK_BYTES, RUN_BYTES, Journal
from penstock.peers.entry import encode

SIZE_BYTES = 24 * BLOCK_BYTES  # so small that it is often full
SECTOR_BYTES = 24  # Even small records tear. As on a real disk, a record's id and checksum share a sector.


class File:
    def __init__(self) -> None:
        self.synced = bytearray(SIZE_BYTES)
        self.written: list[tuple[int, bytes]] = []

    def write(self, data: bytes, at: int) -> bool:
        self.written.append((at, data))
        return True

    def sync(self) -> None:
        for at, data in self.written:
            self.synced[at : at + len(data)] = data
        self.written.clear()

    def cut(self) -> None:
        """The power goes. Of each write at least one sector is lost that would have changed something."""
        for at, data in self.written:
            random = Random(at + len(data))  # not that of the world: its stories do not depend on the journal
            sectors = [(at + n, data[n : n + SECTOR_BYTES]) for n in range(0, len(data), SECTOR_BYTES)]
            new = [(start, part) for start, part in sectors if self.synced[start : start + len(part)] != part]
            for start, part in random.sample(new, max(0, len(new) - random.choice((1, 1, 2, len(new))))):
                self.synced[start : start + len(part)] = part
        self.written.clear()


class SimulatedJournal:
    def __init__(self) -> None:
        self._file = File()
        self._runs = 0
        self.begin_run()

    def begin_run(self) -> None:
        """The data file has committed everything."""
        self._runs += 1
        self._run = self._runs.to_bytes(RUN_BYTES, "big")
        self._journal = Journal(self._file, self._run, SIZE_BYTES)
        self._confirmed: dict[int, bytes] = {}

    def commit(self, writes: Writes, encoded: list[bytes]) -> None:
        if has_only_entries(writes) and self._journal.add(writes.entries[0].index, encoded):
            self._journal.commit()
            self._confirmed.update(enumerate(encoded, writes.entries[0].index))
        elif self._journal.records:
            self.begin_run()

    def start_flush(self, index: int, encoded: list[bytes]) -> bool:
        """Write a record without flushing it. Return False if it does not fit."""
        return self._journal.add(index, encoded)

    def end_flush(self, index: int, encoded: list[bytes]) -> None:
        self._journal.commit()
        self._confirmed.update(enumerate(encoded, index))

    def tear(self, writes: Writes) -> None:
        """The node crashes while it writes this turn."""
        if writes.entries and has_only_entries(writes) and not self._file.written:
            self._journal.add(writes.entries[0].index, [*map(encode, writes.entries)])

    def recover(self) -> str:
        """The node starts. Returns what is wrong; empty: nothing."""
        was_writing = bool(self._file.written)
        fault = self._cut_and_read()
        if not fault and not was_writing:  # Few crashes hit a write, so also try this crash during the next write.
            self._journal.add(max(self._confirmed, default=0) + 1, [b"unconfirmed" * 9])
            fault = self._cut_and_read()
        self.begin_run()
        return fault

    def _cut_and_read(self) -> str:
        self._file.cut()
        confirmed = self._confirmed
        try:
            found = journal.read(bytes(self._file.synced), self._run).entries
        except (ValueError, TypeError, OverflowError, MemoryError) as fault:
            return f"the journal cannot be read: {fault!r}"
        if found != confirmed:
            wrong = sorted(index for index in {*found, *confirmed} if found.get(index) != confirmed.get(index))
            return f"the journal differs from what was confirmed, at entries {wrong[:5]}"
        return ""
