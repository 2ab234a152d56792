"""An index that finds the ranges of offsets that overlap a given range."""

from typing import Final

Range = tuple[int, int]  # A half-open range of offsets: (first, end).
BUCKET_BITS: Final = 4  # The smallest bucket covers 2**4 offsets.


class RangeIndex:
    """A set of ranges. Unlike those of a `RangeSet`, they may overlap, and they are never merged."""

    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        # The ranges by bucket size in bits, and then by offset >> bits. A range is never longer than its bucket size,
        # so it touches at most two buckets.
        self._buckets: dict[int, dict[int, set[Range]]] = {}

    def add(self, item: Range) -> None:
        bits = _bucket_bits(*item)
        for number in _bucket_numbers(*item, bits):
            self._buckets.setdefault(bits, {}).setdefault(number, set()).add(item)

    def remove(self, item: Range) -> None:
        buckets = self._buckets[bits := _bucket_bits(*item)]
        for number in _bucket_numbers(*item, bits):
            buckets[number].discard(item)
            if not buckets[number]:
                del buckets[number]

    def overlapping(self, first: int, end: int) -> set[Range]:
        """Return the ranges that have an offset in [first, end)."""
        matches = set[Range]()
        for bits, buckets in self._buckets.items():
            numbers = _bucket_numbers(first, end, bits)
            # Visit the buckets that [first, end) touches. If fewer buckets exist than that, filter the existing ones.
            candidates = numbers if len(numbers) < len(buckets) else [number for number in buckets if number in numbers]
            matches.update(
                item for number in candidates for item in buckets.get(number, ()) if item[0] < end and first < item[1]
            )
        return matches


def _bucket_bits(first: int, end: int) -> int:
    """Return log2 of the size of the buckets in which the range [first, end) is stored."""
    return max(BUCKET_BITS, (end - first - 1).bit_length())


def _bucket_numbers(first: int, end: int, bits: int) -> range:
    return range(first >> bits, (end - 1 >> bits) + 1)
