"""Requests as a hostile client sends them: right ones, and right ones with something changed."""

from random import Random
from typing import Any, NamedTuple

from kit.wrong import CATALOGUE, FRAMES, cases, frames

from penstock.protocol.operations import COUNTED

# Requests of these operations that succeed would end the broker, change its cluster, or cut off the honest client, as
# they should.
ALWAYS_WRONG = frozenset({"crash", "cluster_add", "cluster_remove", "cluster_transfer", "client_kick"})
OTHER_OPS = frozenset({"hello", "bye"})  # the connection itself sends them
OWN_NAMES = frozenset({"jobs", "news", "other", "new", "nightly", "hourly", "g"})
FLIPS_MAX = 4
MARKS = (b"\xdd\xff\xff\xff\xff", b"\xc7\xff\x4e", b"\x91" * 60, b"\xc1")  # of msgpack: long, deep, or nothing at all


class Shot(NamedTuple):
    """One request, and what it is, for the story of a failure. `counts`: it surely uses up a sequence number. `op`: the
    operation that it asks for under the number `sequence`; "": that is not sure."""

    what: str
    frames: list[bytes]
    counts: bool = False
    sequence: int = 0
    op: str = ""


class Requests:
    """Makes the requests of one hostile client. All names in them begin with `prefix`, so that right requests change
    nothing of others."""

    def __init__(self, random: Random, prefix: str) -> None:
        self._random = random
        self._prefix = prefix
        ops = [op for op in CATALOGUE if op not in OTHER_OPS]
        self._right = [op for op in ops if op not in ALWAYS_WRONG]
        self._cases = [(op, argument, wrong) for op, argument, wrong in cases() if op in ops]

    def setup(self) -> list[tuple[str, dict[str, Any]]]:
        """The requests that make what the right ones refer to."""
        names = self._own({"jobs": "jobs", "news": "news", "g": "g"})
        return [
            ("create", {"name": names["jobs"], "kind": "queue"}),
            ("create", {"name": names["news"], "kind": "topic"}),
            ("group_create", {"topic": names["news"], "group": names["g"], "start": "latest"}),
        ]

    def next(self, sequence: int, free: int) -> Shot:
        """The next request. `sequence`: the number for a counted one; `free`: for another one."""
        choice = self._random.random()
        if choice < 0.3:
            op, what, args, payload = self._any_right()
        elif choice < 0.85:
            op, what, args, payload = self._any_wrong()
        elif choice < 0.95:
            op, what, args, payload = self._any_right()
            number = sequence if op in COUNTED else free
            first, *others = frames(op, number, args, payload)
            return Shot(
                f"{what} with changed bytes", [first, *(damaged(self._random, each) for each in others)], False, number
            )
        else:
            name = self._random.choice([*FRAMES])
            return Shot(name, FRAMES[name])
        counts = op in COUNTED
        number = sequence if counts else free
        return Shot(what, frames(op, number, args, payload), counts, number, op)

    def _any_right(self) -> tuple[str, str, dict[str, Any], bytes | None]:
        op = self._random.choice(self._right)
        args, payload, _ = CATALOGUE[op]
        return op, f"{op}, right", self._own(args), payload

    def _any_wrong(self) -> tuple[str, str, dict[str, Any], bytes | None]:
        op, argument, wrong = self._random.choice(self._cases)
        args, payload = self._random.choice(wrong)
        return op, f"{op}, wrong {argument}", self._own(args), payload

    def _own(self, value: Any) -> Any:
        """The same value, with names of this client."""
        if isinstance(value, dict):
            return {key: self._own(each) for key, each in value.items()}
        if isinstance(value, list):
            return [self._own(each) for each in value]
        return f"{self._prefix}{value}" if isinstance(value, str) and value in OWN_NAMES else value


def damaged(random: Random, data: bytes) -> bytes:
    """The same with some bytes changed, removed or repeated."""
    changed = bytearray(data)
    for _ in range(random.randint(1, FLIPS_MAX)):
        at = random.randrange(len(changed)) if changed else 0
        match random.randrange(4):
            case 0 if changed:
                changed[at] = random.randrange(256)
            case 1:
                del changed[at : at + random.randint(1, 8)]
            case 2:
                changed[at:at] = changed[at : at + random.randint(1, 64)]
            case _:
                changed[at:at] = random.choice(MARKS)
    return bytes(changed)
