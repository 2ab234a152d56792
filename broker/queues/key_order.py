"""Key ordering, for the `ordered_by` option.

At most one message per key is leased or waiting for a retry. Later messages with that key are blocked until it
finishes.
"""

from bisect import insort
from collections.abc import Callable, Iterable, Sequence

# While this many ranges of messages wait for an earlier message with the same key, the group delivers no new messages.
# Before protocol 4, each message is a range of its own.
BLOCKED_MAX = 20_000
BLOCKED_RUN = 1024  # A range of blocked messages never crosses a multiple of this number.

Stored = int | tuple[int, int]  # A blocked message, or from disk format 9 on a range of them, in a checkpoint.


class KeyOrder:
    """The ordering keys in use in one group.

    Each key has an owner: the message with it that is leased or waiting for a retry.
    """

    __slots__ = ("_blocked", "_owned", "_owner", "checked", "ranges")

    def __init__(self) -> None:
        self._owner: dict[str, int] = {}  # The offset of the message that is using each key.
        self._owned: dict[int, str] = {}  # The reverse of `_owner`.
        # For each ordering key, the sorted ranges [first, end) of the messages that wait until the key is free.
        self._blocked: dict[str, list[tuple[int, int]]] = {}
        self.ranges = 0  # The number of those ranges.
        self.checked = 0  # All failed messages below this offset have claimed their keys. This is not replicated.

    def claim(self, key: str | None, offset: int) -> bool:
        """Mark an ordering key as in use by the message at `offset`, and return True.

        If another message is using the key, record that this message waits for it, and return False.
        """
        if key is None:
            return True
        owner = self._owner.get(key)
        if owner is None:
            self._assign_key(key, offset)
            return True
        if owner == offset:
            return True
        insort(self._blocked.setdefault(key, []), (offset, offset + 1))
        self.ranges += 1
        return False

    def block(self, key: str, first: int, end: int) -> bool:
        """Record that the new messages [first, end) wait for a key. Return whether they extend an existing range."""
        blocked = self._blocked.setdefault(key, [])
        if blocked and blocked[-1][1] == first and first % BLOCKED_RUN:
            blocked[-1] = blocked[-1][0], end
            return True
        insort(blocked, (first, end))
        self.ranges += 1
        return False

    def busiest(self) -> str:
        """Return the key with the most ranges of waiting messages. There must be one."""
        return max(self._blocked, key=lambda key: (len(self._blocked[key]), key))

    def _assign_key(self, key: str, offset: int) -> None:
        self._owner[key] = offset
        self._owned[offset] = key

    def finish(self, first: int, end: int) -> list[str]:
        """Free the ordering keys of the finished messages [first, end).

        Return the freed keys that other messages wait for.
        """
        owned = self._owned
        if not owned:
            return []

        # Iterate over the finished offsets or over the owners' offsets, whichever are fewer.
        is_range_smaller = end - first < len(owned)
        offsets: Iterable[int] = (
            range(first, end) if is_range_smaller else sorted(offset for offset in owned if first <= offset < end)
        )
        freed: list[str] = []
        for offset in offsets:
            key = owned.pop(offset, None)
            if key is not None:
                del self._owner[key]
                if key in self._blocked:
                    freed.append(key)
        return freed

    def next_blocked(self, key: str, next_unfinished: Callable[[int], int]) -> int | None:
        """Remove and return the lowest offset of a message that waits for this ordering key, or None.

        `next_unfinished(offset)` returns the first unfinished offset from `offset` on. It skips the messages that were
        cancelled while they waited.
        """
        blocked = self._blocked.get(key)
        while blocked:
            first, end = blocked[0]
            first = next_unfinished(first)
            # Remove everything up to and including `first` from the range.
            if first + 1 < end:
                blocked[0] = first + 1, end
            else:
                del blocked[0]
                self.ranges -= 1
            if first < end:  # Otherwise the whole range was cancelled, so try the next one.
                return first
        self._blocked.pop(key, None)
        return None

    def hand_over(self, key: str, offset: int) -> None:
        """Mark a freed ordering key as in use by the message at `offset`, which was waiting for it."""
        self._assign_key(key, offset)

    def owner_of(self, key: str) -> int | None:
        """Return the offset of the message that is using an ordering key, or None."""
        return self._owner.get(key)

    def keep_only(self, offsets: Iterable[int]) -> None:
        """Forget the ordering keys of all messages except those at `offsets`, because the rest have finished."""
        owners = [(offset, self._owned[offset]) for offset in offsets if offset in self._owned]
        self._owner.clear()
        self._owned.clear()
        self._blocked.clear()
        self.ranges = 0
        for offset, key in owners:
            self._assign_key(key, offset)

    def pack(self) -> list[tuple[str, int, list[Stored]]]:
        return [
            (key, owner, [first if end == first + 1 else (first, end) for first, end in self._blocked.get(key, ())])
            for key, owner in sorted(self._owner.items())
        ]

    @staticmethod
    def unpack(packed: Iterable[tuple[str, int, Sequence[Stored]]]) -> KeyOrder:
        """Rebuild a `KeyOrder` from the result of `pack`, which lists (key, owner's offset, blocked messages)."""
        order = KeyOrder()
        for key, owner, blocked in packed:
            order._assign_key(key, owner)
            if blocked:
                # A single blocked message is stored as its offset, and several are stored as a range.
                order._blocked[key] = sorted(
                    (stored, stored + 1) if isinstance(stored, int) else stored for stored in blocked
                )
                order.ranges += len(blocked)
        return order
