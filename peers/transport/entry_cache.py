"""Caches the encoded bytes of recent log entries, so that each entry is encoded once for the disk and all nodes."""

from collections import OrderedDict

from ..entry import Entry, encode

# The cache size. It holds about the entries of one broker loop iteration, after which they are not needed.
BYTES_MAX = 8 << 20


class EntryCache:
    """A replacement for `peers.entry.encode` that caches the latest `bytes_max` bytes.

    The cache key is the entry object, not its index. Two entries can have the same index after a truncation, and the
    wrong entry would be written to disk with a valid checksum.
    """

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        # Keyed by id(). Holding the entry stops Python from reusing its id. This is an OrderedDict because deleting the
        # first item of a large plain dict is slow.
        self._cache: OrderedDict[int, tuple[Entry, bytes]] = OrderedDict()

    def __call__(self, entry: Entry) -> bytes:
        cached = self._cache.get(id(entry))
        if cached is not None:
            return cached[1]
        raw = encode(entry)
        self.keep(entry, raw)
        return raw

    def keep(self, entry: Entry, raw: bytes) -> None:
        """Remember the bytes from which this entry was decoded."""
        if id(entry) in self._cache:
            return
        self._cache[id(entry)] = entry, raw
        self._bytes += len(raw)
        while self._bytes > self._bytes_max:
            _, (_, oldest) = self._cache.popitem(last=False)
            self._bytes -= len(oldest)
