"""Finds the numbers and strings in a pickle without loading it, so nothing is imported or called."""

from __future__ import annotations

import struct
from itertools import islice
from pickletools import genops, markobject
from typing import Any, Final

OPCODES_MAX: Final = 2_000
_LITERALS: Final = frozenset({
    "BININT", "BININT1", "BININT2", "LONG1", "BINFLOAT", "SHORT_BINUNICODE", "BINUNICODE", "SHORT_BINBYTES", "NONE",
})  # fmt: skip
_NUMPY_TYPES: Final = dict(zip("b1 i1 i2 i4 i8 u1 u2 u4 u8 f2 f4 f8".split(), "?bhiqBHIQefd", strict=True))  # noqa: SIM905


class _Object:
    """Stands for anything but a literal, a tuple or a dictionary. `parts` has the operands of its opcode."""

    __match_args__ = ("parts", "state")

    def __init__(self, parts: list[Any]) -> None:
        self.parts, self.state = parts, None


def literal_of(data: bytes, opcodes_max: int | None = OPCODES_MAX) -> Any:
    """Return the pickled value, with a placeholder for each object in it, or an ellipsis if that is not possible.

    The time is proportional to the number of opcodes that are read. `None` means that there is no limit.
    """
    stack, memo, marks = list[Any](), list[Any](), list[int]()
    try:
        for opcode, argument, _ in islice(genops(data), opcodes_max):
            name, before = opcode.name, opcode.stack_before
            start = marks.pop() - before.index(markobject) if markobject in before else len(stack) - len(before)
            taken, stack[start:] = stack[start:], []
            if name == "STOP":
                return taken[0]
            if name == "MARK":
                marks.append(len(stack))
            elif name == "MEMOIZE":
                memo += taken
                stack += taken
            elif name in ("BINGET", "LONG_BINGET"):
                stack.append(memo[argument or 0])
            elif opcode.stack_after:
                stack.append(argument if name in _LITERALS else _combined(name, taken))
    except (ValueError, LookupError, TypeError, AttributeError, struct.error):
        return ...
    return ...


def _combined(name: str, taken: list[Any]) -> Any:
    match name, taken:
        case "NEWTRUE" | "NEWFALSE", _:
            return name == "NEWTRUE"
        case "EMPTY_TUPLE" | "TUPLE" | "TUPLE1" | "TUPLE2" | "TUPLE3", _:
            return (*taken,)
        case "EMPTY_DICT", _:
            return {}
        case "SETITEM" | "SETITEMS", [dict(target), *items]:
            for key, value in zip(items[::2], items[1::2], strict=True):
                if isinstance(key, str | int | float):
                    target[key] = value
                else:
                    target["(other keys)"] = ...
            return target
        case "BUILD", [target, state]:
            target.state = state
            return target
        case "REDUCE", [
            _Object(["numpy.core.multiarray" | "numpy._core.multiarray", "scalar"]),
            (_Object([_, (str(kind), *_)], tuple(state)), bytes(raw)),
        ] if kind in _NUMPY_TYPES:
            return struct.unpack((">" if state[1] == ">" else "<") + _NUMPY_TYPES[kind], raw)[0]
    return _Object(taken)
