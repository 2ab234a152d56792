"""Wrong requests for every operation, made from the tables of `peers/`, and frames that are no request.

A value is wrong by its kind (`wrong_values`), or for a reason that only the code of an operation knows (`SPECIAL`).
"""

import struct
from typing import Any

import msgpack

from penstock.protocol import kinds, wire
from penstock.protocol.limits import OFFSET_MAX
from penstock.protocol.operations import OPERATIONS, Operation
from penstock.protocol.queue_options import OPTIONS
from penstock.protocol.runs import Runs

NAN = float("nan")
HUGE = 2**64 - 1


class Raw(bytes):
    """Bytes that stand in a map as they are: what msgpack for Python would not write."""


def pack_map(args: dict[str, Any]) -> bytes:
    """A map whose values may be Raw."""
    parts = [b"\xdf" + struct.pack(">I", len(args))]
    for key, value in args.items():
        parts += [msgpack.packb(key), value if isinstance(value, Raw) else msgpack.packb(value)]
    return b"".join(parts)


def frames(op: str, sequence: int, args: dict[str, Any], payload: bytes | None = None) -> list[bytes]:
    header = b"\x93" + msgpack.packb(op) + msgpack.packb(sequence) + pack_map(args)
    return [wire.MAGIC, header] if payload is None else [wire.MAGIC, header, payload]


# -- by kind -----------------------------------------------------------------------------------------------------------

DEEP = Raw(b"\x91" * 800 + b"\xc0")  # deeper than Python's repr or msgpack's own packer go
DEEP_MAP = Raw(b"\x81\xa0" * 400 + b"\xc0")
NO_TEXT = (None, 1, 1.5, True, b"jobs", [], {}, NAN, DEEP, DEEP_MAP, "x" * 20_000)
NO_NAME = ("-x", "a/b", "a b", "é", "jobs\n", "../etc", "a\0b", "x" * 300)
NO_INTEGER = (None, "1", 1.0, True, b"1", [], {}, NAN, HUGE, -(2**63), DEEP)


def wrong_values(kind: kinds.Kind) -> list[Any]:
    """Values that are none of this kind."""
    match kind:
        case kinds.Nullable():
            return [value for value in wrong_values(kind.kind) if value is not None]
        case kinds.Integer():
            return [*NO_INTEGER, kind.low - 1, kind.high + 1]
        case kinds.Fraction():
            return [None, "1", b"1", [], {}, NAN, -0.1, 1.01, True, HUGE, DEEP]
        case kinds.Rate():
            return [5, [1], [0, 1], [1, 0], [1, 1, 1], ["1", 1], [1.5, 1], "1/s"]
        case kinds.Text():
            wrong = [value for value in NO_TEXT if type(value) is not str or len(value) > kind.high]
            return [*wrong, "x" * (kind.high + 1), *([""] if kind.low else [])]
        case kinds.RowKey():
            return [*NO_TEXT, "ä" * 201, *([] if kind.empty else [""])]
        case kinds.Name():
            return [*NO_TEXT, *NO_NAME, *([] if kind.empty else [""])]
        case kinds.OneOf():
            return [*NO_TEXT, "", "explode"]
        case kinds.Instance():
            others = (None, 1, 0.0, "yes", b"x", [], {}, True)
            return [DEEP, *(value for value in others if type(value) is not kind.type)]
        case Runs():
            right = [0, 1, 5, 5, 0, None, None, None, [0], 0, 0, ""]
            runs = [[*right[:at], value, *right[at + 1 :]] for at in range(len(right)) for value in (-1, 1.5, HUGE)]
            return [1, "x", {}, DEEP, [1], [right[1:]], [[0, 0, *right[2:]]], *([run] for run in runs)]
        case kinds.OneOrEach():
            return [value for value in wrong_list(kind) if value is not None]
        case kinds.ListOf():
            return [1, *wrong_list(kind)]
        case kinds.Row():
            right = [right_value(place) for place in kind.places.values()]
            wrong = [None, 1, "jobs", {}, [], right[1:], [*right, 1]]
            for at, place in enumerate(kind.places.values()):
                wrong += [[*right[:at], value, *right[at + 1 :]] for value in plain(wrong_values(place))]
            return wrong
    raise AssertionError(f"no wrong values are known for {kind}")


def plain(values: list[Any]) -> list[Any]:
    """Those that can stand within another value."""
    return [value for value in values if not isinstance(value, Raw)]


def wrong_list(kind: kinds.ListOf) -> list[Any]:
    items = plain(wrong_values(kind.item))
    long = [[right_value(kind.item)] * (kind.high + 1)] if kind.high <= 10_000 else []
    return [None, "x/0", {}, True, b"x", NAN, DEEP, *([[]] if kind.low else []), *([item] for item in items), *long]


