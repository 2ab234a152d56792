"""Finds the numbers and strings in a pickle without loading it, so nothing is imported or called."""

import struct
import sys
from itertools import islice
from pickletools import genops, markobject
from typing import Any, Final

OPCODES_MAX: Final = 2_000
_LITERALS: Final = frozenset({
    "BININT", "BININT1", "BININT2", "LONG1", "BINFLOAT", "SHORT_BINUNICODE", "BINUNICODE", "SHORT_BINBYTES", "NONE",
})  # fmt: skip
_NUMPY_TYPES: Final = dict(zip("b1 i1 i2 i4 i8 u1 u2 u4 u8 f2 f4 f8".split(), "?bhiqBHIQefd", strict=True))  # noqa: SIM905
# A pickle does not say what is a dataclass. The state of these libraries' objects would only give confusing columns.
_LIBRARIES: Final = sys.stdlib_module_names | {"numpy", "pandas", "polars", "scipy", "sklearn", "torch", "xarray"}


class _Object:
    """Stands for anything but a literal, a tuple, a list or a dictionary. `parts` has the operands of its opcode.

    A class is an `_Object` whose parts are its module and its name. `state` is the pickled state of an instance.
    """

    __match_args__ = ("parts", "state")

    def __init__(self, parts: list[Any]) -> None:
        self.parts = parts
        self.state: Any = None


class _Instance(_Object):
    """An object that is pickled as a dataclass is: as its class and its state."""


def fields_of(value: Any) -> dict[Any, Any] | None:
    """Return the fields of a dataclass that `literal_of` has found, or None for other values."""
    match value:
        # The patterns have the form `_Instance(parts, state)`, and the first part is the class: [module, name].
        # Ignore the instances of a library's classes.
        case _Instance([_Object([str(module), _]), _]) if module.partition(".")[0] in _LIBRARIES:
            return None
        case _Instance(_, list(items)):  # A frozen dataclass with slots does not record the names of its fields.
            return dict(enumerate(items))
        # The state is a dictionary of fields, which may be nested under "__dict__". With slots, it is a pair of the
        # instance's dictionary (or None) and a dictionary of its slots.
        case _Instance(_, {"__dict__": dict(fields)} | dict(fields) | (None, dict(fields))):
            return fields
        case _Instance(_, (dict(fields), dict(slots))):
            return fields | slots
    return None


def literal_of(data: bytes, opcodes_max: int | None = OPCODES_MAX) -> Any:
    """Return the pickled value, with a placeholder for each object in it, or an ellipsis if that is not possible.

    At most `opcodes_max` opcodes are read, which limits the time. `None` means that there is no limit.
    """
    # Imitate the pickle machine. `memo` has the values that may be referred to again, and `marks` has the stack
    # positions at which lists of operands start.
    stack = list[Any]()
    memo = list[Any]()
    marks = list[int]()
    try:
        for opcode, argument, _ in islice(genops(data), opcodes_max):
            name = opcode.name
            # Pop the operands. An opcode takes a fixed number of them, or everything above the last mark plus the
            # operands that `stack_before` lists below the mark.
            operand_types = opcode.stack_before
            start = (
                marks.pop() - operand_types.index(markobject)
                if markobject in operand_types
                else len(stack) - len(operand_types)
            )
            operands = stack[start:]
            stack[start:] = []

            # Carry out the opcode. MEMOIZE leaves its operand on the stack, and BINGET pushes a memoized value.
            if name == "STOP":
                return operands[0]
            if name == "MARK":
                marks.append(len(stack))
            elif name == "MEMOIZE":
                memo += operands
                stack += operands
            elif name in ("BINGET", "LONG_BINGET"):
                stack.append(memo[argument or 0])
            elif opcode.stack_after:  # The opcode produces a value.
                stack.append(argument if name in _LITERALS else _apply_opcode(name, operands))
    except ValueError, LookupError, TypeError, AttributeError, struct.error:
        return ...
    return ...  # The limit was reached before STOP.


def _apply_opcode(name: str, operands: list[Any]) -> Any:
    """Return the value that a pickle opcode makes from its operands, or an `_Object` as a placeholder."""
    match name, operands:
        case "NEWTRUE" | "NEWFALSE", _:
            return name == "NEWTRUE"
        case "EMPTY_TUPLE" | "TUPLE" | "TUPLE1" | "TUPLE2" | "TUPLE3", _:
            return (*operands,)
        case "NEWOBJ", [_, ()]:  # A class is instantiated without arguments.
            return _Instance(operands)
        case "EMPTY_LIST", _:
            return []
        case "APPEND" | "APPENDS", [list(target_list), *items]:
            target_list.extend(items)
            return target_list
        case "EMPTY_DICT", _:
            return {}
        case "SETITEM" | "SETITEMS", [dict(target), *items]:
            # The items alternate between keys and values.
            for key, value in zip(items[::2], items[1::2], strict=True):
                if isinstance(key, str | int | float):
                    target[key] = value
                else:
                    target["(other keys)"] = ...  # One placeholder stands for all keys that are not simple.
            return target
        case "BUILD", [target, state]:
            target.state = state
            return target
        # Decode a NumPy scalar, which is pickled as the call `scalar(dtype, raw)`. `kind` is the dtype's code, such as
        # "f8", and `state[1]` is its byte order.
        case "REDUCE", [
            _Object(["numpy.core.multiarray" | "numpy._core.multiarray", "scalar"]),
            (_Object([_, (str(kind), *_)], tuple(state)), bytes(raw)),
        ] if kind in _NUMPY_TYPES:
            return struct.unpack((">" if state[1] == ">" else "<") + _NUMPY_TYPES[kind], raw)[0]
    return _Object(operands)
