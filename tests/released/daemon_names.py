"""What the configuration of a broker and the requests of its clients can name."""

import dataclasses
import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .promises import Promise, default

LISTS = {"cluster.peers": "cluster.peer", "compute.pools": "compute.pool"}  # as daemon.toml writes them


def settings() -> Iterator[Promise]:
    config = importlib.import_module("penstock.broker.config")
    yield from _section("", config.Config())
    yield from _section("cluster.peer.", config.Peer())
    yield from _section("compute.pool.", config.Pool())
    yield from _section("compute.", config.Pool())


def _section(prefix: str, section: Any) -> Iterator[Promise]:
    for field in dataclasses.fields(section):
        value = getattr(section, field.name)
        if dataclasses.is_dataclass(value):
            yield from _section(f"{prefix}{field.name}.", value)
        elif "read" in field.metadata:
            read = field.metadata["read"]
            outer = inspect.getclosurevars(read).nonlocals if inspect.isfunction(read) else {}
            choices = outer.get("choices") or getattr(getattr(read, "__self__", None), "choices", ())
            name = field.metadata["key"] or field.name
            yield Promise(f"setting {prefix}{name}", default(value), *(f'"{each}"' for each in choices))


def operations() -> Iterator[Promise]:
    """The operations of the protocol, their arguments and the options of queues."""
    try:
        table = importlib.import_module("penstock.peers.operations").OPERATIONS
    except ModuleNotFoundError:
        yield from _from_document()
        return
    for op, operation in table.items():
        yield Promise(f"operation {op}", *["counted"] * operation.is_counted)
        for name, kind in operation.kinds.items():
            traits = ["required"] * (name in operation.required)
            if name in operation.defaults:
                traits.append(default(operation.defaults[name]))
            traits += [f'"{choice}"' for choice in getattr(kind, "choices", ())]
            yield Promise(f"operation {op} {name}", *traits)


def _from_document() -> Iterator[Promise]:
    """The first release had no table of operations in its code, but in docs/protocol.md: | op | args | reply |."""
    package = Path(importlib.import_module("penstock").__file__ or "").resolve().parent
    text = (package / "docs/protocol.md").read_text(encoding="utf-8")
    table = text[text.index("The **properties** of a batch") : text.index("A **delivery** has")]
    properties = {"jobs": "", "on_failure": ""}
    for names in re.findall(r"^\| (`.*?) \|", table, re.M):
        properties |= dict.fromkeys(re.findall(r"`(\w+)`", names), "")
    rows = re.findall(r"^\| (`[a-z_`, ]+`(?: \(counted\))?) \| (.*?) \| ", text.replace(table, ""), re.M)
    known: dict[str, dict[str, str]] = {}
    for ops, words in rows:
        words = re.sub(r"\((.*?)\)(?=[,; ]|$)", lambda found: "?" if "default" in found[1] else "", words)
        names = {name: "" if optional.strip() else "required" for name, optional in ARGUMENT.findall(words)}
        for op in re.findall(r"`(\w+)`", ops):
            known[op] = names if words.strip() else {}
            yield Promise(f"operation {op}", *["counted"] * ("(counted)" in ops))
    known["append"] |= properties
    known["call"] = known["append"] | {"count": "", "wait_ms": ""}
    known["read"] |= {"start": "", "offset": ""}
    known["schedule_add"] |= {"cron": "", "every_ms": ""} | {
        name: "" for name in known["schedule_add"] if name in properties
    }
    for op, names in known.items():
        yield from (
            Promise(f"operation {op} {name}", *filter(None, [trait]))
            for name, trait in names.items()
            if name != "append"
        )


ARGUMENT = re.compile(r"`(\w+)`( ?\??)")
