"""docs/reference/protocol.md and protocol-arguments.md list the operations, options and properties that the tables
declare."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from kit.world import World

from penstock.protocol import limits, wire
from penstock.protocol.kinds import Kind, Name
from penstock.protocol.message_options import PROPERTIES
from penstock.protocol.operations import OPERATIONS, Operation
from penstock.protocol.queue_options import OPTIONS

pytestmark = pytest.mark.slow


DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "reference/protocol.md").read_text()
ARGUMENTS = (DOCS / "reference/protocol-arguments.md").read_text()
OF_MESSAGES = {option.name: option.kind for option in PROPERTIES.values()}


def table(first_column: str, page: str = PAGE) -> list[str]:
    """The rows of the table whose first column has this title."""
    (rows,) = re.findall(rf"^\| {first_column} \|.*\n\|[-|]+\|\n((?:\|.*\n)+)", page, re.MULTILINE)
    return str(rows).splitlines()


def brief(words: str) -> str:
    """As the pages say it: section 1 explains what a name is, and that ranges are of integers."""
    words = words.replace(Name.words, "a name")
    return re.sub(r"an integer from (\S+) to", r"\1 to", words).replace("an integer from", "from")


def default(value: Any) -> str:
    return "nil" if value is None else json.dumps(value)


def test_the_options_of_queues_and_topics() -> None:
    assert table("option") == [
        f"| `{option.name}` | {' and '.join(f'{of}s' for of in option.of)} | {brief(option.kind.words)} "
        f"| {default(option.default)} | {option.help} |"
        for option in OPTIONS.values()
    ]


def test_the_properties_of_messages() -> None:
    assert table("property") == [
        f"| `{option.name}` | {brief(option.kind.words)} | {option.help} |"
        for option in PROPERTIES.values()
        if option.name not in OPTIONS or option.help != OPTIONS[option.name].help  # the others are as for queues
    ]


def own_arguments(operation: Operation) -> dict[str, Kind]:
    """Without the properties of messages, which have a table of their own. Other arguments may have the same names."""
    is_search = "since_ms" in operation.kinds
    return {name: kind for name, kind in operation.kinds.items() if is_search or OF_MESSAGES.get(name) is not kind}


def documented() -> dict[str, tuple[bool, dict[str, str]]]:
    """By operation: whether it is counted, and its arguments with a ? if they are optional."""
    rows = re.findall(r"^\| op \| args \| reply \|\n\|[-|]+\|\n((?:\|.*\n)+)", PAGE, re.MULTILINE)
    found = {}
    for row in "".join(rows).splitlines():
        _, ops, args, *_ = row.split("|")
        plain = re.sub(r"\([^()]*\)|\[[^\]]*\]", "", args)  # what stands in brackets explains an argument
        for op in re.findall(r"`(\w+)`", ops):
            found[op] = ("(counted)" in ops, dict(re.findall(r"`(\w+)`(\??)", plain)))
    return found


@pytest.mark.parametrize("op", OPERATIONS)
def test_an_operation_with_its_arguments(op: str) -> None:
    operation, (counted, args) = OPERATIONS[op], documented()[op]
    assert counted == operation.is_counted
    assert args == {name: "" if name in operation.required else "?" for name in own_arguments(operation)}


def test_no_other_operation_is_documented() -> None:
    assert documented().keys() <= OPERATIONS.keys()


def test_the_limits_of_a_frame() -> None:
    assert limits.HEADER_BYTES == 1 << 20
    assert f"has at most 1 MiB, and {limits.HEADER_BYTES_PER_MESSAGE} bytes more for each message" in PAGE
    assert f"are at most {limits.NESTING_MAX} levels deep" in PAGE
    assert f"A map has at most {limits.NAMES_MAX:,} names" in PAGE
    assert f"have at most {limits.FRAME_ITEMS_MAX:,} places together" in PAGE


def arguments() -> list[str]:
    """Build the table of all arguments, with one row for the operations that declare an argument in the same way."""
    uses: dict[str, dict[tuple[str, str], list[str]]] = {}
    for op, operation in OPERATIONS.items():
        for name, kind in own_arguments(operation).items():
            words = re.sub(r", each \[.*?\]", "", brief(kind.words))  # docs/reference/protocol.md says what is in these
            value = f"{default(operation.defaults[name])} " if name in operation.defaults else ""
            uses.setdefault(name, {}).setdefault((words, value), []).append(op)
    rows = []
    for name, variants in sorted(uses.items()):
        title = f"`{name}` "
        ordered = sorted(variants.items(), key=lambda variant: len(variant[1]))
        for (words, value), ops in ordered:
            where = ", ".join(f"`{op}`" for op in ops)
            if ops is ordered[-1][1] and len(ops) > 2:
                where = "all" if len(ordered) == 1 else "all others"
            rows.append(f"| {title}| {where} | {words} | {value}|")
            title = ""
    return rows


def test_all_arguments_with_their_kinds_and_defaults() -> None:
    assert table("argument", ARGUMENTS) == arguments()


REQUESTS = (
    ("hello", 0, {"version": 1, "client": "example"}, None),
    ("create", 1, {"name": "mails", "kind": "queue"}, None),
    ("append", 2, {"queue": "mails", "count": 1}, wire.pack_payload([b"hello"])),
    ("pull", -1, {"queue": "mails", "messages": 1}, None),
    ("ack", 3, {"lease": 6, "ranges": [[0, 1]]}, None),
    ("ack", 4, {"lease": 6, "ranges": [[0, 1]]}, None),  # refused: the message is settled
)


def exchange() -> list[str]:
    """The frames of some requests and their replies, in hexadecimal digits."""
    world, lines = World(), []
    for op, sequence, args, payload in REQUESTS:
        request = wire.request(op, sequence, args, payload)
        ((_, reply),) = world.turn([(b"example", request)]).replies
        lines += [
            f"    {op}",
            *(
                f"      {name:<9}{b' '.join(b.hex().encode() for b in frames).decode()}"
                for name, frames in (("request", request), ("reply", reply))
            ),
        ]
    return lines


def test_the_recorded_exchange(monkeypatch) -> None:
    monkeypatch.setattr("penstock.broker.node.client_connections.VERSION", "0.11.0")
    assert "\n".join(exchange()) in ARGUMENTS