def right_value(kind: kinds.Kind) -> Any:
    match kind:
        case kinds.Integer():
            return max(kind.low, 0)
        case kinds.Fraction():
            return 0.5
        case Runs():
            return []
        case kinds.OneOf():
            return kind.choices[0]
        case kinds.ListOf():
            return [right_value(kind.item)]
        case kinds.Row():
            return [right_value(place) for place in kind.places.values()]
    return "jobs"


# -- by operation ------------------------------------------------------------------------------------------------------

ONE = wire.pack_payload([b"a"])
NO_PAYLOAD = (
    None, b"", b"\xc1", b"\x92", b"\x92\x91", msgpack.packb([[b"a"], None]) + b"x",
    *map(msgpack.packb, (
        [], [[b"a"]], [[b"a"], None, None], [["a"], None], [[1], None], [b"a", None], [[b"a", b"b"], None], [[], None],
        [[b"a"], []], [[b"a"], [1]], [[b"a"], [{1: 2}]], [[b"a"], [{b"k": 2}]], [[b"a"], {}],
        *([[b"a"], [header]] for header in (
            {"penstock-queue": "jobs"}, {"penstock-offset": 0}, {"penstock-lost": ""}, {"penstock-": None},
            {"penstock-key": 1}, {"penstock-key": "x" * 1001}, {"penstock-task": b"t"}, {"penstock-after": 1},
            {"penstock-after": [1]}, {"penstock-after": [["jobs", 0]]}, {"penstock-after": [["jobs", 0, -1]]},
            {"penstock-time-limit-ms": "1s"}, {"penstock-time-limit-ms": 0}, {"penstock-time-limit-ms": 2**60},
        )),
    )),
    b"\x92\xdd\xff\xff\xff\xff", b"\x92\x91\xc6\xff\xff\xff\xff",
    b"\x92\x91\xc4\x01a\x91\x81\xa2\xff\xfe\x01", b"\x91" * 1100 + b"\xc0",
)  # fmt: skip
NO_CRON = (
    "", "* * * *", "* * * * * * *", "60 * * * *", "* 24 * * *", "* * 0 * *", "* * * 13 *", "* * * * 8", "0 0 31 2 *",
    "0 0 30 2 *", "* * */20 * 1L", "a b c d e", "*/0 * * * *", "5-1 * * * *", "@never", "1,,2 * * * *", "* * * * MON#6",
)  # fmt: skip
NO_OPTIONS = (
    *({name: value} for name, option in OPTIONS.items() for value in plain(wrong_values(option.kind))),
    {"max_mesages": 1},
    {b"max_messages": 1},
    Raw(b"\x81\xacmax_messages" + DEEP),
    Raw(b"\x81\xd9\x80" + b"x" * 128 + b"\x01"),
)

# Arguments of a right request, where those of their kind would not do: the test's node has these things.
RIGHT: dict[str, dict[str, Any]] = {
    "create": {"name": "new"},
    "pool_report": {"release": "0.11.0"},
    "pool_code": {"version": "0123456789"},
    "tasks_declare": {"tasks": [["task", {"priority": 1}]]},
    "group_create": {"group": "new", "start": "latest"},
    "group_seek": {"group": "g", "start": "offset", "at": 0},
    "group_retry": {"group": "g"},
    "group_delete": {"group": "g"},
    "read": {"start": "time", "at": 0},
    "move": {"target": "other"},
    "restore": {"first": 2, "end": 3, "messages": [[2, 1, 0, "", None, 0, 0, 0, {}, {}]]},
    "restore_other": {"notice": ["x", b"\xc0"]},
    "restore_answers": {"answers": [[None, "x", 0]]},
    "hello": {"version": 1},
    "transact": {"send": [["jobs", 1, {}]]},
    "watch": {"patterns": ["job.*"]},
    "key_add": {"public": b"x" * 32},
    "cluster_add": {"node": 9, "client": "ipc://c", "listen": "ipc://l", "publish": "ipc://p"},
    "cluster_transfer": {"to": 2},
    "value_put": {"id": f"-/{1:032x}", "size": 1000},
    "schedule_add": {"name": "nightly", "cron": "0 2 * * *"},
    **{f"schedule{verb}": {"name": "hourly"} for verb in ("", "_remove", "_pause", "_resume", "_run")},
}
NOT_OF_LATEST = (0, 1)  # only an offset and a time have a place
MESSAGE = {"ids": (["a", "b"], [["a"]]), "on_failure": ("cancel",)}  # without `after`, the right word is wrong
# Values that are wrong although their kind is right.
SPECIAL: dict[str, dict[str, tuple[Any, ...]]] = {
    "create": {"options": NO_OPTIONS},
    "configure": {"options": (*NO_OPTIONS, {"retention_ms": 0}, {"retention_bytes": 0}, {"retention_messages": -1})},
    "group_create": {"at": NOT_OF_LATEST}, "group_seek": {"at": (1,)}, "read": {"topic": ("jobs",), "offset": (1,)},
    "append": MESSAGE, "call": {"queue": ("news",), **MESSAGE}, "move": {"target": ("jobs",)},
    "cluster_add": {"client": ("c",), "listen": ("tcp:/l",), "publish": ("",)},
    "schedule_add": {
        "queue": ("news",), "tz": ("", "Berlin", "../UTC", "UTC\0"), "cron": NO_CRON,
        "payload": (wire.pack_payload([b"a", b"b"]), wire.pack_payload([])),
    },
    "watch": {
        "patterns": (["quue.*"],),
        "after": (1, 1.5, True, b"0.0", "", "later", "1", "1.", ".1", "1.-2", "-1.0", "1.0.0", "9" * 50, [], DEEP),
    },
    "hello": {
        "version": (None, 0, 2, "1", b"1", NAN, 1.5, DEEP),
        "session": (1, b"x", 1.5, [], DEEP, "", "1", "1-", "zz-0", "1-0000000000000000", "-", "x" * 9999),
    },
}  # fmt: skip


