"""Lists the dead letters of a queue or topic, and counts them for each consumer group."""

from collections.abc import Iterator
from typing import Any

from ...protocol.headers import ERROR, ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE, REASON
from ...protocol.job_status import JobStatus, cause_of_letter
from ...protocol.queue_options import TOPIC
from ..commands.redrive import is_same_message
from ..queues.consumer_group import Piece
from ..queues.letter_counts import LetterCounts
from ..queues.message_ranges import Extent, Span
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.queue_info import dead_letter_name
from ..state.state import State
from .job_search import SEARCH_WORK
from .payload_reader import PayloadReader, ReadResult, build_delivery, list_omitted
from .proposals import Args

EXTENT_WORK = 4  # The cost of looking at one stored range of dead letters, in the units of `State.work`.


def add_letter_counts(state: State, queue: Queue, info: dict[str, Any], work_max: int) -> None:
    """Add `dead_letters` to each group in the description of a topic.

    If `State.work` reaches `work_max` first, add `is_counting` instead. The next call continues the count.
    """
    if queue.kind != TOPIC:
        return

    letters = state.queues.get(dead_letter_name(state, queue))
    counts = LetterCounts() if letters is None else _count_letters(state, letters, work_max)
    if counts is None:
        info["is_counting"] = True
        return
    for group in info["groups"]:
        group["dead_letters"] = counts.by_group[queue.name, group["name"]]


def _count_letters(state: State, letters: Queue, work_max: int) -> LetterCounts | None:
    """Count the dead letters that have arrived since the last call. Return None if some remain uncounted."""
    counts = letters.letter_counts
    # A purge removes messages without finishing them one by one, so the counts must then start again.
    if counts is None or counts.by_group.total() != letters.groups[""].count_unfinished_between(0, counts.end):
        counts = letters.letter_counts = LetterCounts()

    for extent, first, end in _scan(state, letters, counts.end):
        if state.work >= work_max:
            return None
        counts.add(extent, end - first)
        counts.end = end
    return counts


def list_letters(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """List up to `limit` dead letters from the offset `after` of the dead-letter queue on, oldest first.

    With `bodies`, the reply is a delivery. Otherwise it has `runs`, and `limit` counts the runs. `next` is the offset
    to continue from, or None at the end.
    """
    source = state.queue(args["name"])
    if "group" in args:
        state.group(source, args["group"])  # This raises NotFound for an unknown group.
    dead_name = dead_letter_name(state, source)
    letters = state.queues.get(dead_name)

    pieces, after = ([], None) if letters is None else _select(state, letters, args)
    body = {"queue": dead_name, "next": after}
    if not args["bodies"]:
        return ReadResult(body | {"runs": [_describe_run(source, *piece) for piece in pieces]})

    ranges, raw = build_delivery(pieces, payload)
    if pieces and (omitted := list_omitted(pieces, ranges)):
        body["next"] = omitted[0][0]
    return ReadResult(body | {"lease": None, "ranges": ranges}, raw)


def _select(state: State, letters: Queue, args: Args) -> tuple[list[Piece], int | None]:
    """Return the next dead letters that match the request, and the offset to continue from."""
    pieces: list[Piece] = []
    remaining = args["limit"]
    work_max = state.work + SEARCH_WORK
    for extent, first, end in _scan(state, letters, args["after"]):
        if not remaining or state.work >= work_max:
            return pieces, first
        if not _matches(extent.extra_headers or {}, args):
            continue

        stop = min(end, first + remaining) if args["bodies"] else end
        pieces.append((extent, Span(first, stop, 0, 0)))
        remaining -= stop - first if args["bodies"] else 1
        if stop < end:
            return pieces, stop
    return pieces, None


def _matches(headers: dict[str, Any], args: Args) -> bool:
    if "group" in args and (headers.get(ORIGIN_QUEUE), headers.get(ORIGIN_GROUP)) != (args["name"], args["group"]):
        return False
    return "cause" not in args or _cause_of(headers) == args["cause"]


def _describe_run(source: Queue, extent: Extent, span: Span) -> list[Any]:
    """Return [first, count, queue, group, offset, cause]. The middle three say where the first dead letter failed.

    The offset is None if `source` has another message there, because it was deleted and created again.
    """
    headers = extent.extra_headers or {}
    origin = headers[ORIGIN_OFFSET] + span.first - extent.first if ORIGIN_OFFSET in headers else None
    if origin is not None and _is_replaced(source, origin, extent, span.first):
        origin = None
    count = span.end - span.first
    return [span.first, count, headers.get(ORIGIN_QUEUE), headers.get(ORIGIN_GROUP), origin, _cause_of(headers)]


def _is_replaced(source: Queue, origin: int, extent: Extent, position: int) -> bool:
    if source.kind == TOPIC:
        return origin >= source.trimmed and not is_same_message(source, origin, extent, position)
    outcome = source.outcomes.at(origin)
    if outcome is None or outcome.status != JobStatus.DEAD:
        return origin >= source.next or outcome is not None or not source.groups[""].has_ended(origin)
    return outcome.dead_offset + origin - outcome.first != position


def _cause_of(headers: dict[str, Any]) -> str:
    return cause_of_letter(headers.get(ERROR) or "", headers.get(REASON, ""))


def _scan(state: State, letters: Queue, after: int) -> Iterator[tuple[Extent, int, int]]:
    """Yield (extent, first, end) for the unfinished dead letters from the offset `after` on."""
    group = letters.groups[""]
    for start, stop in group.ended.gaps(max(after, group.floor), letters.next):
        for piece in letters.extents.between(start, stop):
            state.work += EXTENT_WORK
            yield piece
