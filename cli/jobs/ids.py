"""Parses job ids as people type or paste them, such as `work/17,` copied from a list, or `work 17`."""

import re
from typing import Final

import click

from ...common.errors import InvalidArgument

OFFSETS: Final = re.compile(r"\d+(-\d+)?(,\d+(-\d+)?)*")
ID_SEPARATOR: Final = re.compile(r",(?=[^,/]+/)")
# Characters to strip from a pasted id, such as quotes and brackets.
LEADING_PUNCTUATION: Final = " \t\r\n\"'`([<\u201c\u201e\u2018\u00ab"
TRAILING_PUNCTUATION: Final = " \t\r\n\"'`)]>\u201c\u201d\u2019\u00bb,;:."


def parse_ids(ctx: click.Context, param: click.Parameter, arguments: tuple[str, ...]) -> tuple[str, ...]:
    """Return the ids without pasted punctuation. `work 17` becomes work/17, and `work/1,work/2` becomes two ids."""
    ids: list[str] = []
    for id in [part for argument in arguments for part in ID_SEPARATOR.split(argument)]:
        if ids and "/" not in ids[-1] and not ids[-1].isdecimal() and OFFSETS.fullmatch(id):
            ids[-1] += f"/{id}"
        else:
            ids.append(id.lstrip(LEADING_PUNCTUATION).rstrip(TRAILING_PUNCTUATION) if "/" in id else id)
    return tuple(ids)


def parse_id_or_queue(ctx: click.Context, param: click.Parameter, arguments: tuple[str, ...]) -> str:
    """Return the single job id or queue name in `arguments`. Raise InvalidArgument if there are several."""
    id, *other_ids = parse_ids(ctx, param, arguments)
    if other_ids:
        raise InvalidArgument(f"{len(arguments)} ids are given", f"give one, such as {id}")
    return id


def parse_id(ctx: click.Context, param: click.Parameter, arguments: tuple[str, ...]) -> str:
    """Return the id of a single job or job array. Raise InvalidArgument if `arguments` are anything else."""
    return check_id(parse_id_or_queue(ctx, param, arguments))


def check_id(id: str) -> str:
    """Return `id`, or raise InvalidArgument if it lacks the queue or the number."""
    if "/" not in id:
        example = f"forecast/{id}" if id.isdecimal() else f"{id}/42; `penstock job list {id}` lists those of the queue"
        raise InvalidArgument(
            f"{id!r} is not a job id, which consists of a queue and a number", f"an id looks like {example}"
        )
    return id


id_argument = click.argument("id", nargs=-1, required=True, callback=parse_id, metavar="ID")
ids_argument = click.argument("ids", nargs=-1, required=True, callback=parse_ids, metavar="ID...")