def right_args(op: str, operation: Operation) -> dict[str, Any]:
    args = {name: right_value(operation.kinds[name]) for name in operation.required}
    return args | ({"topic": "news"} if "topic" in args else {}) | RIGHT.get(op, {})


def wrong_args(op: str, operation: Operation) -> dict[str, list[Any]]:
    """For each argument the wrong values. An optional one without a default may be nil."""
    wrong: dict[str, list[Any]] = {"payload": [*NO_PAYLOAD]} if operation.payload else {}
    if op == "value_put":  # Without a payload, it only claims the value.
        wrong["payload"].remove(None)
    for name, kind in operation.kinds.items():
        nullable = name not in operation.required and name not in operation.defaults
        wrong[name] = [value for value in wrong_values(kind) if value is not None or not nullable]
    for name, values in SPECIAL.get(op, {}).items():
        wrong.setdefault(name, []).extend(values)
    return {name: values for name, values in wrong.items() if values}


# op -> (right arguments, payload, {argument: wrong values})
CATALOGUE = {
    op: (right_args(op, operation), ONE if operation.payload else None, wrong_args(op, operation))
    for op, operation in OPERATIONS.items()
    if operation.kinds
}


def cases() -> list[tuple[str, str, list[Any]]]:
    """(op, argument, wrong requests), each as [args, payload]. A required argument is also left out."""
    found = []
    for op, (right, payload, arguments) in CATALOGUE.items():
        for argument, values in arguments.items():
            wrong: list[Any] = []
            if argument == "payload":
                wrong = [(right, value) for value in values]
            else:
                wrong = [(right | {argument: value}, payload) for value in values]
                if argument in OPERATIONS[op].required:
                    wrong.append(({key: value for key, value in right.items() if key != argument}, payload))
            found.append((op, argument, wrong))
    return found


