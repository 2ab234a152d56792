"""Reads files that `penstock export` wrote in its older format 1.

That format lacks results, attempts and submitters, and lists jobs that wait for other jobs last.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ...protocol.headers import ERROR, FAILURES, ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE, REASON
from ...protocol.limits import INTEGER_MAX
from ...protocol.queue_options import QUEUE
from .stored import Line, Record

# A placeholder for a dead letter's original offset, which format 1 does not record.
UNKNOWN_OFFSET: Final = INTEGER_MAX - 1


def from_first_format(lines: Iterable[Line]) -> Iterator[Line]:
    """Convert the lines of a format 1 export to the current format. This holds all messages in memory.

    The lines come out in this order: those that create queues; then, for each queue, its messages by offset, an
    `end_of` line with its next offset, and its groups; and finally all other lines.
    """
    creates: list[Line] = []
    groups: dict[str, list[Line]] = {}
    other_lines: list[Line] = []
    messages: dict[str, list[tuple[int, Line]]] = {}  # The (offset, line) pairs of each queue.
    for line in lines:
        match line.record:
            case {"create": _}:
                creates.append(line)
            case {"message": id}:
                queue, _, offset = id.rpartition("/")
                messages.setdefault(queue, []).append((int(offset), _convert_message(line)))
            case {"group": _, "topic": topic}:
                groups.setdefault(topic, []).append(line)
            case _:
                other_lines.append(line)

    yield from creates
    for name in sorted(messages.keys() - {line.record["name"] for line in creates}):
        # Format 1 has no line that creates a dead-letter queue, so add one.
        yield _make_line({"create": QUEUE, "name": name, "options": {"max_failures": None}})

    for name in sorted(messages.keys() | groups):
        queue_messages = sorted(messages.get(name, []), key=lambda message: message[0])
        yield from (line for _, line in queue_messages)
        # The queue ends after its last message, or at the position of its furthest group.
        end_offsets = [
            0,
            *(offset + 1 for offset, _ in queue_messages[-1:]),
            *(line.record["next"] for line in groups.get(name, [])),
        ]
        yield _make_line({"end_of": name, "next": max(end_offsets)})
        yield from groups.get(name, [])

    yield from other_lines


def _make_line(record: Record) -> Line:
    return Line(record, 0)


def _convert_message(line: Line) -> Line:
    """Convert a message of a format 1 export, moving a dead letter's failure details into its headers."""
    record = dict(line.record)
    if (dead := record.pop("dead", None)) is not None:
        record["added"] = {ORIGIN_QUEUE: dead["of"], ORIGIN_OFFSET: UNKNOWN_OFFSET, FAILURES: 1, REASON: dead["reason"]}
        record["added"] |= {ORIGIN_GROUP: dead["group"]} if dead["group"] else {}
        record["added"] |= {ERROR: dead["error"]} if "error" in dead else {}
    return line._replace(record=record)