HEADER = msgpack.packb(("ping", -1, {}))
FRAMES = {
    "no frames": [],
    "one frame": [wire.MAGIC],
    "too many frames": [wire.MAGIC, HEADER, *[b""] * 1_001],
    "an empty first frame": [b"", wire.MAGIC, HEADER],
    "another magic": [b"PS2", HEADER],
    "a long magic": [b"P" * 100_000, HEADER],
    "an empty header": [wire.MAGIC, b""],
    "a header cut short": [wire.MAGIC, HEADER[:-1]],
    "bytes behind the header": [wire.MAGIC, HEADER + b"\x00"],
    "a header that is no msgpack": [wire.MAGIC, b"\xc1"],
    "a header that is a number": [wire.MAGIC, b"\x05"],
    "a header of two": [wire.MAGIC, msgpack.packb(("ping", -1))],
    "a header of four": [wire.MAGIC, msgpack.packb(("ping", -1, {}, 0))],
    "a header that is a map": [wire.MAGIC, msgpack.packb({"op": "ping"})],
    "an op that is a number": [wire.MAGIC, msgpack.packb((1, -1, {}))],
    "an op in bytes": [wire.MAGIC, msgpack.packb((b"ping", -1, {}))],
    "a sequence that is text": [wire.MAGIC, msgpack.packb(("ping", "1", {}))],
    "a sequence that is true": [wire.MAGIC, msgpack.packb(("ping", True, {}))],
    "a sequence that is no integer": [wire.MAGIC, msgpack.packb(("ping", 1.5, {}))],
    "a sequence of 64 bits without sign": [wire.MAGIC, msgpack.packb(("ping", HUGE, {}))],
    "args that are a list": [wire.MAGIC, msgpack.packb(("ping", -1, []))],
    "args that are nil": [wire.MAGIC, msgpack.packb(("ping", -1, None))],
    "args with a number as key": [wire.MAGIC, msgpack.packb(("ping", -1, {1: 2}))],
    "text that is not UTF-8": [wire.MAGIC, b"\x93\xa4\xff\xfe\xfd\xfc\xff\x80"],
    "an array that claims 4 billion items": [wire.MAGIC, b"\xdd\xff\xff\xff\xff"],
    "a text that claims 4 GB": [wire.MAGIC, b"\x93\xdb\xff\xff\xff\xff"],
    "lists 100000 deep": [wire.MAGIC, b"\x91" * 100_000],
    "lists 1100 deep": [wire.MAGIC, b"\x93\xa4ping\xff\x81\xa1x" + b"\x91" * 1100 + b"\xc0"],
    "lists 30 deep in a long header": [wire.MAGIC, b"\x92" + b"\xd9\xff" + b"x" * 255 + b"\x91" * 1024],
    "lists of 10000 places that are not there": [wire.MAGIC, b"\xdd\x00\x00\x27\x10" * 2000],
    "a million empty maps": [wire.MAGIC, b"\xdd\x00\x0f\x00\x00" + b"\x80" * 0xF0000],
    "a header of more than 1 MiB": [wire.MAGIC, msgpack.packb(("ping", -1, {"x": "x" * (1 << 20)}))],
    "an extension type": [wire.MAGIC, msgpack.packb(msgpack.ExtType(5, b"x"))],
    "a timestamp of a wrong length": [wire.MAGIC, b"\x93\xa4ping\xff\x81\xa1x\xc7\x05\xff12345"],
}  # fmt: skip


# -- at the edge -------------------------------------------------------------------------------------------------------


def edge_values(kind: kinds.Kind) -> list[Any]:
    """The smallest and the largest values of this kind, also in bytes."""
    match kind:
        case Runs():
            most = 2**62 - 1
            return [
                [],
                *(
                    [[first, count, 0, 2**56, 1, most, most, most, [most], most, most, "h"]]
                    for first, count in ((0, 1), (1, 10_000), (most, 1))
                ),
            ]
        case kinds.Nullable():
            return [None, *edge_values(kind.kind)]
        case kinds.Integer():
            return [kind.low, kind.high]
        case kinds.Fraction():
            return [0, 1.0]
        case kinds.Rate():
            return [[messages, period_ms] for messages in (1, 10**9) for period_ms in (1, 86_400_000)]
        case kinds.Text():
            return ["\N{GRINNING FACE}" * kind.high, "\0" * max(kind.low, 1)]
        case kinds.RowKey():
            return ["\0", "\N{GRINNING FACE}" * 100]
        case kinds.Name():
            return ["x" * 200 + ".dead" * 4]
        case kinds.OneOf():
            return list(kind.choices)
        case kinds.OneOrEach():
            return [form for value in edge_values(kind.item) for form in (value, [value])]
        case kinds.Ranges():
            return [[[0, 1]], [[0, OFFSET_MAX]], [[OFFSET_MAX, OFFSET_MAX]]]
        case kinds.ListOf():
            return [[value] for value in edge_values(kind.item)]
        case kinds.Row():
            places = [edge_values(place) for place in kind.places.values()]
            return [[values[at % len(values)] for values in places] for at in range(max(map(len, places)))]
        case kinds.Instance(type=type_):
            return {bool: [True, False], bytes: [b"", b"\xff" * 70_000], str: ["\N{GRINNING FACE}" * 1000]}.get(
                type_, [{}]
            )
    raise AssertionError(f"no edge values are known for {kind}")


def edge_cases() -> list[tuple[str, list[dict[str, Any]]]]:
    """(op, arguments of requests with one value at the edge)."""
    found = []
    for op, (right, _, _) in CATALOGUE.items():
        args = [right | {name: value} for name, kind in OPERATIONS[op].kinds.items() for value in edge_values(kind)]
        if op in ("create", "configure"):
            args += [
                right | {"options": {name: value}}
                for name, option in OPTIONS.items()
                for value in edge_values(option.kind)
            ]
        found.append((op, args))
    return found
